//! Counts the open connections of a removed pool in the pools that its backends moved to.
//!
//! For example, a reload moves a backend with 8 open connections and a limit of 10 from a rule into a
//! named upstream. The new pool starts with a count of 8, so it admits 2 more connections instead of
//! 10. The count falls as the old connections close.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_limits::SharedCap;

use super::{BackendCounters, PoolBackend};
use crate::upstream::waiting::request_cap::RequestCap;

/// Links the counters of one address in removed pools and in running pools.
#[derive(Debug, Default)]
pub(super) struct MoveLinks {
    /// Lets the leases of a running pool skip the lock.
    has_successors: AtomicBool,
    /// Keyed by the pointer of the successor's counters.
    successors: Mutex<BTreeMap<usize, Successor>>,
    predecessors: Mutex<Vec<Weak<BackendCounters>>>,
}

impl PoolBackend {
    /// Counts the connections of `old`, whose pool was removed, until they close.
    pub(in crate::upstream) fn adopt_connections(&self, old: &Arc<BackendCounters>) {
        self.counters.moves.predecessors.lock().retain(|earlier| earlier.strong_count() > 0);
        // Link earlier pools directly. Otherwise, a pool that is split and merged again would have
        // its connections counted several times: after A → B and C → D, D would count the
        // connections of A through both B and C.
        for earlier in old.predecessors() {
            self.link_to(&earlier);
            let replaced = earlier.moves.successors.lock().remove(&Arc::as_ptr(old).addr());
            if let Some(mut replaced) = replaced {
                replaced.set_count(0);
            }
        }
        self.link_to(old);
    }

    /// Makes this backend's connection count include the open connections of `old`, the counters of
    /// the same address in a removed pool.
    fn link_to(&self, old: &Arc<BackendCounters>) {
        let mut successors = old.moves.successors.lock();
        let successor = successors.entry(Arc::as_ptr(&self.counters).addr()).or_insert_with(|| {
            self.counters.moves.predecessors.lock().push(Arc::downgrade(old));
            let (counters, shared_cap) = (Arc::clone(&self.counters), self.shared_cap.clone());
            Successor { counters, shared_cap, request_cap: self.request_cap.clone(), count: 0 }
        });
        // Set the flag before reading the count, so that a concurrent lease is not missed.
        old.moves.has_successors.store(true, SeqCst);
        // A decrease is left to `update_successors`, which also serves the queue.
        successor.set_count(old.load.own.load(SeqCst).max(successor.count));
    }
}

impl BackendCounters {
    /// The counters of removed pools whose connections are included in this count.
    pub(in crate::upstream) fn predecessors(&self) -> Vec<Arc<BackendCounters>> {
        self.moves.predecessors.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Copies this connection count to the pools that have adopted the backend's connections, and
    /// serves their queues if it has fallen. Call this after every change of the count.
    pub(in crate::upstream) fn update_successors(&self) {
        if !self.moves.has_successors.load(SeqCst) {
            return;
        }
        let mut queues = Vec::new();
        for successor in self.moves.successors.lock().values_mut() {
            let count = self.load.own.load(SeqCst);
            if count < successor.count {
                queues.push(Arc::clone(&successor.counters.observer));
            }
            successor.set_count(count);
        }
        for queue in queues {
            queue.slot_released();
        }
    }
}

/// A backend whose count includes `count` connections of a removed pool.
#[derive(Debug)]
struct Successor {
    counters: Arc<BackendCounters>,
    shared_cap: Option<Arc<SharedCap>>,
    request_cap: Option<RequestCap>,
    count: u32,
}

impl Successor {
    /// Sets the number of adopted connections, and applies the difference to the backend's load and
    /// limits.
    fn set_count(&mut self, count: u32) {
        let previous = std::mem::replace(&mut self.count, count);
        // The wrapping difference also subtracts correctly when the count falls.
        self.counters.load.own.fetch_add(count.wrapping_sub(previous), SeqCst);
        if let Some(cap) = &self.request_cap {
            cap.replace_adopted(previous, count);
        }
        if let Some(cap) = &self.shared_cap {
            (previous..count).for_each(|_| cap.force_acquire());
            (count..previous).for_each(|_| cap.release());
        }
    }
}
