//! Calls to peers. A call is a push/pull stream that ends after its second turn:
//!
//! ```text
//!   caller                                   called
//!     │── digest of its state, question ───────▶│   first turn
//!     │◀──────── digest, pieces of the answer ──│   second
//! ```
//!
//! A node whose version does not support calls skips the query and responds as in a normal
//! push/pull, which the caller detects. The machine does not respond to queries itself: it emits
//! [`Output::Question`] and continues, and the response arrives later as an input.

use std::net::SocketAddr;
use std::time::Instant;

use super::push_pull::StreamState;
use super::{GossipMachine, Output};
use crate::base::{Actor, NodeId, NodeName};
use crate::cluster::calls::pending::{CallId, PeerCall};
use crate::cluster::calls::{ANSWER_TIMEOUT, MOST_ANSWER, MOST_ASKED, NoAnswer};
use crate::cluster::transport::budget::Priority;
use crate::cluster::transport::public_ip::is_public;
use crate::cluster::transport::push_pull::StreamId;
use crate::cluster::wire::Kind;
use crate::cluster::wire::records::{AnswerPart, MOST_PIECE, Question, Record};

/// Maximum number of pending queries from peers, in total and per peer.
const MOST_ANSWERING: usize = 32;
const MOST_OF_ONE: usize = 4;

impl GossipMachine {
    /// Queries all active peers, or only `to`.
    pub(super) fn call_peers(
        &mut self,
        now: Instant,
        call: CallId,
        to: Option<&NodeName>,
        question: &[u8],
    ) {
        let rows = self.roster.rows().filter(|row| row.state.active());
        let peers = rows.map(|row| {
            let at = row.meta.as_ref().and_then(|meta| meta.sync);
            (row.identity.actor, row.name(), at)
        });
        let peers: Vec<_> = peers.filter(|(_, name, _)| to.is_none_or(|to| to == name)).collect();
        self.calls.start(call, peers.len(), &self.roster);
        for (number, (peer, name, at)) in peers.into_iter().enumerate() {
            let refused = |why: &str| Err(NoAnswer::Failed(why.to_owned()));
            let at = match at {
                _ if number >= MOST_ASKED => Err(NoAnswer::NotAsked),
                _ if self.calls.is_unsupported(peer) => Err(NoAnswer::Older),
                None => refused("its push/pull address is not known yet"),
                Some(at) if !self.may_open_to(at) => {
                    refused("its address is public, and gossip is plaintext")
                }
                Some(at) => Ok(at),
            };
            let call = PeerCall { id: call, peer, name, query: question.to_vec(), response: None };
            match at {
                Ok(at) => self.open_call(now, at, call),
                Err(error) => self.calls.record(call, Some(error)),
            }
        }
        self.finish_call_if_complete(call);
    }

    /// Sends all active peers, or only `to`, a datagram that every version replies to.
    pub(super) fn ping_peers(&mut self, now: Instant, to: Option<NodeId>) {
        let ask = Record::PullMeta.bytes();
        for peer in self.peers() {
            if to.is_none_or(|to| to == peer.actor.node) {
                self.send(now, Kind::Meta, peer, &ask, Priority::Membership);
            }
        }
    }

    /// Whether a stream to this address may be opened.
    pub(super) fn may_open_to(&self, at: SocketAddr) -> bool {
        self.sessions.is_some() || self.setup.public || !is_public(at.ip())
    }

    /// Builds the first turn of a call.
    pub(super) fn question_turn(&self, call: &PeerCall) -> Vec<Vec<u8>> {
        // A node without call support expects a digest, and compares state as usual.
        let digest = Record::StateDigest(self.state_digest());
        let question = Record::Question(Question { question: call.query.clone() });
        vec![digest.bytes(), question.bytes()]
    }

    /// Passes a peer's complete query to the node. If too many queries are pending, responds with
    /// "busy" instead and returns false.
    pub(super) fn hand_out(
        &mut self,
        now: Instant,
        stream: StreamId,
        state: &mut StreamState,
        question: Vec<u8>,
    ) -> bool {
        let asked =
            |peer: Option<Actor>| self.push_pulls.answering().filter(|of| *of == peer).count();
        let busy = self.push_pulls.answering().count() >= MOST_ANSWERING
            || asked(state.session.peer) >= MOST_OF_ONE;
        if busy {
            self.send_answer(stream, state, Err(NoAnswer::Busy));
            return false;
        }
        state.answering = true;
        state.session.ends = now + ANSWER_TIMEOUT;
        self.outputs.push_back(Output::Question { stream, question });
        true
    }

    /// Sends the node's response to a peer's query. `None` is sent as "busy".
    pub(super) fn answer_peer(&mut self, now: Instant, stream: StreamId, answer: Option<&[u8]>) {
        // The stream may have closed in the meantime.
        let Some(mut state) = self.push_pulls.take(stream, |state| state.answering) else { return };
        let answer = match answer {
            Some(answer) if answer.len() > MOST_ANSWER => Err(NoAnswer::TooLarge),
            answer => answer.ok_or(NoAnswer::Busy),
        };
        self.send_answer(stream, &mut state, answer);
        self.done(now, stream, state);
    }

    fn send_answer(
        &mut self,
        stream: StreamId,
        state: &mut StreamState,
        answer: Result<&[u8], NoAnswer>,
    ) {
        let part = |refusal, piece: &[u8]| {
            Record::AnswerPart(AnswerPart { refusal, piece: piece.to_vec() }).bytes()
        };
        let mut turn = vec![Record::StateDigest(self.state_digest()).bytes()];
        match answer {
            Ok([]) => turn.push(part(0, &[])),
            Ok(answer) => turn.extend(answer.chunks(MOST_PIECE).map(|piece| part(0, piece))),
            Err(why) => turn.push(part(why.number().unwrap_or(u8::MAX), &[])),
        }
        let (bytes, frames) = state.session.turn(&turn);
        // Not charged to `traffic_cap`, so that operator queries never delay rate limit traffic.
        self.traffic.sent_frames(frames, bytes.len());
        self.outputs.push_back(Output::Write { stream, bytes });
    }

    /// Records the result of a call whose stream has ended.
    pub(super) fn end_call(&mut self, call: PeerCall, failure: Option<NoAnswer>) {
        let id = call.id;
        self.calls.record(call, failure);
        self.finish_call_if_complete(id);
    }

    fn finish_call_if_complete(&mut self, call: CallId) {
        if let Some(answers) = self.calls.take_complete(call) {
            self.outputs.push_back(Output::Answers { call, answers });
        }
    }
}
