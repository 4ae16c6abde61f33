//! The messages between the processes of a node.
//!
//! The processes run different versions, so names must not change, and a new field needs a default.
//! An incompatible change requires a new [`PROTOCOL_VERSION`].

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tidegate_admin::api::connections::ConnectionOperation;
use tidegate_admin::api::tail::TailRequest;
use tidegate_base::common::{KeyHash, LimitId, NodeId};
use tidegate_cluster::permits::RelativeRank;
use tidegate_config::ExportedSource;
use tidegate_discovery::ServiceStates;
use tidegate_limits::usage_ids::UsageIds;
use tidegate_net::socket_registry::SocketDescription;
use tidegate_proxy::upstream::{Lookups, SavedHealth, SavedLimits};
use tidegate_proxy::{FlowState, QuicRoute};

use super::limits::connection_counts::{ConnectionCounts, KeyPermits};
use super::limits::permit_requests::PermitRequests;
use super::metrics::MetricTotals;
use crate::admin::servers::GeneratedToken;
use crate::admission::OwnerRecord;
use crate::change::moved_pools::PoolLayout;
use crate::change::warnings::LimitSummary;
use crate::replicated::EncodedRecords;
use crate::services::jwt_keys::SavedKeySet;
use crate::services::{InheritedState, LoadedState};

pub(super) const PROTOCOL_VERSION: u32 = 1;

/// A request. One whose documentation names no reply gets none.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// To the new process: confirm that it speaks this protocol. Returns a [`HelloReply`].
    Hello { protocol: u32 },
    /// To the new process: start, but do not serve yet. Returns [`Prepared`]. The descriptors are the
    /// sockets, followed by the lock of `state_dir`, if any.
    Prepare(Box<Offer>),
    /// To the new process: import the state and resume gossip. The reply is empty. The data is the local buckets followed by
    /// the owner tables, and the descriptors are the links to the earlier processes, followed by the
    /// inboxes of the QUIC endpoints.
    TakeOver(Box<Handover>),
    /// To the new process: start accepting.
    Commit,
    /// To the new process, after `Commit`: confirm that it is ready for UDP flows. The reply is empty.
    FlowsStart,
    /// To the new process: continue these flows. The sender has stopped reading from their listening
    /// socket. The reply is empty, and the descriptors are the backend sockets.
    Flows(FlowBatch),
    /// To the new process: all flows have been sent, and this report no longer counts them. The reply
    /// is empty.
    FlowsEnd(Box<Report>),

    /// To an old process: merge these overrides. Returns a [`Report`].
    Report {
        overrides: Option<String>,
        with_metrics: bool,
        /// All processes of the node, which share its memory limit.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pids: Vec<u32>,
    },
    /// To an old process: list or close connections. Returns the result of the admin API.
    Connections(ConnectionOperation),
    /// To an old process: run the health checks of these pools. The reply is empty.
    RecheckPools(Vec<String>),
    /// To an old process: close the connections of these idle pools. The reply is empty.
    CutPools(Vec<String>),
    /// To an old process: poll a tail. Returns the result of the admin API.
    Tail(Box<TailRequest>),
    /// To an old process: reopen the access log.
    ReopenLog,
    /// To an old process: cut the UDP flows and QUIC connections of this floating IP.
    AddressReleased(IpAddr),
    /// To an old process: close idle connections now, and all others after this time.
    Stop { timeout_ms: u64 },
    /// To an old process: the attached descriptor is the link to the new current process.
    Switch,
    /// To an old process: apply the rules of this configuration. The reply is empty.
    Configure(Box<ExportedSource>),
    /// To an old process: add these revocations and reinstatements of API keys. The reply is empty.
    KeyMarks(EncodedRecords),
    /// In both directions: add these records to the collection with this name. The reply is empty.
    Records(String, EncodedRecords),
    /// To an old process: read the new entries of the credential store. The reply is empty.
    LoadCredentials,
    /// To an old process: use these fetched keys, unless it has newer ones. The reply is empty.
    JwtKeys(Vec<SavedKeySet>),
    /// To an old process: use these changed services instead of watching the discovery APIs. The
    /// reply is empty.
    Services(ServiceStates),

    /// From an old process: take `cost` tokens of a rate limit, by default one. Returns a
    /// [`TokenReply`].
    Token {
        limit: LimitId,
        key: KeyHash,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cost: Option<u32>,
    },
    /// From an old process: add the cost of a metered request. The reply is empty.
    Charge(tidegate_limits::cluster_api::DelegatedCharge),
    /// From an old process: acquire a permit of a cluster-wide connection limit. Returns whether
    /// it was granted.
    Permit {
        id: u64,
        permit: KeyPermits,
        /// The rank of the best request that is queued for this permit.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rank: Option<RelativeRank>,
    },
    /// From an old process: these are the final metrics. The reply is empty.
    Exit(MetricTotals),
}

#[derive(Serialize, Deserialize)]
pub(super) struct HelloReply {
    pub(super) version: String,
}

