//! Connects both sides of a binary upgrade.

use std::sync::Arc;

use super::changes::Changes;
use super::features::Features;
use super::serving::Serving;
use super::stores::Stores;
use super::{Core, Lifecycle};
use crate::lifecycle::upgrade::{
    DelegatedLimits, FlowTransfer, PermitBroker, ProcessMonitor, RetiredDeps, Successor, Upgrader,
};
use crate::services::Services;

pub(crate) struct Upgrades {
    pub(crate) permit_broker: Arc<PermitBroker>,
    pub(crate) flows: Arc<FlowTransfer>,
    pub(crate) successor: Arc<Successor>,
    pub(crate) upgrader: Arc<Upgrader>,
}

impl Upgrades {
    pub(crate) fn connect(
        core: &Core,
        stores: &Stores,
        serving: &Serving,
        features: &Features,
        changes: &Changes,
        services: &Arc<Services>,
        lifecycle: &Lifecycle,
    ) -> Self {
        let permit_broker = Arc::new(PermitBroker::new(
            core.node.phase.clone(),
            core.node.cluster.clone(),
            core.old_processes.clone(),
            core.delegate.clone(),
            core.rule_deps.permits.clone(),
            serving.processes.clone(),
        ));
        let delegated = Arc::new(DelegatedLimits::new(
            core.node.config.clone(),
            core.rule_deps.limiters.clone(),
        ));
        let flows = Arc::new(FlowTransfer::new(
            core.listeners.clone(),
            core.workers.clone(),
            serving.processes.clone(),
        ));
        let monitor = Arc::new(ProcessMonitor {
            phase: core.node.phase.clone(),
            config: core.node.config.clone(),
            overrides: core.overrides.clone(),
            old_processes: core.old_processes.clone(),
            jwt_keys: stores.jwt_keys.clone(),
            collections: features.collections.clone(),
            discovery: stores.discovery.clone(),
            tails: stores.tails.clone(),
            processes: serving.processes.clone(),
            permit_broker: permit_broker.clone(),
            delegated: delegated.clone(),
            flows: flows.clone(),
        });
        let retired_deps = Arc::new(RetiredDeps {
            credentials: stores.credentials.clone(),
            config: core.node.config.clone(),
            overrides: core.overrides.clone(),
            workers: core.workers.clone(),
            quic_router: core.quic_router.clone(),
            admin_servers: core.admin_servers.clone(),
            delegate: core.delegate.clone(),
            jwt_keys: stores.jwt_keys.clone(),
            collections: features.collections.clone(),
            discovery: stores.discovery.clone(),
            tails: stores.tails.clone(),
            spans: stores.spans.clone(),
            bans: serving.bans.clone(),
            snapshots: serving.snapshots.clone(),
            processes: serving.processes.clone(),
            tail_service: features.tail_service.clone(),
            activator: changes.activator.clone(),
            connections: serving.connections.clone(),
        });
        let successor = Arc::new(Successor {
            node: core.node.clone(),
            overrides: core.overrides.clone(),
            sockets: core.sockets.clone(),
            quic_router: core.quic_router.clone(),
            limiters: core.rule_deps.limiters.clone(),
            carryover: core.rule_deps.carryover.clone(),
            bans: serving.bans.clone(),
            pool_overrides: serving.pool_overrides.clone(),
            snapshots: serving.snapshots.clone(),
            processes: serving.processes.clone(),
            moved_pools: changes.moved_pools.clone(),
            check: changes.check.clone(),
            services: services.clone(),
            requests: lifecycle.requests.clone(),
            monitor: monitor.clone(),
        });
        let upgrader = Arc::new(Upgrader {
            node: core.node.clone(),
            overrides: core.overrides.clone(),
            sockets: core.sockets.clone(),
            listeners: core.listeners.clone(),
            workers: core.workers.clone(),
            quic_router: core.quic_router.clone(),
            admin_servers: core.admin_servers.clone(),
            gate: core.gate.clone(),
            old_processes: core.old_processes.clone(),
            delegate: core.delegate.clone(),
            reload_lock: core.reload_lock.clone(),
            reload_status: core.reload_status.clone(),
            files: changes.files.clone(),
            limiters: core.rule_deps.limiters.clone(),
            tickets: core.rule_deps.tickets.clone(),
            state_owner: stores.state_owner.clone(),
            processes: serving.processes.clone(),
            services: services.clone(),
            flows: flows.clone(),
            retired_deps: retired_deps.clone(),
        });
        Upgrades { permit_broker, flows, successor, upgrader }
    }
}
