//! Exchanges the register and the node settings with the peers. A node queries each peer once after
//! every change, so a stable cluster sends nothing.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Weak;
use std::time::Duration;

use rand::seq::SliceRandom as _;
use serde::{Deserialize, Serialize};
use tidegate_base::common::{BootId, NodeName, time};
use tidegate_cluster::replication::Digest;
use tidegate_cluster::{CallError, Cluster, MemberView};
use tokio::time::sleep;

use super::Attendance;
use super::register::NodeRecord;
use super::settings::{self, Settings};
use crate::peers::peer_calls::{AttendanceSummary, PeerQuery, is_unsupported, parse_envelope};

const INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the traffic of a node in a large cluster.
const PEERS_PER_ROUND: usize = 8;

/// The response to [`PeerQuery::Attendance`]. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct AttendanceReport {
    settings: Settings,
    /// Empty if both nodes have the same register.
    records: Vec<NodeRecord>,
}

/// The state of the exchanges with the active peers.
#[derive(Default)]
pub(super) struct Exchanges {
    /// The last summary that this node has published.
    summary: Option<AttendanceSummary>,
    /// The peer processes that have received `summary`, and have not reported a change since.
    informed: HashMap<BootId, NodeName>,
    pub(super) settings: BTreeMap<NodeName, Settings>,
}

/// Queries the peers that may be out of date, until the node is dropped.
pub(super) async fn run(attendance: Weak<Attendance>) {
    loop {
        sleep(INTERVAL).await;
        let Some(attendance) = attendance.upgrade() else { return };
        let Some(cluster) = &attendance.deps.node.cluster else { return };
        if attendance.deps.node.phase.is_superseded() {
            continue;
        }
        for peer in attendance.due_peers(cluster) {
            // The mark comes first, so that a change that the peer reports meanwhile clears it.
            attendance.exchanges.lock().informed.insert(peer.boot_id, peer.name.clone());
            if attendance.exchange(cluster, Some(&peer.name)).await.is_empty() {
                attendance.exchanges.lock().informed.remove(&peer.boot_id);
            }
        }
    }
}

impl Attendance {
    /// Responds to a peer. If its register differs, this node fetches it in the next round.
    pub(crate) fn respond(&self, peer: AttendanceSummary) -> AttendanceReport {
        let (local, name) = (self.summary(), NodeName::from(peer.node.as_str()));
        let mut records = Vec::new();
        if peer.digest != local.digest {
            records = self.register().shared_records();
            self.exchanges.lock().informed.retain(|_, informed| *informed != name);
        }
        self.exchanges.lock().settings.insert(name, peer.settings);
        AttendanceReport { settings: local.settings, records }
    }

    /// Fetches the register of one peer or of all peers. Returns the peers that are reachable.
    pub(super) async fn exchange(
        &self,
        cluster: &Cluster,
        to: Option<&NodeName>,
    ) -> HashSet<NodeName> {
        let mut reachable = HashSet::new();
        for response in
            self.deps.node.peers.call_peers(to, &PeerQuery::Attendance(self.summary())).await
        {
            if let Ok(body) = &response.result
                && let Ok(report) = parse_envelope::<AttendanceReport>(body)
            {
                self.edit(|register| register.merge(report.records));
                self.exchanges.lock().settings.insert(response.node.clone(), report.settings);
            } else if is_unsupported(&response) {
                self.record_older_peer(cluster, &response.node);
            } else if response.result != Err(CallError::NotQueried) {
                // Only the peers beyond the size limit of a call count without a response.
                continue;
            }
            reachable.insert(response.node);
        }
        reachable
    }

    /// An older version cannot register again when it returns, so its peers do that.
    fn record_older_peer(&self, cluster: &Cluster, name: &NodeName) {
        self.exchanges.lock().settings.remove(name);
        for member in cluster.members().iter() {
            let address = member.address.0;
            let has_record = self.register().get(address).is_some();
            if has_record && member.name == *name && member.state.is_active() {
                self.edit(|register| register.enroll(address, &name.0, time::unix_ms()));
            }
        }
    }

    /// Drops the state of the peers that are gone, and selects the peers to query.
    fn due_peers(&self, cluster: &Cluster) -> Vec<MemberView> {
        let mut peers = cluster.members().to_vec();
        peers.retain(|member| !member.is_local && member.state.is_active());
        let summary = Some(self.summary());
        let mut exchanges = self.exchanges.lock();
        if exchanges.summary != summary {
            exchanges.summary = summary;
            exchanges.informed.clear();
        }
        let (boots, names): (HashSet<_>, HashSet<_>) =
            peers.iter().map(|peer| (peer.boot_id, peer.name.clone())).unzip();
        exchanges.informed.retain(|boot, _| boots.contains(boot));
        exchanges.settings.retain(|name, _| names.contains(name));
        peers.retain(|peer| !exchanges.informed.contains_key(&peer.boot_id));
        peers.shuffle(&mut rand::rng());
        peers.truncate(PEERS_PER_ROUND);
        peers
    }

    fn summary(&self) -> AttendanceSummary {
        let records = serde_json::to_vec(&self.register().shared_records()).unwrap_or_default();
        AttendanceSummary {
            node: self.deps.node.name.to_string(),
            digest: Digest::of(&records).as_str().to_owned(),
            settings: settings::describe(&self.deps.node.config.plan()),
        }
    }
}
