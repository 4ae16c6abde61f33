//! A node's copy of the maintenance records. A cluster that has never used maintenance has no
//! records, and sends nothing.

use std::net::SocketAddr;

use parking_lot::Mutex;
use serde::de::IgnoredAny;
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::MemberView;
use tidegate_config::Plan;

use super::records::{MaintenanceRecord, Records};
use crate::peers::exchange::{Outcome, Topic, digest_of};
use crate::peers::peer_calls::PeerQuery;
use crate::replicated::{Replica, Replicated};
use crate::state::NodeHandles;
use crate::storage::registry::{Item, MAINTENANCE};

/// Keeps a query below the size limit of peer calls, even with long node names.
const RECORDS_PER_QUERY: usize = 8;

pub(crate) struct Maintenance {
    local: String,
    records: Mutex<Records>,
    pub(super) replica: Replica,
    /// Held while a command changes this node's state.
    pub(super) switching: tokio::sync::Mutex<()>,
}

impl Maintenance {
    pub(crate) fn new(plan: &Plan, name: &NodeName) -> Maintenance {
        let (replica, (records, switching)) = (Replica::new::<Self>(plan), Default::default());
        Maintenance { local: name.to_string(), records, replica, switching }
    }

    /// Whether this node is in maintenance.
    pub(crate) fn is_enabled(&self) -> bool {
        self.covers(&self.local)
    }

    /// Whether the node with this name is in maintenance.
    pub(crate) fn covers(&self, node: &str) -> bool {
        self.records.lock().is_enabled(node)
    }

    /// Whether a command is changing this node's state.
    pub(crate) fn is_switching(&self) -> bool {
        self.switching.try_lock().is_err()
    }

    /// The gossip addresses and names of the nodes in maintenance.
    pub(crate) fn nodes(&self) -> Vec<(SocketAddr, String)> {
        let enabled = self.records().into_iter().filter(|record| record.enabled);
        enabled.filter_map(|record| Some((record.address?, record.node))).collect()
    }

    pub(super) fn set(&self, node: &NodeName, address: Option<SocketAddr>, enabled: bool) {
        let (node, version) = (node.to_string(), time::unix_ms());
        self.records.lock().write(MaintenanceRecord { node, address, enabled, version });
        self.replica.file.mark_changed();
    }
}

impl Replicated for Maintenance {
    type Record = MaintenanceRecord;

    const NAME: &'static str = "maintenance";
    const TOPIC: Topic = Topic(2);
    const FILES: &'static [Item] = &[MAINTENANCE];
    const SAVE_ERROR: &'static str = "cannot save the maintenance state";
    const DENIES_ACCESS: bool = false;

    fn replica(&self) -> &Replica {
        &self.replica
    }

    fn records(&self) -> Vec<MaintenanceRecord> {
        self.records.lock().iter().cloned().collect()
    }

    fn merge(&self, records: &[MaintenanceRecord]) -> bool {
        let mut known = self.records.lock();
        records.iter().filter(|record| known.merge((*record).clone(), &self.local)).count() > 0
    }

    /// Unlike a peer, the previous process decides this node's state.
    fn restore(&self, records: Vec<MaintenanceRecord>) {
        let mut restored = Records::default();
        records.into_iter().for_each(|record| restored.write(record));
        *self.records.lock() = restored;
    }

    async fn digest(&self) -> Option<u64> {
        let records = self.records.lock();
        let states = records.iter().map(|record| (&record.node, record.enabled, record.version));
        let states = Vec::from_iter(states);
        (!states.is_empty()).then(|| digest_of(&states))
    }

    async fn exchange(&self, node: &NodeHandles, peer: &MemberView) -> Outcome {
        send_records(node, Some(&peer.name), &self.records()).await
    }
}

/// Sends `records` to one peer or to all.
pub(super) async fn send_records(
    node: &NodeHandles,
    to: Option<&NodeName>,
    records: &[MaintenanceRecord],
) -> Outcome {
    let mut is_delivered = true;
    for chunk in records.chunks(RECORDS_PER_QUERY) {
        let query = PeerQuery::MaintenanceRecords(chunk.to_vec());
        let responses = node.peers.call::<IgnoredAny>(to.into(), &query).await;
        is_delivered &= responses.iter().all(|response| response.result.is_ok());
    }
    if is_delivered { Outcome::Done } else { Outcome::Failed }
}
