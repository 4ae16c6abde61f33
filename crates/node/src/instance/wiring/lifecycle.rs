//! Connects the services of the run loop and of the shutdown.

use std::sync::Arc;

use super::Core;
use super::serving::Serving;
use super::stores::Stores;
use crate::lifecycle::drain::Shutdown;
use crate::lifecycle::last_good::LastGoodSaver;
use crate::lifecycle::requests::RunRequests;
use crate::lifecycle::service_manager::StatusReporter;
use crate::services::Services;

pub(crate) struct Lifecycle {
    pub(crate) requests: Arc<RunRequests>,
    pub(crate) shutdown: Arc<Shutdown>,
    pub(crate) reporter: Arc<StatusReporter>,
    pub(crate) last_good: Arc<LastGoodSaver>,
}

impl Lifecycle {
    pub(crate) fn connect(
        core: &Core,
        stores: &Stores,
        serving: &Serving,
        services: &Arc<Services>,
    ) -> Self {
        let requests = Arc::new(RunRequests::new(core.phase.clone(), core.reload_status.clone()));
        let shutdown = Arc::new(Shutdown {
            name: core.name.clone(),
            phase: core.phase.clone(),
            config: core.config.clone(),
            cluster: core.cluster.clone(),
            listeners: core.listeners.clone(),
            workers: core.workers.clone(),
            drain: core.drain.clone(),
            admin_servers: core.admin_servers.clone(),
            old_processes: core.old_processes.clone(),
            event_ring: core.event_ring.clone(),
            events: core.rule_deps.events.clone(),
            connections: serving.connections.clone(),
            processes: serving.processes.clone(),
            services: services.clone(),
            requests: requests.clone(),
        });
        let reporter = Arc::new(StatusReporter {
            admin_address: core.admin_address,
            phase: core.phase.clone(),
            config: core.config.clone(),
            cluster: core.cluster.clone(),
            workers: core.workers.clone(),
            reload_status: core.reload_status.clone(),
            readiness: serving.readiness.clone(),
            processes: serving.processes.clone(),
        });
        let last_good = Arc::new(LastGoodSaver::new(
            core.config.clone(),
            core.reload_status.clone(),
            core.last_good_writes.clone(),
            stores.shared_config.clone(),
        ));
        Lifecycle { requests, shutdown, reporter, last_good }
    }
}
