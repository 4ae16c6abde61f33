//! Which backends are in the rotation, which are held in reserve, and whether another may leave.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::balance::Policy;
use tidegate_base::common::BackendSocket;
use tidegate_base::health::failover::{
    Affinity, Cause, EjectionRuling, Exclusions, FAILURE_MEMORY, Standing, replacement_rank,
};
use tidegate_base::health::{CombinedVerdict, Condition, Eligibility, may_eject, most_out};

use super::{BackendEntry, PoolState};
use crate::upstream::plan::PoolPlan;
use crate::upstream::status::BackendState;

/// A backend with late requests counts as frozen rather than slow after this time without a response.
const FROZEN_AFTER: Duration = Duration::from_secs(1);
/// An overloaded backend can spend several seconds on the queued requests of other nodes.
const FROZEN_UNDER_OVERLOAD_AFTER: Duration = Duration::from_secs(5);

impl BackendEntry {
    /// Whether, and at what percentage of its weight, the backend may receive traffic according to
    /// health checks and slow start alone. The weight is halved if most peers report it down
    /// (`Doubted`).
    fn condition_from_checks(
        &self,
        plan: &PoolPlan,
        affinity: Affinity,
        now: Instant,
    ) -> Condition {
        let slow_start = match affinity {
            Affinity::Free => self.health.slow_start,
            Affinity::Tied => self.health.tied_slow_start,
        };
        let percent = slow_start.percent(plan.slow_start, now);
        match self.combined_verdict(plan) {
            CombinedVerdict::Good => Condition::Usable { percent },
            CombinedVerdict::Doubted => Condition::Usable { percent: percent / 2 },
            CombinedVerdict::Bad => Condition::Out,
            CombinedVerdict::Unknown => Condition::Unknown,
        }
    }

