//! Connects the services that act on the workers and their connections.

use std::sync::Arc;

use super::Core;
use super::stores::Stores;
use crate::admin::connections::LiveConnections;
use crate::change::edit_checks::EditChecks;
use crate::change::snapshots::SnapshotPublisher;
use crate::change::usage_ids::UsageIdSync;
use crate::lifecycle::upgrade::ProcessGroup;
use crate::overrides::bans::BanEnforcer;
use crate::overrides::pools::PoolOverrides;
use crate::overrides::updates::OverrideUpdates;
use crate::services::auto_bans::AutoBans;
use crate::services::certificate_fallbacks::CertificateFallbacks;
use crate::services::readiness::{JoinGate, Readiness, SeedClient};

pub(crate) struct Serving {
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) bans: Arc<BanEnforcer>,
    pub(crate) pool_overrides: Arc<PoolOverrides>,
    pub(crate) auto_bans: Arc<AutoBans>,
    pub(crate) fallbacks: Arc<CertificateFallbacks>,
    pub(crate) edit_checks: Arc<EditChecks>,
    pub(crate) snapshots: Arc<SnapshotPublisher>,
    pub(crate) usage_ids: Arc<UsageIdSync>,
    pub(crate) override_updates: Arc<OverrideUpdates>,
    pub(crate) processes: Arc<ProcessGroup>,
    pub(crate) connections: Arc<LiveConnections>,
}

impl Serving {
    pub(crate) fn connect(core: &Core, stores: &Stores) -> Self {
        let seed_client = core.node.config.boot_plan.cluster.as_ref().map(|plan| SeedClient {
            node: Arc::downgrade(&core.node),
            plan: plan.clone(),
            resolver: core.rule_deps.resolver.clone(),
            key_channel: stores.keys.channel.clone(),
            rules_channel: stores.shared_config.as_ref().map(|shared| shared.channel.clone()),
            credentials_channel: stores.credentials.channel.clone(),
        });
        let gate = Arc::new(JoinGate::new(
            core.node.clone(),
            stores.state_owner.clone(),
            stores.shared_config.clone(),
            stores.credentials.clone(),
            seed_client,
        ));
        let readiness = Arc::new(Readiness {
            node: core.node.clone(),
            shared_config: stores.shared_config.clone(),
            maintenance: stores.maintenance.clone(),
            discovery: stores.discovery.clone(),
            credentials: stores.credentials.clone(),
            active_backend_error: Default::default(),
            kernel_error: Default::default(),
            has_replacement: Default::default(),
            gate,
        });
        let bans = Arc::new(BanEnforcer::new(core.overrides.clone(), core.workers.clone()));
        let pool_overrides =
            Arc::new(PoolOverrides::new(core.node.config.clone(), core.overrides.clone()));
        let auto_bans = Arc::new(AutoBans::new(
            core.node.cluster.is_some(),
            core.overrides.clone(),
            core.rule_deps.events.clone(),
            core.rule_deps.salt,
            core.rule_deps.secret,
            bans.clone(),
        ));
        core.workers.report_offenses_to(&auto_bans.queue);
        let fallbacks = Arc::new(CertificateFallbacks::new(
            core.node.clone(),
            stores.fallback_channel.clone(),
            stores.acme.clone(),
            core.rule_deps.managed.clone(),
            core.listeners.clone(),
        ));
        let snapshots = Arc::new(SnapshotPublisher {
            phase: core.node.phase.clone(),
            config: core.node.config.clone(),
            listeners: core.listeners.clone(),
            workers: core.workers.clone(),
            memory: core.memory.clone(),
            rule_deps: core.rule_deps.clone(),
            spans: stores.spans.clone(),
            fallbacks: fallbacks.clone(),
            bans: bans.clone(),
            pool_overrides: pool_overrides.clone(),
            auto_bans: auto_bans.clone(),
        });
        let usage_ids = Arc::new(UsageIdSync {
            node: core.node.clone(),
            limiters: core.rule_deps.limiters.clone(),
            snapshots: snapshots.clone(),
            open_transfers: Default::default(),
            ended_transfers: Default::default(),
        });
        let override_updates = Arc::new(OverrideUpdates::new(
            core.node.config.clone(),
            core.overrides.clone(),
            bans.clone(),
            pool_overrides.clone(),
            snapshots.clone(),
        ));
        let processes = Arc::new(ProcessGroup::new(
            core.node.phase.clone(),
            core.node.config.clone(),
            core.workers.clone(),
            core.old_processes.clone(),
            core.rule_deps.permits.clone(),
            stores.spans.clone(),
            core.memory.clone(),
        ));
        let connections = Arc::new(LiveConnections::new(
            core.node.clone(),
            core.workers.clone(),
            core.old_processes.clone(),
        ));
        Serving {
            readiness,
            bans,
            pool_overrides,
            auto_bans,
            fallbacks,
            edit_checks: Arc::new(EditChecks::open(&core.node.config.boot_plan)),
            snapshots,
            usage_ids,
            override_updates,
            processes,
            connections,
        }
    }
}
