//! Connects the services that check and apply a change of the configuration.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Core;
use super::features::Features;
use super::serving::Serving;
use super::stores::Stores;
use crate::change::activator::PlanActivator;
use crate::change::check::ChangeCheck;
use crate::change::moved_pools::MovedPools;
use crate::change::obsolete_overrides::ObsoleteOverrides;
use crate::change::reload::{FileRefresher, Reloader, SavedLists};
use crate::services::Reloadables;
use crate::services::gossip_keys::{GossipKeys, KeyComparison, RotationParticipant, SavedKeys};
use crate::shared_config::{Replicator, SharedConfigService};

pub(crate) struct Changes {
    pub(crate) moved_pools: Arc<MovedPools>,
    pub(crate) obsolete_overrides: Arc<ObsoleteOverrides>,
    pub(crate) check: Arc<ChangeCheck>,
    pub(crate) activator: Arc<PlanActivator>,
    pub(crate) gossip_keys: Arc<GossipKeys>,
    pub(crate) key_comparison: Arc<KeyComparison>,
    pub(crate) rotation_participant: Arc<RotationParticipant>,
    pub(crate) files: Arc<FileRefresher>,
    pub(crate) reloader: Arc<Reloader>,
    pub(crate) replicator: Option<Arc<Replicator>>,
    pub(crate) shared_config_service: Arc<SharedConfigService>,
}

impl Changes {
    pub(crate) fn connect(
        core: &Core,
        stores: &Stores,
        serving: &Serving,
        features: &Features,
    ) -> Self {
        let moved_pools = Arc::new(MovedPools::new(
            core.node.clone(),
            core.overrides.clone(),
            stores.layout_store.clone(),
            serving.pool_overrides.clone(),
            serving.snapshots.clone(),
        ));
        let obsolete_overrides = Arc::new(ObsoleteOverrides::new(
            core.node.clone(),
            core.overrides.clone(),
            stores.shared_config.clone(),
            serving.pool_overrides.clone(),
        ));
        let check = Arc::new(ChangeCheck {
            rule_deps: core.rule_deps.clone(),
            config: core.node.config.clone(),
            resolver: core.rule_deps.resolver.clone(),
            pool_overrides: serving.pool_overrides.clone(),
            preflight: features.preflight.clone(),
            fallbacks: serving.fallbacks.clone(),
            moved_pools: moved_pools.clone(),
            obsolete_overrides: obsolete_overrides.clone(),
            credentials: stores.credentials.clone(),
        });
        let activator = Arc::new(PlanActivator {
            reloadables: reloadables(stores, serving, features),
            config: core.node.config.clone(),
            sockets: core.sockets.clone(),
            listeners: core.listeners.clone(),
            workers: core.workers.clone(),
            quic_router: core.quic_router.clone(),
            memory: core.memory.clone(),
            rule_deps: core.rule_deps.clone(),
            old_processes: core.old_processes.clone(),
            discovery: stores.discovery.clone(),
            pool_overrides: serving.pool_overrides.clone(),
            snapshots: serving.snapshots.clone(),
            quic_resets: features.quic_resets.clone(),
            moved_pools: moved_pools.clone(),
            usage_ids: serving.usage_ids.clone(),
        });
        let gossip_keys = Arc::new(GossipKeys {
            node: core.node.clone(),
            store: stores.keys.clone(),
            caches: core.rule_deps.caches.clone(),
            cookie_keys: core.rule_deps.cookie_keys.clone(),
            sessions: core.rule_deps.sessions.clone(),
            channels: stores.channels.clone(),
            saved: SavedKeys::file(stores.keys.clone(), &core.node.config.boot_plan),
            change_lock: Mutex::default(),
            file_error: Mutex::default(),
        });
        let key_comparison = Arc::new(KeyComparison::new(core.node.clone(), stores.keys.clone()));
        let rotation_participant = Arc::new(RotationParticipant {
            invitations: features.invitations.clone(),
            keys: gossip_keys.clone(),
            attendance: features.attendance.clone(),
        });
        let files = Arc::new(FileRefresher {
            node: core.node.clone(),
            reload_lock: core.reload_lock.clone(),
            reload_status: core.reload_status.clone(),
            expiry: features.expiry.clone(),
            fallbacks: serving.fallbacks.clone(),
            activator: activator.clone(),
            gossip_keys: gossip_keys.clone(),
            rejections: Mutex::default(),
            writes: Arc::default(),
            rereads: Default::default(),
            saved_lists: SavedLists::new(core.node.config.clone()),
        });
        let reloader = Arc::new(Reloader {
            node: core.node.clone(),
            reload_lock: core.reload_lock.clone(),
            reload_status: core.reload_status.clone(),
            shared_config: stores.shared_config.clone(),
            preflight: features.preflight.clone(),
            expiry: features.expiry.clone(),
            obsolete_overrides: obsolete_overrides.clone(),
            check: check.clone(),
            activator: activator.clone(),
            files: files.clone(),
            edit_checks: serving.edit_checks.clone(),
            rejected_files: Mutex::default(),
        });
        let replicator = stores.shared_config.clone().map(|shared| {
            Arc::new(Replicator {
                node: core.node.clone(),
                shared,
                workers: core.workers.clone(),
                old_processes: core.old_processes.clone(),
                reload_lock: core.reload_lock.clone(),
                reload_status: core.reload_status.clone(),
                state_owner: stores.state_owner.clone(),
                maintenance: stores.maintenance.clone(),
                jwt_keys: stores.jwt_keys.clone(),
                credential_files: features.credential_files.clone(),
                readiness: serving.readiness.clone(),
                expiry: features.expiry.clone(),
                obsolete_overrides: obsolete_overrides.clone(),
                check: check.clone(),
                activator: activator.clone(),
            })
        });
        let shared_config_service = Arc::new(SharedConfigService::new(
            core.node.config.clone(),
            stores.shared_config.clone(),
            replicator.clone(),
        ));
        Changes {
            moved_pools,
            obsolete_overrides,
            check,
            activator,
            gossip_keys,
            key_comparison,
            rotation_participant,
            files,
            reloader,
            replicator,
            shared_config_service,
        }
    }
}

fn reloadables(stores: &Stores, serving: &Serving, features: &Features) -> Reloadables {
    Reloadables(vec![
        Box::new(serving.edit_checks.clone()),
        Box::new(features.floating_ip_monitor.clone()),
        Box::new(serving.fallbacks.clone()),
        Box::new(features.acme_service.clone()),
        Box::new(features.credentials.clone()),
        Box::new(stores.jwt_keys.clone()),
        Box::new(features.session_secret.clone()),
        Box::new(features.discovery_service.clone()),
        Box::new(features.collections.clone()),
        Box::new(features.credential_files.clone()),
        Box::new(stores.lockouts.clone()),
        Box::new(features.kernel_forwarding.clone()),
        Box::new(features.flow_copies.clone()),
    ])
}
