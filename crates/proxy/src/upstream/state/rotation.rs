//! Which backends are in the rotation, which are held in reserve, and whether another may leave.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::{BackendEntry, PoolState};
use crate::balance::Policy;
use crate::base::BackendSocket;
use crate::health::failover::{Cause, EjectionRuling, Exclusions, FAILURE_MEMORY, Standing};
use crate::health::{CombinedVerdict, Condition, Eligibility, may_eject, most_out};
use crate::upstream::plan::PoolPlan;
use crate::upstream::status::BackendState;

/// A backend with late requests counts as frozen rather than slow after this time without a response.
const FROZEN_AFTER: Duration = Duration::from_secs(1);

impl BackendEntry {
    pub(in crate::upstream) fn begin_suspension(
        &mut self,
        cause: Cause,
        plan: &PoolPlan,
        now: Instant,
    ) {
        self.health.suspension.begin(cause, &plan.outlier, now);
        self.health.slot.take(now);
        let counters = &self.backend.counters;
        counters.is_suspended.store(true, Ordering::Relaxed);
        counters.activity.schedule_sample(counters.age(now));
    }

    /// Returns whether the backend was suspended.
    pub(in crate::upstream) fn end_suspension(&mut self, now: Instant) -> bool {
        self.backend.counters.is_suspended.store(false, Ordering::Relaxed);
        self.health.suspension.end(now)
    }

    /// Whether the backend is ejected or suspended.
    pub(in crate::upstream) fn is_ejected(&self) -> bool {
        self.health.ejection.until().is_some() || self.health.suspension.cause().is_some()
    }

    /// Whether failures of real traffic keep even sticky clients away from the backend.
    fn is_withheld(&self, now: Instant) -> bool {
        self.health.ejection.until().is_some()
            || self.health.circuit_open
            || self.health.suspension.withheld_for(now) == Some(Cause::Errors)
    }

    /// Whether, and at what percentage of its weight, the backend may receive traffic according to
    /// health checks and slow start alone. The weight is halved if most peers report it down
    /// (`Doubted`).
    fn condition_from_checks(&self, plan: &PoolPlan, now: Instant) -> Condition {
        let percent = self.health.slow_start.percent(plan.slow_start, now);
        match self.combined_verdict(plan) {
            CombinedVerdict::Good => Condition::Usable { percent },
            CombinedVerdict::Doubted => Condition::Usable { percent: percent / 2 },
            CombinedVerdict::Bad => Condition::Out,
            CombinedVerdict::Unknown => Condition::Unknown,
        }
    }

    /// Whether real traffic has recently shown a problem that has not removed the backend.
    fn is_troubled(&self, now: Instant) -> bool {
        let counters = &self.backend.counters;
        counters.activity.is_failing(counters.age(now))
            || self.health.anomaly_at.is_some_and(|at| now < at + FAILURE_MEMORY)
    }
}

impl PoolState {
    /// Returns the weight, backup flag and usability of each backend, in listed order. If no
    /// backend is usable and `max_ejected` is below 100%, ejections and open circuits are ignored.
    pub(in crate::upstream) fn eligibility(
        &self,
        plan: &PoolPlan,
        now: Instant,
    ) -> Vec<Eligibility> {
        let eligibility_of = |entry: &BackendEntry| {
            let is_drained = self.is_drained(entry);
            let is_dismissed = is_drained && self.is_listed(&self.dismissed, entry);
            Eligibility {
                // Weight 0 excludes it even in panic mode, and from the healthy share.
                weight: if is_drained { 0 } else { entry.backend.weight },
                backup: entry.backend.is_backup(),
                condition: if is_dismissed || entry.is_withheld(now) {
                    Condition::Out
                } else {
                    entry.condition_from_checks(plan, now)
                },
            }
        };
        let mut eligibilities: Vec<_> = self.backends().map(eligibility_of).collect();
        let mut weighted = eligibilities.iter().filter(|eligibility| eligibility.weight > 0);
        if weighted.all(|eligibility| eligibility.condition == Condition::Out)
            && !are_ejections_final(plan, &eligibilities)
        {
            // No other backend is left since these were ejected, so use the ejected ones.
            for (eligibility, entry) in eligibilities.iter_mut().zip(self.backends()) {
                if eligibility.weight > 0 {
                    eligibility.condition = entry.condition_from_checks(plan, now);
                    entry.make_probe_due(now);
                }
            }
        }
        self.exclude_unlisted(&mut eligibilities);
        eligibilities
    }

