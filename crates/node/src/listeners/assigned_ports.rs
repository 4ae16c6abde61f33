//! The ports that the kernel has assigned to the rules that listen on port 0.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_net::socket_registry::{Registration, SocketKey, Transport};
use tidegate_proxy::plan::{ListenRange, RuleSpec};

/// The bound address for each configured address with port 0. Clones share the same table, so a view
/// can read it while a reload holds the lock on the listeners.
#[derive(Clone, Debug, Default)]
pub(crate) struct AssignedPorts(Arc<Mutex<BTreeMap<SocketKey, SocketAddr>>>);

impl AssignedPorts {
    /// The `ranges` of `rule`, with the assigned port in place of port 0.
    pub(crate) fn resolve(&self, rule: &RuleSpec, ranges: &[ListenRange]) -> Vec<ListenRange> {
        let transport = if rule.udp.is_some() { Transport::Udp } else { Transport::Tcp };
        let assigned = self.0.lock();
        let bound = |range: &ListenRange| {
            let key = SocketKey { transport, address: range.first() };
            assigned.get(&key).map_or(*range, |address| (*address).into())
        };
        ranges.iter().map(bound).collect()
    }

    /// Records the listener that has been opened for the `configured` address.
    pub(super) fn record(&self, configured: SocketAddr, registration: &Registration) {
        if configured.port() == 0 {
            let bound = registration.key();
            self.0.lock().insert(SocketKey { address: configured, ..bound }, bound.address);
        }
    }
}
