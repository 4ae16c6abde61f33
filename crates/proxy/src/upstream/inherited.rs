//! Counts the backend connections of old processes after a binary upgrade, so that connection
//! limits, least connections and the reports to peers include them.
//!
//! For example, if a backend has a limit of 100 and the old process still has 70 connections to it,
//! the new process may open 30. It gains a slot for each connection that the old process closes.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::backend::BackendCounters;
use super::pool::Pool;

/// The backends whose counts include connections of old processes.
#[derive(Debug, Default)]
pub struct InheritedLoad(Vec<Arc<BackendCounters>>);

impl InheritedLoad {
    /// Sets the inherited connections of every backend of `pools` to `count`. Backends that have
    /// left their pool since the last call lose theirs.
    pub fn update<'a>(
        &mut self,
        pools: impl Iterator<Item = &'a Arc<Pool>>,
        count: impl Fn(&Pool, SocketAddr) -> u32,
    ) {
        let previous = std::mem::take(&mut self.0);
        for pool in pools {
            for backend in &*pool.view().load().inputs().backends {
                let count = count(pool, backend.counters.address.to_wire());
                if count > 0 {
                    set_inherited(&backend.counters, count);
                    self.0.push(Arc::clone(&backend.counters));
                }
            }
        }
        let current: HashSet<_> = self.0.iter().map(Arc::as_ptr).collect();
        let ended = previous.iter().filter(|counters| !current.contains(&Arc::as_ptr(counters)));
        ended.for_each(|counters| set_inherited(counters, 0));
    }
}

impl Pool {
    /// This node's traffic rate, if the pool uses `prefer_zone`.
    pub fn zone_rate(&self) -> Option<u32> {
        self.inner().zone_demand.as_ref().map(|demand| demand.rate())
    }

    /// Continues from the previous process's rate, so that the zone does not appear idle to peers.
    pub fn inherit_zone_rate(&self, rate: u32) {
        if let Some(demand) = &self.inner().zone_demand {
            demand.inherit_rate(rate);
        }
    }

    /// The backends to which this process alone has connections, with their number.
    pub fn local_connections(&self) -> Vec<(SocketAddr, u32)> {
        let set = self.view().load();
        let counts = set.inputs().backends.iter().map(|backend| {
            let counters = &backend.counters;
            (
                counters.address.to_wire(),
                counters.active().saturating_sub(counters.inherited.load(SeqCst)),
            )
        });
        counts.filter(|(_, count)| *count > 0).collect()
    }
}

/// Sets the number of connections that old processes have to a backend, and adjusts its load. Freed
/// slots are offered to queued clients.
fn set_inherited(counters: &BackendCounters, count: u32) {
    let previous = counters.inherited.swap(count, SeqCst);
    // The wrapping difference also subtracts correctly when the count falls.
    counters.load.own.fetch_add(count.wrapping_sub(previous), SeqCst);
    (count..previous).for_each(|_| counters.observer.slot_released());
    counters.update_successors();
}
