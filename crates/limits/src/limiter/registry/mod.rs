//! The registry of a node's limiters, and the cluster's only interface to them.

mod catalog;
mod edits;
mod usage_ids;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::catalog::build_catalog;
use self::usage_ids::CurrentIds;
use super::cluster::exact::ExactChannel;
use super::cluster::lease_gate::LeaseGrant;
use super::cluster::lease_sizes::LeaseSizes;
use super::cluster::owner_client::OwnerClient;
use super::cluster::slow_leases::LeaseAck;
use super::cluster::urgent::UrgentLimits;
use super::limiter_set::LimiterSet;
use super::persistence::{MIN_REFILL_TIME, SavedPlans, restore};
use super::reload::former_totals::FormerTotals;
use super::reload::former_usage::FormerUsage;
use super::reload::incoming::CopyObserver;
use super::reload::renames::{Renames, find_renames, identities_of, rename};
use super::reload::scope_change;
use super::reload::transfers::{Heirs, RetainedUsage};
use super::ticks::duration;
use super::{ClockOrigin, Limiter};
use crate::cluster_api::{
    ClusterSize, LevelSink, LevelUpdate, LimitCatalog, LimitIdentity, LimitSpec, MovedKeys,
    NodeUsage, OpenTransfers, SavedBuckets, SeenUsage, TokenOutcome, UsageReport, UsageSource,
};
use crate::plan::{Algorithm, LimitScope};
use crate::usage_ids::UsageIds;
use tidegate_base::common::{KeyHash, LimitId, Publisher, publish_and_view};

/// Allowance for admissions by a replaced limiter until every worker has switched to its successor.
const TOTAL_MARGIN: u64 = 1 << 20;

/// The limiters that a node shares with its peers, by id.
pub struct LimiterRegistry {
    shared: Publisher<HashMap<LimitId, Arc<Limiter>>>,
    /// The limiters of either scope.
    all_limiters: Mutex<Arc<LimiterSet>>,
    /// `None` until the limits are first loaded.
    catalog: Mutex<Option<Arc<LimitCatalog>>>,
    /// Keys that have moved to another limit, until the cluster takes them.
    moved_keys: Mutex<Vec<MovedKeys>>,
    /// The usage of limits that have just got cluster scope, until the cluster takes it.
    node_usage: Mutex<Vec<NodeUsage>>,
    /// Each change of the open transfers, until the cluster takes it.
    open_transfers: Mutex<Vec<OpenTransfers>>,
    exact: Arc<ExactChannel>,
    /// Selects the limiter that the next drain starts with.
    drain_rotation: AtomicUsize,
    /// Added to the admissions, so that their sum grows with each edit that changes the usage.
    edit_offset: AtomicU64,
    initial: Mutex<InitialState>,
    urgent: Arc<UrgentLimits>,
    owner_client: OnceLock<Arc<dyn OwnerClient>>,
    usage_ids: Mutex<CurrentIds>,
    /// Set if the saved usage comes from a standalone node: its period of node scope.
    standalone_period: OnceLock<u64>,
}

impl fmt::Debug for LimiterRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LimiterRegistry").field("shared", &self.shared).finish_non_exhaustive()
    }
}

/// The state that newly registered limiters start with.
struct InitialState {
    /// Higher than every total that a removed limiter has reported.
    total_floor: u64,
    cluster_size: ClusterSize,
    /// Buckets that were restored before the limits were loaded.
    saved: Vec<SavedBuckets>,
    /// The limits of the previous process, until the limits are loaded.
    saved_identities: Vec<LimitIdentity>,
    /// The tiers of the plans of the previous process.
    saved_plans: HashSet<LimitId>,
    renames: Renames,
    /// The limits that take over requests from the limits of the previous process.
    heirs: Heirs,
    retained: RetainedUsage,
    /// The current parent and the quota of each tier that only the previous process had.
    previous_tiers: HashMap<LimitId, (LimitId, Algorithm)>,
    former: FormerUsage,
    former_totals: FormerTotals,
    /// Set while another process decides for all limiters.
    delegate: Option<Arc<dyn OwnerClient>>,
}

impl InitialState {
    fn saved_plans(&self) -> SavedPlans<'_> {
        SavedPlans { ids: &self.saved_plans, renames: &self.renames }
    }
}

