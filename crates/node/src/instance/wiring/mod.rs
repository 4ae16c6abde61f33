//! Gives each service the handles that it needs. The groups exist only here: a service never
//! receives one, and can depend only on services that are constructed before it.
//!
//! ```text
//! Core, Stores ─▶ Serving ─▶ Features ─▶ Changes ─▶ Lifecycle ─▶ Upgrades, Admin
//! ```

mod admin;
mod changes;
mod features;
mod lifecycle;
mod serving;
mod stores;
mod upgrades;

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_admin::guard::AuthFailures;
use tidegate_admin::overview::history::TrafficHistory;
use tidegate_base::common::drain::DrainSignal;
use tidegate_cluster::overrides::Overrides;
use tidegate_net::socket_registry::SocketRegistry;
use tidegate_proxy::{QuicRouter, Workers};

pub(super) use self::admin::Admin;
pub(super) use self::changes::Changes;
pub(super) use self::features::Features;
pub(super) use self::lifecycle::Lifecycle;
pub(super) use self::serving::Serving;
pub(super) use self::stores::Stores;
pub(super) use self::upgrades::Upgrades;
use crate::admin::problems::ProblemTimes;
use crate::admin::servers::AdminServers;
use crate::change::build::RuleDeps;
use crate::change::reload_status::ReloadStatus;
use crate::descriptors::DescriptorMonitor;
use crate::events::history::HistoryService;
use crate::events::{EventRing, History};
use crate::lifecycle::upgrade::{CommandGate, OldProcesses, TokenDelegate};
use crate::listeners::{AssignedPorts, Listeners};
use crate::services::memory::MemoryMonitor;
use crate::services::{Service, Services};
use crate::state::{NodeHandles, ReloadLock};
use crate::storage::disk_queue::DiskQueue;
use crate::storage::disk_writes::DiskWriteStats;
use crate::storage::monitor::StateMonitor;
use crate::storage::stalls::StallMonitor;

/// The threads, sockets and tables that the services share. Fields are dropped in this order, so
/// the workers stop before gossip does.
pub(crate) struct Core {
    /// The address that the admin listener is bound to.
    pub(super) admin_address: SocketAddr,
    pub(super) rule_deps: Arc<RuleDeps>,
    pub(super) sockets: SocketRegistry,
    /// The rule listeners. This lock also serializes snapshot changes.
    pub(super) listeners: Arc<tokio::sync::Mutex<Listeners>>,
    pub(super) assigned_ports: AssignedPorts,
    pub(super) workers: Arc<Workers>,
    pub(super) quic_router: Arc<QuicRouter>,
    pub(super) memory: Arc<MemoryMonitor>,
    pub(super) node: Arc<NodeHandles>,
    pub(super) overrides: Arc<Overrides>,
    pub(super) drain: Arc<DrainSignal>,
    pub(super) admin_servers: Arc<AdminServers>,
    pub(super) gate: Arc<CommandGate>,
    pub(super) old_processes: Arc<OldProcesses>,
    pub(super) delegate: Arc<TokenDelegate>,
    pub(super) reload_lock: Arc<ReloadLock>,
    pub(super) reload_status: Arc<ReloadStatus>,
    pub(super) last_good_writes: Arc<DiskWriteStats>,
    pub(super) last_good_disk: Arc<DiskQueue>,
    /// When each current problem started.
    pub(super) problem_times: Arc<Mutex<ProblemTimes>>,
    /// Traffic of the last minutes.
    pub(super) traffic: Arc<Mutex<TrafficHistory>>,
    pub(super) auth_failures: Arc<Mutex<AuthFailures>>,
    /// This node's recent events.
    pub(super) event_ring: Arc<Mutex<EventRing>>,
    pub(super) history: Arc<History>,
}

/// Lists the services that follow the lifecycle, in the order in which each step runs them.
pub(super) fn services(
    core: &Core,
    stores: &Stores,
    serving: &Serving,
    features: &Features,
    changes: &Changes,
) -> Services {
    // Other services read the collections, for example whether the node is in maintenance.
    let mut services = Services(features.collections.services());
    services.0.extend::<Vec<Box<dyn Service>>>(vec![
        Box::new(features.purge_service.clone()),
        Box::new(stores.purge_store.clone()),
        Box::new(serving.auto_bans.clone()),
        Box::new(changes.shared_config_service.clone()),
        Box::new(features.maintenance_control.clone()),
        Box::new(features.attendance.clone()),
        Box::new(features.active_backends.clone()),
        Box::new(features.floating_ip_monitor.clone()),
        Box::new(features.acme_service.clone()),
        Box::new(features.credentials.clone()),
        Box::new(stores.jwt_keys.clone()),
        Box::new(features.session_secret.clone()),
        Box::new(features.sessions.clone()),
        Box::new(features.discovery_service.clone()),
        Box::new(features.credential_files.clone()),
        Box::new(stores.usage.clone()),
        Box::new(changes.moved_pools.clone()),
        Box::new(changes.gossip_keys.clone()),
        Box::new(changes.key_comparison.clone()),
        Box::new(features.survey.clone()),
        Box::new(changes.rotation_participant.clone()),
        Box::new(features.invitations.clone()),
        Box::new(features.tail_service.clone()),
        Box::new(stores.spans.clone()),
        Box::new(changes.obsolete_overrides.clone()),
        Box::new(features.expiry.clone()),
        Box::new(features.notifier.clone()),
        Box::new(serving.fallbacks.clone()),
        Box::new(serving.edit_checks.clone()),
        Box::new(changes.files.saved_lists.clone()),
        Box::new(features.quic_resets.clone()),
        Box::new(stores.lockouts.clone()),
        Box::new(DescriptorMonitor::new(core.workers.descriptor_control(), core.node.ticks)),
        Box::new(stores.last_backup.clone()),
        Box::new(Arc::new(HistoryService {
            node: core.node.clone(),
            history: core.history.clone(),
        })),
        Box::new(features.kernel_forwarding.clone()),
        Box::new(features.flow_copies.clone()),
    ]);
    if let Some(service) = &features.owner_service {
        services.0.push(Box::new(service.clone()));
    }
    if let Some(store) = &core.node.standalone_store {
        services.0.push(Box::new(store.clone()));
    }
    if let Some(dir) = &core.node.config.boot_plan.state_dir {
        let monitor = StateMonitor::new(&core.node, dir, services.state_files());
        services.0.push(Box::new(Arc::new(monitor)));
    }
    let mut activities = services.disk_activities();
    activities.push(core.last_good_disk.activity());
    services.0.push(Box::new(Arc::new(StallMonitor::new(&core.node, activities))));
    services
}
