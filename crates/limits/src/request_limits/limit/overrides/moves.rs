//! Finds the keys whose override a reload changes, and the limiters that have their usage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::RequestLimit;
use crate::Limiter;
use crate::limiter::reload::incoming::KeyGroup;
use crate::limiter::table::TableKey;
use tidegate_base::common::KeyHash;

impl RequestLimit {
    /// Arranges for each key that `previous` counted in another limiter to keep its usage.
    pub(super) fn expect_moved_keys(&self, previous: &RequestLimit, now: Instant) {
        for keys in self.group_by_tiers(previous) {
            // All keys of a group have the same old and new tier, so the first represents them.
            let key = TableKey::new(keys[0].0);
            let (current, target) = (previous.limiter_for(key), self.limiter_for(key));
            if previous.tier_of(key).is_some() && self.tier_of(key).is_none() {
                // The limit's own bucket may be too small to pass the usage on to the plans.
                let plans = self.plan_limiters().skip(1);
                for plan in plans.filter(|plan| plan.lasts_as_long_as(current)) {
                    plan.expect_keys_locally(&keys, current, now);
                }
            }
            if previous.tier_of(key).is_some() && !previous.limiter().has_owners() {
                // The override may have been too small for the usage from before it was added.
                let plans = previous.plan_limiters().zip(previous.plans_before_reload());
                let plans = plans.filter(|(_, old)| !current.covers(old)).map(|(plan, _)| plan);
                for plan in plans.filter(|plan| target.lasts_as_long_as(plan)) {
                    if !target.shares_state_with(current) && !target.shares_state_with(plan) {
                        target.expect_keys_locally(&keys, plan, now);
                    }
                }
            }
            let source = previous.usage_source(current, target);
            if source.shares_state_with(target) {
                continue;
            }
            let mut sources = vec![Arc::clone(source)];
            if previous.plan_limiters().any(|plan| plan.shares_state_with(source)) {
                // The key may have used more under another plan than the source's bucket can hold.
                let others = previous.plan_limiters().filter(|plan| {
                    !plan.shares_state_with(source) && !plan.shares_state_with(target)
                });
                sources.extend(others.filter(|plan| target.lasts_as_long_as(plan)).cloned());
            }
            target.expect_keys(keys, sources, now);
        }
    }

    /// Arranges for moved keys to regain the usage that an earlier edit has left behind in a larger
    /// tier. In a cluster, the owners merge that usage instead.
    pub(super) fn expect_former_usage(&self, previous: &RequestLimit, now: Instant) {
        if previous.limiter().has_owners() {
            return;
        }
        let is_new = |plan: &&Arc<Limiter>| {
            !previous
                .plans_before_reload()
                .any(|old| old.shares_state_with(plan) && old.covers(plan))
        };
        let new_plans: Vec<_> = self.plan_limiters().filter(is_new).collect();
        for former in previous.limiters().skip(previous.plan_limiters().count()) {
            let is_covered = previous.plans_before_reload().any(|plan| plan.covers(former));
            let mut groups: BTreeMap<_, (&Arc<Limiter>, Vec<KeyHash>)> = BTreeMap::new();
            for (hash, _) in former.buckets_in_use(None, now) {
                let key = TableKey::new(hash.0);
                if previous.tier_of(key).map_or(is_covered, |(tier, _)| tier.covers(former)) {
                    continue;
                }
                let target = self.limiter_for(key);
                let has_moved = !target.shares_state_with(previous.limiter_for(key));
                // A key without an override may be on any of the new plans.
                let plans = if self.tier_of(key).is_none() { &new_plans[..] } else { &[] };
                let targets = plans.iter().copied().chain(has_moved.then_some(target));
                for target in targets.filter(|target| target.lasts_as_long_as(former)) {
                    groups.entry(target.plan().id).or_insert((target, Vec::new())).1.push(hash);
                }
            }
            for (target, keys) in groups.into_values() {
                target.expect_keys_locally(&sorted(keys), former, now);
            }
        }
    }

    /// Like `plan_limiters`, but without a change that this reload makes to the limit's own quota.
    fn plans_before_reload(&self) -> impl Iterator<Item = &Arc<Limiter>> {
        let base = self.overrides.as_ref().map_or(self.limiter(), |overrides| &overrides.base);
        [base].into_iter().chain(self.plan_limiters().skip(1))
    }

    /// Groups the keys that have an override here or in `previous` by their old and new tier.
    fn group_by_tiers(&self, previous: &RequestLimit) -> impl Iterator<Item = KeyGroup> {
        let old = previous.overrides.as_ref().map(|overrides| &*overrides.keys);
        let new = self.overrides.as_ref().map(|overrides| &*overrides.keys);
        let mut groups: BTreeMap<_, Vec<KeyHash>> = BTreeMap::new();
        for (key, tier) in new.into_iter().flatten() {
            let old_tier = old.and_then(|old| *old.get(key)?);
            groups.entry((old_tier, *tier)).or_default().push(KeyHash(*key));
        }
        for (key, tier) in old.into_iter().flatten() {
            if new.is_none_or(|new| !new.contains_key(key)) {
                groups.entry((*tier, None)).or_default().push(KeyHash(*key));
            }
        }
        groups.into_values().map(sorted)
    }
}

fn sorted(mut keys: Vec<KeyHash>) -> KeyGroup {
    keys.sort_unstable();
    keys.into()
}
