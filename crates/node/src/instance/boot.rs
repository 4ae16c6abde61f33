//! Starts a node from a plan.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use tidegate_base::common::Draining;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;
use tidegate_config::Plan;

use super::assemble::{Inputs, assemble};
use crate::admin::node_api::AdminView;
use crate::admin::overview::{itemized_overview, record_traffic};
use crate::admin::peer_queries::serve_peer_queries;
use crate::admin::servers::ControlListeners;
use crate::barrier::{Barrier, OverridesTopic, StartupTopic};
use crate::change::edit_checks::RuleSummary;
use crate::instance::Node;
use crate::lifecycle::boot_error::BootError;
use crate::lifecycle::upgrade::Takeover;
use crate::overrides::updates::close_connections_on_notify;
use crate::peers::exchange;
use crate::services::Startup;
use crate::services::memory::{MemorySource, SystemMemory};
use crate::services::tickets::rotate_tickets;
use crate::services::webhooks::report_problems;

const LOG_TARGET: &str = "tidegate::node::boot";

/// The state of `tidegate run`, whose loop performs reloads and upgrades.
#[derive(Clone)]
pub(crate) struct RunLoop {
    /// Set if this process is the successor of a running one.
    pub(crate) takeover: Option<Arc<Takeover>>,
    pub(crate) config_from_pipe: bool,
    /// The rules of the last good configuration, if they replace the saved summary.
    pub(crate) last_good_rules: Option<RuleSummary>,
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
    pub(crate) async fn start_as(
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

    async fn boot(
        plan: Plan,
        memory_source: Box<dyn MemorySource>,
        run_loop: Option<RunLoop>,
    ) -> Result<Arc<Node>, BootError> {
        let takeover = run_loop.as_ref().and_then(|run_loop| run_loop.takeover.clone());
        let (node, inputs) = Box::pin(assemble(plan, memory_source, takeover.as_deref())).await?;
        Box::pin(node.run_startup(inputs, run_loop)).await?;
        Ok(Arc::new(node))
    }

    /// Makes the node reachable for peers, serves the first plan, and starts the background tasks.
    async fn run_startup(
        &self,
        inputs: Inputs,
        run_loop: Option<RunLoop>,
    ) -> Result<(), BootError> {
        let Node { services, tasks, .. } = self;
        self.upgrades.permit_broker.route_permit_requests();
        let old_processes = Arc::clone(&self.core.old_processes);
        self.core.overrides.on_change(move || old_processes.overrides_changed());
        self.changes.files.record_startup_errors();
        if let Some(rules) = run_loop.as_ref().and_then(|run| run.last_good_rules.clone()) {
            self.serving.edit_checks.remember(rules);
        }
        let mut control_listeners = Some(inputs.control_listeners);
        // A successor leaves probes to the running process until it is ready itself.
        if !self.core.node.phase.is_successor
            && let Some(listeners) = control_listeners.take()
        {
            self.serve_control_listeners(listeners);
        }
        services.start(tasks, Startup::Created).await;

        if let Some(cluster) = &self.core.node.cluster {
            let inviter = Arc::downgrade(&self.features.invitations);
            self.stores.channels.accept(inputs.tls_streams, cluster.node_id(), inviter, tasks);
        }
        services.start(tasks, Startup::Reachable).await;
        tasks.spawn(
            "peer calls",
            serve_peer_queries(Arc::downgrade(&self.admin.query_server), inputs.queries),
        );
        let close_notify = Arc::clone(&self.core.rule_deps.close_notify);
        tasks.spawn(
            "cuts",
            close_connections_on_notify(Arc::downgrade(&self.core.workers), close_notify),
        );
        if self.core.node.cluster.is_none() {
            tasks.spawn("tickets", rotate_tickets(&self.core.rule_deps.tickets));
        }

        // Enforce persisted bans before the first connection is served.
        self.serving.bans.publish_bans();
        if let Err(error) = self.serve_first_plan(run_loop.as_ref()).await {
            self.abort_startup().await;
            return Err(error);
        }
        let mut cache_listener = inputs.cache_listener;
        if self.core.node.phase.is_successor
            && let Some(listener) = &mut cache_listener
        {
            listener.reconfigure(&self.core.node.config.boot_plan);
        }
        self.core.listeners.lock().await.cache_peers = cache_listener
            .map(|listener| listener.open(&self.core.workers, &self.core.rule_deps.caches));
        if let Some(RunLoop { config_from_pipe, .. }) = run_loop {
            self.lifecycle.requests.set_config_from_pipe(config_from_pipe);
            self.lifecycle.requests.accept_run_loop_commands();
        }
        self.core.node.phase.start_serving();
        services.start(tasks, Startup::Serving).await;

        if let Some(listeners) = control_listeners {
            self.serve_control_listeners(listeners);
        }
        if let (Some(barrier), Some(_)) = (self.barrier.get(), &self.core.node.cluster) {
            tasks.spawn("barrier", Barrier::follow(Arc::downgrade(barrier)));
        }
        self.serving.override_updates.spawn(tasks);
        exchange::spawn(tasks, &self.core.node, &self.serving.usage_ids);
        self.serving.usage_ids.spawn_reviews(tasks);
        services.start(tasks, Startup::Complete).await;
        tasks.spawn("traffic", record_traffic(Arc::downgrade(&self.admin.overview)));
        let overview = Arc::downgrade(&self.admin.overview);
        let observe = move || itemized_overview(overview.clone());
        let notifier = Arc::downgrade(&self.features.notifier);
        tasks.spawn("webhooks", report_problems(notifier, self.core.node.ticks, observe));
        self.log_started();
        Ok(())
    }

    /// Releases all addresses, because the caller may try another plan.
    async fn abort_startup(&self) {
        // Peers may already know this node, and should see it leave rather than fail.
        if !self.core.node.phase.is_successor
            && let Some(cluster) = &self.core.node.cluster
        {
            cluster.leave().await;
        }
        self.core.drain.advance(Draining::Over);
        self.core.admin_servers.stop();
        self.core.admin_servers.stopped().await;
    }

    /// Starts serving the node's own rules, or the shared configuration that replaces them.
    async fn serve_first_plan(&self, run_loop: Option<&RunLoop>) -> Result<(), BootError> {
        let takeover = run_loop.and_then(|run_loop| run_loop.takeover.as_deref());
        let since = time::now();
        let Some(replicator) = &self.changes.replicator else {
            let plan = Plan::clone(&self.plan());
            return self.start_serving(plan, takeover, since).await;
        };
        let requires_revision = run_loop.is_some_and(|run_loop| run_loop.requires_revision);
        let plan = Box::pin(replicator.select_first_plan(requires_revision, &self.tasks)).await?;
        let Err(error) = self.start_serving(plan, takeover, since).await else { return Ok(()) };
        let Some(plan) = replicator.plan_without_revision(&error.to_string()) else {
            return Err(error);
        };
        self.start_serving(plan, takeover, since).await
    }

    /// Applies the first plan, but accepts connections only once the node has the state of its
    /// predecessor and its peers. The sockets are already listening, so new connections queue in
    /// their backlog, or are accepted by the predecessor.
    async fn start_serving(
        &self,
        mut plan: Plan,
        takeover: Option<&Takeover>,
        since: Instant,
    ) -> Result<(), BootError> {
        self.changes.files.restore_emptied_lists(&mut plan).map_err(BootError::EmptiedList)?;
        let mut listeners = self.core.listeners.lock().await;
        let mut pending = self.changes.activator.publish_plan(plan, &mut listeners, None).await?;
        let flows = self.upgrades.flows.expect_flows(takeover);
        let usage_ids = self.serving.usage_ids.startup_topic();
        let barrier = self.barrier.get_or_init(|| self.create_barrier(usage_ids.clone()));
        if let Some(takeover) = takeover {
            let transfers = self.core.rule_deps.usage_ids().transfers;
            Box::pin(self.upgrades.successor.take_over(
                takeover,
                &mut pending,
                barrier,
                &self.tasks,
            ))
            .await
            .map_err(BootError::Takeover)?;
            pending.reconfigure(&self.core.node.config.boot_plan.tcp);
            Box::pin(self.serving.usage_ids.open_at_startup(&transfers)).await;
        } else if self.core.node.cluster.is_some() {
            self.services.start(&self.tasks, Startup::Joining).await;
            Box::pin(barrier.wait(since)).await;
            self.serving.bans.publish_bans();
            Box::pin(usage_ids.open_transfers()).await;
        }
        if takeover.is_none() {
            self.changes.moved_pools.inherit_overrides_at_startup();
            self.changes.moved_pools.inherit_choices_at_startup();
        }
        self.features.quic_resets.update_reset_policy();
        self.services.start(&self.tasks, Startup::Opening).await;
        let held = listeners.open_except(pending, &flows.listeners, &self.core.workers);
        flows.receive(held, &self.core.workers).await;
        self.services.start(&self.tasks, Startup::Accepting).await;
        Ok(())
    }

    fn create_barrier(&self, usage_ids: Arc<dyn StartupTopic>) -> Arc<Barrier> {
        let (node, overrides) = (self.core.node.clone(), self.core.overrides.clone());
        let mut topics = self.services.startup_topics();
        topics.push(Arc::new(OverridesTopic { node, overrides }));
        topics.push(usage_ids);
        Arc::new(Barrier::new(self.core.node.clone(), topics, self.features.survey.absence_check()))
    }

    fn serve_control_listeners(&self, listeners: ControlListeners) {
        let api = Arc::new(AdminView(Arc::downgrade(&self.admin.api)));
        self.core.admin_servers.serve(listeners, &self.core.node.config.boot_plan.admin, api);
    }

    fn log_started(&self) {
        let (plan, version) = (self.plan(), tidegate_base::common::version::version());
        for rule in &plan.rules {
            let protocol = rule.udp.is_some().then_some("udp");
            let http3 = rule.has_http3().then_some(true);
            let bound = |ranges| self.core.assigned_ports.resolve(rule, ranges);
            let listen = bound(&rule.listen_ranges);
            let plaintext = rule
                .plaintext
                .as_ref()
                .map(|plaintext| tracing::field::debug(bound(&plaintext.listen)));
            tracing::info!(target: LOG_TARGET, rule = %rule.name, ?listen, plaintext, protocol, http3, "listening");
        }
        let has_tls = self.core.node.config.boot_plan.admin.tls.is_some();
        let dashboard = tidegate_admin::access_file::local_url(self.core.admin_address, has_tls);
        tracing::info!(
            target: LOG_TARGET, node = %self.core.node.name,
            version,
            workers = self.core.node.config.boot_plan.workers,
            admin = %self.core.admin_address,
            %dashboard,
            "started"
        );
        // The new process of an upgrade emits `NodeUpgraded` instead.
        if !self.core.node.phase.is_successor {
            let text = format!("{} started, version {version}", self.core.node.name);
            self.core.rule_deps.events.tell(EventKind::NodeStarted, &self.core.node.name, text);
        }
        self.features.expiry.emit_expiry_events();
    }
}