impl Default for LimiterRegistry {
    fn default() -> Self {
        LimiterRegistry::new()
    }
}

impl LimiterRegistry {
    /// Creates an empty registry for a single node.
    pub fn new() -> Self {
        let (shared, _) = publish_and_view(HashMap::new());
        LimiterRegistry {
            shared,
            all_limiters: Mutex::default(),
            catalog: Mutex::default(),
            moved_keys: Mutex::default(),
            node_usage: Mutex::default(),
            open_transfers: Mutex::default(),
            exact: Arc::default(),
            drain_rotation: AtomicUsize::new(0),
            edit_offset: AtomicU64::new(0),
            initial: Mutex::new(InitialState {
                total_floor: 0,
                cluster_size: ClusterSize::ALONE,
                saved: Vec::new(),
                saved_identities: Vec::new(),
                saved_plans: HashSet::new(),
                renames: Renames::new(),
                heirs: Heirs::default(),
                retained: RetainedUsage::default(),
                previous_tiers: HashMap::new(),
                former: FormerUsage::default(),
                former_totals: FormerTotals::default(),
                delegate: None,
            }),
            urgent: Arc::default(),
            owner_client: OnceLock::new(),
            usage_ids: Mutex::default(),
            standalone_period: OnceLock::new(),
        }
    }

    /// Replaces the node's limiters with `limiters`. Limiters with node scope are not shared with
    /// peers. A limiter keeps its state if it is the same `Arc` as before or
    /// [succeeds](Limiter::succeed) an earlier one. Removed limiters are no longer drained.
    ///
    /// Call this *before* workers see the new limiters. Peers remember the totals that this process
    /// has reported, so new totals must not start below those of the removed limiters.
    pub fn replace(&self, limiters: Vec<Arc<Limiter>>) {
        let limiters = LimiterSet::new(limiters);
        let mut initial = self.initial.lock();
        let previous = self.shared.current();
        let shared: HashMap<_, _> = limiters
            .iter()
            .filter(|limiter| limiter.plan().scope == LimitScope::Cluster)
            .map(|limiter| (limiter.plan().id, Arc::clone(limiter)))
            .collect();
        let is_retained = |limiter: &Arc<Limiter>| {
            shared
                .get(&limiter.plan().id)
                .is_some_and(|successor| successor.shares_state_with(limiter))
        };
        for removed in previous.values().filter(|limiter| !is_retained(limiter)) {
            initial.total_floor =
                initial.total_floor.max(removed.highest_total().saturating_add(TOTAL_MARGIN));
        }
        for limiter in shared.values() {
            let is_new = !previous
                .get(&limiter.plan().id)
                .is_some_and(|existing| Arc::ptr_eq(existing, limiter));
            if is_new {
                limiter.raise_total_floor(initial.total_floor);
                let _ = limiter.urgent_limits.set(Arc::clone(&self.urgent));
                let _ = limiter.exact.set(Arc::clone(&self.exact));
                if let Some(owner_client) = self.owner_client.get() {
                    limiter.set_owner_client(owner_client);
                }
                limiter.store_cluster_size(initial.cluster_size);
            }
        }
        let replaced = self.all_limiters.lock().clone();
        activate(&limiters, &replaced, &mut initial.former);
        let InitialState { former, former_totals, .. } = &mut *initial;
        former_totals.update(&previous, &shared, former);
        if let Some(delegate) = &initial.delegate {
            limiters.iter().for_each(|limiter| limiter.start_delegating(delegate));
        }
        let saved_identities = std::mem::take(&mut initial.saved_identities);
        initial.renames.extend(find_renames(&saved_identities, &identities_of(&limiters)));
        for saved in std::mem::take(&mut initial.saved) {
            initial.heirs.copy(&saved, &limiters);
            self.restore(&limiters, rename(&initial.renames, saved), &mut initial);
        }
        if self.catalog().is_none() {
            // The first load regards every plan as new, but a saved plan has its own usage.
            for plan in limiters.iter().filter(|tier| initial.saved_plans().contains(tier)) {
                plan.cancel_plan_carry_over();
            }
        }
        if !initial.renames.is_empty() {
            let ids: HashSet<_> = limiters.iter().map(|limiter| limiter.plan().id).collect();
            initial.renames.retain(|old, new| !ids.contains(old) && ids.contains(new));
        }
        let observers: Vec<_> =
            limiters.limits().filter_map(|limit| limit.take_copy_observer()).collect();
        observers.iter().cloned().for_each(CopyObserver::copy_started);
        let mut moved_keys = Vec::new();
        for limiter in limiters.iter() {
            let limit = limiters.find(limiter.family()).unwrap_or(limiter);
            limiter.take_over_keys((limit, &initial.former), &mut moved_keys);
        }
        observers.into_iter().for_each(CopyObserver::copy_finished);
        let moved_keys = MovedKeys::from_iter(moved_keys);
        let node_usage = scope_change::take_after_reload(&replaced, &limiters, &initial.former);
        let catalog = Arc::new(build_catalog(&shared, &limiters, &initial.renames));
        for (id, limiter) in &shared {
            let digest =
                if catalog.slow_leases.contains_key(id) { catalog.lease_digest } else { 0 };
            limiter.lease_digest.store(digest, Ordering::Relaxed);
        }
        // A standalone node never drains, so only this removes the IDs of former limits.
        self.urgent.ids.lock().retain(|id| shared.contains_key(id));
        self.shared.publish(shared);
        // A standalone node would never empty the queue.
        if !moved_keys.is_empty() && self.owner_client.get().is_some() {
            self.moved_keys.lock().push(moved_keys);
        }
        self.queue_node_usage(node_usage);
        *self.all_limiters.lock() = Arc::new(limiters);
        *self.catalog.lock() = Some(catalog);
        self.exact.wakeup.notify();
    }

