//! The state with which backends start if they cannot inherit it from a running pool: after a binary
//! upgrade, a rollback or the renaming of a rule.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::common::id::stable_hash;
use tidegate_base::health::CombinedVerdict;
use tidegate_base::health::failover::Cause;
use tidegate_limits::LearnedLimit;

use super::backend::PoolBackend;
use super::plan::PoolPlan;
use super::sources::lookups::Lookups;
use super::state::PoolState;

// These suffixes of a backend's key mark its other states. A version ignores unknown suffixes.
const SLOW_CHECK: &str = " slow";
const FAILED_OVER: &str = " ejected";

/// The addresses, health and learned limits of the backends of earlier pools.
#[derive(Clone, Debug, Default)]
pub struct Carryover {
    /// The addresses of backend names.
    pub lookups: Lookups,
    /// The verdicts of the health checks.
    pub health: SavedHealth,
    /// Only an upgrade sets this, because the limits from before a rollback would be outdated.
    pub adaptive_limits: SavedLimits,
}

/// The carryover that all pools of a node read. It is empty except while the rules change.
pub type SharedCarryover = Arc<Mutex<Carryover>>;

/// Whether each backend is healthy. Other versions read the serialized form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SavedHealth(BTreeMap<String, bool>);

/// The adaptive limits of overloaded backends. Other versions read the serialized form.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SavedLimits(BTreeMap<String, LearnedLimit>);

/// The saved health of one backend.
#[derive(Default)]
pub(super) struct SavedBackend {
    /// The verdict of the check that its pool runs.
    pub(super) was_healthy: Option<bool>,
    /// The backend was healthy, or was down only because its checks timed out.
    pub(super) was_positive: bool,
    /// Lasting errors had moved its sessions, or activated a backup.
    pub(super) had_failed_over: bool,
}

impl SavedHealth {
    /// Adds the backends of a pool that have a verdict from its current check.
    pub(super) fn add(&mut self, plan: &PoolPlan, state: &PoolState) {
        for entry in state.backends().filter(|entry| !entry.health.has_new_check) {
            if entry.health.suspension.cause() == Some(Cause::Errors) && !entry.keeps_clients(plan)
            {
                self.0.insert(key(plan, &entry.backend) + FAILED_OVER, true);
            }
            let is_healthy = match entry.health.tracker.combined() {
                CombinedVerdict::Good | CombinedVerdict::Doubted => true,
                CombinedVerdict::Bad => false,
                CombinedVerdict::Unknown => continue,
            };
            self.0.insert(key(plan, &entry.backend), is_healthy);
            // This backend is down only because its checks time out.
            if !is_healthy && entry.health.checks.was_positive() {
                self.0.insert(key(plan, &entry.backend) + SLOW_CHECK, true);
            }
        }
    }

    pub(super) fn get(&self, plan: &PoolPlan, backend: &PoolBackend) -> SavedBackend {
        if self.0.is_empty() {
            return SavedBackend::default();
        }
        let key = key(plan, backend);
        let has_mark = |suffix: &str| self.0.contains_key(&format!("{key}{suffix}"));
        let was_healthy = self.0.get(&key).copied();
        SavedBackend {
            was_healthy,
            was_positive: was_healthy.is_some_and(|is_healthy| is_healthy || has_mark(SLOW_CHECK)),
            had_failed_over: has_mark(FAILED_OVER),
        }
    }
}

impl SavedLimits {
    /// Whether no backend was overloaded.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, plan: &PoolPlan, state: &PoolState, now: Instant) {
        for entry in state.backends() {
            if let Some(learned) = entry.backend.learned_limit(now) {
                self.0.insert(backend_key(plan, &entry.backend), learned);
            }
        }
    }

    pub(super) fn get(&self, plan: &PoolPlan, backend: &PoolBackend) -> Option<LearnedLimit> {
        if self.is_empty() {
            return None;
        }
        self.0.get(&backend_key(plan, backend)).copied()
    }
}

fn backend_key(plan: &PoolPlan, backend: &PoolBackend) -> String {
    format!("{} {}", plan.rule, backend.counters.address.to_wire())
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
    if plan.role.is_some() {
        check += " role";
    }
    format!("{} {:x}", backend_key(plan, backend), stable_hash(0, check.as_bytes()))
}
