//! The probe of a backend whose circuit is open: one request, which has the right to be sent there.
//!
//! In a cluster the right is a permit under a cap of one, so that at most one probe at a time reaches the
//! backend, whatever becomes of datagrams and nodes. A request that finds a probe due asks for it;
//! so a node without requests never holds it for long.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::timeout;

use super::backend::{BackendCounters, ProbeObserver};
use super::inner::PoolInner;
use super::probe_permit::ProbeRight;
use crate::base::time;
use crate::traffic::{OwnerReply, PermitStore, SharedCap};

/// Longest time that a request waits for the right to probe, before it goes elsewhere.
const PATIENCE: Duration = Duration::from_millis(250);
/// Requests for one permit: another node may be quicker to take what was granted.
const TRIES: usize = 3;

/// A probe under way. Dropped without a result, it says nothing about the backend.
#[derive(Debug)]
pub(super) struct Probe {
    pool: Weak<PoolInner>,
    counters: Arc<BackendCounters>,
    number: u64,
    open_for: Duration,
    ended: AtomicBool,
}

impl Probe {
    pub(super) fn new(
        pool: Weak<PoolInner>,
        counters: &Arc<BackendCounters>,
        number: u64,
        open_for: Duration,
    ) -> Self {
        let (counters, ended) = (Arc::clone(counters), AtomicBool::new(false));
        Probe { pool, counters, number, open_for, ended }
    }

    /// `None`: nobody knows. Only the first call counts.
    fn end(&self, good: Option<bool>) {
        if self.ended.swap(true, Ordering::Relaxed) {
            return;
        }
        let now = time::now();
        self.counters.circuit().with(|circuit| {
            circuit.end_probe(self.number, now, good, self.open_for);
        });
        self.counters.probe_right.lock().give_back(self.number, good == Some(false), now);
        if let Some(pool) = self.pool.upgrade() {
            pool.circuits_changed(now);
        }
    }

    /// The right was not to be had.
    pub(super) fn postpone(&self) {
        if !self.ended.swap(true, Ordering::Relaxed) {
            let now = time::now();
            self.counters.circuit().with(|circuit| circuit.postpone_probe(self.number, now));
            if let Some(pool) = self.pool.upgrade() {
                pool.circuits_changed(now);
            }
        }
    }

    /// Whether this node may send the probe, after a request to the owner of the right.
    pub(super) async fn acquire_right(&self, permits: &PermitStore, cap: &Arc<SharedCap>) -> bool {
        let until = self.counters.circuit().with(|circuit| circuit.next_probe());
        // That of a probe that was given up, or has just failed.
        if self.counters.probe_right.lock().take_up(self.number, until) {
            return true;
        }
        for _ in 0..TRIES {
            if cap.acquire() {
                *self.counters.probe_right.lock() =
                    ProbeRight::by(Arc::clone(cap), self.number, until);
                return true;
            }
            match timeout(PATIENCE, permits.request(cap.key(), 1)).await {
                Ok(OwnerReply::Granted { .. }) => {}
                Ok(OwnerReply::Refused { .. }) => {
                    self.counters.probe_right.lock().refused();
                    return false;
                }
                Ok(OwnerReply::Nobody) | Err(_) => {
                    return self.counters.probe_right.lock().goes_without();
                }
            }
        }
        false
    }
}

impl ProbeObserver for Probe {
    fn probe_ended(&self, good: bool) {
        self.end(Some(good));
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.end(None);
    }
}
