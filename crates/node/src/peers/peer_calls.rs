//! Queries between nodes, which let any node report on and act on the whole cluster.
//!
//! To add a query, add a variant to [`PeerQuery`] and an arm to `admin/peer_queries.rs`, and send it
//! with [`PeerClient::call`]. Queries and responses are JSON, so both can gain fields. [`PeerClient`]
//! fetches a response over 1 MiB [in parts](super::large_responses).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use rand::seq::SliceRandom as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tidegate_admin::View;
use tidegate_admin::api::connections::ConnectionOperation;
use tidegate_admin::api::explain_query::ExplainQuery;
use tidegate_admin::api_types::{MissingNode, NodeResponse, NodeResponses};
use tidegate_admin::humanize::natural_order;
use tidegate_base::common::{KeyHash, LimitId, NodeName};
use tidegate_cluster::cache::purges::PurgeRange;
use tidegate_cluster::limits::sync::UsageCursor;
use tidegate_cluster::overrides::OverrideReceipt;
use tidegate_cluster::{CallError, Cluster, MemberView, PeerResponse};
use tidegate_limits::usage_layout::UsageTransfer;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::fanout;
use super::large_responses::{LargeResponse, MAX_TOTAL_SIZE, TRANSFER_TIMEOUT};
use crate::events::history::PullRequest;
use crate::services::maintenance::MaintenanceRecord;

/// Maximum concurrent transfers of large responses. They leave call slots free for other queries.
const MAX_TRANSFERS: usize = 2;
/// A longer response cannot be the announcement of a large one.
const MAX_ANNOUNCEMENT_SIZE: usize = 256;

/// A query from a peer. The variant and field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerQuery {
    /// An admin API view of the node.
    View(View),
    /// The node's report for the overview.
    Overview {
        /// Whether to include the recent time series.
        points: bool,
        /// Whether to include per-backend traffic.
        backends: bool,
        /// Multiplies the size limits of the time series and the per-backend traffic.
        scale: usize,
    },
    /// The node's events after this cursor.
    Events {
        after: String,
        /// The kinds that the client wants, or none for all.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        kinds: Vec<String>,
    },
    /// A request to delete the fallback certificate for this name. The response is whether there was one.
    DeleteFallback(String),
    /// The sender's latest records for the history of changes.
    NewChanges(Vec<String>),
    /// The differences between the node's history of changes and that of the sender.
    PullChanges(PullRequest),
    /// A connectivity test with the querying node, which has this ID and name.
    Hearing { id: String, name: String },
    /// The checksums of the node's keys files, htpasswd files and remembered revocations.
    CredentialFiles,
    /// A page of the node's remembered revocations, which is empty after the last one.
    KeyMarks { start: usize },
    /// A notice that the node with this name has revocations that the receiver lacks.
    NewKeyMarks { node: String },
    /// All records of a replicated collection, or null if the node does not share it. The sender has
    /// this name, and its copy has this digest.
    Records { collection: String, node: String, digest: Option<u64> },
    /// The node's state of a webhook. The ledger is omitted if it has this checksum.
    Webhook { id: String, checksum: String },
    /// The node's settings, and its register of members if the sender's register differs.
    Attendance(AttendanceSummary),
    /// The fingerprints of the node's gossip keys, by ID.
    GossipKeys,
    /// The node's clock, in Unix milliseconds.
    Time,
    /// The clients that the node's limits reject, for one rule or all rules.
    LimitedClients { rule: Option<String> },
    /// The tokens that these buckets have used. With `reset`, they are refilled afterward.
    KeyUsage {
        buckets: Vec<BucketId>,
        reset: bool,
        /// Identifies a reset that is to be logged.
        reset_id: Option<u64>,
    },
    /// The salt and the list IDs under which the node counts rate limit usage.
    UsageIds,
    /// The requests that the node's rate limits count.
    UsageLayout,
    /// The digests of the node's rules, and its open transfers of usage.
    UsageTransfers,
    /// A request to open these transfers.
    OpenTransfers(Vec<UsageTransfer>),
    /// A request to end the transfers from the rules with these digests.
    EndTransfers(Vec<u64>),
    /// The page of the node's owner tables that starts at this position, for a backup.
    UsagePage(UsageCursor),
    /// The state of a URL in the node's caches.
    ExplainCache(ExplainQuery),
    /// A request to list or close open connections.
    Connections(ConnectionOperation),
    /// Confirmation that the node has applied these cache purges.
    Purged(PurgeRange),
    /// Confirmation that the node has received these overrides.
    OverridesArrived(Vec<OverrideReceipt>),
    /// Confirmation that the node has applied these group weights, which are empty for a reset.
    Split { route: String, weights: Vec<u16> },
    /// The health of the groups that gain traffic. A repeated query waits for the same checks.
    CheckSplit { split: SplitQuery, is_repeated: bool },
    /// The remaining load of the groups with weight 0. With `cut`, their connections are closed first.
    SplitLoad { split: SplitQuery, cut: bool },
    /// The IDs of the node's routes with several groups, or null while its rules are provisional.
    SplitRoutes,
    /// The IDs of the backend overrides and choices that the node's final rules have superseded.
    ObsoleteOverrides,
    /// The pools of the node's rules and routes, or null if its configuration has this digest.
    PoolLayout { unless_digest: String },
    /// A request that the holder of a floating IP hand it over to the node with this name.
    MoveFloatingIp { address: IpAddr, node: String },
    /// Whether the node uses shared configuration.
    SharedConfig,
    /// A request that the node start or end its maintenance.
    SetMaintenance { enabled: bool, force: bool },
    /// The maintenance states that the sender knows.
    MaintenanceRecords(Vec<MaintenanceRecord>),
    /// Whether the node is ready, and is not about to enter maintenance.
    StaysReady,
    /// Whether the node has its cluster's state, for each topic of the startup barrier.
    Topics,
    /// The hash of the node's overrides.
    OverridesHash,
    /// The node's views of its `active_standby` pools.
    ActiveBackends,
    /// Requests the remaining load of a drained backend on the node.
    DrainStatus(DrainQuery),
    /// The part of a large response that starts at this offset. It is sent without an envelope.
    ResponsePart { id: u64, offset: usize },
}

