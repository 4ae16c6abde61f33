//! How a pool still uses the backends that an operator is taking out of service.

use std::collections::HashSet;

use tidegate_base::common::{BackendSocket, Endpoint, time};

use super::passive_health::session_health::CutReason;
use super::pool::Pool;

/// The use of one backend by one pool on this node.
#[derive(Debug, Default)]
pub struct BackendUsage {
    /// The backend's current addresses in the pool.
    pub addresses: Vec<BackendSocket>,
    /// Open and opening connections, flows and requests in flight, including those of old processes.
    /// Idle HTTP connections are not counted.
    pub connections: u32,
    /// Whether an operator's drain is missing for one of the addresses.
    pub lacks_drain: bool,
}

impl Pool {
    /// The use of the backend that has one of these configured `names` or addresses.
    pub fn backend_usage(&self, names: &HashSet<Endpoint>) -> BackendUsage {
        let mut usage = BackendUsage::default();
        let state = self.inner().state.lock();
        for entry in state.backends().filter(|entry| state.is_listed(names, entry)) {
            usage.addresses.push(entry.backend.counters.address.clone());
            usage.connections += entry.backend.counters.active();
            usage.lacks_drain |= !state.is_listed(&state.drained, entry);
        }
        drop(state);
        // An address that has left the pool keeps its counters while it has connections.
        let counters_by_address = self.inner().counters_by_address.lock();
        for address in names.iter().filter_map(Endpoint::fixed_address) {
            if !usage.addresses.contains(&address)
                && let Some(counters) = counters_by_address.get(&address)
            {
                usage.connections += counters.active();
            }
        }
        usage
    }

    /// The connections, flows and requests in flight at all backends, counted as in
    /// [`BackendUsage`], plus the queued ones. Backends that have left the pool are included.
    pub fn in_flight(&self) -> u64 {
        let queued = u64::from(self.queue().admitted_count());
        let counters_by_address = self.inner().counters_by_address.lock();
        let active = counters_by_address.iter().map(|(_, counters)| u64::from(counters.active()));
        queued + active.sum::<u64>()
    }

    /// Closes the open connections of all backends, as a drain with `--cut` does for one.
    pub fn cut_all(&self) {
        for (_, counters) in self.inner().counters_by_address.lock().iter() {
            self.inner().cut_sessions(&counters, CutReason::Drained, time::now());
        }
    }
}
