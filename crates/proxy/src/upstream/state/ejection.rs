//! The ejection state of one backend, and which clients it affects.

use std::sync::atomic::Ordering;
use std::time::Instant;

use tidegate_base::health::failover::{Affinity, Cause};

use super::BackendEntry;
use crate::upstream::plan::PoolPlan;
use crate::upstream::status::EjectionStatus;

impl BackendEntry {
    /// Records that the backend leaves the rotation, or stays out for a new `reason`. It loses its
    /// tied clients if the evidence `is_conclusive`.
    pub(in crate::upstream) fn record_ejection(
        &mut self,
        reason: &str,
        is_conclusive: bool,
        now: Instant,
    ) {
        let health = &mut *self.health;
        let record = health.ejection_record.get_or_insert_with(|| {
            health.ejection_count += 1;
            health.slot.take(now);
            Box::new(EjectionStatus { reason: String::new(), since: now, keeps_clients: true })
        });
        reason.clone_into(&mut record.reason);
        record.keeps_clients &= !is_conclusive;
    }

    /// Marks the backend as suspended for `cause`, and makes its next request a sample that can
    /// show a recovery.
    pub(in crate::upstream) fn begin_suspension(
        &mut self,
        cause: Cause,
        plan: &PoolPlan,
        now: Instant,
    ) {
        self.health.suspension.begin(cause, &plan.outlier, now);
        let counters = &self.backend.counters;
        counters.is_suspended.store(true, Ordering::Relaxed);
        counters.activity.schedule_sample(counters.age(now));
    }

    /// Records a request to the suspended backend. Returns whether it is the trial that was due.
    pub(in crate::upstream) fn start_trial(&mut self, plan: &PoolPlan, now: Instant) -> bool {
        let node_count = 1 + self.health.tracker.votes().len() as u32;
        self.health.suspension.start_trial(&plan.outlier, node_count, now)
    }

    pub(in crate::upstream) fn end_suspension(&mut self, now: Instant) {
        self.backend.counters.is_suspended.store(false, Ordering::Relaxed);
        self.health.suspension.end(now);
    }

    /// Ends any ejection and suspension.
    pub(in crate::upstream) fn end_ejection(&mut self, now: Instant) {
        self.health.ejection.cancel(now);
        self.end_suspension(now);
        self.health.ejection_record = None;
    }

    /// Whether the backend is ejected or suspended.
    pub(in crate::upstream) fn is_ejected(&self) -> bool {
        self.health.ejection.until().is_some() || self.health.suspension.cause().is_some()
    }

    /// Whether the backend is ejected for more than slowness.
    pub(in crate::upstream) fn is_ejected_for_failures(&self) -> bool {
        self.is_ejected() && self.health.suspension.cause() != Some(Cause::Delays)
    }

    /// Whether the backend is ejected, but still serves its tied clients and outranks the backups.
    pub(in crate::upstream) fn keeps_clients(&self, plan: &PoolPlan) -> bool {
        let Some(record) = &self.health.ejection_record else { return false };
        if self.health.suspension.cause() == Some(Cause::Delays) {
            return true;
        }
        record.keeps_clients
            && plan.protects_sessions()
            && !self.backend.counters.trouble.has_lasting_refusals()
    }

    pub(super) fn ejection_status(&self, plan: &PoolPlan) -> Option<EjectionStatus> {
        let record = self.health.ejection_record.as_deref()?;
        Some(EjectionStatus { keeps_clients: self.keeps_clients(plan), ..record.clone() })
    }

    /// Whether failures of real traffic keep the clients with `affinity` away from the backend.
    pub(super) fn is_withheld(&self, plan: &PoolPlan, affinity: Affinity, now: Instant) -> bool {
        if self.health.circuit_open {
            return true;
        }
        if affinity == Affinity::Tied && self.keeps_clients(plan) {
            return false;
        }
        match self.health.suspension.cause() {
            None => self.health.ejection.until().is_some(),
            Some(Cause::Delays) => false,
            Some(Cause::Errors | Cause::Restart) => {
                self.health.suspension.withheld_for(now).is_some()
            }
        }
    }
}
