//! Passes the admissions that a limit counted with node scope to the cluster.
//!
//! Usage reports cannot carry them, because the same edit can remove or shrink the tier that has
//! admitted them. The local tables follow such an edit, so each admission is handed over for every
//! tier that counts its key afterward.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use super::Limiter;
use super::meter::BucketState;
use super::table::{Entry, TableKey};
use super::tiers::tier_name;
use crate::base::{KeyHash, LimitId};
use crate::traffic::cluster_api::{NodeUsage, SavedBuckets};
use crate::traffic::plan::LimitScope;

/// Collects the usage of each limit that has cluster scope in `limiters`, but not in `replaced`.
/// Call it after the keys have moved to their new tiers.
pub(super) fn collect_after_reload(
    replaced: &[Arc<Limiter>],
    limiters: &[Arc<Limiter>],
    out: &mut Vec<NodeUsage>,
) {
    let is_limit_with = |scope| {
        move |limiter: &&Arc<Limiter>| limiter.parent.is_none() && limiter.plan.scope == scope
    };
    let successors = limiters.iter().filter(is_limit_with(LimitScope::Cluster));
    let successors: HashMap<_, _> =
        successors.map(|limiter| (Arc::as_ptr(&limiter.state), limiter)).collect();
    let mut families = BTreeMap::new();
    for old in replaced.iter().filter(is_limit_with(LimitScope::Node)) {
        if let Some(successor) = successors.get(&Arc::as_ptr(&old.state)) {
            families.insert(old.plan.id, (*successor, BTreeMap::new()));
        }
    }
    for old in replaced {
        if let Some((_, admissions)) = families.get_mut(&old.family()) {
            old.take_unreported(admissions);
        }
    }
    for (limit, admissions) in families.into_values() {
        let family = Family::new(limit, limiters);
        for (key, tokens) in admissions {
            family.collect(limit.created_at(), limit.plan.id, (key, tokens), out);
        }
    }
}

/// Restores admissions that were saved with node scope, after the buckets that include them. If the
/// limit now has cluster scope, they are added to `out`.
pub(super) fn restore(limiters: &[Arc<Limiter>], saved: &SavedBuckets, out: &mut Vec<NodeUsage>) {
    let find = |id| limiters.iter().find(|limiter| limiter.plan.id == id);
    let (source, name) = (find(saved.limit), tier_name(saved.algorithm));
    let limit = match source {
        Some(source) => find(source.family()),
        None => limiters.iter().find(|limiter| limiter.plan.id.part(&name) == saved.limit),
    };
    let Some(limit) = limit else { return };
    let (family, now) = (Family::new(limit, limiters), saved.at.max(limit.state.origin.at));
    if saved.has_window_ended(now) {
        return;
    }
    for &(key, used) in &saved.used {
        let tokens = used.round() as u32;
        if limit.plan.scope == LimitScope::Cluster {
            family.collect(now, saved.limit, (key, tokens), out);
        } else if let Some(tier) = source.or_else(|| family.largest_tier(key)) {
            tier.restore_unreported(now, key, tokens);
        }
    }
}

/// A limit and its tiers.
struct Family<'a> {
    limit: &'a Limiter,
    members: HashMap<LimitId, &'a Arc<Limiter>>,
}

impl<'a> Family<'a> {
    fn new(limit: &'a Limiter, limiters: &'a [Arc<Limiter>]) -> Self {
        let members = limiters.iter().filter(|limiter| limiter.family() == limit.plan.id);
        Family { limit, members: members.map(|limiter| (limiter.plan.id, limiter)).collect() }
    }

    /// The limiters that count `key`: its override's tier, or else the limit and all its plans.
    fn tiers(&self, key: KeyHash) -> impl Iterator<Item = &'a Arc<Limiter>> {
        let ids = match &*self.limit.tier_index.lock() {
            Some(index) => index.tier_of(key).map_or_else(|| index.plans.to_vec(), |id| vec![id]),
            None => vec![self.limit.plan.id],
        };
        ids.into_iter().filter_map(|id| self.members.get(&id).copied())
    }

    fn largest_tier(&self, key: KeyHash) -> Option<&'a Arc<Limiter>> {
        self.tiers(key).max_by(|a, b| a.spec.meter.burst().total_cmp(&b.spec.meter.burst()))
    }

    /// Adds the part of the `total` admissions that has not refilled in each tier to `out`.
    fn collect(
        &self,
        now: Instant,
        source: LimitId,
        (key, total): (KeyHash, u32),
        out: &mut Vec<NodeUsage>,
    ) {
        for tier in self.tiers(key) {
            let used = tier.tokens_used(key, now).min(total.into());
            if used > 0.0 {
                out.push(NodeUsage { key, source, limit: tier.plan.id, total, used });
            }
        }
    }
}

impl Limiter {
    /// Moves the unreported tokens of every key to `admissions`, so that no report includes them.
    fn take_unreported(&self, admissions: &mut BTreeMap<KeyHash, u32>) {
        for mut shard in self.state.table.shards() {
            for (key, Entry { slot, reports }) in shard.entries() {
                let tokens = slot.unreported();
                if tokens > 0 {
                    let unacked = reports.unacked(slot).saturating_sub(tokens);
                    slot.total -= u64::from(tokens);
                    reports.ack(slot, unacked);
                    slot.local_usage = BucketState::default();
                    let sum = admissions.entry(KeyHash(key.hash())).or_default();
                    *sum = sum.saturating_add(tokens);
                }
            }
        }
    }

    /// Marks `tokens` of the restored bucket of `key` as this node's unreported admissions.
    fn restore_unreported(&self, now: Instant, key: KeyHash, tokens: u32) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let meter = *shard.meter();
        let Some(Entry { slot, reports }) = shard.find(location, key) else { return };
        // An upgrade may restore the same usage twice.
        let (missing, unacked) =
            (tokens.saturating_sub(reports.tenure(slot)), reports.unacked(slot));
        let entry = Entry { slot: &mut *slot, reports: &mut *reports };
        self.record_admission(entry, &meter, (location, now), missing);
        // Unacknowledged tokens would be added to the next restored level, which includes them.
        reports.ack(slot, unacked);
    }
}
