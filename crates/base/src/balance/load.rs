//! Open connections per backend: the exact local count, and the peers' last reported count. Leases
//! update the former, the cluster updates the latter, and each pick reads both with two atomic
//! loads.
//!
//! Peer reports are always late, and all nodes see the same backend as idle at the same time. If
//! each sent all new connections there until the next report, the backend would be overloaded by a
//! factor of the cluster size. Each node also balances its own connections immediately, so most
//! remote imbalance is gone before it is reported.
//!
//! Least connections therefore compares the local count plus a fraction of the peers' count: twice
//! this node's share of the traffic. A node with most of the traffic corrects nearly all of an
//! imbalance, and one of many equal nodes corrects a little. Together they correct about twice as
//! strongly as a single node with full knowledge, which is stable with delays of a second. Power of
//! two choices and bounded loads need no damping and use the full count.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::RwLock;

use super::failures::FailureShare;
use super::latency::PeakLatency;
use super::parts::PARTS;
use crate::common::BackendKey;

/// The load of one backend in one of this node's pools.
#[derive(Debug, Default)]
pub struct BackendLoad {
    /// Open and opening connections on this node, maintained by leases.
    pub own: AtomicU32,
    /// Connections that have chosen this backend and wait for its cluster-wide permit.
    pub awaiting_permit: AtomicU32,
    /// The peers' connection count (high 32 bits) and the fraction of it that applies (low 32
    /// bits), packed so that reads are consistent.
    remote: AtomicU64,
    /// Recent failures of this node's requests and connections.
    pub failures: FailureShare,
    /// The latency of this node's requests, if the policy uses it.
    pub latency: PeakLatency,
}

impl BackendLoad {
    /// This node's connections.
    pub fn own(&self) -> u32 {
        self.own.load(Ordering::Relaxed)
    }

    /// The peers' connections, as last reported.
    pub fn elsewhere(&self) -> u32 {
        (self.remote.load(Ordering::Relaxed) >> 32) as u32
    }

    /// The connections of the whole cluster, as last reported.
    pub fn load(&self) -> u32 {
        self.own().saturating_add(self.elsewhere())
    }

    /// The load that least-connections compares, in 1/256 of a connection (`PARTS`). Peer counts
    /// arrive late, so only the fraction set by `update_elsewhere` is added to the local count.
    pub fn effective_load(&self) -> u64 {
        // The high 32 bits contain the peers' count, and the low 32 bits the fraction.
        let packed = self.remote.load(Ordering::Relaxed);
        u64::from(self.own()) * PARTS + (packed >> 32) * (packed & 0xffff_ffff)
    }

    /// Records that peers have `count` connections to the backend. `share` (0 to 1) is this node's
    /// share of all connections. `effective_load` weights `count` by twice that share, up to 1.
    pub fn update_elsewhere(&self, count: u64, share: f64) {
        let remote_fraction = (2.0 * share * PARTS as f64).clamp(0.0, PARTS as f64) as u64;
        let packed = count.min(u32::MAX.into()) << 32 | remote_fraction;
        if self.remote.load(Ordering::Relaxed) != packed {
            self.remote.store(packed, Ordering::Relaxed);
        }
    }
}

/// The loads of all backends of this node.
#[derive(Debug, Default)]
pub struct LoadTable {
    counters: RwLock<BTreeMap<BackendKey, Vec<Weak<BackendLoad>>>>,
    added_since_prune: AtomicUsize,
}

/// One backend, as it is reported to peers.
#[derive(Clone, Debug)]
pub struct LoadEntry {
    /// The backend's rule and address.
    pub key: BackendKey,
    /// This node's connections.
    pub own: u32,
    /// The underlying counters. There are several while an earlier rule with this name has
    /// connections.
    pub loads: Vec<Arc<BackendLoad>>,
}