/// The sender of [`PeerQuery::Attendance`]. The field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AttendanceSummary {
    pub(crate) node: String,
    /// The digest of its register of members.
    pub(crate) digest: String,
    pub(crate) settings: BTreeMap<String, String>,
}

/// The backend of [`PeerQuery::DrainStatus`]. The field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct DrainQuery {
    pub(crate) rule: Option<String>,
    pub(crate) route: Option<String>,
    pub(crate) upstream: Option<String>,
    /// The backend in its wire encoding.
    pub(crate) backend: String,
    /// The hostnames under which other nodes may know the backend.
    pub(crate) aliases: Vec<String>,
    /// Whether to inspect every open connection, in addition to reading the pools' counters.
    pub(crate) with_survey: bool,
}

/// A split in a query. The field names are a wire format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SplitQuery {
    pub(crate) route: String,
    /// Empty for a reset.
    pub(crate) weights: Vec<u16>,
    pub(crate) fingerprint: u64,
}

/// A key in a rate limit. The field names are a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct BucketId {
    /// The ID of the limit itself, even if the key has an override.
    pub(crate) limit: LimitId,
    pub(crate) key: KeyHash,
}

/// The response envelope. The variant names are a wire format.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ResponseEnvelope {
    /// The result.
    Answer(Box<RawValue>),
    /// The query failed, with this message.
    Refused(String),
    /// The query comes from a newer version.
    UnknownQuestion,
    /// The envelope with the result is too large for one call.
    LargeResponse(LargeResponse),
}

/// The recipients of a query.
pub(crate) enum Target<'a> {
    /// All live peers.
    All,
    /// The live peers with this name.
    Peer(&'a NodeName),
    /// All live peers of a small cluster. In a large cluster, only the peers that the function leaves
    /// in the list, which is in random order.
    Sample(&'a mut (dyn FnMut(&mut Vec<&MemberView>) + Send)),
}

impl<'a> From<Option<&'a NodeName>> for Target<'a> {
    fn from(peer: Option<&'a NodeName>) -> Self {
        peer.map_or(Target::All, Target::Peer)
    }
}

