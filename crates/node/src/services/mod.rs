//! The services of a node, and the state that they exchange in an upgrade.

pub(crate) mod acme;
pub(crate) mod active_backends;
pub(crate) mod attendance;
pub(crate) mod auto_bans;
pub(crate) mod cache;
pub(crate) mod certificate_fallbacks;
pub(crate) mod credential_files;
pub(crate) mod credentials;
pub mod discovery;
pub(crate) mod expiry;
pub mod floating_ips;
pub(crate) mod flow_copies;
pub(crate) mod gossip_keys;
pub(crate) mod invitations;
pub(crate) mod jwt_keys;
pub mod kernel_forwarding;
mod lifecycle;
pub(crate) mod lockouts;
pub(crate) mod maintenance;
pub(crate) mod memory;
pub(crate) mod purges;
pub(crate) mod quic;
pub(crate) mod readiness;
pub(crate) mod span_export;
pub(crate) mod standalone_usage;
pub(crate) mod tickets;
pub(crate) mod webhooks;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidegate_cluster::cache::purges::PurgeSnapshot;
use tidegate_cluster::replication::join::SavedInvitation;
use tidegate_discovery::SavedList;

pub(crate) use self::lifecycle::{
    Drain, Hook, Prepare, Reload, Reloadable, Reloadables, Service, Services, Startup, Upgrade,
    UpgradeCheck, done,
};
use crate::replicated::EncodedRecords;
use crate::state::TopicStates;
use certificate_fallbacks::SavedCertificate;
use discovery::EmptyServices;
use floating_ips::InheritedAddress;
use jwt_keys::SavedKeySet;

/// The state that the services of a new process have loaded. The names are a wire format.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LoadedState {
    /// The number of the shared revision that it runs, or 0 if it runs none. `None` without shared
    /// configuration.
    pub(crate) revision: Option<u64>,
    pub(crate) state_dir: Option<PathBuf>,
    /// The names for which it has found no automatic certificate.
    pub(crate) missing_certificates: Vec<String>,
    /// The rules with a certificate file that has expired or is not valid yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rules_needing_fallbacks: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) empty_services: Option<EmptyServices>,
    /// The number of entries in its credential store, unless that is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) credential_entries: Option<u64>,
    /// The summary of its gossip keys.
    pub(crate) gossip_keys: String,
    /// Always true, and never read. Without it, 0.8.0 rejects an upgrade that removes a cluster secret.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reads_cluster_secret: bool,
}

/// The state that the services hand over to a new process. The names are a wire format.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct InheritedState {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) floating_ips: Vec<InheritedAddress>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) jwt_keys: Vec<SavedKeySet>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) invitations: Vec<SavedInvitation>,
    /// The nodes that have received the gossip keys, and the time that each has left to start.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) admissions: Vec<(String, Duration)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) fallback_certificates: Vec<SavedCertificate>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) discovery: Vec<SavedList>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) purges: Option<PurgeSnapshot>,
    /// The results of the startup barrier. Version 0.8.0 has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topics: Option<TopicStates>,
    /// The records that the file of the history lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) unsaved_changes: Vec<String>,
    /// The peers that have locked this node out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rejecting_peers: Vec<SocketAddr>,
    /// Whether the node still waits for its cluster's state.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_awaiting_state: bool,
    /// Whether the node still waits for a confirmation of its saved active backends.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_unconfirmed_choices: bool,
    /// The traffic rate of each pool with `prefer_zone`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) zone_rates: BTreeMap<String, u32>,
    /// The replicated collections, and any fields of other versions.
    #[serde(flatten)]
    pub(crate) collections: BTreeMap<String, EncodedRecords>,
}
