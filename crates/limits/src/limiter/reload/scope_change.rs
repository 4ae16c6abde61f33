//! Passes the admissions that a limit counted with node scope to the cluster. For example, a key
//! that has used 30 on each of three nodes has used 90 once the limit gets cluster scope.
//!
//! Usage reports cannot carry them, because an edit can remove or shrink the tier that has admitted
//! them. The local tables follow such an edit, so a key's admissions are summed over all tiers and
//! handed over for every tier that counts the key afterward. They are also handed over for each larger
//! bucket that has counted them, because a later edit can raise the quota again.
//!
//! Each period of node scope has an ID, which is saved with the admissions. Owners therefore
//! recognize admissions that a node restores from an old file and hands over again.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::former_usage::{FormerUsage, covers};
use crate::cluster_api::{NodeUsage, SavedBuckets};
use crate::limiter::Limiter;
use crate::limiter::limiter_set::LimiterSet;
use crate::limiter::meter::{BucketState, Meter};
use crate::limiter::persistence::MIN_REFILL_TIME;
use crate::limiter::table::{Entry, TableKey};
use crate::limiter::ticks::ticks_of;
use crate::limiter::tiers::TierIndex;
use crate::plan::LimitScope;
use tidegate_base::common::{KeyHash, LimitId};

/// Takes the admissions of each limit that has cluster scope in `limiters`, but not in `replaced`.
/// Call it after the keys have moved to their new tiers.
pub(in crate::limiter) fn take_after_reload(
    replaced: &[Arc<Limiter>],
    limiters: &[Arc<Limiter>],
    former: &FormerUsage,
) -> Vec<NodeUsage> {
    let state_of = |limit: &Limiter| Arc::as_ptr(&limit.state);
    let node_limits = Family::find(replaced, |limit| limit.plan.scope == LimitScope::Node);
    let predecessors: HashMap<_, _> =
        node_limits.map(|family| (state_of(family.limit), family)).collect();
    let has_changed = |limit: &Limiter| {
        limit.plan.scope == LimitScope::Cluster && predecessors.contains_key(&state_of(limit))
    };
    let mut usage = Vec::new();
    for family in Family::find(limiters, has_changed) {
        let period = family.limit.state.node_period.fetch_add(1, Relaxed);
        let (old, now) = (&predecessors[&state_of(family.limit)], family.limit.created_at());
        let admissions = old.unreported(mark_handed_over);
        for (key, total) in &admissions {
            usage.extend(family.usage(now, period, (*key, *total)));
        }
        for (meter, key, used) in old.buckets_in_use(former, now) {
            if let (Some(&total), former_quota @ Some(_)) = (admissions.get(&key), meter.quota())
                && !family.tiers(key).any(|tier| covers(&tier.spec.meter, &meter))
            {
                let (limit, used) = (family.limit.plan.id, used.min(total.into()));
                usage.push(NodeUsage { key, period, limit, former_quota, total, used });
            }
        }
    }
    usage
}

/// Saves the admissions that each limit with node scope would hand over. Its buckets cannot replace
/// them, because buckets also count earlier usage with cluster scope.
pub(in crate::limiter) fn save(
    limiters: &[Arc<Limiter>],
    now: Instant,
    save: &mut dyn FnMut(SavedBuckets),
) {
    let is_slow = |tier: &&Limiter| tier.spec.meter.period() > ticks_of(MIN_REFILL_TIME);
    let families = Family::find(limiters, |limit| limit.plan.scope == LimitScope::Node);
    for family in families.filter(|family| family.members.values().any(is_slow)) {
        let period = family.limit.state.node_period.load(Relaxed);
        let in_use = |admitted: (KeyHash, u32)| {
            let usage = family.usage(now, period, admitted).map(|usage| usage.used);
            Some((admitted.0, usage.reduce(f64::max)?.ceil()))
        };
        let used: Vec<_> = family.unreported(|_| {}).into_iter().filter_map(in_use).collect();
        if !used.is_empty() {
            save(SavedBuckets {
                limit: family.limit.plan.id,
                algorithm: family.limit.plan.algorithm,
                at: now,
                window_left: Duration::ZERO,
                used,
                node_period: Some(period),
            });
        }
    }
}

/// Restores the admissions that [`save`] recorded in `period`, after the buckets that include them.
/// Returns them instead if the limit now has cluster scope.
pub(in crate::limiter) fn restore(
    limiters: &LimiterSet,
    saved: &SavedBuckets,
    period: u64,
) -> Vec<NodeUsage> {
    // A standalone node lists the admissions of each tier separately.
    let limiter =
        limiters.find(saved.limit).or_else(|| limiters.parent_of(saved.limit, saved.algorithm));
    let Some(id) = limiter.map(|limiter| limiter.family()) else { return Vec::new() };
    let Some(family) = Family::find(limiters, |limit| limit.plan.id == id).next() else {
        return Vec::new();
    };
    let admissions = saved.used.iter().map(|(key, used)| (*key, used.round() as u32));
    if family.limit.plan.scope == LimitScope::Cluster {
        let now = saved.at.max(family.limit.created_at());
        return admissions.flat_map(|admitted| family.usage(now, period, admitted)).collect();
    }
    family.limit.state.node_period.store(period, Relaxed);
    for (key, tokens) in admissions {
        // `any` stops at the first tier that has the key, so the tokens are restored only once.
        _ = family.tiers(key).any(|tier| tier.restore_unreported(key, tokens));
    }
    Vec::new()
}

