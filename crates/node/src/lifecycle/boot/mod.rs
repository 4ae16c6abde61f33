//! Starts a node from a plan, and applies later plans.

mod assemble;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::BoxFuture;
use tidegate_admin::ServerPlan;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::{Draining, spawn_supervised, time};
use tidegate_config::{AdminPlan, Plan};
use tidegate_limits::LevelSink as _;
use tidegate_proxy::upstream::Carryover;

use self::assemble::{ControlListeners, assemble};
use super::boot_error::BootError;
use super::startup_wait::wait_for_peers;
use super::upgrade::Takeover;
use crate::admin::overview::record_traffic;
use crate::admin::view::AdminView;
use crate::change::build;
use crate::change::moved_pools::{follow_peers, save_layouts};
use crate::change::obsolete_splits::maintain_splits;
use crate::change::shared_config::{plan_without_revision, select_first_plan};
use crate::instance::Node;
use crate::listeners::{Listeners, PendingListeners};
use crate::overrides::{close_connections_on_notify, maintain_backends, maintain_bans_and_drains};
use crate::peers::peer_calls::serve_peer_queries;
use crate::services::expiry::watch_expiry;
use crate::services::memory::{MemorySource, SystemMemory};
use crate::services::quic::maintain_quic;
use crate::services::tickets::rotate_tickets;
use crate::services::{Prepare, Reload, Startup};
use crate::storage::state_owner;

const LOG_TARGET: &str = "tidegate::node::boot";

/// The state of `tidegate run`, whose loop performs reloads and upgrades.
#[derive(Clone)]
pub(crate) struct RunLoop {
    /// Set if this process is the successor of a running one.
    pub(super) takeover: Option<Arc<Takeover>>,
    pub(crate) config_from_pipe: bool,
    /// Fail instead of starting without rules if the stored revision does not fit the configuration.
    pub(crate) requires_revision: bool,
}

