//! Exchanges the register and the node settings with the peers.

use std::collections::HashSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_base::common::NodeName;
use tidegate_cluster::replication::Digest;
use tidegate_cluster::{CallError, MemberView};

use super::Attendance;
use super::register::NodeRecord;
use super::settings::{self, Settings};
use crate::peers::exchange::{Outcome, Topic, digest_of};
use crate::peers::peer_calls::{AttendanceSummary, PeerError, PeerQuery};
use crate::replicated::{Replica, Replicated};
use crate::state::NodeHandles;
use crate::storage::registry::{Item, MEMBERS};

/// The response to [`PeerQuery::Attendance`]. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct AttendanceReport {
    settings: Settings,
    /// Empty if both nodes have the same register.
    records: Vec<NodeRecord>,
}

impl Replicated for Attendance {
    type Record = NodeRecord;

    const NAME: &'static str = "members";
    const TOPIC: Topic = Topic(1);
    const FILES: &'static [Item] = &[MEMBERS];
    const SAVE_ERROR: &'static str = "cannot save the expected nodes";
    const DENIES_ACCESS: bool = false;
    const SAVE_INTERVAL: Duration = Duration::from_millis(500);
    const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

    fn replica(&self) -> &Replica {
        &self.replica
    }

    /// An upgrade can move a node without `state_dir` to another cluster, so such a node passes on
    /// nothing.
    fn records(&self) -> Vec<NodeRecord> {
        let has_dir = self.replica.file.dir().is_some();
        if has_dir { self.register().iter().cloned().collect() } else { Vec::new() }
    }

    fn merge(&self, records: &[NodeRecord]) -> bool {
        self.edit(|register| register.merge(records.to_vec()))
    }

    fn restore(&self, records: Vec<NodeRecord>) {
        self.edit(|register| register.restore(records));
    }

    async fn digest(&self) -> Option<u64> {
        let summary = self.summary();
        Some(digest_of(&(summary.digest, summary.settings)))
    }

    async fn exchange(&self, _node: &NodeHandles, peer: &MemberView) -> Outcome {
        let reachable = self.fetch_registers(Some(&peer.name)).await;
        if reachable.is_empty() { Outcome::Failed } else { Outcome::Done }
    }

    fn retain_peers(&self, peers: &[MemberView]) {
        let is_active = |name: &NodeName| peers.iter().any(|peer| peer.name == *name);
        self.peer_settings.lock().retain(|name, _| is_active(name));
    }

    fn unsettled_peers(&self) -> Vec<NodeName> {
        self.peer_settings.lock().keys().cloned().collect()
    }
}

impl Attendance {
    /// Responds to a peer. If its register differs, this node fetches it in the next round.
    pub(crate) fn respond(&self, peer: AttendanceSummary) -> AttendanceReport {
        let (local, name) = (self.summary(), NodeName::from(peer.node.as_str()));
        let mut records = Vec::new();
        if peer.digest != local.digest {
            records = self.register().shared_records();
            self.replica.announcing.lock().insert(name.clone());
        }
        self.record_settings(name, peer.settings);
        AttendanceReport { settings: local.settings, records }
    }

    /// Fetches the register of one peer or of all peers. Returns the peers that are reachable.
    pub(super) async fn fetch_registers(&self, to: Option<&NodeName>) -> HashSet<NodeName> {
        let (query, mut reachable) = (PeerQuery::Attendance(self.summary()), HashSet::new());
        for response in self.deps.node.peers.call::<AttendanceReport>(to.into(), &query).await {
            if let Ok(report) = response.result {
                self.add(&report.records);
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
        let differing = &mut self.peer_settings.lock();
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
