//! The tiers of a limit's plans.
//!
//! A request is decided by the tier of its plan, and counted by the tiers of all plans. Any plan
//! therefore knows a key's complete usage, whichever plan the next request has.

use std::sync::Arc;
use std::time::Instant;

use super::RequestLimit;
use crate::Limiter;
use crate::limiter::table::TableKey;
use crate::request_limits::plans::PlanIndex;
use tidegate_base::common::KeyHash;

impl RequestLimit {
    /// The name and the limiter of each plan that is not exempt.
    pub fn plan_tiers(&self) -> impl Iterator<Item = (&str, &Arc<Limiter>)> {
        self.overrides.iter().flat_map(|overrides| {
            let plans = overrides.plans.iter().flatten();
            plans.map(|(name, tier)| (&**name, &overrides.tiers[*tier as usize].limiter))
        })
    }

    /// Counts the `tokens` that `key` has used in `source` under all other plans too, and in the
    /// tiers that a reload has given the key since.
    #[inline(never)]
    pub fn mirror(&self, source: &Limiter, key: KeyHash, tokens: u32, now: Instant) {
        for other in self.other_plans(source) {
            other.lock(TableKey::new(key.0), now).with_cost(tokens).mirror();
        }
        if self.is_outdated() {
            self.count_in_successors(TableKey::new(key.0), tokens, now);
        }
    }

    /// The limiters of the plans that also count each request that `source` admits.
    pub(crate) fn other_plans<'a>(
        &'a self,
        source: &'a Limiter,
    ) -> impl Iterator<Item = &'a Arc<Limiter>> {
        let has_plans = self.plan.plans.is_some();
        self.plan_limiters().filter(move |plan| has_plans && !plan.shares_state_with(source))
    }

    /// The limiter that decides about `key` under `plan`. An override takes precedence.
    #[inline]
    pub(crate) fn limiter_in_plan(&self, key: TableKey, plan: PlanIndex) -> &Arc<Limiter> {
        let Some(overrides) = &self.overrides else { return self.limiter() };
        let of_plan = || Some(overrides.plans.get(plan.position()?)?.as_ref()?.1);
        let tier = overrides.keys.get(&key.hash()).copied().flatten().or_else(of_plan);
        tier.map_or(self.limiter(), |tier| &overrides.tiers[tier as usize].limiter)
    }

    /// The limit's own limiter, and one for each distinct quota among its plans.
    pub(crate) fn plan_limiters(&self) -> impl Iterator<Item = &Arc<Limiter>> {
        self.limiters()
            .take(1 + self.overrides.as_ref().map_or(0, |overrides| overrides.plan_tier_count))
    }

    /// The limiter whose usage `target` starts with when it replaces `current`. A longer period
    /// includes usage that has expired for `target`, so a plan with the same period is preferred.
    pub(in crate::request_limits::limit) fn usage_source<'a>(
        &'a self,
        current: &'a Arc<Limiter>,
        target: &Limiter,
    ) -> &'a Arc<Limiter> {
        let has_plans =
            self.overrides.as_ref().is_some_and(|overrides| !overrides.plans.is_empty());
        if !has_plans || target.lasts_as_long_as(current) {
            return current;
        }
        self.plan_limiters()
            .find(|plan| plan.lasts_as_long_as(target) && target.lasts_as_long_as(plan))
            .unwrap_or(current)
    }

    /// Arranges for new and changed plans to start with the usage that `previous` has counted.
    pub(super) fn expect_plan_usage(&self, previous: &RequestLimit, now: Instant) {
        for (name, target) in self.plan_tiers() {
            if !previous.plan_limiters().any(|old| old.shares_state_with(target)) {
                let namesake = previous.plan_tiers().find(|(old, _)| *old == name);
                let current = namesake.map_or(previous.limiter(), |(_, old)| old);
                let source = previous.usage_source(current, target);
                target.expect_all_keys(source, now);
                target.expect_excess_usage(source, previous.plan_limiters(), now);
            }
        }
        if let Some(old) = &previous.overrides {
            self.limiter().expect_excess_usage(&old.base, previous.plan_limiters(), now);
        }
    }
}