impl Node {
    /// Starts a node and returns once the initial health checks are done and the listeners are
    /// open. Must be called on the control runtime, which then runs health checks, DNS and the
    /// admin API.
    ///
    /// # Errors
    /// A resource that the plan needs is unavailable. Nothing keeps running in that case.
    pub fn start(plan: Plan) -> BoxFuture<'static, Result<Arc<Node>, BootError>> {
        // An `async fn` is compiled again in every crate that awaits it, along with all the futures
        // that it awaits or spawns. Here, that would be most of the node.
        Box::pin(Node::start_as(plan, None))
    }

    /// [`Node::start`] for a node that `tidegate run` may manage.
    pub(super) async fn start_as(
        plan: Plan,
        run_loop: Option<RunLoop>,
    ) -> Result<Arc<Node>, BootError> {
        Node::boot(plan, Box::new(SystemMemory::open(Path::new("/"))), run_loop).await
    }

    /// [`Node::start`] for a node whose memory usage is measured by `memory_source`.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn start_with_memory_source(
        plan: Plan,
        memory_source: Box<dyn MemorySource>,
    ) -> BoxFuture<'static, Result<Arc<Node>, BootError>> {
        Box::pin(Node::boot(plan, memory_source, None))
    }

    /// Runs the startup sequence: assembles the node, makes it reachable for peers, serves the
    /// first plan, and starts the background tasks.
    async fn boot(
        plan: Plan,
        memory_source: Box<dyn MemorySource>,
        run_loop: Option<RunLoop>,
    ) -> Result<Arc<Node>, BootError> {
        let takeover = run_loop.as_ref().and_then(|run_loop| run_loop.takeover.clone());
        let (node, inputs) = Box::pin(assemble(plan, memory_source, takeover)).await?;
        let (services, weak) = (&node.services, || Arc::downgrade(&node));
        node.route_permit_requests();
        let old_processes = Arc::clone(&node.upgrade.old_processes);
        node.overrides.on_change(move || old_processes.overrides_changed());
        let mut control_listeners = Some(inputs.control_listeners);
        // A successor leaves probes to the running process until it is ready itself.
        if !node.is_successor
            && let Some(listeners) = control_listeners.take()
        {
            node.serve_control_listeners(listeners);
        }
        services.start(&node, Startup::Created).await;

        node.accept_peer_channels(inputs.tls_streams);
        services.start(&node, Startup::Reachable).await;
        node.verify_state_owner();
        node.spawn("peer calls", serve_peer_queries(weak(), inputs.queries));
        let close_notify = Arc::clone(&node.rule_deps.close_notify);
        node.spawn("cuts", close_connections_on_notify(weak(), close_notify));
        if node.cluster.is_none() {
            node.spawn("tickets", rotate_tickets(&node.rule_deps.tickets));
        }

        // Enforce persisted bans before the first connection is served.
        node.publish_bans();
        let requires_revision =
            run_loop.as_ref().is_some_and(|run_loop| run_loop.requires_revision);
        if let Err(error) = node.serve_first_plan(requires_revision).await {
            node.abort_startup().await;
            return Err(error);
        }
        let mut cache_listener = inputs.cache_listener;
        if node.is_successor
            && let Some(listener) = &mut cache_listener
        {
            listener.reconfigure(&node.boot_plan);
        }
        node.listeners.lock().await.cache_peers =
            cache_listener.map(|listener| listener.open(&node.workers, &node.rule_deps.caches));
        if let Some(RunLoop { config_from_pipe, .. }) = run_loop {
            node.config_from_pipe.store(config_from_pipe, Relaxed);
            node.accept_run_loop_commands();
        }
        node.serving.store(true, Relaxed);
        services.start(&node, Startup::Serving).await;

        if let Some(listeners) = control_listeners {
            node.serve_control_listeners(listeners);
        }
        node.spawn("overrides", maintain_bans_and_drains(weak(), inputs.bans_changed));
        node.spawn("overlay", maintain_backends(weak(), inputs.backends_changed));
        services.start(&node, Startup::Complete).await;
        node.spawn("splits", maintain_splits(weak()));
        node.spawn("moves", follow_peers(weak()));
        node.spawn("pool layout", save_layouts(weak()));
        node.spawn("expiry", watch_expiry(weak()));
        node.spawn("state owner", state_owner::maintain(weak()));
        node.spawn("QUIC", maintain_quic(weak()));
        node.spawn("traffic", record_traffic(weak()));
        node.log_started();
        Ok(node)
    }

    /// Releases all addresses, because the caller may try another plan.
    async fn abort_startup(&self) {
        // Peers may already know this node, and should see it leave rather than fail.
        if !self.is_successor
            && let Some(cluster) = &self.cluster
        {
            cluster.leave().await;
        }
        self.drain.advance(Draining::Over);
        self.admin_drain.advance(Draining::Over);
        let listeners = std::mem::take(&mut *self.admin_tasks.lock());
        for listener in listeners {
            // The servers stop within about a second.
            let _ = listener.await;
        }
    }

    /// Starts serving the node's own rules, or the shared configuration that replaces them.
    async fn serve_first_plan(self: &Arc<Self>, requires_revision: bool) -> Result<(), BootError> {
        let plan = Box::pin(select_first_plan(self, requires_revision)).await?;
        let Err(error) = self.start_serving(plan).await else { return Ok(()) };
        let Some(plan) = plan_without_revision(self, &error.to_string()) else { return Err(error) };
        self.start_serving(plan).await
    }

    /// Builds a snapshot from `plan`, binds new listeners, waits for the first health checks of new
    /// backends, and publishes the snapshot. On error, nothing changes.
    pub(crate) async fn apply_plan(&self, plan: Plan) -> Result<(), BootError> {
        self.apply_plan_with(plan, Carryover::default()).await
    }

    /// Like [`Node::apply_plan`], but backends that return start with their `earlier` state.
    pub(crate) async fn apply_plan_with(
        &self,
        plan: Plan,
        earlier: Carryover,
    ) -> Result<(), BootError> {
        // This lock serializes reloads.
        let mut listeners = self.listeners.lock().await;
        let _carryover = self.carry_over(earlier);
        let pending = self.publish_plan(plan, &mut listeners).await?;
        self.update_reset_policy();
        listeners.open(pending, &self.workers);
        self.upgrade.old_processes.update_rules().await;
        Ok(())
    }

    /// Applies the first plan, but accepts connections only once the node has the state of its
    /// predecessor and its peers. The sockets are already listening, so new connections queue in
    /// their backlog, or are accepted by the predecessor.
    async fn start_serving(self: &Arc<Self>, plan: Plan) -> Result<(), BootError> {
        let mut listeners = self.listeners.lock().await;
        let mut pending = self.publish_plan(plan, &mut listeners).await?;
        let flows = self.expect_flows();
        if self.is_successor {
            Box::pin(self.take_over(&mut pending)).await.map_err(BootError::Takeover)?;
            pending.reconfigure(self.boot_plan.workers, &self.boot_plan.tcp);
        } else if let Some(cluster) = &self.cluster {
            wait_for_peers(|| cluster.startup_sync()).await;
            self.publish_bans();
            self.services.start(self, Startup::Joined).await;
            Box::pin(self.inherit_overrides_at_startup()).await;
        }
        self.update_reset_policy();
        let held = listeners.open_except(pending, &flows.listeners, &self.workers);
        flows.receive(held, &self.workers).await;
        self.services.start(self, Startup::Accepting).await;
        Ok(())
    }

    /// Does the work of [`Node::apply_plan`], except for accepting from the new listeners.
    async fn publish_plan(
        &self,
        mut plan: Plan,
        listeners: &mut Listeners,
    ) -> Result<PendingListeners, BootError> {
        self.services.prepare(self, &plan, Prepare::Validate)?;
        let previous = self.snapshot.current();
        let mut pending =
            listeners.bind(&self.sockets, &self.quic_router, &plan, self.boot_plan.workers)?;
        self.services.prepare(self, &plan, Prepare::Reserve)?;
        plan.share_unchanged_rules(&self.plan());
        self.copy_overrides_of_moved_backends(&plan);
        let running_plan = self.plan_for_build(&plan);
        let next = build::build_snapshot(&running_plan, &previous, &self.rule_deps);
        // Later watches must not start with the settings of a rejected plan.
        let next = next.inspect_err(|_| self.services.discovery.configure(&self.plan()))?;
        drop(running_plan);
        self.update_added_backends(&plan, &next);
        build::wait_for_first_checks(&next, &previous).await;
        self.services.reload(&plan, Reload::Load).await;

        // Connections in the accept queue of a closing listener are still served by its old rule.
        listeners.close_removed(&mut pending, &self.workers).await;
        self.digest.publish(plan.digest.clone());
        self.memory.configure(plan.max_memory);
        // A command may have arrived during the first health checks.
        self.copy_overrides_of_moved_backends(&plan);
        self.plan.store(Arc::new(plan));
        self.services.reload(&self.plan(), Reload::Switch).await;
        self.publish_snapshot(next, &previous);
        self.rule_deps.limiters.align_windows(time::now(), time::unix_ms());
        self.services.reload(&self.plan(), Reload::Release).await;
        Ok(pending)
    }

    /// Serves the admin API and the health endpoint.
    fn serve_control_listeners(self: &Arc<Self>, (listener, health_listener): ControlListeners) {
        let drain = self.admin_drain.watch();
        if let Some(listener) = health_listener {
            let api = Arc::new(AdminView(Arc::downgrade(self)));
            let serving = listener.serve(drain.clone(), move |listener, drain| {
                tidegate_admin::serve_readiness(listener, api, drain)
            });
            self.admin_tasks.lock().push(spawn_supervised("health endpoint", serving));
        }
        // A strong reference would let the admin server keep the node alive.
        let api = Arc::new(AdminView(Arc::downgrade(self)));
        let AdminPlan { token, trusted_origins, .. } = self.boot_plan.admin.clone();
        let plan = ServerPlan { trusted_origins, ..ServerPlan::new(token) };
        let serving = listener
            .serve(drain, move |listener, drain| tidegate_admin::serve(plan, listener, api, drain));
        self.admin_tasks.lock().push(spawn_supervised("admin", serving));
    }

    fn log_started(&self) {
        let (plan, version) = (self.plan(), tidegate_base::common::version::version());
        for rule in &plan.rules {
            let protocol = rule.udp.is_some().then_some("udp");
            let http3 = rule.has_http3().then_some(true);
            tracing::info!(target: LOG_TARGET, rule = %rule.name, listen = ?rule.listen, protocol, http3, "listening");
        }
        tracing::info!(
            target: LOG_TARGET, node = %self.name,
            version,
            workers = self.boot_plan.workers,
            admin = %self.admin_address,
            "started"
        );
        // The new process of an upgrade emits `NodeUpgraded` instead.
        if !self.is_successor {
            let text = format!("{} started, version {version}", self.name);
            self.emit_event(EventKind::NodeStarted, text);
        }
        self.emit_expiry_events();
    }
}
