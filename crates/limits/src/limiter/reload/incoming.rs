//! The usage that a limiter takes over from others when a reload changes overrides or plans.
//!
//! An edit can move many keys that have never sent a request, and each key can have a bucket in
//! every plan. Keys therefore move in groups, and only the buckets that are in use are copied.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::former_usage::{FormerUsage, covers};
use crate::cluster_api::MovePath;
use crate::limiter::Limiter;
use crate::limiter::table::TableKey;
use crate::plan::LimitScope;
use tidegate_base::common::{KeyHash, LimitId};

/// The cost of scanning an empty table, in lookups.
const SCAN_OVERHEAD: u64 = 256;

/// Keys that make the same move, in ascending order.
pub(crate) type KeyGroup = Arc<[KeyHash]>;

/// Is notified before and after a reload copies usage to the limiters of one limit.
pub(crate) trait CopyObserver: Send + Sync {
    fn copy_started(self: Arc<Self>);
    fn copy_finished(self: Arc<Self>);
}

/// Keys that move to a limiter, with the limiters that have counted them so far.
#[derive(Default)]
pub(in crate::limiter) struct IncomingKeys {
    keys: Vec<(KeyGroup, Vec<Arc<Limiter>>)>,
    /// Keys that need only a local copy, because any owners merge the usage of all tiers.
    local_keys: Vec<(KeyGroup, Arc<Limiter>)>,
    /// Set for the tier of a new or changed plan: the limiter whose keys all move.
    all_keys: Option<Arc<Limiter>>,
    /// Plans that may have counted more usage than this limiter's predecessor could hold.
    larger_plans: Vec<Arc<Limiter>>,
    /// The time of the reload.
    at: Option<Instant>,
    observer: Option<Weak<dyn CopyObserver>>,
}

impl Limiter {
    /// Makes this limiter take over the usage of `keys` from `sources` when it is registered.
    pub(crate) fn expect_keys(&self, keys: KeyGroup, sources: Vec<Arc<Limiter>>, now: Instant) {
        let mut incoming = self.incoming.lock();
        incoming.keys.push((keys, sources));
        incoming.at = Some(now);
    }

    /// Makes this limiter copy the local usage of `keys` from `source` when it is registered.
    /// Unlike `expect_keys`, it does not make the keys' owner nodes copy their usage.
    pub(crate) fn expect_keys_locally(&self, keys: &KeyGroup, source: &Arc<Limiter>, now: Instant) {
        let mut incoming = self.incoming.lock();
        incoming.local_keys.push((Arc::clone(keys), Arc::clone(source)));
        incoming.at = Some(now);
    }

    /// Like [`Limiter::expect_keys`], for every key of `source`. Owners copy each key on its next use.
    pub(crate) fn expect_all_keys(&self, source: &Arc<Limiter>, now: Instant) {
        let mut incoming = self.incoming.lock();
        (incoming.all_keys, incoming.at) = (Some(Arc::clone(source)), Some(now));
    }