/// A limit and its tiers.
struct Family<'a> {
    limit: &'a Limiter,
    index: Option<TierIndex>,
    /// The limit and its tiers, including retired ones.
    members: BTreeMap<LimitId, &'a Limiter>,
}

impl<'a> Family<'a> {
    /// The families of the limits among `limiters` that `matches` accepts.
    fn find(
        limiters: &'a [Arc<Limiter>],
        matches: impl Fn(&Limiter) -> bool,
    ) -> impl Iterator<Item = Self> {
        let mut families = BTreeMap::new();
        for limit in limiters.iter().filter(|limit| limit.parent.is_none() && matches(limit)) {
            let index = limit.tier_index.lock().clone();
            families.insert(limit.plan.id, Family { limit, index, members: BTreeMap::new() });
        }
        for member in limiters {
            if let Some(family) = families.get_mut(&member.family()) {
                family.members.insert(member.plan.id, member);
            }
        }
        families.into_values()
    }

    /// The limiters that count `key`: its override's tier, or else the limit and all its plans.
    fn tiers(&self, key: KeyHash) -> impl Iterator<Item = &'a Limiter> {
        let (single, plans) = match &self.index {
            Some(index) => index.tier_of(key).map_or((None, &*index.plans), |id| (Some(id), &[])),
            None => (Some(self.limit.plan.id), &[][..]),
        };
        let ids = single.into_iter().chain(plans.iter().copied());
        ids.filter_map(|id| self.members.get(&id).copied())
    }

    /// The used tokens in all members and in the limit's `former` tables, each with its meter.
    fn buckets_in_use(&self, former: &FormerUsage, now: Instant) -> Vec<(Meter, KeyHash, f64)> {
        let mut buckets = former.buckets_in_use(&self.limit.ids(), None, now);
        for member in self.members.values() {
            let in_use = member.buckets_in_use(None, now).into_iter();
            buckets.extend(in_use.map(|(key, used)| (member.spec.meter, key, used)));
        }
        buckets
    }

    /// Sums the unreported tokens of each key over all members, and calls `visit` for each entry.
    fn unreported(&self, visit: fn(Entry<'_>)) -> BTreeMap<KeyHash, u32> {
        let mut admissions = BTreeMap::new();
        for mut shard in self.members.values().flat_map(|member| member.state.table.shards()) {
            for (key, entry) in shard.entries().filter(|(_, entry)| entry.slot.unreported() > 0) {
                let sum: &mut u32 = admissions.entry(KeyHash(key.hash())).or_default();
                *sum = sum.saturating_add(entry.slot.unreported());
                visit(entry);
            }
        }
        admissions
    }

    /// The part of a key's `total` admissions that has not refilled, for each tier that counts it.
    fn usage(
        &self,
        now: Instant,
        period: u64,
        (key, total): (KeyHash, u32),
    ) -> impl Iterator<Item = NodeUsage> {
        self.tiers(key).filter_map(move |tier| {
            let used = tier.tokens_used(key, now).min(total.into());
            let limit = tier.plan.id;
            (used > 0.0).then_some(NodeUsage {
                key,
                period,
                limit,
                former_quota: None,
                total,
                used,
            })
        })
    }
}

/// Removes the unreported tokens from the total of `entry`, so that no report includes them.
fn mark_handed_over(Entry { slot, reports }: Entry<'_>) {
    let tokens = slot.unreported();
    let unacked = reports.unacked(slot).saturating_sub(tokens);
    slot.total -= u64::from(tokens);
    slot.local_usage = BucketState::default();
    reports.ack(slot, unacked);
}

impl Limiter {
    /// Marks `tokens` of the bucket of `key` as unreported. Returns whether the table has the key.
    fn restore_unreported(&self, key: KeyHash, tokens: u32) -> bool {
        let key = TableKey::new(key.0);
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let Some(mut entry) = shard.find(location, key) else { return false };
        let unacked = entry.reports.unacked(entry.slot);
        // An upgrade may restore the same usage twice.
        entry.record_admission(tokens.saturating_sub(entry.reports.tenure(entry.slot)));
        // Unacknowledged tokens would be added to the next restored level, which includes them.
        entry.reports.ack(entry.slot, unacked);
        true
    }
}
