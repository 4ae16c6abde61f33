//! Exchanges the register and the node settings with the peers.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeName;
use tidegate_cluster::replication::Digest;
use tidegate_cluster::{CallError, MemberView};

use super::Attendance;
use super::register::NodeRecord;
use super::settings::{self, Settings};
use crate::peers::exchange::{Exchange, Outcome, Topic, digest_of};
use crate::peers::peer_calls::{AttendanceSummary, PeerError, PeerQuery};

/// The response to [`PeerQuery::Attendance`]. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct AttendanceReport {
    settings: Settings,
    /// Empty if both nodes have the same register.
    records: Vec<NodeRecord>,
}

/// The results of the exchanges with the active peers.
#[derive(Default)]
pub(super) struct Exchanges {
    /// The peers whose queries have shown another register.
    announcing: HashSet<NodeName>,
    /// The settings of the peers that differed from this node.
    pub(super) settings: BTreeMap<NodeName, Settings>,
}

impl Exchange for Attendance {
    const TOPIC: Topic = Topic::Attendance;
    const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

    async fn digest(&self) -> Option<u64> {
        let summary = self.summary();
        Some(digest_of(&(summary.digest, summary.settings)))
    }

    async fn exchange(self: Arc<Self>, peer: &MemberView) -> Outcome {
        let reachable = self.fetch_registers(Some(&peer.name)).await;
        if reachable.is_empty() { Outcome::Failed } else { Outcome::Done }
    }

    fn retain_peers(&self, peers: &[MemberView]) {
        let is_active = |name: &NodeName| peers.iter().any(|peer| peer.name == *name);
        self.exchanges.lock().settings.retain(|name, _| is_active(name));
    }

    fn take_announcing_peers(&self) -> Vec<NodeName> {
        self.exchanges.lock().announcing.drain().collect()
    }

    fn unsettled_peers(&self) -> Vec<NodeName> {
        self.exchanges.lock().settings.keys().cloned().collect()
    }
}

impl Attendance {
    /// Responds to a peer. If its register differs, this node fetches it in the next round.
    pub(crate) fn respond(&self, peer: AttendanceSummary) -> AttendanceReport {
        let (local, name) = (self.summary(), NodeName::from(peer.node.as_str()));
        let mut records = Vec::new();
        if peer.digest != local.digest {
            records = self.register().shared_records();
            self.exchanges.lock().announcing.insert(name.clone());
        }
        self.record_settings(name, peer.settings);
        AttendanceReport { settings: local.settings, records }
    }

    /// Fetches the register of one peer or of all peers. Returns the peers that are reachable.
    pub(super) async fn fetch_registers(&self, to: Option<&NodeName>) -> HashSet<NodeName> {
        let (query, mut reachable) = (PeerQuery::Attendance(self.summary()), HashSet::new());
        for response in self.deps.node.peers.call::<AttendanceReport>(to.into(), &query).await {
            if let Ok(report) = response.result {
                self.edit(|register| register.merge(report.records));
                self.record_settings(response.node.clone(), report.settings);
            } else if !matches!(response.result, Err(PeerError::NoResponse(CallError::NotQueried)))
            {
                // Only the peers beyond the size limit of a call count without a response.
                continue;
            }
            reachable.insert(response.node);
        }
        reachable
    }

    fn record_settings(&self, peer: NodeName, reported: Settings) {
        let is_equal = reported == settings::describe(&self.deps.node.config.plan());
        let differing = &mut self.exchanges.lock().settings;
        if is_equal {
            differing.remove(&peer);
        } else {
            differing.insert(peer, reported);
        }
    }

    fn summary(&self) -> AttendanceSummary {
        let register = self.register();
        let compute = || {
            let records = serde_json::to_vec(&register.shared_records()).unwrap_or_default();
            Digest::of(&records).as_str().to_owned()
        };
        let digest = self.register_digest.lock().get_or_insert_with(compute).clone();
        AttendanceSummary {
            node: self.deps.node.name.to_string(),
            digest,
            settings: settings::describe(&self.deps.node.config.plan()),
        }
    }
}
