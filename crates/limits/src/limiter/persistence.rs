//! Saving and restoring a limiter's local table across a restart, or a change that is undone.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use super::limiter_set::LimiterSet;
use super::meter::Meter;
use super::reload::former_usage::{FormerUsage, ReplacedTable};
use super::reload::renames::Renames;
use super::ticks::{duration, ticks_of};
use super::tiers::tier_name;
use super::{Accounting, Limiter};
use crate::cluster_api::SavedBuckets;
use tidegate_base::common::{KeyHash, LimitId};

/// Buckets that refill sooner than this are not saved, because a restart takes longer.
pub(super) const MIN_REFILL_TIME: Duration = Duration::from_secs(1);
/// An upper bound on the time from the export of an upgrade to its import.
const MAX_HANDOVER_TIME: Duration = Duration::from_secs(60);
/// A 32-bit level represents every whole number of tokens up to this value.
const MAX_EXACT_LEVEL: f64 = 16_777_216.0;

/// The plans of the process that saved the usage. A usage file of 0.3.0 lists none.
#[derive(Clone, Copy)]
pub(super) struct SavedPlans<'a> {
    pub(super) ids: &'a HashSet<LimitId>,
    pub(super) renames: &'a Renames,
}

impl SavedPlans<'_> {
    /// Whether `tier` was a plan, under the current or the previous ID of its limit.
    pub(super) fn contains(self, tier: &Limiter) -> bool {
        self.ids.contains(&tier.plan.id)
            || self.renames.iter().any(|(old, new)| {
                tier.parent == Some(*new)
                    && self.ids.contains(&old.part(&tier_name(tier.plan.algorithm)))
            })
    }
}

impl Limiter {
    /// Passes the buckets that need more than `min_refill` to refill to `save`, one shard at a time.
    /// No lock is held during `save`.
    pub(super) fn save(
        &self,
        now: Instant,
        min_refill: Duration,
        save: &mut dyn FnMut(SavedBuckets),
    ) {
        let ticks = self.ticks(now);
        for mut shard in self.state.table.shards() {
            let meter = *shard.meter();
            let refilled = meter.full(ticks + ticks_of(min_refill));
            let in_use = shard.entries().filter(|(_, entry)| entry.slot.used > refilled);
            let used: Vec<_> = in_use
                .map(|(key, entry)| {
                    (KeyHash(key.hash()), meter.tokens_used(entry.slot.used, ticks))
                })
                .collect();
            drop(shard);
            if !used.is_empty() {
                let (limit, algorithm) = (self.plan.id, self.plan.algorithm);
                let window_left = meter.window_left(ticks);
                save(SavedBuckets {
                    limit,
                    algorithm,
                    at: now,
                    window_left,
                    used,
                    node_period: None,
                });
            }
        }
    }

    /// The ID and the quota of this limiter, without any bucket.
    pub(super) fn saved_quota(&self, now: Instant) -> SavedBuckets {
        SavedBuckets {
            limit: self.plan.id,
            algorithm: self.plan.algorithm,
            at: now,
            // A reader skips a block whose window has ended, but the quota must arrive.
            window_left: duration(self.spec.meter.period()) + MAX_HANDOVER_TIME,
            used: Vec::new(),
            node_period: None,
        }
    }

    /// Copies the usage that `successor` cannot represent into `former`, so that undoing the reload
    /// can restore it. `successor` is `None` if the reload removes this limit.
    pub(super) fn set_aside(&self, successor: Option<&Limiter>, former: &mut FormerUsage) {
        if successor.is_some_and(|next| !next.shares_state_with(self)) {
            // An edit of `key`, for example, starts from zero. Older usage is then obsolete too.
            former.discard(self.plan.id);
            return;
        }
        let may_be_undone = match successor {
            Some(next) => next.plan.algorithm != self.plan.algorithm,
            // The ID of an HTTP limit or a tier implies its key. A TCP rule could get a limit with
            // the same ID and another key, which must not inherit this usage.
            None => self.alternate_ids().is_some() || self.parent.is_some(),
        };
        if !may_be_undone {
            return;
        }
        let meter = self.state.spec.lock().meter;
        let table = ReplacedTable { limit: self.plan.id, meter, origin: self.state.origin.at };
        former.set_aside(table, successor.map(|next| &next.spec.meter), || {
            let mut buckets = HashMap::new();
            for mut shard in self.state.table.shards() {
                buckets.extend(
                    shard.entries().map(|(key, entry)| (KeyHash(key.hash()), entry.slot.used)),
                );
            }
            buckets
        });
    }

    /// The time of the load or reload that created this limiter.
    pub(super) fn created_at(&self) -> Instant {
        self.state.origin.at + duration(self.spec.effective_at)
    }