impl LoadTable {
    /// Creates a load counter for `backend`, which is listed while a reference to it exists.
    pub fn add(&self, backend: &BackendKey) -> Arc<BackendLoad> {
        let load = Arc::new(BackendLoad::default());
        // A standalone node never calls `entries`, and its backends can come and go indefinitely.
        let len = self.counters.read().len();
        if self.added_since_prune.fetch_add(1, Ordering::Relaxed) > len / 2 {
            self.prune();
        }
        self.counters.write().entry(backend.clone()).or_default().push(Arc::downgrade(&load));
        load
    }

    /// All backends that are in use or still have connections. Also removes unreferenced counters.
    pub fn entries(&self) -> Vec<LoadEntry> {
        let mut entries = Vec::new();
        let mut has_dropped = false;
        for (key, counters) in &*self.counters.read() {
            let live: Vec<Arc<BackendLoad>> = counters.iter().filter_map(Weak::upgrade).collect();
            has_dropped |= live.len() < counters.len();
            if !live.is_empty() {
                let local_count = live.iter().map(|load| load.own()).fold(0, u32::saturating_add);
                entries.push(LoadEntry { key: key.clone(), own: local_count, loads: live });
            }
        }
        if has_dropped {
            self.prune();
        }
        entries
    }

    fn prune(&self) {
        self.added_since_prune.store(0, Ordering::Relaxed);
        self.counters.write().retain(|_, counters| {
            counters.retain(|load| load.strong_count() > 0);
            !counters.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backend_load(local_count: u32) -> BackendLoad {
        BackendLoad { own: AtomicU32::new(local_count), ..BackendLoad::default() }
    }

    #[test]
    fn standalone_node_sees_only_local_count() {
        let load = backend_load(7);
        assert_eq!((load.load(), load.effective_load(), load.elsewhere()), (7, 7 * PARTS, 0));
        load.update_elsewhere(0, 1.0);
        assert_eq!((load.load(), load.effective_load()), (7, 7 * PARTS));
    }

    #[test]
    fn remote_load_is_weighted_by_twice_the_local_share() {
        let load = backend_load(10);
        load.update_elsewhere(40, 0.125);
        assert_eq!((load.load(), load.effective_load()), (50, 20 * PARTS));
        load.own.store(11, Ordering::Relaxed);
        assert_eq!(
            (load.load(), load.effective_load()),
            (51, 21 * PARTS),
            "local connections count in full"
        );
        load.update_elsewhere(40, 0.9);
        assert_eq!(load.effective_load(), 51 * PARTS, "the remote fraction is capped at 1");
    }

    #[test]
    fn extreme_counts_do_not_overflow() {
        let load = backend_load(u32::MAX);
        load.update_elsewhere(u64::MAX, f64::INFINITY);
        assert_eq!((load.load(), load.elsewhere()), (u32::MAX, u32::MAX));
        assert_eq!(load.effective_load(), 2 * u64::from(u32::MAX) * PARTS);
        load.update_elsewhere(1, f64::NAN);
        assert_eq!(load.effective_load(), u64::from(u32::MAX) * PARTS);
    }

    #[test]
    fn table_sums_counters_and_drops_unreferenced_ones() {
        let table = LoadTable::default();
        let key = BackendKey { rule: "web".into(), address: ([10, 0, 0, 1], 80).into() };
        let (first, second) = (table.add(&key), table.add(&key));
        first.own.store(2, Ordering::Relaxed);
        second.own.store(3, Ordering::Relaxed);
        assert_eq!(table.entries()[0].own, 5);
        drop(first);
        assert_eq!(table.entries()[0].own, 3);
        drop(second);
        assert!(table.entries().is_empty() && table.counters.read().is_empty());
    }

    #[test]
    fn table_that_is_never_read_stays_small() {
        let table = LoadTable::default();
        for port in 0..1000 {
            table.add(&BackendKey { rule: "web".into(), address: ([10, 0, 0, 1], port).into() });
        }
        assert!(table.counters.read().len() < 10);
    }
}
