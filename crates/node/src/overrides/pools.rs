//! Combines the overrides of backends and splits with the running configuration.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::api_types::BackendOverride;
use tidegate_base::common::{RuleName, time};
use tidegate_cluster::overrides::{
    BackendRef, IssuedSplit, OverrideKey, OverrideStore, OverrideValue, Overrides,
};
use tidegate_config::Plan;
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::Source;
use tokio::sync::Notify;

use super::backend_overrides;
use super::choices::PoolChoices;
use super::drain_starts::DrainStarts;
use super::split_overrides::{self, SplitRoute};
use crate::change::moved_pools::{self, SupersededOverride};
use crate::change::route_table::RouteTable;
use crate::state::ActiveConfig;

const GROUPS_DIFFER: &str = "the configured groups differ from when the split was issued";

/// Lists the overrides of pools, and applies those that need no new snapshot.
pub(crate) struct PoolOverrides {
    config: Arc<ActiveConfig>,
    overrides: Arc<Overrides>,
    /// The currently applied drains that close open connections, with their versions.
    closing_drains: Mutex<HashMap<BackendRef, u64>>,
    drain_starts: Mutex<DrainStarts>,
    /// Serializes updates of the pools' drained backends, so that the latest state wins.
    pool_update_lock: Mutex<()>,
    pub(crate) choices: PoolChoices,
    /// Wakes the task that chooses the active backends.
    pub(crate) choice_inputs_changed: Arc<Notify>,
}

impl PoolOverrides {
    pub(crate) fn new(config: Arc<ActiveConfig>, overrides: Arc<Overrides>) -> Self {
        PoolOverrides {
            config,
            choices: PoolChoices::new(Arc::clone(&overrides)),
            overrides,
            closing_drains: Mutex::default(),
            drain_starts: Mutex::default(),
            pool_update_lock: Mutex::default(),
            choice_inputs_changed: Arc::default(),
        }
    }

    /// The overrides of backends, without those that a move has superseded.
    pub(crate) fn backend_overrides(&self) -> Vec<backend_overrides::OverrideEntry> {
        let (plan, now) = (self.config.plan(), time::now());
        let superseded = self.superseded_keys();
        let mut entries =
            self.overrides.with_store(|store| backend_overrides::list_overrides(&plan, store, now));
        entries.retain(|entry| {
            !superseded.contains(&match entry.value {
                OverrideValue::Drain { .. } => OverrideKey::Drain(entry.target.clone()),
                _ => OverrideKey::Backend(entry.target.clone()),
            })
        });
        entries
    }

    /// The keys of the overrides that a move has superseded, each with the key of a copy.
    pub(crate) fn superseded_overrides(&self) -> Vec<SupersededOverride> {
        let (plan, now) = (self.config.plan(), time::now());
        self.overrides.with_store(|store| moved_pools::superseded_overrides(&plan, store, now))
    }

    fn superseded_keys(&self) -> HashSet<OverrideKey> {
        self.superseded_overrides().into_iter().map(|superseded| superseded.original).collect()
    }

    /// The number of active overrides, by kind.
    pub(crate) fn override_counts(&self) -> Vec<(&'static str, u64)> {
        let now = time::now();
        let superseded = self.superseded_keys();
        let mut counts = [("ban", 0), ("drain", 0), ("backend", 0), ("split", 0)];
        self.overrides.with_store(|store| {
            counts[3].1 = store.splits().len() as u64;
            let entries = store
                .clients()
                .chain(store.backends().filter(|(key, _)| !superseded.contains(*key)));
            for (key, _) in entries.filter(|(_, register)| register.value.is_active(now)) {
                let index = match key {
                    OverrideKey::Client(_) => 0,
                    OverrideKey::Drain(_) => 1,
                    OverrideKey::Backend(_) => 2,
                };
                counts[index].1 += 1;
            }
        });
        counts.into()
    }

    /// Gives each pool of `snapshot` the backends that `tidegate backend add` has added.
    pub(crate) fn update_added_backends(&self, plan: &Plan, snapshot: &Snapshot) {
        // Serialized, so that an older list cannot overwrite a newer one.
        let _guard = self.pool_update_lock.lock();
        let added = self
            .overrides
            .with_store(|store| backend_overrides::added_backends(plan, store, time::now()));
        for pool in snapshot.pools() {
            let backends = added.get(&pool.plan().rule).cloned().unwrap_or_default();
            pool.update(Source::Admin, backends);
        }
    }

