//! The state with which backends start if they cannot inherit it from a running pool: after a binary
//! upgrade, a rollback or the renaming of a rule.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::common::id::stable_hash;
use tidegate_base::health::CombinedVerdict;
use tidegate_base::health::failover::Cause;

use super::backend::PoolBackend;
use super::plan::PoolPlan;
use super::sources::lookups::Lookups;
use super::state::PoolState;

/// The addresses and health of the backends of earlier pools.
#[derive(Clone, Debug, Default)]
pub struct Carryover {
    /// The addresses of backend names.
    pub lookups: Lookups,
    /// The verdicts of the health checks.
    pub health: SavedHealth,
}

/// The carryover that all pools of a node read. It is empty except while the rules change.
pub type SharedCarryover = Arc<Mutex<Carryover>>;

/// Whether each backend is healthy. Other versions read the serialized form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SavedHealth(BTreeMap<String, bool>);

impl SavedHealth {
    /// Adds the backends of a pool that have a verdict from its current check.
    pub(super) fn add(&mut self, plan: &PoolPlan, state: &PoolState) {
        for entry in state.backends().filter(|entry| !entry.health.has_new_check) {
            if entry.health.suspension.cause() == Some(Cause::Errors) && !entry.keeps_clients(plan)
            {
                self.0.insert(failover_key(plan, &entry.backend), true);
            }
            let is_healthy = match entry.health.tracker.combined() {
                CombinedVerdict::Good | CombinedVerdict::Doubted => true,
                CombinedVerdict::Bad => false,
                CombinedVerdict::Unknown => continue,
            };
            self.0.insert(key(plan, &entry.backend), is_healthy);
            // This backend is down only because its checks time out.
            if !is_healthy && entry.health.checks.was_positive() {
                self.0.insert(slow_check_key(plan, &entry.backend), true);
            }
        }
    }

    /// Whether `backend` was healthy according to the check that its pool runs.
    pub(super) fn get(&self, plan: &PoolPlan, backend: &PoolBackend) -> Option<bool> {
        self.0.get(&key(plan, backend)).copied()
    }

    /// Whether lasting errors had moved the sessions of `backend`, or activated a backup.
    pub(super) fn had_failed_over(&self, plan: &PoolPlan, backend: &PoolBackend) -> bool {
        !self.0.is_empty() && self.0.contains_key(&failover_key(plan, backend))
    }

    /// Whether `backend` was healthy, or was down only because its checks timed out.
    pub(super) fn was_positive(&self, plan: &PoolPlan, backend: &PoolBackend) -> bool {
        self.get(plan, backend).is_some_and(|is_healthy| {
            is_healthy || self.0.contains_key(&slow_check_key(plan, backend))
        })
    }
}

/// Marks a backend whose checks time out. Versions that do not know this key never look it up.
fn slow_check_key(plan: &PoolPlan, backend: &PoolBackend) -> String {
    key(plan, backend) + " slow"
}

fn failover_key(plan: &PoolPlan, backend: &PoolBackend) -> String {
    key(plan, backend) + " ejected"
}

/// Identifies a backend and its check. If another version describes the check differently, it counts
/// as changed, and its first result decides.
fn key(plan: &PoolPlan, backend: &PoolBackend) -> String {
    let port = plan.check_port(&backend.name);
    let mut check = match &plan.datagram_check {
        Some(check) => format!("{check:?} {port:?}"),
        None => format!("{:?} {port:?} {:?}", plan.check.kind, discriminant(&plan.check_tls)),
    };
    if let Some(request) = &plan.check_request {
        check += &format!(" {request:?}");
    }
    format!(
        "{} {} {:x}",
        plan.rule,
        backend.counters.address.to_wire(),
        stable_hash(0, check.as_bytes())
    )
}
