//! Connects the handlers of admin operations and of peer queries.

use std::sync::Arc;

use parking_lot::Mutex;

use super::changes::Changes;
use super::features::Features;
use super::serving::Serving;
use super::stores::Stores;
use super::{Core, Lifecycle};
use crate::admin::cache_explain::CacheExplainer;
use crate::admin::cluster_events::EventFeed;
use crate::admin::commands::{
    BackendPlanner, CertificateCommands, Commands, Confirmations, DrainMonitor, OverrideDelivery,
};
use crate::admin::connectivity::Connectivity;
use crate::admin::explain::RequestExplainer;
use crate::admin::handlers::AdminApi;
use crate::admin::key_usage::LimitKeys;
use crate::admin::limited_clients::LimitedClientList;
use crate::admin::overview::OverviewService;
use crate::admin::peer_queries::QueryServer;
use crate::admin::running_config::ConfigPrinter;
use crate::admin::splits::SplitCommands;
use crate::admin::view::{CertificateViews, MemberList, ProblemList, RuleViews, StatusView};
use crate::backup::{BackupJobs, Collector};
use crate::metrics::NodeMetrics;
use crate::services::Services;
use crate::services::gossip_keys::KeyRotation;

pub(crate) struct Admin {
    pub(crate) overview: Arc<OverviewService>,
    pub(crate) api: Arc<AdminApi>,
    pub(crate) query_server: Arc<QueryServer>,
}