    /// The plan from which pools are built: the configuration file with the operator's backend
    /// removals, weight changes and splits applied.
    pub(crate) fn plan_for_build<'a>(&self, plan: &'a Plan) -> Cow<'a, Plan> {
        self.overrides.with_store(|store| {
            let overridden = backend_overrides::plan_for_build(plan, store, time::now());
            split_overrides::apply(overridden, plan, &store.splits_and_resets())
        })
    }

    /// Updates the added, drained and active backends of each pool in `snapshot`.
    pub(crate) fn sync_pool_overrides(&self, plan: &Plan, snapshot: &Snapshot) {
        self.update_added_backends(plan, snapshot);
        // Hold the lock throughout, or an older state might be set last.
        let _guard = self.pool_update_lock.lock();
        let now = time::now();
        let unpinned =
            self.overrides.with_store(|store| backend_overrides::unpinned_drains(plan, store, now));
        self.overrides.pin_drains(now, &unpinned);
        let mut drained = self
            .overrides
            .with_store(|store| backend_overrides::drained_backends(plan, store, now));
        let closing_drains =
            self.overrides.with_store(|store| backend_overrides::closing_drains(plan, store, now));
        let mut drain_starts = self.drain_starts.lock();
        self.overrides.with_store(|store| drain_starts.update(plan, store, now));
        let mut previous = self.closing_drains.lock();
        let mut closing_by_pool: HashMap<&RuleName, Vec<&BackendRef>> = HashMap::new();
        for target in closing_drains.keys() {
            closing_by_pool.entry(&target.rule).or_default().push(target);
        }
        for pool in snapshot.pools() {
            let name = &pool.plan().rule;
            let pool_drains = closing_by_pool.get(name).map_or(&[][..], Vec::as_slice);
            pool.dismiss_clients(pool_drains.iter().map(|target| target.backend.clone()).collect());
            pool.set_drain_starts(drain_starts.of_pool(name));
            if let Some(drained) = drained.remove(name) {
                pool.drain(drained);
            }
            // Close after draining, so that a connection in progress is either closed or sent
            // elsewhere.
            for &target in pool_drains {
                if previous.get(target) != closing_drains.get(target) {
                    pool.cut_drained(&target.backend);
                }
            }
        }
        *previous = closing_drains;
        if snapshot.active_standby_pools().next().is_some() {
            self.choices.apply(snapshot);
            self.choice_inputs_changed.notify_one();
        }
    }

    /// The configured plan with the overrides applied.
    pub(crate) fn running_plan(&self) -> Plan {
        let (plan, now) = (self.config.plan(), time::now());
        self.overrides.with_store(|store| backend_overrides::apply(&plan, store, now))
    }

    pub(crate) fn removed_backends(&self) -> backend_overrides::RemovedBackends {
        let (plan, now) = (self.config.plan(), time::now());
        self.overrides.with_store(|store| backend_overrides::removed_backends(&plan, store, now))
    }

    pub(crate) fn splits(&self) -> HashMap<RuleName, IssuedSplit> {
        self.overrides.with_store(OverrideStore::splits)
    }

    pub(crate) fn splits_and_resets(&self) -> HashMap<RuleName, IssuedSplit> {
        self.overrides.with_store(OverrideStore::splits_and_resets)
    }

    /// The splits as `status` lists them, including those that do not apply on this node.
    pub(crate) fn split_overrides(&self) -> Vec<BackendOverride> {
        let splits = self.splits();
        if splits.is_empty() {
            return Vec::new();
        }
        let table = RouteTable::of_split_routes(&self.config.plan());
        let routes = SplitRoute::by_name(&table);
        let describe = |IssuedSplit { split, issued_by, since_ms }| {
            let route = routes.get(&split.route).filter(|route| route.accepts(&split));
            let weights = route.map(|route| route.describe(Some(&split)));
            BackendOverride {
                rule: split.route.to_string(),
                backend: weights.unwrap_or_else(|| format!("{:?}", split.weights)),
                label: None,
                act: "split".to_owned(),
                weight: None,
                by: issued_by.to_string(),
                since: time::rfc3339(since_ms),
                idle: route.is_none().then(|| GROUPS_DIFFER.to_owned()),
            }
        };
        let mut entries: Vec<_> = splits.into_values().map(describe).collect();
        entries.sort_by(|a, b| a.rule.cmp(&b.rule));
        entries
    }

    pub(crate) fn pools_with_active_overrides(&self) -> HashSet<RuleName> {
        self.overrides.with_store(|store| {
            let active = backend_overrides::active_overrides(store, time::now());
            active.map(|(target, ..)| target.rule.clone()).collect()
        })
    }

    pub(crate) fn is_drained(&self, target: BackendRef) -> bool {
        self.overrides.active(time::now(), &OverrideKey::Drain(target)).is_some()
    }

    pub(crate) fn has_backend_overrides(&self) -> bool {
        self.overrides.with_store(|store| store.backends().next().is_some())
    }
}
