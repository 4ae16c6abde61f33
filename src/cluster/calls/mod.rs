//! Calls between nodes: one asks, its peers answer. What is asked is the node's own affair: the
//! cluster carries bytes, over streams of push/pull ([`super::machine`] has the rules).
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

/// Longest answer of one node, bytes.
pub const MOST_ANSWER: usize = 1 << 20;
/// A peer that has not answered by then is not waited for.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Most peers that one call asks.
pub const MOST_ASKED: usize = 128;
/// Calls of this node under way; the others wait for their turn.
pub(super) const MOST_CALLS: usize = 4;
/// Questions that wait for the node; it has no time for more.
const MOST_WAITING: usize = 16;

/// Why a stream is over that the other end closed.
pub(super) const CLOSED: &str = "connection closed by peer";

/// What one peer answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAnswer {
    /// The peer.
    pub node: NodeName,
    /// Its answer, or why there is none.
    pub answer: Result<Vec<u8>, NoAnswer>,
}

/// Why a peer gave no answer, in words that follow its name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// It has too much to answer, or ends.
    #[error("is too busy to respond")]
    Busy,
    /// Its answer is larger than [`MOST_ANSWER`].
    #[error("has a response larger than the {} MiB limit", MOST_ANSWER >> 20)]
    TooLarge,
    /// Its version knows no calls, or not this question.
    #[error("runs an older version that does not support this query")]
    Older,
    /// Nothing came in time.
    #[error("did not respond within {} s", ANSWER_TIMEOUT.as_secs())]
    TimedOut,
    /// It was not asked: the call went to as many as it may.
    #[error("was not queried: a query is limited to {} nodes", MOST_ASKED)]
    NotAsked,
    /// The call failed on its way.
    #[error("cannot be queried: {0}")]
    Failed(String),
}

impl NoAnswer {
    /// Whether the peer was reached and ended the stream, as a node does that takes the caller for no
    /// member.
    pub fn turned_away(&self) -> bool {
        matches!(self, NoAnswer::Failed(why) if why == CLOSED)
    }

    /// The number by which the peer says so itself; `None`: it cannot.
    pub(super) fn number(&self) -> Option<u8> {
        match self {
            NoAnswer::Busy => Some(1),
            NoAnswer::TooLarge => Some(2),
            _ => None,
        }
    }

    /// Of a number other than 0.
    pub(super) fn of_number(number: u8) -> NoAnswer {
        match number {
            1 => NoAnswer::Busy,
            2 => NoAnswer::TooLarge,
            other => NoAnswer::Failed(format!("the peer rejected the query with code {other}")),
        }
    }
}

/// A peer's question. Dropped without an answer, it is refused.
#[derive(Debug)]
pub struct PeerQuestion {
    /// What is asked.
    pub question: Vec<u8>,
    reply: oneshot::Sender<Vec<u8>>,
}

impl PeerQuestion {
    pub(super) fn new(question: Vec<u8>) -> (PeerQuestion, oneshot::Receiver<Vec<u8>>) {
        let (reply, answer) = oneshot::channel();
        (PeerQuestion { question, reply }, answer)
    }

    /// Sends the answer, unless nobody waits for it any more.
    pub fn answer(self, answer: Vec<u8>) {
        let _ = self.reply.send(answer);
    }
}

/// Where the agent hands the questions of peers to.
#[derive(Clone, Debug)]
pub struct QuestionSender(mpsc::Sender<PeerQuestion>);

impl QuestionSender {
    /// The sender, and the questions for who answers them.
    pub fn open() -> (QuestionSender, mpsc::Receiver<PeerQuestion>) {
        let (sender, questions) = mpsc::channel(MOST_WAITING);
        (QuestionSender(sender), questions)
    }

    /// Of a node that answers nothing.
    pub fn closed() -> QuestionSender {
        QuestionSender::open().0
    }

    /// Hands a question over; `None` when the node has no room for it.
    pub(super) fn ask(&self, question: Vec<u8>) -> Option<oneshot::Receiver<Vec<u8>>> {
        let (question, answer) = PeerQuestion::new(question);
        self.0.try_send(question).ok().map(|()| answer)
    }
}