/// The result of a query at one peer.
#[derive(Debug)]
pub(crate) struct Reply<T> {
    pub(crate) node: NodeName,
    pub(crate) result: Result<T, PeerError>,
}

impl<T: DeserializeOwned> Reply<T> {
    fn parse(PeerResponse { node, result }: PeerResponse) -> Self {
        Reply {
            node,
            result: result.map_err(PeerError::from).and_then(|body| parse_envelope(&body)),
        }
    }
}

/// The reason that a query has no result. The message follows the peer's name.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum PeerError {
    #[error(transparent)]
    NoResponse(CallError),
    #[error("is not reachable")]
    NotAMember,
    /// The peer runs a version that lacks the query.
    #[error("{}", CallError::Unsupported)]
    Unsupported,
    /// The peer has run the query, which failed with this message.
    #[error("{0}")]
    Refused(String),
    #[error("sent a response that this node cannot parse: {0}")]
    Invalid(String),
}

impl From<CallError> for PeerError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unsupported => PeerError::Unsupported,
            error => PeerError::NoResponse(error),
        }
    }
}

/// Sends queries to the other nodes. On a standalone node, no peer responds.
pub(crate) struct PeerClient {
    name: NodeName,
    cluster: Option<Arc<Cluster>>,
    transfer_slots: Semaphore,
}

impl PeerClient {
    pub(crate) fn new(name: NodeName, cluster: Option<Arc<Cluster>>) -> Self {
        PeerClient { name, cluster, transfer_slots: Semaphore::new(MAX_TRANSFERS) }
    }