impl Admin {
    pub(crate) fn connect(
        core: &Core,
        stores: &Stores,
        serving: &Serving,
        features: &Features,
        changes: &Changes,
        services: &Arc<Services>,
        lifecycle: &Lifecycle,
    ) -> Self {
        let members = Arc::new(MemberList::new(
            core.node.clone(),
            stores.maintenance.clone(),
            features.attendance.clone(),
            changes.key_comparison.clone(),
        ));
        let problems = Arc::new(ProblemList {
            node: core.node.clone(),
            reload_status: core.reload_status.clone(),
            last_good_writes: core.last_good_writes.clone(),
            problem_times: core.problem_times.clone(),
            attendance: features.attendance.clone(),
            gossip_keys: changes.gossip_keys.clone(),
            files: changes.files.clone(),
            services: services.clone(),
        });
        let certificates = Arc::new(CertificateViews {
            config: core.node.config.clone(),
            acme: stores.acme.clone(),
            fallbacks: serving.fallbacks.clone(),
        });
        let status = Arc::new(StatusView {
            certificates: certificates.clone(),
            node: core.node.clone(),
            credential_files: features.credential_files.clone(),
            old_processes: core.old_processes.clone(),
            reload_status: core.reload_status.clone(),
            last_good_writes: core.last_good_writes.clone(),
            problem_times: core.problem_times.clone(),
            traffic: core.traffic.clone(),
            tickets: core.rule_deps.tickets.clone(),
            state_owner: stores.state_owner.clone(),
            shared_config: stores.shared_config.clone(),
            maintenance: stores.maintenance.clone(),
            floating_ips: stores.floating_ips.clone(),
            acme: stores.acme.clone(),
            readiness: serving.readiness.clone(),
            bans: serving.bans.clone(),
            pool_overrides: serving.pool_overrides.clone(),
            processes: serving.processes.clone(),
            attendance: features.attendance.clone(),
            gossip_keys: changes.gossip_keys.clone(),
            files: changes.files.clone(),
            members: members.clone(),
            problems: problems.clone(),
        });
        let views = Arc::new(RuleViews::new(
            core.node.name.clone(),
            core.node.config.clone(),
            certificates,
            stores.discovery.clone(),
            serving.bans.clone(),
            changes.files.clone(),
            core.assigned_ports.clone(),
        ));
        let metrics = Arc::new(NodeMetrics {
            node: core.node.clone(),
            overrides: core.overrides.clone(),
            memory: core.memory.clone(),
            old_processes: core.old_processes.clone(),
            reload_status: core.reload_status.clone(),
            last_good_writes: core.last_good_writes.clone(),
            auth_failures: core.auth_failures.clone(),
            permits: core.rule_deps.permits.clone(),
            caches: core.rule_deps.caches.clone(),
            tickets: core.rule_deps.tickets.clone(),
            readiness: serving.readiness.clone(),
            pool_overrides: serving.pool_overrides.clone(),
            processes: serving.processes.clone(),
            files: changes.files.clone(),
            services: services.clone(),
        });
        let limited = Arc::new(LimitedClientList::new(core.node.clone()));
        let overview = Arc::new(OverviewService {
            node: core.node.clone(),
            problem_times: core.problem_times.clone(),
            traffic: core.traffic.clone(),
            floating_ips: stores.floating_ips.clone(),
            members: members.clone(),
            problems: problems.clone(),
            status: status.clone(),
            views: views.clone(),
            limited: limited.clone(),
            overviews: Mutex::default(),
        });
        let event_feed = Arc::new(EventFeed::new(
            core.node.clone(),
            core.drain.clone(),
            core.event_ring.clone(),
            core.history.clone(),
        ));
        let connectivity =
            Arc::new(Connectivity::new(core.node.clone(), core.rule_deps.resolver.clone()));
        let limit_keys = Arc::new(LimitKeys::new(
            core.node.clone(),
            core.rule_deps.limiters.clone(),
            stores.usage.clone(),
        ));
        let cache_explainer =
            Arc::new(CacheExplainer::new(core.node.clone(), core.rule_deps.caches.clone()));
        let explainer = Arc::new(RequestExplainer::new(
            core.node.clone(),
            limit_keys.clone(),
            cache_explainer.clone(),
            stores.acme.clone(),
        ));
        let config_printer = Arc::new(ConfigPrinter::new(
            core.node.name.clone(),
            core.node.config.clone(),
            core.memory.clone(),
            core.reload_lock.clone(),
            core.reload_status.clone(),
            serving.pool_overrides.clone(),
        ));
        let delivery = Arc::new(OverrideDelivery {
            node: core.node.clone(),
            confirmations: Confirmations::new(core.node.clone()),
            overrides: core.overrides.clone(),
            attendance: features.attendance.clone(),
            bans: serving.bans.clone(),
            snapshots: serving.snapshots.clone(),
        });
        let split_commands = Arc::new(SplitCommands {
            node: core.node.clone(),
            delivery: delivery.clone(),
            overrides: core.overrides.clone(),
            old_processes: core.old_processes.clone(),
            pool_overrides: serving.pool_overrides.clone(),
            snapshots: serving.snapshots.clone(),
        });
        let planner = Arc::new(BackendPlanner::new(
            core.node.config.clone(),
            core.rule_deps.resolver.clone(),
            serving.pool_overrides.clone(),
        ));
        let renewals = Arc::new(CertificateCommands::new(
            core.node.name.clone(),
            core.rule_deps.events.clone(),
            stores.shared_config.clone(),
            stores.acme.clone(),
            serving.fallbacks.clone(),
        ));
        let commands = Arc::new(Commands {
            node: core.node.clone(),
            attendance: features.attendance.clone(),
            overrides: core.overrides.clone(),
            old_processes: core.old_processes.clone(),
            bans: serving.bans.clone(),
            pool_overrides: serving.pool_overrides.clone(),
            snapshots: serving.snapshots.clone(),
            moved_pools: changes.moved_pools.clone(),
            delivery: delivery.clone(),
            planner: planner.clone(),
            renewals: renewals.clone(),
        });
        let key_rotation = Arc::new(KeyRotation {
            node: core.node.clone(),
            local: changes.rotation_participant.clone(),
        });
        let collector = Collector {
            history: core.history.clone(),
            node: core.node.clone(),
            overrides: core.overrides.clone(),
            limiters: core.rule_deps.limiters.clone(),
            shared_config: stores.shared_config.clone(),
            attendance: features.attendance.clone(),
            credentials: features.credentials.clone(),
            services: services.clone(),
        };
        let api = Arc::new(AdminApi {
            node: core.node.clone(),
            backups: BackupJobs::new(
                core.node.phase.clone(),
                collector,
                stores.last_backup.clone(),
            ),
            key_rotation,
            history: core.history.clone(),
            gate: core.gate.clone(),
            auth_failures: core.auth_failures.clone(),
            shared_config: stores.shared_config.clone(),
            floating_ips: stores.floating_ips.clone(),
            readiness: serving.readiness.clone(),
            processes: serving.processes.clone(),
            purge_service: features.purge_service.clone(),
            maintenance_control: features.maintenance_control.clone(),
            acme_service: features.acme_service.clone(),
            credentials: features.credentials.clone(),
            invitations: features.invitations.clone(),
            tail_service: features.tail_service.clone(),
            notifier: features.notifier.clone(),
            replicator: changes.replicator.clone(),
            requests: lifecycle.requests.clone(),
            connections: serving.connections.clone(),
            members: members.clone(),
            status: status.clone(),
            views: views.clone(),
            metrics: metrics.clone(),
            limited: limited.clone(),
            overview: overview.clone(),
            event_feed: event_feed.clone(),
            connectivity: connectivity.clone(),
            limit_keys: limit_keys.clone(),
            cache_explainer: cache_explainer.clone(),
            explainer: explainer.clone(),
            config_printer: config_printer.clone(),
            split_commands: split_commands.clone(),
            commands: commands.clone(),
            drains: DrainMonitor {
                node: core.node.clone(),
                delivery: delivery.clone(),
                old_processes: core.old_processes.clone(),
                connections: serving.connections.clone(),
            },
        });
        let query_server = Arc::new(QueryServer {
            fallbacks: serving.fallbacks.clone(),
            collections: features.collections.clone(),
            usage_ids: serving.usage_ids.clone(),
            active_backends: features.active_backends.clone(),
            attendance: features.attendance.clone(),
            key_comparison: changes.key_comparison.clone(),
            credential_files: features.credential_files.clone(),
            config: core.node.config.clone(),
            shared_config: stores.shared_config.clone(),
            maintenance: stores.maintenance.clone(),
            floating_ips: stores.floating_ips.clone(),
            readiness: serving.readiness.clone(),
            purge_service: features.purge_service.clone(),
            maintenance_control: features.maintenance_control.clone(),
            delivery,
            obsolete_overrides: changes.obsolete_overrides.clone(),
            notifier: features.notifier.clone(),
            connections: serving.connections.clone(),
            limited: limited.clone(),
            overview: overview.clone(),
            event_feed: event_feed.clone(),
            connectivity: connectivity.clone(),
            limit_keys: limit_keys.clone(),
            cache_explainer: cache_explainer.clone(),
            split_commands: split_commands.clone(),
            api: api.clone(),
            large_responses: Default::default(),
        });
        Admin { overview, api, query_server }
    }
}