/// The state that the new process needs before it can load its configuration.
#[derive(Serialize, Deserialize)]
pub(super) struct Offer {
    /// The path to start at the next upgrade.
    pub(super) binary: PathBuf,
    /// Each group of sockets, with its size.
    pub(super) sockets: Vec<(SocketDescription, usize)>,
    /// `None` for a standalone node.
    pub(super) node: Option<NodeId>,
    /// The advertised gossip address.
    pub(super) address: Option<SocketAddr>,
    /// The overrides, in the format of `state.json`.
    pub(super) overrides: String,
    pub(super) tickets: Tickets,
    /// The cluster that the state belongs to. `None` from a standalone node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) owner: Option<OwnerRecord>,
    /// The addresses of backend names.
    pub(super) lookups: Lookups,
    /// The health of the backends.
    pub(super) health: SavedHealth,
    /// The learned limits of overloaded backends.
    #[serde(default, skip_serializing_if = "SavedLimits::is_empty")]
    pub(super) adaptive_limits: SavedLimits,
    /// The listen addresses of UDP rules. If there are any, their flows follow the commit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) udp_listeners: Vec<SocketAddr>,
    /// The addresses of the open and the draining HTTP/3 listeners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) quic_listeners: Vec<SocketAddr>,
    /// The running rate limits.
    pub(super) limits: LimitSummary,
    /// The salt and the IDs under which they count.
    pub(super) usage_ids: UsageIds,
    /// The admin client that requested the upgrade, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) client: Option<IpAddr>,
    /// The name of that client's token, if it is from the credential store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) client_token: Option<String>,
    /// The generated admin token. Both processes accept requests for a moment, so they share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) admin_token: Option<GeneratedToken>,
    /// The state directory, if the running configuration names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) default_state_dir: Option<PathBuf>,
}

/// Some of the flows of one listening socket.
#[derive(Serialize, Deserialize)]
pub(super) struct FlowBatch {
    pub(super) listener: SocketAddr,
    /// The socket's position in its group.
    pub(super) index: usize,
    /// Each flow, with its number of backend sockets.
    pub(super) flows: Vec<(FlowState, usize)>,
}

/// The TLS session ticket secrets.
#[derive(Serialize, Deserialize)]
pub(super) struct Tickets {
    /// The epoch and key material of each secret.
    pub(super) secrets: Vec<(u64, [u8; 32])>,
    /// The ID of the secret that encrypts new tickets.
    pub(super) active: Option<[u8; 16]>,
    pub(super) active_since_ms: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Prepared {
    /// `None` for a standalone node.
    pub(super) membership: Option<Membership>,
    /// The listen addresses of its TCP and HTTP rules.
    pub(crate) listeners: Vec<SocketAddr>,
    /// The listen addresses of its UDP rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) udp_listeners: Vec<SocketAddr>,
    /// The addresses on which it serves or drains HTTP/3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) quic_listeners: Vec<SocketAddr>,
    /// Always true, and never read. Version 0.8.0 cannot parse a reply without it.
    #[serde(default)]
    pub(super) has_lookups: bool,
    /// The effects of its configuration on the usage of [`Offer::limits`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) warnings: Vec<String>,
    #[serde(flatten)]
    pub(crate) services: LoadedState,
}

/// The settings that must stay the same for peers to regard two processes as one member.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    pub(super) label: String,
    pub(super) address: SocketAddr,
}

/// The state at the moment when the running process stopped changing it.
#[derive(Serialize, Deserialize)]
pub(super) struct Handover {
    /// The generation, peers and overrides, in the format of `state.json`.
    pub(super) state: String,
    /// The length of the local buckets in the attached data.
    pub(super) buckets_length: usize,
    /// The sender, which becomes an old process.
    pub(super) sender: ProcessState,
    /// The earlier processes, oldest first.
    pub(super) earlier: Vec<ProcessState>,
    /// The QUIC endpoints of the sender and of the earlier processes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) quic: Vec<QuicRoute>,
    /// The pools that the overrides refer to.
    pub(super) pools: PoolLayout,
    #[serde(flatten)]
    pub(super) services: InheritedState,
}

/// An old process and its latest counts.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ProcessState {
    pub(super) pid: u32,
    pub(super) version: String,
    /// When it was replaced, in Unix milliseconds.
    pub(super) replaced_at_ms: u64,
    /// The time until it closes its remaining connections, as of the handover.
    pub(super) remaining_ms: u64,
    pub(super) counts: ConnectionCounts,
    pub(super) metrics: MetricTotals,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) counts: ConnectionCounts,
    pub(super) metrics: Option<MetricTotals>,
    /// Set if the overrides have changed, for example by an automatic ban.
    pub(super) overrides: Option<String>,
    #[serde(default)]
    pub(super) permit_requests: PermitRequests,
}

#[derive(Serialize, Deserialize)]
pub(super) struct TokenReply {
    pub(super) granted: bool,
    /// The tokens that the key has left.
    pub(super) level: f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepared_reply_keeps_its_format() {
        let text = r#"{"membership":null,"listeners":[],"has_lookups":true,"revision":3,"state_dir":"/s","missing_certificates":["a"],"gossip_keys":"1"}"#;
        let prepared: Prepared = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&prepared).unwrap(), text);
    }

    #[test]
    fn prepared_reply_needs_no_capability_flags() {
        serde_json::from_str::<Prepared>(r#"{"membership":null,"listeners":[]}"#).unwrap();
    }

    #[test]
    fn adaptive_limits_keep_their_format() {
        let text = r#"{"web 127.0.0.1:81":{"measurements":{"calm_latency":0.5,"latency":0.75,"throughput":6.0,"expected_throughput":7.0},"in_service":2}}"#;
        let limits: SavedLimits = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&limits).unwrap(), text);
    }

    /// Every later version must still read these requests.
    #[test]
    fn requests_of_protocol_version_1_decode_and_encode_unchanged() {
        for text in include_str!("protocol_v1.jsonl").lines() {
            let request: Request = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&request).unwrap(), text);
        }
    }
}