    /// The standing of each backend, in listed order.
    pub(in crate::upstream) fn standings(
        &self,
        plan: &PoolPlan,
        eligibilities: &[Eligibility],
        now: Instant,
    ) -> Vec<Standing> {
        let are_ejections_final = are_ejections_final(plan, eligibilities);
        let standing_of = |entry: &BackendEntry| {
            let is_withheld = entry.is_withheld(now);
            // A circuit that opened for bad responses admits only probes, unless the backend is down
            // and may have been restarted since.
            let verdict = entry.combined_verdict(plan);
            let awaits_probe = entry.health.circuit_open
                && !entry.health.circuit_opened_unreachable
                && verdict != CombinedVerdict::Bad;
            if awaits_probe || is_withheld && are_ejections_final {
                return Standing::Barred;
            }
            let is_last_resort =
                entry.health.checks.allows_last_resort(entry.check_scope, &plan.failover);
            let is_slow = entry.health.suspension.withheld_for(now) == Some(Cause::Delays);
            match Standing::of(verdict, is_withheld, is_last_resort) {
                Standing::Healthy if is_slow => Standing::Slow,
                standing => standing,
            }
        };
        self.backends().map(standing_of).collect()
    }

    /// Decides whether the backend at `address` leaves the rotation. If so, it is already counted.
    pub(in crate::upstream) fn rule_on_ejection(
        &mut self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> EjectionRuling {
        let is_in_use = self.find(address).is_some_and(|entry| {
            let verdict = entry.combined_verdict(plan);
            entry.health.ejection.until().is_none()
                && matches!(verdict, CombinedVerdict::Good | CombinedVerdict::Doubted)
        });
        if !is_in_use {
            return EjectionRuling::Keep;
        }
        self.count_exclusions(address, plan, now)
            .map_or(EjectionRuling::Keep, |(pool, backend)| pool.try_eject(backend, &plan.outlier))
    }

    /// Whether the backend at `address` stays in the rotation although it is slow. That applies if a
    /// hash ties clients to it, or if it still responds and has too much weight for its peers to
    /// replace it.
    pub(in crate::upstream) fn keeps_share_if_slow(
        &mut self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> bool {
        if plan.policy == Policy::ConsistentHash {
            return true;
        }
        let Some(backend) = self.find(address).map(|entry| Arc::clone(&entry.backend)) else {
            return true;
        };
        let peers = self.eligibility.iter().filter(|peer| peer.backup == backend.is_backup());
        let total_weight: u64 = peers.map(|peer| u64::from(peer.weight)).sum();
        let max_weight = total_weight as f32 * plan.outlier.max_ejected.fraction();
        let recently = backend.counters.age(now).saturating_sub(FROZEN_AFTER);
        backend.weight as f32 > max_weight
            && backend.counters.activity.has_responded_since(recently)
    }

    /// Whether `max_ejected` keeps the backend at `address` in the rotation.
    pub(in crate::upstream) fn lacks_ejection_slot(
        &mut self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> bool {
        self.count_exclusions(address, plan, now).is_some_and(|(pool, backend)| {
            backend.in_use > 0 && !may_eject(&plan.outlier, pool.ejected, pool.undrained)
        })
    }

    /// Whether no backend in use works, apart from the one at `address`.
    pub(in crate::upstream) fn has_no_alternative(
        &mut self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> bool {
        self.count_exclusions(address, plan, now)
            .is_some_and(|(pool, backend)| pool.has_no_alternative(backend, &plan.outlier))
    }

    /// Whether the circuit of the backend at `address` may open. If so, the caller must open it.
    pub(in crate::upstream) fn reserve_open_circuit(
        &mut self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> bool {
        self.count_exclusions(address, plan, now)
            .is_some_and(|(pool, backend)| pool.try_open_circuit(backend, &plan.outlier))
    }

    /// The counts of the pool, and those of the backend at `address`.
    fn count_exclusions(
        &mut self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> Option<(&mut Exclusions, Exclusions)> {
        let count = |entry: &BackendEntry| {
            let is_undrained = !self.is_drained(entry);
            let is_candidate = is_undrained && entry.backend.weight > 0;
            let state = entry.state(plan);
            let is_in_use =
                is_candidate && matches!(state, BackendState::Up | BackendState::Unchecked);
            Exclusions {
                undrained: is_undrained.into(),
                ejected: entry.is_ejected().into(),
                candidates: is_candidate.into(),
                excluded: (is_candidate && state == BackendState::Ejected).into(),
                in_use: is_in_use.into(),
                working: (is_in_use && !entry.is_troubled(now)).into(),
            }
        };
        let (listed, entry) = self.position(address)?;
        let backend = count(self.listed.get(listed)?.entries.get(entry)?);
        let cached = self.exclusions.filter(|_| self.is_batched());
        let pool = cached.or_else(|| self.backends().map(count).reduce(Exclusions::sum))?;
        Some((self.exclusions.insert(pool), backend))
    }
}

/// Whether `max_ejected` is 100%, so that ejections and open circuits apply to the last backend too.
fn are_ejections_final(plan: &PoolPlan, eligibilities: &[Eligibility]) -> bool {
    let total = eligibilities.iter().filter(|eligibility| eligibility.weight > 0).count();
    most_out(&plan.outlier, total) >= total
}
