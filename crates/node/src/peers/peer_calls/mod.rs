//! Queries between nodes, which let any node report on and act on the whole cluster.
//!
//! To add a query, add a variant to [`PeerQuery`] and an arm to `admin/peer_queries.rs`, and send it
//! with [`PeerClient::call`]. Queries and responses are JSON, so both can gain fields. [`PeerClient`]
//! fetches a response over 1 MiB [in parts](super::large_responses).

mod queries;

use std::sync::Arc;

use futures_util::future::join_all;
use rand::seq::SliceRandom as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tidegate_admin::api_types::{MissingNode, NodeResponse, NodeResponses};
use tidegate_admin::humanize::natural_order;
use tidegate_base::common::NodeName;
use tidegate_cluster::{CallError, Cluster, MemberView, PeerResponse};
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub(crate) use self::queries::{AttendanceSummary, BucketId, DrainQuery, PeerQuery, SplitQuery};
use super::fanout;
use super::large_responses::{LargeResponse, MAX_TOTAL_SIZE, TRANSFER_TIMEOUT};

/// Maximum concurrent transfers of large responses. They leave call slots free for other queries.
const MAX_TRANSFERS: usize = 2;
/// A longer response cannot be the announcement of a large one.
const MAX_ANNOUNCEMENT_SIZE: usize = 256;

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
