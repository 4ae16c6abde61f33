//! A circuit breaker probe: one request sent to a backend whose circuit is open.
//!
//! In a cluster, a probe needs a permit under a limit of one. At most one probe at a time then
//! reaches the backend, even if datagrams are lost or nodes fail. Only a request that finds a probe
//! due acquires the permit, so a node without traffic never holds it for long.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::timeout;

use super::backend::{BackendCounters, ProbeObserver};
use super::inner::PoolInner;
use super::probe_permit::ProbeRight;
use crate::base::time;
use crate::traffic::{OwnerReply, PermitStore, SharedCap};

/// How long a request waits for the permit before it uses another backend.
const PATIENCE: Duration = Duration::from_millis(250);
/// Attempts to acquire the permit. Another node may take a granted permit first.
const TRIES: usize = 3;

/// A probe in flight. Dropping it without a result does not count for or against the backend.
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

    /// Ends the probe; `None` means that there was no result. Only the first call counts.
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

    /// Reschedules the probe because the permit was not available.
    pub(super) fn postpone(&self) {
        if !self.ended.swap(true, Ordering::Relaxed) {
            let now = time::now();
            self.counters.circuit().with(|circuit| circuit.postpone_probe(self.number, now));
            if let Some(pool) = self.pool.upgrade() {
                pool.circuits_changed(now);
            }
        }
    }

    /// Acquires the permit from its owner. Returns whether this node may send the probe.
    pub(super) async fn acquire_right(&self, permits: &PermitStore, cap: &Arc<SharedCap>) -> bool {
        let until = self.counters.circuit().with(|circuit| circuit.next_probe());
        // Reuse the permit of a probe that was abandoned or has just failed.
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
