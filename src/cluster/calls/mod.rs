//! Calls between nodes: one node sends a request, and its peers respond. The cluster layer treats
//! both as opaque bytes and carries them over push/pull streams (see [`super::machine`]).
//!
//! ```text
//!   Cluster::call_peers ─▶ agent ─▶ machine ══ stream ══▶ machine ─▶ agent ─▶ PeerQuestion ─▶ node
//!                     ◀───── PeerAnswer, of each peer ◀═════════════════════ PeerQuestion::answer
//! ```

pub(super) mod pending;

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use crate::base::NodeName;

pub use super::wire::records::MOST_QUESTION;

/// Maximum size of one node's response in bytes.
pub const MOST_ANSWER: usize = 1 << 20;
/// How long to wait for a peer's response.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of peers that one call queries.
pub const MOST_ASKED: usize = 128;
/// Maximum concurrent outgoing calls. Further calls are queued.
pub(super) const MOST_CALLS: usize = 4;
/// Maximum queued incoming requests. Further requests are rejected.
const MOST_WAITING: usize = 16;

/// The error text for a stream that the peer closed.
pub(super) const CLOSED: &str = "connection closed by peer";

/// One peer's result for a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAnswer {
    /// The peer.
    pub node: NodeName,
    /// The peer's response, or the reason why there is none.
    pub answer: Result<Vec<u8>, NoAnswer>,
}

/// Why a peer did not respond. The message is worded to follow the peer's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// The peer is overloaded or shutting down.
    #[error("is too busy to respond")]
    Busy,
    /// The response is larger than [`MOST_ANSWER`].
    #[error("has a response larger than the {} MiB limit", MOST_ANSWER >> 20)]
    TooLarge,
    /// The peer's version does not support calls, or does not support this request.
    #[error("runs an older version that does not support this query")]
    Older,
    /// No response arrived in time.
    #[error("did not respond within {} s", ANSWER_TIMEOUT.as_secs())]
    TimedOut,
    /// The peer was not queried, because the call reached its maximum number of peers.
    #[error("was not queried: a query is limited to {} nodes", MOST_ASKED)]
    NotAsked,
    /// The call failed in transit.
    #[error("cannot be queried: {0}")]
    Failed(String),
}

impl NoAnswer {
    /// Whether the peer was reached and closed the stream, as it does when it does not consider the
    /// caller a member.
    pub fn turned_away(&self) -> bool {
        matches!(self, NoAnswer::Failed(why) if why == CLOSED)
    }

    /// Returns the wire error code, or `None` for an error that a peer cannot send.
    pub(super) fn number(&self) -> Option<u8> {
        match self {
            NoAnswer::Busy => Some(1),
            NoAnswer::TooLarge => Some(2),
            _ => None,
        }
    }

    /// Decodes a non-zero wire error code.
    pub(super) fn of_number(number: u8) -> NoAnswer {
        match number {
            1 => NoAnswer::Busy,
            2 => NoAnswer::TooLarge,
            other => NoAnswer::Failed(format!("the peer rejected the query with code {other}")),
        }
    }
}

/// A request from a peer. Dropping it without a response rejects it.
#[derive(Debug)]
pub struct PeerQuestion {
    /// The request body.
    pub question: Vec<u8>,
    reply: oneshot::Sender<Vec<u8>>,
}

impl PeerQuestion {
    pub(super) fn new(question: Vec<u8>) -> (PeerQuestion, oneshot::Receiver<Vec<u8>>) {
        let (reply, answer) = oneshot::channel();
        (PeerQuestion { question, reply }, answer)
    }

    /// Sends the response, which is discarded if the caller is no longer waiting.
    pub fn answer(self, answer: Vec<u8>) {
        let _ = self.reply.send(answer);
    }
}

/// The channel through which the agent delivers peers' requests to the node.
#[derive(Clone, Debug)]
pub struct QuestionSender(mpsc::Sender<PeerQuestion>);

impl QuestionSender {
    /// Returns the sender, and the receiver for the task that handles the requests.
    pub fn open() -> (QuestionSender, mpsc::Receiver<PeerQuestion>) {
        let (sender, questions) = mpsc::channel(MOST_WAITING);
        (QuestionSender(sender), questions)
    }

    /// Returns a closed sender, for a node that handles no requests.
    pub fn closed() -> QuestionSender {
        QuestionSender::open().0
    }

    /// Queues a request. Returns `None` if the queue is full or closed.
    pub(super) fn ask(&self, question: Vec<u8>) -> Option<oneshot::Receiver<Vec<u8>>> {
        let (question, answer) = PeerQuestion::new(question);
        self.0.try_send(question).ok().map(|()| answer)
    }
}
