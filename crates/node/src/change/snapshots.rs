//! Replaces the workers' snapshot, after a change of the plan or of an override.

use std::sync::Arc;

use tidegate_proxy::{Snapshot, Workers};

use super::build::{self, RuleDeps};
use super::pool_map::PlanChange;
use crate::listeners::{Listeners, reserve_range_descriptors};
use crate::overrides::backend_overrides;
use crate::overrides::bans::BanEnforcer;
use crate::overrides::pools::PoolOverrides;
use crate::overrides::split_overrides::has_same_splits;
use crate::services::auto_bans::AutoBans;
use crate::services::certificate_fallbacks::CertificateFallbacks;
use crate::services::memory::MemoryMonitor;
use crate::services::span_export::SpanExport;
use crate::state::{ActiveConfig, Phase};

const LOG_TARGET: &str = "tidegate::node::acts";

/// Completes each snapshot with the state of the node, and hands it to the workers.
pub(crate) struct SnapshotPublisher {
    pub(crate) phase: Arc<Phase>,
    pub(crate) config: Arc<ActiveConfig>,
    pub(crate) listeners: Arc<tokio::sync::Mutex<Listeners>>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) memory: Arc<MemoryMonitor>,
    pub(crate) rule_deps: Arc<RuleDeps>,
    pub(crate) spans: Arc<SpanExport>,
    pub(crate) fallbacks: Arc<CertificateFallbacks>,
    pub(crate) bans: Arc<BanEnforcer>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) auto_bans: Arc<AutoBans>,
}

impl SnapshotPublisher {
    /// Publishes `next` in place of `previous`, and closes the pools that only `previous` used.
    pub(crate) fn publish_snapshot(
        &self,
        mut next: Snapshot,
        previous: &Snapshot,
        change: &PlanChange<'_>,
    ) {
        build::add_cache_routes(&next, previous);
        next.bans = self.bans.view();
        let plan = self.config.plan();
        next.tracer = self.spans.configure(&plan, &next.log_options);
        let limiters = [build::limiters(&next), self.auto_bans.configure(&plan)].concat();
        self.rule_deps.register_limiters(&plan, limiters);
        self.pool_overrides.choices.inherit_at_reload(previous, &next, change);
        self.pool_overrides.sync_pool_overrides(&plan, &next);
        crate::change::moved_pools::adopt_connections(previous, &next, &change.moves());
        self.fallbacks.install(&next);
        reserve_range_descriptors(&plan, self.config.boot_plan.workers);
        if !self.phase.is_superseded() {
            crate::services::cache::resize_stores(&next, self.memory.limit(plan.max_memory));
        }
        let next = Arc::new(next);
        self.config.set_snapshot(Arc::clone(&next));
        for pool in next.pools() {
            pool.set_idle(next.idle_pools().contains(pool));
        }
        build::close_replaced_pools(&next, previous);
        self.workers.reloaded();
        if previous.abandons_clients(&next) {
            self.workers.recheck_clients();
        }
        // Repeat, because a concurrent drain may have been applied only to the previous pools.
        self.pool_overrides.sync_pool_overrides(&plan, &next);
    }

    /// Applies drains and backend changes before the caller continues. During a reload, backend
    /// changes are left to the background task.
    pub(crate) fn apply_backends_now(&self) {
        self.pool_overrides.sync_pool_overrides(&self.config.plan(), &self.config.snapshot());
        if let Ok(_guard) = self.listeners.try_lock() {
            self.rebuild_pools();
        }
    }

    /// Rebuilds the pools whose backends an operator has changed, after any reload in progress.
    pub(crate) async fn apply_overrides(&self) {
        if !self.backends_changed() {
            return;
        }
        // The lock serializes reloads, and a reload that ran first has applied the overrides too.
        let _guard = self.listeners.lock().await;
        self.rebuild_pools();
    }

    /// Whether the active pools differ from the plan with the overrides applied.
    fn backends_changed(&self) -> bool {
        let (plan, snapshot) = (self.config.plan(), self.config.snapshot());
        let rules = build::rules_by_name(&snapshot);
        self.pool_overrides.plan_for_build(&plan).rules.iter().any(|desired| {
            let current = rules.get(&desired.name);
            current.is_some_and(|current| {
                !backend_overrides::same_backends(&current.plan, desired)
                    || !has_same_splits(&current.plan, desired)
            })
        })
    }

    /// Rebuilds the pools whose backends differ from the plan with the overrides applied. The
    /// caller must hold the `listeners` lock.
    pub(crate) fn rebuild_pools(&self) {
        if self.backends_changed() {
            self.rebuild();
        }
    }

    /// Builds and publishes the running plan again. The caller must hold the `listeners` lock.
    pub(crate) fn rebuild(&self) {
        let previous = self.config.snapshot();
        let file_plan = self.config.plan();
        let plan = self.pool_overrides.plan_for_build(&file_plan);
        let next = match build::build_snapshot(&plan, &previous, &[], &self.rule_deps) {
            Ok(next) => next,
            // Only opening the access log could fail, and it is already open.
            Err(error) => {
                return tracing::error!(target: LOG_TARGET, %error, "cannot rebuild the rules");
            }
        };
        self.publish_snapshot(next, &previous, &PlanChange::new(&file_plan, &file_plan));
    }
}
