//! The state that the driver thread shares with the rest of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};

use ipnet::IpNet;
use parking_lot::Mutex;
use tidegate_base::common::NodeName;
use tidegate_base::common::events::EventSink;
use tidegate_cluster::floating_ips::{Fitness, FloatingIpPlan, FloatingIps};
use tokio::sync::Notify;

use super::backends::UnreachablePools;
use super::diagnosis::Problem;
use super::gate::TakeoverGate;
use super::hooks::Hooks;

/// Cuts the UDP flows and QUIC connections of an address.
pub(super) struct SessionCloser {
    /// Returns the number of sessions that are still open in this process.
    pub(super) workers: Box<dyn Fn(IpAddr) -> usize + Send + Sync>,
    /// Returns whether there are any old processes.
    pub(super) old_processes: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
}

pub(super) struct Context {
    pub(super) name: NodeName,
    pub(super) events: EventSink,
    pub(super) elections: Arc<FloatingIps>,
    /// Whether the node was started with encrypted gossip.
    pub(super) has_keys: bool,
    pub(super) inputs: Mutex<Inputs>,
    /// The driver holds this lock while it changes addresses.
    pub(super) mode: Mutex<Mode>,
    /// Notified after `inputs` or `mode` has changed.
    pub(super) wake: Arc<Notify>,
    /// Only addresses with kernel rules have a gate.
    pub(super) gates: Mutex<BTreeMap<IpAddr, Weak<TakeoverGate>>>,
    pub(super) statuses: Mutex<BTreeMap<IpAddr, Status>>,
    pub(super) hooks: Arc<Hooks>,
    /// Set once the workers have started.
    pub(super) session_closer: OnceLock<SessionCloser>,
}

impl Context {
    pub(super) fn gate(&self, address: IpAddr) -> Option<Arc<TakeoverGate>> {
        self.gates.lock().get(&address)?.upgrade()
    }

    /// Cuts the UDP flows and QUIC connections of `address` in all processes of the node. Returns
    /// whether that includes old processes, which do not report when they have finished.
    pub(super) fn close_datagram_sessions(&self, address: IpAddr) -> bool {
        self.close_local_datagram_sessions(address);
        self.session_closer.get().is_some_and(|closer| (closer.old_processes)(address))
    }

    /// Cuts only the sessions of this process. Returns whether any are still open.
    pub(super) fn close_local_datagram_sessions(&self, address: IpAddr) -> bool {
        self.session_closer.get().is_some_and(|closer| (closer.workers)(address) > 0)
    }
}

pub(super) struct Inputs {
    pub(super) plans: Arc<[FloatingIpPlan]>,
    /// The node's health, which applies to all addresses.
    pub(super) health: Fitness,
    pub(super) pools: BTreeMap<IpAddr, UnreachablePools>,
    /// An upper bound on `health`, which a shutdown lowers.
    pub(super) max_fitness: Fitness,
    /// The terms that the previous process has already reported with an event.
    pub(super) inherited_terms: BTreeMap<IpAddr, u32>,
    /// The addresses whose stranded sessions the previous process has not reset.
    pub(super) inherited_stranded: BTreeSet<IpAddr>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Running,
    /// Another process may be in charge of the addresses.
    Suspended,
    /// The driver exits, and leaves the addresses as they are.
    Stopped,
}

/// The state of one address on this host.
#[derive(Clone, Default)]
pub(super) struct Status {
    pub(super) interface: Option<String>,
    /// The last network of this host that was seen to contain the address.
    pub(super) network: Option<IpNet>,
    /// Whether the address is on the interface.
    pub(super) is_leased: bool,
    /// Whether sessions of an ended lease must be reset once another node holds the address.
    pub(super) has_stranded_sessions: bool,
    pub(super) problem: Option<Problem>,
    /// How often this node has taken the address.
    pub(super) acquisitions: u64,
}
