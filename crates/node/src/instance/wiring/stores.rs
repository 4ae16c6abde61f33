//! Opens the state of the features. It exists before gossip starts, which shares some of it.

use std::sync::Arc;

use tidegate_base::common::NodeName;
use tidegate_cluster::cache::purges::{LogLimits, Purges};
use tidegate_cluster::replication::channel::Channel;
use tidegate_config::Plan;
use tidegate_discovery::Watches;

use crate::admin::tail::Tails;
use crate::admission::StateOwner;
use crate::backup::LastBackup;
use crate::change::build::RuleDeps;
use crate::change::moved_pools::LayoutStore;
use crate::lifecycle::boot_error::BootError;
use crate::peers::peer_channels::PeerChannels;
use crate::services::acme::Acme;
use crate::services::certificate_fallbacks;
use crate::services::credentials::CredentialStore;
use crate::services::discovery::open_watches;
use crate::services::floating_ips::FloatingIpService;
use crate::services::flow_copies;
use crate::services::gossip_keys::KeyStore;
use crate::services::jwt_keys::JwtKeys;
use crate::services::lockouts::Lockouts;
use crate::services::maintenance::Maintenance;
use crate::services::purges::PurgeStore;
use crate::services::span_export::SpanExport;
use crate::services::standalone_usage::StandaloneUsage;
use crate::shared_config::SharedConfig;
use crate::sign_in;
use crate::storage::state_file::StateFile;

pub(crate) struct Stores {
    pub(crate) keys: Arc<KeyStore>,
    pub(crate) state_owner: Option<Arc<StateOwner>>,
    pub(crate) shared_config: Option<Arc<SharedConfig>>,
    pub(crate) purges: Arc<Purges>,
    pub(crate) purge_store: Arc<PurgeStore>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) floating_ips: Arc<FloatingIpService>,
    pub(crate) fallback_channel: Option<Arc<Channel>>,
    pub(crate) flow_channel: Option<Arc<Channel>>,
    pub(crate) session_channel: Option<Arc<Channel>>,
    pub(crate) credentials: Arc<CredentialStore>,
    pub(crate) acme: Arc<Acme>,
    pub(crate) jwt_keys: Arc<JwtKeys>,
    pub(crate) discovery: Arc<Watches>,
    pub(crate) discovery_file: Arc<StateFile>,
    pub(crate) usage: Arc<StandaloneUsage>,
    pub(crate) layout_store: LayoutStore,
    pub(crate) tails: Arc<Tails>,
    pub(crate) spans: Arc<SpanExport>,
    pub(crate) channels: PeerChannels,
    pub(crate) lockouts: Arc<Lockouts>,
    pub(crate) last_backup: Arc<LastBackup>,
}

impl Stores {
    /// Creates the state, without starting a task or writing a file.
    pub(crate) fn open(
        plan: &Plan,
        name: &NodeName,
        deps: &RuleDeps,
        keys: KeyStore,
        state_owner: Option<StateOwner>,
        is_successor: bool,
    ) -> Result<Self, BootError> {
        let purges = Purges::new(rand::random(), LogLimits::default());
        let shared_config = SharedConfig::open(plan)?;
        let acme = Acme::new(plan, name, deps).map_err(BootError::ReplicationKeys)?;
        let credentials = CredentialStore::open(
            plan,
            &deps.jwt_keys.stores,
            deps.revocations.clone(),
            is_successor,
        )?;
        let tails = Tails::new(plan).map_err(BootError::ReplicationKeys)?;
        let (discovery, discovery_file) = open_watches(plan, deps.resolver.clone());
        let flow_channel = flow_copies::open_channel(plan).map_err(BootError::ReplicationKeys)?;
        let session_channel = sign_in::open_channel(plan).map_err(BootError::ReplicationKeys)?;
        let fallback_channel =
            certificate_fallbacks::open_channel(plan).map_err(BootError::ReplicationKeys)?;
        let channels = [
            keys.channel.clone(),
            shared_config.as_ref().map(|shared| shared.channel.clone()),
            acme.deps.channel.clone(),
            state_owner.as_ref().and_then(|owner| owner.channel.clone()),
            credentials.channel.clone(),
            tails.channel.clone(),
            flow_channel.clone(),
            session_channel.clone(),
            fallback_channel.clone(),
        ];
        Ok(Stores {
            keys: Arc::new(keys),
            state_owner: state_owner.map(Arc::new),
            shared_config: shared_config.map(Arc::new),
            purge_store: PurgeStore::new(plan, Arc::clone(&purges), is_successor),
            purges,
            maintenance: Arc::new(Maintenance::new(plan, name)),
            floating_ips: Arc::new(FloatingIpService::new(plan, name.clone(), deps.events.clone())),
            fallback_channel,
            flow_channel,
            session_channel,
            credentials: Arc::new(credentials),
            acme,
            jwt_keys: JwtKeys::new(plan, deps),
            discovery,
            discovery_file,
            usage: Arc::new(StandaloneUsage::new(plan, Arc::clone(&deps.limiters), is_successor)),
            layout_store: LayoutStore::new(plan),
            tails: Arc::new(tails),
            spans: Arc::new(SpanExport::new(plan, deps.resolver.clone())),
            channels: PeerChannels(channels.into_iter().flatten().collect()),
            lockouts: Arc::default(),
            last_backup: Arc::new(LastBackup::new(plan)),
        })
    }
}