    /// Sets the client that exact limits use to query owners. Call it before registering limiters.
    pub fn set_owner_client(&self, owner_client: Arc<dyn OwnerClient>) {
        let _ = self.owner_client.set(owner_client);
    }

    /// The current limiters with cluster scope.
    pub fn limiters(&self) -> Vec<Arc<Limiter>> {
        self.shared.current().values().cloned().collect()
    }

    /// The current limiter with this ID, of either scope.
    pub fn find(&self, limit: LimitId) -> Option<Arc<Limiter>> {
        self.all_limiters.lock().find(limit).cloned()
    }

    /// Resolves the ID of a limit or tier in a request of an old process. Returns the ID of the
    /// current limit that continues it, and the quota that `id` stands for.
    pub fn resolve_delegated(&self, id: LimitId) -> Option<(LimitId, Algorithm)> {
        let initial = self.initial.lock();
        match self.find(initial.renames.get(&id).copied().unwrap_or(id)) {
            Some(limiter) => Some((limiter.family(), limiter.plan().algorithm)),
            None => initial.previous_tiers.get(&id).copied(),
        }
    }

    /// Makes all current and future limiters request their tokens from `delegate`, or with `None`,
    /// decide locally again. Every call must pass the same delegate.
    pub fn set_delegate(&self, delegate: Option<Arc<dyn OwnerClient>>) {
        let mut initial = self.initial.lock();
        for limiter in self.all_limiters.lock().iter() {
            match &delegate {
                Some(delegate) => limiter.start_delegating(delegate),
                None => limiter.stop_delegating(),
            }
        }
        initial.delegate = delegate;
    }

    /// Like [`UsageSource::save_buckets`], but includes the buckets that refill within a second, and
    /// the quota of every tier for [`LimiterRegistry::resolve_delegated`].
    pub fn export_buckets(&self, now: Instant, save: &mut dyn FnMut(SavedBuckets)) {
        self.save_limiters(now, Duration::ZERO, save);
        let limiters = self.all_limiters.lock().clone();
        for tier in limiters.iter().filter(|limiter| limiter.parent.is_some()) {
            save(tier.saved_quota(now));
        }
    }

    fn save_limiters(
        &self,
        now: Instant,
        min_refill: Duration,
        save: &mut dyn FnMut(SavedBuckets),
    ) {
        let limiters = self.all_limiters.lock().clone();
        limiters.iter().for_each(|limiter| limiter.save(now, min_refill, save));
        let retained = self.initial.lock().retained.at(now);
        retained.into_iter().for_each(&mut *save);
        // The buckets of a standalone node are its admissions; see `expect_standalone_usage`.
        if self.owner_client.get().is_some() {
            scope_change::save(&limiters, now, save);
        }
    }