    /// Sends `query` to `target`, and returns the result of each peer. A peer has 2 s to respond.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        target: Target<'_>,
        query: &PeerQuery,
    ) -> Vec<Reply<T>> {
        let responses = match target {
            Target::Peer(name) => self.fetch(Some(name), query).await,
            Target::Sample(select) if fanout::is_large(self.peer_count()) => {
                let members = self.cluster.as_deref().map(Cluster::members).unwrap_or_default();
                let mut peers = Vec::from_iter(members.iter());
                peers.retain(|member| member.is_live_peer());
                peers.shuffle(&mut rand::rng());
                select(&mut peers);
                let calls =
                    Vec::from_iter(peers.iter().map(|peer| self.fetch(Some(&peer.name), query)));
                join_all(calls).await.concat()
            }
            Target::All | Target::Sample(_) => self.fetch(None, query).await,
        };
        responses.into_iter().map(Reply::parse).collect()
    }

    /// Queries one peer. If several nodes have its name, a result is preferred to an error.
    pub(crate) async fn call_one<T: DeserializeOwned>(
        &self,
        peer: &NodeName,
        query: &PeerQuery,
    ) -> Result<T, PeerError> {
        let results =
            self.call(Target::Peer(peer), query).await.into_iter().map(|reply| reply.result);
        results.max_by_key(Result::is_ok).unwrap_or(Err(PeerError::NotAMember))
    }

    /// Fetches the encoded responses of all live peers, or only of the peer named `to`.
    async fn fetch(&self, to: Option<&NodeName>, query: &PeerQuery) -> Vec<PeerResponse> {
        let mut responses = self.call_once(to, query).await;
        let (mut transfers, mut total_size) = (Vec::new(), 0_usize);
        for response in &mut responses {
            let Some(large) = announcement(response) else { continue };
            total_size = total_size.saturating_add(large.size);
            if total_size <= MAX_TOTAL_SIZE {
                transfers.push(self.transfer(response, large));
            } else {
                response.result = Err(CallError::Failed(format!(
                    "the responses of all nodes exceed {} MiB; query that node directly",
                    MAX_TOTAL_SIZE >> 20
                )));
            }
        }
        join_all(transfers).await;
        responses
    }

    /// Replaces the announcement in `response` with the large response itself.
    async fn transfer(&self, response: &mut PeerResponse, large: LargeResponse) {
        let peer = &response.node;
        let fetch = async {
            // The semaphore is never closed.
            let _slot = self.transfer_slots.acquire().await.ok();
            large.fetch(|offset| self.request_part(peer, large.id, offset)).await
        };
        let result = timeout(TRANSFER_TIMEOUT, fetch).await;
        response.result = result.unwrap_or_else(|_| {
            Err(CallError::Failed(format!(
                "its response of {} MiB did not arrive within {} s",
                large.size.div_ceil(1 << 20),
                TRANSFER_TIMEOUT.as_secs()
            )))
        });
    }

    async fn request_part(
        &self,
        peer: &NodeName,
        id: u64,
        offset: usize,
    ) -> Result<Vec<u8>, CallError> {
        let responses = self.call_once(Some(peer), &PeerQuery::ResponsePart { id, offset }).await;
        // Several nodes can have this name, and only one of them has the part.
        let results = responses.into_iter().map(|response| response.result);
        let part = results.max_by_key(|result| result.as_ref().map_or(0, Vec::len));
        part.unwrap_or_else(|| Err(CallError::Failed("it is no longer a member".to_owned())))
    }

    async fn call_once(&self, to: Option<&NodeName>, query: &PeerQuery) -> Vec<PeerResponse> {
        match (&self.cluster, serde_json::to_vec(query)) {
            (Some(cluster), Ok(encoded)) => cluster.call_peers(to, encoded).await,
            _ => Vec::new(),
        }
    }

    /// The number of live peers.
    pub(crate) fn peer_count(&self) -> usize {
        let members = self.cluster.as_deref().map(Cluster::members).unwrap_or_default();
        members.iter().filter(|member| member.is_live_peer()).count()
    }

    /// Presents the `local` result like the response of a peer.
    pub(crate) fn only_local<T: DeserializeOwned>(
        &self,
        local: Result<impl Serialize, String>,
    ) -> NodeResponses<T> {
        let local = local.and_then(|response| {
            serde_json::from_str(to_json(&response)?.get()).map_err(|error| error.to_string())
        });
        let mut responses = NodeResponses { nodes: Vec::new(), missing: Vec::new() };
        add_response(&mut responses, self.name.to_string(), local);
        responses
    }

    /// Adds the responses of all peers to `local`, which is this node's result for `query`. It also
    /// lists the nodes that did not respond within 2 s.
    pub(crate) async fn query_all<T: DeserializeOwned>(
        &self,
        query: &PeerQuery,
        local: Result<impl Serialize, String>,
    ) -> NodeResponses<T> {
        let mut responses = self.only_local(local);
        let mut replies = self.call(Target::All, query).await;
        replies.sort_by(|a, b| natural_order(&a.node.0, &b.node.0));
        for Reply { node, result } in replies {
            add_response(
                &mut responses,
                node.to_string(),
                result.map_err(|error| error.to_string()),
            );
        }
        responses
    }
}

pub(crate) fn to_json(response: &impl Serialize) -> Result<Box<RawValue>, String> {
    to_raw_value(response).map_err(|error| error.to_string())
}

/// The large response that `response` announces, if any.
fn announcement(response: &PeerResponse) -> Option<LargeResponse> {
    let body = response.result.as_ref().ok().filter(|body| body.len() <= MAX_ANNOUNCEMENT_SIZE)?;
    match serde_json::from_slice(body) {
        Ok(ResponseEnvelope::LargeResponse(large)) => Some(large),
        _ => None,
    }
}

fn parse_envelope<T: DeserializeOwned>(response: &[u8]) -> Result<T, PeerError> {
    let invalid = |error: serde_json::Error| PeerError::Invalid(error.to_string());
    match serde_json::from_slice(response).map_err(invalid)? {
        ResponseEnvelope::Answer(payload) => serde_json::from_str(payload.get()).map_err(invalid),
        ResponseEnvelope::Refused(error) => Err(PeerError::Refused(error)),
        ResponseEnvelope::UnknownQuestion => Err(PeerError::Unsupported),
        ResponseEnvelope::LargeResponse(_) => Err(CallError::TooLarge.into()),
    }
}

fn add_response<T>(responses: &mut NodeResponses<T>, node: String, response: Result<T, String>) {
    match response {
        Ok(response) => responses.nodes.push(NodeResponse { node, answer: response }),
        Err(error) => responses.missing.push(MissingNode { node, why: error }),
    }
}
