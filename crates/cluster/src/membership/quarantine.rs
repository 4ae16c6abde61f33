//! Keeps unknown nodes out of gossip until they are known to belong to this node's cluster. No state
//! is exchanged with such a node, because it cannot complete a join in either direction.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use parking_lot::Mutex;
use tidegate_base::common::NodeId;
use tokio::sync::Notify;

/// Maximum number of nodes that wait for a check. Others are recorded when they send again.
const MAX_WAITING: usize = 32;

/// Selects the non-members whose datagrams are processed. By default, it admits all of them.
#[derive(Debug, Default)]
pub struct Quarantine {
    senders: Mutex<Option<Senders>>,
    arrival: Notify,
}

#[derive(Debug)]
struct Senders {
    nodes: BTreeSet<NodeId>,
    addresses: BTreeSet<SocketAddr>,
    waiting: BTreeMap<NodeId, SocketAddr>,
}

impl Quarantine {
    /// Admits only `nodes`, and any node at one of `addresses`.
    pub fn new(nodes: BTreeSet<NodeId>, addresses: BTreeSet<SocketAddr>) -> Quarantine {
        let senders = Senders { nodes, addresses, waiting: BTreeMap::new() };
        Quarantine { senders: Mutex::new(Some(senders)), arrival: Notify::new() }
    }

    /// Admits only `nodes` from now on.
    pub fn impose(&self, nodes: BTreeSet<NodeId>) {
        *self.senders.lock() = Quarantine::new(nodes, BTreeSet::new()).senders.into_inner();
    }

    /// Admits `node` from now on.
    pub fn admit(&self, node: NodeId) {
        if let Some(senders) = self.senders.lock().as_mut() {
            senders.nodes.insert(node);
            senders.waiting.remove(&node);
        }
    }

    /// Admits all nodes from now on.
    pub fn lift(&self) {
        *self.senders.lock() = None;
    }

    /// Waits until a datagram has been ignored, and returns the senders since the last call.
    pub async fn take_waiting(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.arrival.notified().await;
        let mut senders = self.senders.lock();
        senders.as_mut().map(|senders| std::mem::take(&mut senders.waiting)).unwrap_or_default()
    }

    /// Whether datagrams from `node` at `from` may be processed, which is always true if no
    /// quarantine is in force.
    pub(crate) fn is_admitted(&self, node: NodeId, from: SocketAddr) -> bool {
        let senders = self.senders.lock();
        let admits =
            |senders: &Senders| senders.nodes.contains(&node) || senders.addresses.contains(&from);
        senders.as_ref().is_none_or(admits)
    }

    /// Queues a sender that is not admitted for a check, if there is room.
    pub(crate) fn request_check(&self, node: NodeId, from: SocketAddr) {
        if let Some(senders) = self.senders.lock().as_mut()
            && senders.waiting.len() < MAX_WAITING
        {
            senders.waiting.insert(node, from);
            self.arrival.notify_one();
        }
    }
}