    /// Restores `saved`, or keeps it until the limits are loaded.
    fn restore_or_keep(&self, saved: SavedBuckets) {
        let mut initial = self.initial.lock();
        // There is no catalog until the limits are first loaded, which then restores the buckets.
        if self.catalog().is_none() {
            saved.append_to(&mut initial.saved);
            return;
        }
        let (limiters, previous_id) = (self.all_limiters.lock(), saved.limit);
        initial.heirs.copy(&saved, &limiters);
        let saved = rename(&initial.renames, saved);
        // The old process may still request tokens for a tier that no longer exists under its ID.
        if limiters.find(previous_id).is_none()
            && let Some(parent) = limiters.parent_of(saved.limit, saved.algorithm)
        {
            initial.previous_tiers.insert(previous_id, (parent.plan().id, saved.algorithm));
        }
        self.restore(&limiters, saved, &mut initial);
    }

    /// Restores one batch of saved usage. A batch with a `node_period` lists admissions under node
    /// scope, which are queued for the cluster if the limit now has cluster scope.
    fn restore(&self, limiters: &LimiterSet, saved: SavedBuckets, initial: &mut InitialState) {
        if let Some(period) = saved.node_period {
            self.queue_node_usage(scope_change::restore(limiters, &saved, period));
        } else if !restore(limiters, &saved, initial.saved_plans()) {
            initial.retained.push(saved);
        }
    }

    fn queue_node_usage(&self, usage: Vec<NodeUsage>) {
        // A standalone node would never empty the queue.
        if self.owner_client.get().is_some() {
            self.node_usage.lock().extend(usage);
        }
    }

    fn rebuild_catalog(&self, renames: &Renames) {
        let catalog = build_catalog(&self.shared.current(), &self.all_limiters.lock(), renames);
        *self.catalog.lock() = Some(Arc::new(catalog));
        self.exact.wakeup.notify();
    }
}

impl UsageSource for LimiterRegistry {
    fn drain(&self, now: Instant, include_all: bool, max: usize, out: &mut Vec<UsageReport>) {
        self.urgent.wakeup.rearm();
        let urgent = std::mem::take(&mut *self.urgent.ids.lock());
        let shared = self.shared.current();
        let mut limiters: Vec<_> = if include_all {
            shared.values().collect()
        } else {
            urgent.iter().filter_map(|id| shared.get(id)).collect()
        };
        let count = limiters.len();
        if count == 0 {
            return;
        }
        limiters.rotate_left(self.drain_rotation.fetch_add(1, Ordering::Relaxed) % count);
        let (share, max_len) = ((max / count).max(1), out.len() + max);
        // The first pass gives each limiter an equal share, so that a flood on one cannot starve
        // the others. The limiters that used their whole share then fill the remaining space.
        let mut unfinished = Vec::new();
        for limiter in limiters {
            let end = (out.len() + share).min(max_len);
            limiter.drain(now, include_all, end, out);
            if out.len() == end {
                unfinished.push(limiter);
            }
        }
        unfinished.into_iter().for_each(|limiter| limiter.drain(now, include_all, max_len, out));
    }

    fn report(&self, now: Instant, limit: LimitId, key: KeyHash) -> Option<UsageReport> {
        self.shared.current().get(&limit)?.report(now, key)
    }

    fn lease_report(&self, now: Instant, limit: LimitId, key: KeyHash) -> Option<UsageReport> {
        self.shared.current().get(&limit)?.lease_report(now, key)
    }

    fn on_urgent(&self, wake: Box<dyn Fn() + Send + Sync>) {
        let wake: Arc<dyn Fn() + Send + Sync> = wake.into();
        for wakeup in [&self.urgent.wakeup, &self.exact.wakeup] {
            let wake = Arc::clone(&wake);
            wakeup.set_callback(Box::new(move || wake()));
        }
    }

    fn on_outcome(&self, waker: Waker) {
        let _ = self.exact.outcome_waker.set(waker);
    }

    fn take_outcomes(&self, out: &mut Vec<TokenOutcome>) {
        self.exact.take(out);
    }

    fn defer_outcomes(&self, until: Instant) -> Instant {
        self.exact.defer(until)
    }