    /// Classifies the backend for the order in which backends are tried. With
    /// `are_ejections_final`, an ejected backend is not used even as a last resort.
    fn standing(&self, plan: &PoolPlan, are_ejections_final: bool, now: Instant) -> Standing {
        let is_withheld = self.is_withheld(plan, Affinity::Free, now);
        let verdict = self.combined_verdict(plan);
        // A circuit that opened for bad responses admits only probes, unless the backend is down
        // and may have been restarted since.
        let awaits_probe = self.health.circuit_open
            && !self.health.circuit_opened_unreachable
            && verdict != CombinedVerdict::Bad;
        if self.health.is_standby || awaits_probe || (is_withheld && are_ejections_final) {
            return Standing::Barred;
        }
        let is_last_resort = !plan.has_standbys()
            && self.health.checks.allows_last_resort(self.check_scope, &plan.failover);
        let is_slow = self.health.suspension.withheld_for(now) == Some(Cause::Delays);
        match Standing::of(verdict, is_withheld, is_last_resort) {
            Standing::Healthy if is_slow => Standing::Slow,
            standing => standing,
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
        affinity: Affinity,
        now: Instant,
    ) -> Vec<Eligibility> {
        let mut eligibilities =
            self.map_backends(|entry| self.eligibility_of(entry, plan, affinity, now));
        let mut weighted = eligibilities.iter().filter(|eligibility| eligibility.weight > 0);
        if weighted.all(|eligibility| eligibility.condition == Condition::Out)
            && !are_ejections_final(plan, &eligibilities)
        {
            // No other backend is left since these were ejected, so use the ejected ones.
            for (eligibility, entry) in eligibilities.iter_mut().zip(self.backends()) {
                if eligibility.weight > 0 {
                    eligibility.condition = entry.condition_from_checks(plan, affinity, now);
                    entry.make_probe_due(now);
                }
            }
        }
        self.exclude_unlisted(&mut eligibilities);
        eligibilities
    }

    /// The eligibility for tied clients, or `None` if it equals `free`, which applies to the others.
    pub(in crate::upstream) fn tied_eligibility(
        &self,
        plan: &PoolPlan,
        free: &[Eligibility],
        now: Instant,
    ) -> Option<Vec<Eligibility>> {
        // This spares a large, healthy pool the second pass.
        if free.iter().all(|backend| backend.condition == Condition::Usable { percent: 100 }) {
            return None;
        }
        Some(self.eligibility(plan, Affinity::Tied, now)).filter(|tied| tied != free)
    }

    /// The [`replacement_rank`] for the failing backend at `address`.
    pub(in crate::upstream) fn replacement_rank(
        &self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> Option<u32> {
        let (mut peers, mut undrained) = (Vec::new(), 0);
        for entry in self.backends() {
            undrained += usize::from(!self.is_drained(entry));
            let Eligibility { weight, condition, .. } =
                self.eligibility_of(entry, plan, Affinity::Tied, now);
            if weight > 0 && condition != Condition::Out && entry.address() != address {
                peers.push((entry.order_key.rank, entry.backend.counters.trouble.is_failing(now)));
            }
        }
        replacement_rank(&peers, most_out(&plan.outlier, undrained))
    }

    /// The backend's weight and usability for load balancing. A drained backend gets weight 0, but
    /// stays usable for its sticky clients unless these were dismissed too.
    fn eligibility_of(
        &self,
        entry: &BackendEntry,
        plan: &PoolPlan,
        affinity: Affinity,
        now: Instant,
    ) -> Eligibility {
        let backup = entry.order_key.rank > 0;
        // A backend that is down keeps its weight, so that clients wait for a restart or a failover.
        if entry.health.is_standby && entry.combined_verdict(plan) != CombinedVerdict::Bad {
            return Eligibility { weight: 0, backup, condition: Condition::Out };
        }
        let is_drained = self.is_drained(entry);
        let is_dismissed = is_drained && self.is_listed(&self.dismissed, entry);
        Eligibility {
            // Weight 0 excludes it even in panic mode, and from the healthy share.
            weight: if is_drained { 0 } else { entry.order_key.weight },
            backup,
            condition: if is_dismissed || entry.is_withheld(plan, affinity, now) {
                Condition::Out
            } else {
                entry.condition_from_checks(plan, affinity, now)
            },
        }
    }

    /// The earliest entry of `drain_starts` for each backend that has one, by index in listed order.
    pub(in crate::upstream) fn drain_starts_by_index(&self) -> HashMap<usize, u32> {
        let mut by_index = HashMap::new();
        if self.drain_starts.is_empty() {
            return by_index;
        }
        for (index, entry) in self.backends().enumerate() {
            let address = entry.address().endpoint();
            let aliases = self.aliases.get(entry.address()).into_iter().flatten();
            let aliases = aliases.filter(|alias| alias.can_drain).map(|alias| &alias.name);
            let names = aliases.chain([&entry.backend.name]).chain(&address);
            if let Some(start) = names.filter_map(|name| self.drain_starts.get(name)).min() {
                by_index.insert(index, *start);
            }
        }
        by_index
    }

    /// The standing of each backend, in listed order.
    pub(in crate::upstream) fn standings(
        &self,
        plan: &PoolPlan,
        eligibilities: &[Eligibility],
        now: Instant,
    ) -> Vec<Standing> {
        let are_ejections_final = are_ejections_final(plan, eligibilities);
        self.map_backends(|entry| entry.standing(plan, are_ejections_final, now))
    }

    /// Decides whether the backend at `address` may be ejected. A result of `Eject` is already
    /// included in the pool's counts, so the caller must carry it out.
    pub(in crate::upstream) fn rule_on_ejection(
        &mut self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> EjectionRuling {
        let Some(entry) = self.find(address) else { return EjectionRuling::Keep };
        let verdict = entry.combined_verdict(plan);
        let is_in_use = entry.health.ejection.until().is_none()
            && matches!(verdict, CombinedVerdict::Good | CombinedVerdict::Doubted);
        if !is_in_use {
            return EjectionRuling::Keep;
        }
        match self.count_exclusions(address, plan, now) {
            Some((pool, backend)) => pool.try_eject(backend, &plan.outlier),
            None => EjectionRuling::Keep,
        }
    }

    /// Whether the backend at `address` stays in the rotation although it is slow. That applies if a
    /// hash ties clients to it, or if it still responds and its peers cannot replace it, because it
    /// has too much weight or they are overloaded.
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
        // A peer under an adaptive limit is fast only because it passes its excess to this backend.
        let has_overloaded_peer = self
            .backends()
            .any(|peer| peer.backend.id != backend.id && peer.backend.is_overloaded());
        let max_silence = if has_overloaded_peer {
            FROZEN_UNDER_OVERLOAD_AFTER
        } else if backend.weight as f32 > max_weight {
            FROZEN_AFTER
        } else {
            return false;
        };
        let recently = backend.counters.age(now).saturating_sub(max_silence);
        backend.counters.activity.has_responded_since(recently)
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

    /// Counts the ejected, usable and working backends, for the `max_ejected` limit. Returns the
    /// pool's totals, and the contribution of the backend at `address`.
    fn count_exclusions(
        &mut self,
        address: &BackendSocket,
        plan: &PoolPlan,
        now: Instant,
    ) -> Option<(&mut Exclusions, Exclusions)> {
        let (listed_index, entry_index) = self.position(address)?;
        let entry = self.listed.get(listed_index)?.entries.get(entry_index)?;
        let backend = self.exclusions_of(entry, plan, now);
        let pool = match self.exclusions {
            // A batch reuses the counts, so that each change does not visit every backend.
            Some(cached) if self.is_batched() => cached,
            _ => self
                .backends()
                .map(|entry| self.exclusions_of(entry, plan, now))
                .reduce(Exclusions::sum)?,
        };
        Some((self.exclusions.insert(pool), backend))
    }

    /// The contribution of one backend to the pool's counts. Each count is 0 or 1.
    fn exclusions_of(&self, entry: &BackendEntry, plan: &PoolPlan, now: Instant) -> Exclusions {
        let is_undrained = !self.is_drained(entry);
        let is_candidate = is_undrained && entry.backend.weight > 0 && !entry.health.is_standby;
        let state = entry.state(plan);
        let is_in_use = is_candidate && matches!(state, BackendState::Up | BackendState::Unchecked);
        Exclusions {
            undrained: is_undrained.into(),
            ejected: entry.is_ejected().into(),
            candidates: is_candidate.into(),
            excluded: (is_candidate && state == BackendState::Ejected).into(),
            in_use: is_in_use.into(),
            working: (is_in_use && !entry.is_troubled(now)).into(),
        }
    }
}

/// Whether `max_ejected` is 100%, so that ejections and open circuits apply to the last backend too.
fn are_ejections_final(plan: &PoolPlan, eligibilities: &[Eligibility]) -> bool {
    let total = eligibilities.iter().filter(|eligibility| eligibility.weight > 0).count();
    most_out(&plan.outlier, total) >= total
}
