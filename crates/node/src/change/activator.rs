//! Makes the node run a plan. Startup, reloads, applies and refreshed files all end here.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_base::common::time;
use tidegate_config::{ExportedSource, Plan};
use tidegate_discovery::Watches;
use tidegate_limits::LevelSink as _;
use tidegate_net::socket_registry::SocketRegistry;
use tidegate_proxy::upstream::Carryover;
use tidegate_proxy::{QuicRouter, Snapshot, Workers};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::build::{self, RuleDeps};
use super::carryover::carry_over;
use super::moved_pools::MovedPools;
use super::pool_map::PlanChange;
use super::snapshots::SnapshotPublisher;
use super::usage_ids::UsageIdSync;
use super::warnings::unsafe_settings;
use crate::lifecycle::boot_error::BootError;
use crate::lifecycle::upgrade::OldProcesses;
use crate::listeners::{Listeners, PendingListeners};
use crate::overrides::pools::PoolOverrides;
use crate::services::memory::MemoryMonitor;
use crate::services::quic::QuicResets;
use crate::services::{Prepare, Reload, Reloadables, cache};
use crate::state::ActiveConfig;

const UPGRADE_LOG_TARGET: &str = "tidegate::node::upgrade::rules";

/// Maximum time for which an old process waits for the first health checks of new backends.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an old process with outdated rules still serves the requests that are in transit.
const OUTDATED_GRACE: Duration = Duration::from_millis(500);

/// Can reject a snapshot after its first health checks, before it is published.
pub(crate) trait SnapshotGuard: Sync {
    /// Returns the reason why `next` must not replace `previous`, if any.
    fn check<'a>(
        &'a self,
        previous: &'a Snapshot,
        next: &'a Snapshot,
    ) -> BoxFuture<'a, Result<(), String>>;
}

/// Binds the listeners of a plan, builds its snapshot, and informs the services.
pub(crate) struct PlanActivator {
    pub(crate) reloadables: Reloadables,
    pub(crate) config: Arc<ActiveConfig>,
    pub(crate) sockets: SocketRegistry,
    pub(crate) listeners: Arc<tokio::sync::Mutex<Listeners>>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) quic_router: Arc<QuicRouter>,
    pub(crate) memory: Arc<MemoryMonitor>,
    pub(crate) rule_deps: Arc<RuleDeps>,
    pub(crate) old_processes: Arc<OldProcesses>,
    pub(crate) discovery: Arc<Watches>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) snapshots: Arc<SnapshotPublisher>,
    pub(crate) quic_resets: Arc<QuicResets>,
    pub(crate) moved_pools: Arc<MovedPools>,
    pub(crate) usage_ids: Arc<UsageIdSync>,
}

impl PlanActivator {
    /// Builds a snapshot from `plan`, binds new listeners, waits for the first health checks of new
    /// backends, and publishes the snapshot. On error, nothing changes.
    pub(crate) async fn apply_plan(&self, plan: Plan) -> Result<(), BootError> {
        self.apply_plan_with(plan, Carryover::default(), None).await
    }

    /// Like [`PlanActivator::apply_plan`], but backends that return start with their `earlier` state,
    /// and `guard` can reject the plan.
    pub(crate) async fn apply_plan_with(
        &self,
        plan: Plan,
        earlier: Carryover,
        guard: Option<&dyn SnapshotGuard>,
    ) -> Result<(), BootError> {
        // This lock serializes reloads.
        let mut listeners = self.listeners.lock().await;
        let _carryover = carry_over(&self.rule_deps.carryover, &self.config.snapshot(), earlier);
        let pending = self.publish_plan(plan, &mut listeners, guard).await?;
        self.quic_resets.update_reset_policy();
        listeners.open(pending, &self.workers);
        self.old_processes.update_rules().await;
        self.usage_ids.review_transfers().await;
        Ok(())
    }