    fn admissions(&self) -> u64 {
        self.all_limiters
            .lock()
            .iter()
            .map(|limiter| {
                limiter.counts().admitted + limiter.state.charges.load(Ordering::Relaxed)
            })
            .fold(self.edit_offset.load(Ordering::Relaxed), u64::wrapping_add)
    }

    fn save_buckets(&self, now: Instant, save: &mut dyn FnMut(SavedBuckets)) {
        self.save_limiters(now, MIN_REFILL_TIME, save);
        let pending = self.initial.lock().saved.clone();
        pending.into_iter().for_each(save);
    }
}

impl LevelSink for LimiterRegistry {
    fn apply_level(&self, now: Instant, limit: LimitId, key: KeyHash, update: LevelUpdate) {
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.apply_level(now, key, update);
        }
    }

    fn apply_low_level(&self, now: Instant, limit: LimitId, key: KeyHash, level: f32) {
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.apply_low_level(now, key, level);
        }
    }

    fn lease_sizes(&self, limit: LimitId) -> Option<LeaseSizes> {
        let shared = self.shared.current();
        let limiter = shared.get(&limit)?;
        limiter.lease_sizes(&limiter.scale_to_share(limiter.spec.meter))
    }

    fn open_leases(&self, grant: LeaseGrant) {
        self.exact.gate.open(grant);
    }

    fn close_leases(&self) {
        self.exact.gate.close();
        self.shared.current().values().for_each(|limiter| limiter.wait_for_decisions());
    }

    fn recall_lease(&self, now: Instant, (limit, key): (LimitId, KeyHash), ttl_secs: u32) {
        self.exact.gate.recall(now, (limit, key), ttl_secs);
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.end_lease(now, key);
        }
    }

    fn acknowledge_lease(&self, now: Instant, (limit, key): (LimitId, KeyHash), ack: LeaseAck) {
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.acknowledge_lease(now, key, ack);
        }
    }

    fn apply_announcement(
        &self,
        now: Instant,
        limit: LimitId,
        key: KeyHash,
        level: f32,
    ) -> Option<UsageReport> {
        self.shared.current().get(&limit)?.apply_announcement(now, key, level)
    }

    fn correct_level(
        &self,
        now: Instant,
        (limit, key): (LimitId, KeyHash),
        level: f64,
        total: u32,
    ) {
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.correct_level(now, key, level, total);
        }
    }

    fn apply_owner_silence(&self, now: Instant, limit: LimitId, key: KeyHash, duration: Duration) {
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.apply_owner_silence(now, key, duration);
        }
    }

    fn seen_usage(&self, now: Instant, (limit, key): (LimitId, KeyHash)) -> Option<SeenUsage> {
        self.shared.current().get(&limit)?.seen_usage(now, key)
    }

    fn seen_keys(&self, now: Instant, limit: LimitId) -> Vec<KeyHash> {
        let mut keys = Vec::new();
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.save(now, Duration::ZERO, &mut |saved| {
                keys.extend(saved.used.into_iter().map(|(key, _)| key));
            });
        }
        keys
    }

    fn set_cluster_size(&self, now: Instant, size: ClusterSize) {
        // Under the lock of `replace`, so that no limiter is missed.
        let mut initial = self.initial.lock();
        initial.cluster_size = size;
        for limiter in self.shared.current().values() {
            limiter.set_cluster_size(now, size);
        }
    }

    fn limit_spec(&self, limit: LimitId, start: Instant) -> Option<LimitSpec> {
        let shared = self.shared.current();
        let limiter = shared.get(&limit)?;
        Some(LimitSpec {
            algorithm: limiter.plan().algorithm,
            meter: limiter.meter_since(start),
            keys: limiter.max_keys(),
        })
    }

    fn set_has_peers(&self, has_peers: bool) {
        self.exact.set_has_peers(has_peers);
    }

    fn catalog(&self) -> Option<Arc<LimitCatalog>> {
        self.catalog.lock().clone()
    }

    fn reset_key(&self, now: Instant, limit: LimitId, key: KeyHash) -> Duration {
        let mut initial = self.initial.lock();
        initial.former.forget(key);
        initial.retained.forget(key);
        drop(initial);
        let mut period = 0;
        for limiter in self.all_limiters.lock().iter().filter(|limiter| limiter.family() == limit) {
            limiter.reset_key(key, now);
            period = period.max(limiter.spec.meter.period());
        }
        duration(period)
    }

    fn raise_usage(&self, now: Instant, limit: LimitId, key: KeyHash, used: f64) {
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.raise_usage(now, key, used);
        }
    }

    fn align_windows(&self, now: Instant, unix_ms: u64) {
        // Under the lock of `replace`, so that a replaced limiter cannot apply its plan again.
        let initial = self.initial.lock();
        let mut has_changed = false;
        for limiter in self.all_limiters.lock().iter() {
            has_changed |= limiter.align_windows(ClockOrigin { at: now, unix_ms });
        }
        if has_changed {
            // A new catalog makes the cluster convert its owner tables.
            self.rebuild_catalog(&initial.renames);
        }
    }

    fn report_full_table(&self, now: Instant, limit: LimitId) {
        if let Some(limiter) = self.shared.current().get(&limit) {
            limiter.record_full_table(limiter.ticks(now));
        }
    }

    fn take_moved_keys(&self) -> Vec<MovedKeys> {
        std::mem::take(&mut *self.moved_keys.lock())
    }

    fn override_tier(&self, limit: LimitId, key: KeyHash) -> Option<LimitId> {
        self.shared.current().get(&limit)?.tier_index.lock().as_ref()?.tier_of(key)
    }

    fn take_open_transfers(&self) -> Vec<OpenTransfers> {
        std::mem::take(&mut *self.open_transfers.lock())
    }

    fn take_node_usage(&self) -> Vec<NodeUsage> {
        std::mem::take(&mut *self.node_usage.lock())
    }

    fn identities(&self) -> Vec<LimitIdentity> {
        // The gossip thread must not wait for a reload, so only the first load needs the lock.
        let initial = self.catalog().is_none().then(|| self.initial.lock());
        let loaded = identities_of(&self.all_limiters.lock());
        if let Some(initial) = initial
            && loaded.is_empty()
        {
            return initial.saved_identities.clone();
        }
        loaded
    }

    fn weighed_usage_ids(&self) -> Option<UsageIds> {
        let admissions = self.admissions();
        self.usage_ids.lock().weigh(admissions)
    }

    fn restore_identities(&self, saved: Vec<LimitIdentity>) {
        let mut initial = self.initial.lock();
        if self.catalog().is_none() {
            initial.saved_identities = saved;
            return;
        }
        // The new process of an upgrade loads its limits before it receives the usage.
        let renames = find_renames(&saved, &identities_of(&self.all_limiters.lock()));
        if !renames.is_empty() {
            initial.renames.extend(renames);
            self.rebuild_catalog(&initial.renames);
        }
    }

    fn restore_buckets(&self, saved: SavedBuckets) {
        let admissions = self.standalone_admissions(&saved);
        [saved].into_iter().chain(admissions).for_each(|saved| self.restore_or_keep(saved));
    }

    fn plan_ids(&self) -> Vec<LimitId> {
        // Until the limits are first loaded, the plans of the previous process apply.
        if self.catalog().is_none() {
            return self.initial.lock().saved_plans.iter().copied().collect();
        }
        let limiters = self.all_limiters.lock().clone();
        let mut ids = Vec::new();
        for index in limiters.limits().filter_map(|limit| limit.tier_index.lock().clone()) {
            // The first ID belongs to the limit itself and not to a plan.
            ids.extend(index.plans.iter().skip(1));
        }
        ids
    }

    fn restore_plan_ids(&self, saved: Vec<LimitId>) {
        self.initial.lock().saved_plans.extend(saved);
    }
}

/// Switches the tables from the `replaced` limiters to `limiters`. Usage that no longer fits is kept
/// in `former`, and usage that fits again is restored from there.
fn activate(limiters: &LimiterSet, replaced: &[Arc<Limiter>], former: &mut FormerUsage) {
    let find = |id| limiters.find(id).map(Arc::as_ref);
    replaced.iter().for_each(|old| old.set_aside(find(old.plan().id), former));
    limiters.iter().for_each(|limiter| limiter.activate());
    let Some(now) = limiters.iter().map(|limiter| limiter.created_at()).max() else { return };
    for (limit, key, used) in former.restore(now, |id| Some(find(id)?.spec.meter)) {
        if let Some(limiter) = find(limit) {
            limiter.raise_usage(now, key, used);
        }
    }
}

#[cfg(test)]
mod tests;
