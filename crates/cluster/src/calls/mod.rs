//! Calls between nodes: one node sends a request, and its peers respond. The cluster layer treats
//! both as opaque bytes and carries them over push/pull streams (see [`crate::machine`]).
//!
//! ```text
//!   Cluster::call_peers ─▶ agent ─▶ machine ══ stream ══▶ machine ─▶ agent ─▶ PeerRequest ─▶ node
//!                     ◀───── one PeerResponse per peer ◀═════════════════════ PeerRequest::reply
//! ```

pub(crate) mod pending;

use std::time::Duration;

use tidegate_base::common::NodeName;
use tokio::sync::{mpsc, oneshot};

pub use crate::wire::records::MAX_QUERY_SIZE;

/// Maximum size of one node's response in bytes.
pub const MAX_RESPONSE_SIZE: usize = 1 << 20;
/// How long to wait for a peer's response.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of peers that one call queries.
pub const MAX_QUERIED_PEERS: usize = 128;
/// Maximum concurrent outgoing calls. Further calls are queued.
pub(crate) const MAX_CONCURRENT_CALLS: usize = 4;
/// Maximum queued incoming requests. Further requests are rejected.
const MAX_QUEUED_REQUESTS: usize = 16;

/// One peer's result for a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerResponse {
    /// The peer.
    pub node: NodeName,
    /// The peer's response, or the reason why there is none.
    pub result: Result<Vec<u8>, CallError>,
}

/// Why a peer did not respond. The message is worded to follow the peer's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The peer is overloaded or shutting down.
    #[error("is too busy to respond")]
    Busy,
    /// The response is larger than [`MAX_RESPONSE_SIZE`].
    #[error("has a response larger than the {} MiB limit", MAX_RESPONSE_SIZE >> 20)]
    TooLarge,
    /// The peer's version does not know this request.
    #[error("runs an older version that does not support this query")]
    Unsupported,
    /// No response arrived in time.
    #[error("did not respond within {} s", RESPONSE_TIMEOUT.as_secs())]
    TimedOut,
    /// The peer was not queried, because the call reached its maximum number of peers.
    #[error("was not queried: a query is limited to {} nodes", MAX_QUERIED_PEERS)]
    NotQueried,
    /// The peer's metadata has not arrived yet, because one of the two nodes has just joined.
    #[error("cannot be queried: its push/pull address is not known yet")]
    AddressUnknown,
    /// The peer was reached and closed the stream, as it does if the caller is not one of its members.
    #[error("cannot be queried: connection closed by peer")]
    ClosedByPeer,
    /// The call failed in transit.
    #[error("cannot be queried: {0}")]
    Failed(String),
}

impl CallError {
    /// Returns the wire error code, or `None` for an error that a peer cannot send.
    pub(crate) fn code(&self) -> Option<u8> {
        match self {
            CallError::Busy => Some(1),
            CallError::TooLarge => Some(2),
            _ => None,
        }
    }

    /// Decodes a non-zero wire error code.
    pub(crate) fn from_code(code: u8) -> CallError {
        match code {
            1 => CallError::Busy,
            2 => CallError::TooLarge,
            other => CallError::Failed(format!("the peer rejected the query with code {other}")),
        }
    }
}

/// A request from a peer. Dropping it without a response rejects it.
#[derive(Debug)]
pub struct PeerRequest {
    /// The request body.
    pub body: Vec<u8>,
    reply_tx: oneshot::Sender<Vec<u8>>,
}

impl PeerRequest {
    pub(crate) fn new(body: Vec<u8>) -> (PeerRequest, oneshot::Receiver<Vec<u8>>) {
        let (reply_tx, reply_rx) = oneshot::channel();
        (PeerRequest { body, reply_tx }, reply_rx)
    }

    /// Sends the response, which is discarded if the caller is no longer waiting.
    pub fn reply(self, reply: Vec<u8>) {
        let _ = self.reply_tx.send(reply);
    }
}

/// The channel through which the agent delivers peers' requests to the node.
#[derive(Clone, Debug)]
pub struct PeerRequestSender(mpsc::Sender<PeerRequest>);

impl PeerRequestSender {
    /// Returns the sender, and the receiver for the task that handles the requests.
    pub fn channel() -> (PeerRequestSender, mpsc::Receiver<PeerRequest>) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        (PeerRequestSender(sender), receiver)
    }

    /// Returns a closed sender, for a node that handles no requests.
    pub fn closed() -> PeerRequestSender {
        PeerRequestSender::channel().0
    }

    /// Queues a request. Returns `None` if the queue is full or closed.
    pub(crate) fn try_send(&self, body: Vec<u8>) -> Option<oneshot::Receiver<Vec<u8>>> {
        let (request, reply_rx) = PeerRequest::new(body);
        self.0.try_send(request).ok().map(|()| reply_rx)
    }
}