    /// Adds the `buckets` from `saved` to the table, unless their window has ended.
    pub(super) fn restore(&self, saved: &SavedBuckets, buckets: &[(KeyHash, f64)]) {
        let now = saved.at.max(self.state.origin.at);
        if !saved.window_left.is_zero() && now - saved.at >= saved.window_left {
            return;
        }
        let burst = self.meter_since(now).burst();
        let source = Meter::new(saved.algorithm, 0);
        // As a 32-bit level, the usage of a large quota would lose its last digits. A level would
        // also be added to the unreported admissions of a limiter that is already in use.
        let fits_a_level = self.accounting == Accounting::default()
            && burst <= MAX_EXACT_LEVEL
            && self.counts().admitted == 0;
        for (key, used) in buckets {
            if fits_a_level {
                self.apply_low_level(now, *key, (burst - used) as f32);
            } else {
                self.raise_usage(now, *key, self.spec.meter.carry_over(&source, *used));
            }
        }
    }
}

/// Restores `saved` into the limiter with the same ID. A key whose override has changed is also
/// restored into the limiter that counts it now. For example, a key that has used 80 of 100 per
/// day, and gets an override of 500 while the node is down, has 420 left after the restart.
///
/// Returns `false` if no limit continues `saved`.
pub(super) fn restore(
    limiters: &LimiterSet,
    saved: &SavedBuckets,
    saved_plans: SavedPlans<'_>,
) -> bool {
    let find = |id| limiters.find(id);
    let parent = if let Some(limiter) = find(saved.limit) {
        limiter.restore(saved, &saved.used);
        find(limiter.family())
    } else {
        limiters.parent_of(saved.limit, saved.algorithm)
    };
    let Some(parent) = parent else {
        let limit = current_id(limiters, saved).filter(|limit| *limit != saved.limit);
        return limit.is_some_and(|limit| {
            restore(limiters, &SavedBuckets { limit, ..saved.clone() }, saved_plans)
        });
    };
    let index = parent.tier_index.lock().clone().unwrap_or_default();
    let mut moved: HashMap<LimitId, Vec<_>> = HashMap::new();
    for bucket in &saved.used {
        let tier = index.tier_of(bucket.0);
        // A key without an override may be on any plan. The first ID is the limit's own.
        let plans = if tier.is_none() { &index.plans[..] } else { &[] };
        let targets = plans.iter().copied().skip(1).chain([tier.unwrap_or(parent.plan.id)]);
        for target in targets.filter(|target| *target != saved.limit) {
            moved.entry(target).or_default().push(*bucket);
        }
    }
    // The key may have moved long ago, so usage from a longer period may no longer apply.
    let source = Meter::new(saved.algorithm, 0);
    let is_from_plan = saved.limit != parent.plan.id && index.plans.contains(&saved.limit);
    for (target, buckets) in moved {
        // Only a new plan needs the usage in the limit's own bucket. A saved plan has counted the
        // same requests, and may have refilled them.
        if saved.limit == parent.plan.id
            && find(target).is_some_and(|tier| saved_plans.contains(tier))
        {
            continue;
        }
        // Both plans have counted the same requests, and the faster bucket has refilled more of them.
        if is_from_plan
            && index.plans.contains(&target)
            && find(target).is_some_and(|target| target.spec.meter.rate() > source.rate())
        {
            continue;
        }
        if let Some(target) = find(target)
            && target.spec.meter.lasts_as_long_as(&source)
        {
            target.restore(saved, &buckets);
        }
    }
    true
}

/// Finds the limit or tier that continues `saved` after an edit has changed its ID. The quota must
/// be unchanged, so that a limit does not inherit the usage of a different limit that was removed.
fn current_id(limiters: &LimiterSet, saved: &SavedBuckets) -> Option<LimitId> {
    let (source, name) = (Meter::new(saved.algorithm, 0), tier_name(saved.algorithm));
    let has_same_quota = |limiter: &Limiter| {
        let meter = Meter::new(limiter.plan.algorithm, 0);
        (meter.burst() - source.burst()).abs() < 0.5
            && meter.lasts_as_long_as(&source)
            && source.lasts_as_long_as(&meter)
    };
    limiters.limits().find_map(|base| {
        let ids = base.alternate_ids()?.saved_as;
        if ids.iter().any(|id| id.part(&name) == saved.limit) {
            limiters
                .tiers_of(base.plan.id)
                .find(|tier| has_same_quota(tier))
                .map(|tier| tier.plan.id)
        } else {
            (ids.contains(&saved.limit) && has_same_quota(base)).then_some(base.plan.id)
        }
    })
}
