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
use crate::storage::disk_queue::DiskQueue;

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
        let requests =
            Arc::new(RunRequests::new(core.node.phase.clone(), core.reload_status.clone()));
        let shutdown = Arc::new(Shutdown {
            node: core.node.clone(),
            listeners: core.listeners.clone(),
            workers: core.workers.clone(),
            drain: core.drain.clone(),
            admin_servers: core.admin_servers.clone(),
            old_processes: core.old_processes.clone(),
            event_ring: core.event_ring.clone(),
            connections: serving.connections.clone(),
            processes: serving.processes.clone(),
            services: services.clone(),
            requests: requests.clone(),
        });
        let reporter = Arc::new(StatusReporter {
            node: core.node.clone(),
            admin_address: core.admin_address,
            generated_token: core.admin_servers.generated_token.clone().map(|token| token.secret),
            workers: core.workers.clone(),
            reload_status: core.reload_status.clone(),
            readiness: serving.readiness.clone(),
            processes: serving.processes.clone(),
            access_file_disk: DiskQueue::default(),
        });
        let last_good = Arc::new(LastGoodSaver::new(
            core.node.config.clone(),
            core.node.phase.clone(),
            core.reload_status.clone(),
            core.last_good_writes.clone(),
            core.last_good_disk.clone(),
            stores.shared_config.clone(),
        ));
        Lifecycle { requests, shutdown, reporter, last_good }
    }
}