    /// Does the work of [`PlanActivator::apply_plan`], except for accepting from the new listeners.
    pub(crate) async fn publish_plan(
        &self,
        mut plan: Plan,
        listeners: &mut Listeners,
        guard: Option<&dyn SnapshotGuard>,
    ) -> Result<PendingListeners, BootError> {
        self.reloadables.prepare(&plan, Prepare::Validate)?;
        let previous = self.config.snapshot();
        let mut pending = listeners.bind(
            &self.sockets,
            &self.quic_router,
            &plan,
            self.config.boot_plan.workers,
        )?;
        self.reloadables.prepare(&plan, Prepare::Reserve)?;
        let current = self.config.plan();
        plan.share_unchanged_rules(&current);
        let plan = Arc::new(plan);
        let change = PlanChange::new(&current, &plan);
        self.moved_pools.copy_overrides_of_moved_backends(&change, None);
        let running_plan = self.moved_pools.plan_for_build(&change);
        let next =
            build::build_snapshot(&running_plan, &previous, &change.moves(), &self.rule_deps);
        // Later watches must not start with the settings of a rejected plan.
        let next = next.inspect_err(|_| self.discovery.configure(&self.config.plan()))?;
        drop(running_plan);
        self.pool_overrides.update_added_backends(&plan, &next);
        build::wait_for_first_checks(&next, &previous).await;
        if let Some(guard) = guard
            && let Err(reason) = guard.check(&previous, &next).await
        {
            self.discovery.configure(&current);
            // Building `next` has resized the cluster-wide limits that it shares with the running
            // rules. Building those rules from it restores them.
            let running_plan = self.pool_overrides.plan_for_build(&current);
            drop(build::build_snapshot(&running_plan, &next, &[], &self.rule_deps));
            return Err(BootError::LostTraffic(reason));
        }
        self.reloadables.reload(&plan, Reload::Load).await;
        // A starting node cannot reach its peers yet, and opens its transfers later.
        if self.usage_ids.node.phase.is_serving() {
            self.usage_ids.open_for_edit(&self.rule_deps.usage_ids_for(&plan).transfers).await;
        }

        // Connections in the accept queue of a closing listener are still served by its old rule.
        listeners.close_removed(&mut pending, &self.workers).await;
        self.config.advertise(&plan);
        self.memory.configure(plan.max_memory);
        // The names have addresses now, and a command may have arrived during the first health checks.
        self.moved_pools.copy_overrides_of_moved_backends(&change, Some(&next));
        self.moved_pools.copy_splits_at_reload(&change);
        unsafe_settings::log(&plan);
        self.config.set_plan(Arc::clone(&plan));
        self.reloadables.reload(&self.config.plan(), Reload::Switch).await;
        self.snapshots.publish_snapshot(next, &previous, &change);
        self.rule_deps.limiters.align_windows(time::now(), time::unix_ms());
        self.reloadables.reload(&self.config.plan(), Reload::Release).await;
        Ok(pending)
    }

    /// Applies the rules of the current process in an old process. If that fails, for example because
    /// they use settings of a later version, this process stops serving HTTP requests.
    pub(crate) async fn follow_rules(&self, source: ExportedSource) {
        // This lock serializes snapshot changes.
        let listeners = self.listeners.lock().await;
        let result = Box::pin(self.publish_rules(source)).await;
        drop(listeners);
        if let Err(error) = result {
            let error = error.lines().next().unwrap_or_default();
            tracing::warn!(target: UPGRADE_LOG_TARGET, error, "old process: cannot load the rules; closing idle connections");
            self.workers.unlisten_all().await;
            sleep(OUTDATED_GRACE).await;
            self.workers.reject_requests();
        }
    }

    /// Loads the current process's configuration, and publishes its rules to this old process's
    /// workers. Unlike a reload, this opens no listeners.
    async fn publish_rules(&self, source: ExportedSource) -> Result<(), String> {
        let load = move || source.load().map_err(|errors| errors.to_string());
        let plan = spawn_blocking(load).await.map_err(|error| error.to_string())??;
        self.memory.configure(plan.max_memory);
        self.discovery.configure(&plan);
        let _carryover =
            carry_over(&self.rule_deps.carryover, &self.config.snapshot(), Carryover::default());
        let previous = self.config.snapshot();
        let (current, plan) = (self.config.plan(), Arc::new(plan));
        let change = PlanChange::new(&current, &plan);
        let with_overrides = self.moved_pools.plan_for_build(&change);
        let next =
            build::build_snapshot(&with_overrides, &previous, &change.moves(), &self.rule_deps);
        let next = next.map_err(|error| error.to_string())?;
        self.pool_overrides.update_added_backends(&plan, &next);
        // Purges do not reach this process.
        cache::empty_stores(&next);
        let _ = timeout(CHECK_TIMEOUT, build::wait_for_first_checks(&next, &previous)).await;
        self.config.set_plan(Arc::clone(&plan));
        self.snapshots.publish_snapshot(next, &previous, &change);
        Ok(())
    }

    /// Checks that the services accept `plan`, and binds and releases the addresses that it adds.
    pub(crate) async fn try_plan(&self, plan: &Plan) -> Result<(), String> {
        let listeners = self.listeners.lock().await;
        self.reloadables.prepare(plan, Prepare::Validate).map_err(|error| error.to_string())?;
        let result = listeners.check_bindable(&self.sockets, plan, self.config.boot_plan.workers);
        result.map_err(|error| error.to_string())
    }

    /// Applies the running rules to the UDP flows that a probation has spared.
    pub(crate) async fn end_probation(&self) {
        self.listeners.lock().await.udp.end_probation(&self.config.plan(), &self.workers);
        self.workers.settled().await;
    }
}