    /// Makes this limiter take over the usage in `plans` that did not fit in the token bucket of its
    /// predecessor `source`. For example, a key has used 300 under `pro`, of which its `free` bucket
    /// holds 100. If an edit raises `free` to 500, the key has 200 left there.
    pub(crate) fn expect_excess_usage<'a>(
        &self,
        source: &Limiter,
        plans: impl Iterator<Item = &'a Arc<Limiter>>,
        now: Instant,
    ) {
        let is_larger = |other: &Limiter| other.spec.meter.burst() > source.spec.meter.burst();
        if source.spec.meter.refills() && is_larger(self) {
            let plans = plans.filter(|plan| {
                is_larger(plan) && self.lasts_as_long_as(plan) && !self.shares_state_with(plan)
            });
            let mut incoming = self.incoming.lock();
            incoming.larger_plans = plans.cloned().collect();
            incoming.at = Some(now);
        }
    }

    /// Undoes [`Limiter::expect_all_keys`] and [`Limiter::expect_excess_usage`].
    pub(in crate::limiter) fn cancel_plan_carry_over(&self) {
        let mut incoming = self.incoming.lock();
        incoming.all_keys = None;
        incoming.larger_plans.clear();
    }

    /// Whether other nodes or the gossip agent keep this limiter's usage in owner tables.
    pub(crate) fn has_owners(&self) -> bool {
        self.owner_client.get().is_some()
    }

    /// Whether this limiter can represent all usage of `other`.
    pub(crate) fn covers(&self, other: &Limiter) -> bool {
        covers(&self.spec.meter, &other.spec.meter)
    }

    /// Makes the registration of this limiter notify `observer`, unless its reload is rejected.
    pub(crate) fn set_copy_observer(&self, observer: Weak<dyn CopyObserver>) {
        self.incoming.lock().observer = Some(observer);
    }

    pub(crate) fn take_copy_observer(&self) -> Option<Arc<dyn CopyObserver>> {
        self.incoming.lock().observer.take()?.upgrade()
    }

    /// Raises the usage of `key` to its usage in `source`.
    pub(crate) fn copy_key(&self, source: &Limiter, key: TableKey, now: Instant) {
        let key = KeyHash(key.hash());
        let used = self.spec.meter.carry_over(&source.spec.meter, source.tokens_used(key, now));
        self.raise_usage(now, key, used);
    }

    /// Copies the local usage of the keys passed to [`Limiter::expect_keys`], and lists in `moved`
    /// the keys that their owners must copy too. `former` has the usage that no longer fits in the
    /// table of `limit`, to which this limiter belongs.
    pub(in crate::limiter) fn take_over_keys(
        &self,
        (limit, former): (&Limiter, &FormerUsage),
        moved: &mut Vec<((KeyHash, LimitId), Arc<MovePath>)>,
    ) {
        let IncomingKeys { keys, local_keys, all_keys, larger_plans, at, .. } =
            std::mem::take(&mut *self.incoming.lock());
        let Some(now) = at else { return };
        if let Some(source) = &all_keys {
            source.save(now, Duration::ZERO, &mut |saved| self.restore(&saved, &saved.used));
        }
        let usage_in = |source: &Limiter, keys| {
            let (buckets, meter) = (source.buckets_in_use(keys, now), source.spec.meter);
            let carry_over = move |(key, used)| (key, self.spec.meter.carry_over(&meter, used));
            buckets.into_iter().map(carry_over).filter(|(_, used)| *used > 0.0)
        };
        for source in &larger_plans {
            for (key, used) in usage_in(source, None) {
                self.raise_usage(now, key, used);
            }
        }
        for (keys, source) in &local_keys {
            for (key, used) in usage_in(source, Some(keys)) {
                self.raise_usage(now, key, used);
            }
        }
        for (keys, sources) in &keys {
            for (key, used) in sources.iter().flat_map(|source| usage_in(source, Some(keys))) {
                self.raise_usage(now, key, used);
            }
            if self.plan.scope == LimitScope::Cluster {
                let from = sources.iter().map(|source| source.plan.id).collect();
                let path = Arc::new(MovePath { from, to: self.plan.id });
                moved.extend(keys.iter().map(|key| ((*key, path.to), Arc::clone(&path))));
            }
        }
        // The group `None` stands for all keys.
        let groups = keys.iter().map(|(keys, _)| Some(&**keys));
        for keys in groups.chain(all_keys.map(|_| None)) {
            let (meter, buckets) =
                (self.spec.meter, former.buckets_in_use(&limit.ids(), keys, now));
            for (old, key, used) in buckets.iter().filter(|(old, ..)| meter.lasts_as_long_as(old)) {
                self.raise_usage(now, *key, meter.carry_over(old, *used));
            }
        }
    }

    /// Returns each key that has used tokens, with their number. `keys` restricts the result to a
    /// sorted group, and `None` selects all keys.
    pub(crate) fn buckets_in_use(
        &self,
        keys: Option<&KeyGroup>,
        now: Instant,
    ) -> Vec<(KeyHash, f64)> {
        // Look up a small group key by key. For a large group, one scan of the table is cheaper.
        let scan_cost = self.state.table.key_count() + SCAN_OVERHEAD;
        if let Some(keys) = keys.filter(|keys| keys.len() as u64 <= scan_cost) {
            let buckets = keys.iter().map(|key| (*key, self.tokens_used(*key, now)));
            return buckets.filter(|(_, used)| *used > 0.0).collect();
        }
        let is_wanted = |key: &KeyHash| keys.is_none_or(|keys| keys.binary_search(key).is_ok());
        let mut buckets = Vec::new();
        self.save(now, Duration::ZERO, &mut |saved| {
            buckets.extend(saved.used.into_iter().filter(|(key, _)| is_wanted(key)));
        });
        buckets
    }
}
