//! A circuit breaker probe: one request sent to a backend whose circuit is open.
//!
//! In a cluster, a probe needs a permit under a limit of one. At most one probe at a time then
//! reaches the backend, even if datagrams are lost or nodes fail. Only a request that finds a probe
//! due acquires the permit, so a node without traffic never holds it for long.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_limits::{OwnerReply, PermitStore, SharedCap};
use tokio::time::timeout;

use super::probe_permit::ProbePermit;
use crate::upstream::backend::{BackendCounters, ProbeObserver};
use crate::upstream::inner::PoolInner;

/// Maximum time that a request waits for the permit before it uses another backend.
const PERMIT_TIMEOUT: Duration = Duration::from_millis(250);
/// Attempts to acquire the permit. Another node may take a granted permit first.
const MAX_PERMIT_ATTEMPTS: usize = 3;

/// A probe in flight. Dropping it without a result does not count for or against the backend.
#[derive(Debug)]
pub(in crate::upstream) struct Probe {
    pool: Weak<PoolInner>,
    counters: Arc<BackendCounters>,
    id: u64,
    open_for: Duration,
    ended: AtomicBool,
}

impl Probe {
    pub(in crate::upstream) fn new(
        pool: Weak<PoolInner>,
        counters: &Arc<BackendCounters>,
        id: u64,
        open_for: Duration,
    ) -> Self {
        let (counters, ended) = (Arc::clone(counters), AtomicBool::new(false));
        Probe { pool, counters, id, open_for, ended }
    }

    /// Reports the probe's result to the circuit breaker and releases the cluster-wide probe
    /// permit. `None` means that the probe was abandoned without a result. Only the first call
    /// counts.
    fn end(&self, succeeded: Option<bool>) {
        if self.ended.swap(true, Ordering::Relaxed) {
            return;
        }
        let now = time::now();
        self.counters.circuit().with(|circuit| {
            circuit.end_probe(self.id, now, succeeded, self.open_for);
        });
        self.counters.probe_permit.lock().release(self.id, succeeded == Some(false), now);
        if let Some(pool) = self.pool.upgrade() {
            pool.circuits_changed(now);
        }
    }

    /// Reschedules the probe because the permit was not available.
    pub(in crate::upstream) fn postpone(&self) {
        if !self.ended.swap(true, Ordering::Relaxed) {
            let now = time::now();
            self.counters.circuit().with(|circuit| circuit.postpone_probe(self.id, now));
            if let Some(pool) = self.pool.upgrade() {
                pool.circuits_changed(now);
            }
        }
    }

    /// Acquires the cluster-wide permit that lets one node at a time probe the backend, requesting
    /// it from the coordinating node if needed. Returns whether this node may send the probe, which
    /// it also may if that node has repeatedly failed to reply.
    pub(in crate::upstream) async fn acquire_permit(
        &self,
        permits: &PermitStore,
        cap: &Arc<SharedCap>,
    ) -> bool {
        let expires_at = self.counters.circuit().with(|circuit| circuit.next_probe());
        // Reuse the permit of a probe that was abandoned or has just failed.
        if self.counters.probe_permit.lock().reassign(self.id, expires_at) {
            return true;
        }
        for _ in 0..MAX_PERMIT_ATTEMPTS {
            if cap.acquire() {
                *self.counters.probe_permit.lock() =
                    ProbePermit::new(Arc::clone(cap), self.id, expires_at);
                return true;
            }
            match timeout(PERMIT_TIMEOUT, permits.request(cap.key(), 1)).await {
                Ok(OwnerReply::Granted { .. }) => {}
                Ok(OwnerReply::Refused { .. }) => {
                    self.counters.probe_permit.lock().record_denial();
                    return false;
                }
                Ok(OwnerReply::Nobody) | Err(_) => {
                    return self.counters.probe_permit.lock().record_missed_reply();
                }
            }
        }
        false
    }
}

impl ProbeObserver for Probe {
    fn probe_ended(&self, succeeded: bool) {
        self.end(Some(succeeded));
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.end(None);
    }
}
