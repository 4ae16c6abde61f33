//! Push/pull scheduling, peer selection and contents. An exchange runs as soon as a node finds its
//! first peer or rejoins, and then periodically with a random peer.

use std::collections::{BTreeMap, HashMap};
use std::mem::discriminant;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};

use super::member_sync::sum_of;
use super::{GossipMachine, Output, StreamEvent};
use crate::base::{Actor, NodeId};
use crate::cluster::calls::pending::PeerCall;
use crate::cluster::calls::{ANSWER_TIMEOUT, NoAnswer};
use crate::cluster::membership::identity::Identity;
use crate::cluster::metrics::PushPullMetrics;
use crate::cluster::transport::budget::Priority;
use crate::cluster::transport::public_ip::is_public;
use crate::cluster::transport::push_pull::{PushPullSession, StreamId};
use crate::cluster::wire::records::{
    GoneDigest, Meta, Question, Record, StateDigest, ViewPart, records,
};
use crate::cluster::wire::stream::{FRAME, HELLO, StreamHello};
use crate::cluster::wire::{Kind, PLAINTEXT, Reason};

/// Log target of this file, kept from 0.1.0.
const LOG: &str = "tidegate::cluster::machine::sync";

/// Base interval between push/pulls. It is multiplied by log2 of the cluster size, because an
/// exchange has a cost even when nothing has changed.
const PERIOD: Duration = Duration::from_secs(30);
/// Delay before the first push/pull, which gives the first peer time to send its push/pull address.
const FIRST: Duration = Duration::from_millis(50);
/// Initial retry delay after a failed push/pull. It doubles with each failure.
const AGAIN: Duration = Duration::from_millis(200);
/// Minimum interval between incoming push/pulls from the same node.
const BETWEEN: Duration = Duration::from_secs(1);
/// Maximum number of concurrent incoming streams from authenticated peers.
const MOST_AUTHENTIC: usize = 8;
/// Maximum number of unauthenticated incoming streams. Beyond it, the oldest is closed.
const MOST_UNAUTHENTIC: usize = 256;
/// Minimum interval between log messages about failed push/pulls.
const LOG_EVERY: Duration = Duration::from_secs(600);

/// One stream, and what the peer sent of its state.
#[derive(Debug)]
pub(super) struct StreamState {
    pub(super) session: PushPullSession,
    address: SocketAddr,
    /// The digests that the peer sent, at most one of each type.
    digests: Vec<Record>,
    /// The outgoing call that this stream carries, if any.
    call: Option<PeerCall>,
    /// The peer's query, if any.
    question: Option<Vec<u8>>,
    /// Whether this node is preparing a response to the query.
    pub(super) answering: bool,
}

impl StreamState {
    fn new(session: PushPullSession, address: SocketAddr) -> StreamState {
        StreamState {
            session,
            address,
            digests: Vec::new(),
            call: None,
            question: None,
            answering: false,
        }
    }

    fn state_digest(&self) -> Option<StateDigest> {
        self.digests.iter().find_map(|record| match record {
            Record::StateDigest(digest) => Some(*digest),
            _ => None,
        })
    }

    pub(super) fn gone_digest(&self) -> Option<GoneDigest> {
        self.digests.iter().find_map(|record| match record {
            Record::GoneDigest(digest) => Some(*digest),
            _ => None,
        })
    }

    /// Whether the handshake is complete and frames are encrypted.
    fn sealed(&self) -> bool {
        self.session.established() && self.session.hello().key != PLAINTEXT
    }
}

/// All streams.
#[derive(Debug)]
pub(super) struct PushPulls {
    streams: BTreeMap<StreamId, StreamState>,
    /// Number of the last stream that this node opened.
    opened: u64,
    due: Instant,
    wait: Duration,
    /// When each node last opened a push/pull.
    last_by_node: HashMap<NodeId, Instant>,
    pub(super) counted: PushPullMetrics,
}

impl PushPulls {
    pub(super) fn new(now: Instant) -> Self {
        let (streams, last_by_node) = (BTreeMap::new(), HashMap::new());
        let counted = PushPullMetrics::default();
        PushPulls { streams, opened: 0, due: now + PERIOD, wait: AGAIN, last_by_node, counted }
    }

    /// Schedules a push/pull soon, because this node has peers again and they may have newer state.
    pub(super) fn hurry(&mut self, now: Instant) {
        self.due = now + FIRST;
        self.wait = AGAIN;
    }

    pub(super) fn due(&self) -> Instant {
        self.streams.values().map(|state| state.session.ends).fold(self.due, Instant::min)
    }

    /// Returns the peers whose queries are pending.
    pub(super) fn answering(&self) -> impl Iterator<Item = Option<Actor>> {
        self.streams.values().filter(|state| state.answering).map(|state| state.session.peer)
    }

    /// Removes and returns a stream if it exists and `wanted` accepts it.
    pub(super) fn take(
        &mut self,
        stream: StreamId,
        wanted: impl Fn(&StreamState) -> bool,
    ) -> Option<StreamState> {
        self.streams.get(&stream).filter(|state| wanted(state))?;
        self.streams.remove(&stream)
    }

    /// Returns the authenticated or the unauthenticated incoming streams. Streams with pending
    /// queries are excluded, because they have separate limits.
    fn incoming(&self, authentic: bool) -> impl Iterator<Item = (StreamId, &PushPullSession)> {
        let others = self.streams.iter().filter(|(_, stream)| !stream.answering);
        let sessions = others.map(|(id, stream)| (*id, &stream.session));
        sessions.filter(move |(id, session)| {
            matches!(id, StreamId::In(_)) && session.authentic == authentic
        })
    }
}

impl GossipMachine {
    pub(super) fn receive_stream_event(
        &mut self,
        now: Instant,
        stream: StreamId,
        event: StreamEvent<'_>,
    ) {
        match event {
            StreamEvent::Accepted { from } => self.accept_stream(now, stream, from),
            StreamEvent::Rejected => {
                self.traffic.drop(Reason::RateLimited);
                self.push_pulls.counted.unanswered += 1;
            }
            StreamEvent::Connected => {
                if let Some(state) = self.push_pulls.streams.get(&stream) {
                    let hello = state.session.hello().bytes();
                    self.write(now, stream, hello, 1);
                }
            }
            StreamEvent::Bytes(bytes) => {
                // Bytes may still have been in flight when the stream closed.
                let Some(mut state) = self.push_pulls.streams.remove(&stream) else { return };
                match self.advance(now, stream, &mut state, bytes) {
                    Ok(false) => {
                        self.push_pulls.streams.insert(stream, state);
                    }
                    Ok(true) => self.done(now, stream, state),
                    Err(reason) => {
                        self.traffic.drop(reason);
                        self.failed(now, stream, state, reason.label());
                    }
                }
            }
            StreamEvent::Closed(why) => {
                if let Some(state) = self.push_pulls.streams.remove(&stream) {
                    self.failed(now, stream, state, why);
                }
            }
        }
    }

    /// Closes streams that timed out, and starts a push/pull if one is due.
    pub(super) fn run_push_pull(&mut self, now: Instant) {
        let late = |(_, state): &(&StreamId, &StreamState)| state.session.ends <= now;
        while let Some(stream) =
            self.push_pulls.streams.iter().find(late).map(|(stream, _)| *stream)
        {
            self.give_up(now, stream, "timed out");
        }
        if now < self.push_pulls.due {
            return;
        }
        let nodes = (self.driver.active() + 1) as f64;
        let period = PERIOD.mul_f64(nodes.log2().max(1.0));
        self.push_pulls.due = now + period.mul_f64(self.rng.random_range(0.9..1.1));
        let busy = self
            .push_pulls
            .streams
            .iter()
            .any(|(stream, state)| matches!(stream, StreamId::Out(_)) && state.call.is_none());
        if self.left || busy || self.driver.active() == 0 {
            return;
        }
        let reachable = self.roster.rows().filter(|row| row.state.active()).filter_map(|row| {
            let at = row.meta.as_ref()?.sync?;
            self.may_open_to(at).then_some((row.identity.actor, at))
        });
        let reachable: Vec<_> = reachable.collect();
        match reachable.choose(&mut self.rng) {
            Some(&(peer, at)) => {
                self.open_stream(now, peer, at);
            }
            None => self.retry_soon(now),
        }
    }

    /// Opens a stream for a call to a peer.
    pub(super) fn open_call(&mut self, now: Instant, at: SocketAddr, call: PeerCall) {
        let state = self.open_stream(now, call.peer, at);
        state.call = Some(call);
        state.session.ends = now + ANSWER_TIMEOUT;
    }

    pub(super) fn open_stream(
        &mut self,
        now: Instant,
        peer: Actor,
        at: SocketAddr,
    ) -> &mut StreamState {
        let sealed =
            self.sessions.as_ref().filter(|sessions| !self.plaintext || sessions.knows(peer));
        let key = sealed.map_or(PLAINTEXT, |sessions| sessions.first_key().get());
        self.push_pulls.opened += 1;
        let stream = StreamId::Out(self.push_pulls.opened);
        let session = PushPullSession::new(self.new_hello(key), Some(peer), now);
        self.outputs.push_back(Output::Connect { stream, to: at });
        let streams = &mut self.push_pulls.streams;
        streams.entry(stream).or_insert_with(|| StreamState::new(session, at))
    }

    fn new_hello(&mut self, key: u8) -> StreamHello {
        let mut nonce = [0; 16];
        self.rng.fill_bytes(&mut nonce);
        StreamHello { key, actor: self.setup.actor, nonce }
    }

    fn accept_stream(&mut self, now: Instant, stream: StreamId, from: SocketAddr) {
        if self.push_pulls.incoming(false).count() >= MOST_UNAUTHENTIC {
            let oldest = self.push_pulls.incoming(false).min_by_key(|(_, session)| session.ends);
            if let Some(oldest) = oldest.map(|(stream, _)| stream) {
                self.traffic.drop(Reason::RateLimited);
                self.give_up(now, oldest, "too many incoming connections");
            }
        }
        // This hello is a placeholder, because the real one depends on the caller's.
        let session = PushPullSession::new(self.new_hello(PLAINTEXT), None, now);
        self.push_pulls.streams.insert(stream, StreamState::new(session, from));
    }

    /// Processes bytes from a stream, and returns whether the push/pull is complete.
    fn advance(
        &mut self,
        now: Instant,
        stream: StreamId,
        state: &mut StreamState,
        bytes: &[u8],
    ) -> Result<bool, Reason> {
        state.session.receive(bytes)?;
        if !state.session.established() {
            let Some(theirs) = state.session.read_hello()? else { return Ok(false) };
            self.complete_handshake(now, stream, state, &theirs)?;
        }
        loop {
            let known = state.session.authentic;
            let Some(frame) = state.session.next_frame()? else { return Ok(false) };
            let actor = state.session.peer.ok_or(Reason::UnknownSender)?;
            let length = frame.records.len();
            let records = records(&frame.records).map_err(|_| Reason::Undecodable)?;
            // Queries have separate limits and carry no state to merge.
            let asks =
                !frame.more && records.iter().any(|record| matches!(record, Record::Question(_)));
            if !known && !asks && matches!(stream, StreamId::In(_)) {
                self.admit_caller(now, actor)?;
            }
            let peer = self.peer(actor)?;
            self.traffic.received(Kind::PushPull, FRAME + length);
            self.receive_turn(now, peer, state, records)?;
            if frame.more {
                continue;
            }
            match (stream, state.session.turns) {
                (StreamId::In(_), 1) => {
                    if let Some(question) = state.question.take() {
                        if self.hand_out(now, stream, state, question) {
                            continue;
                        }
                        return Ok(true);
                    }
                    let mut turn = self.first_turn(now, state.sealed());
                    turn.extend(self.differing_records(now, state)?);
                    self.send_turn(now, stream, state, &turn);
                }
                (StreamId::Out(_), 2)
                    if state.call.as_ref().is_some_and(|call| call.response.is_some()) =>
                {
                    return Ok(true);
                }
                (StreamId::Out(_), 2) => {
                    let turn = self.differing_records(now, state)?;
                    self.send_turn(now, stream, state, &turn);
                    return Ok(true);
                }
                (StreamId::In(_), 3) => return Ok(true),
                _ => return Err(Reason::Undecodable),
            }
        }
    }

    /// Derives the keys from both hellos, then sends the local hello (as the called node) or the
    /// first turn (as the caller).
    fn complete_handshake(
        &mut self,
        now: Instant,
        stream: StreamId,
        state: &mut StreamState,
        theirs: &StreamHello,
    ) -> Result<(), Reason> {
        self.traffic.received(Kind::PushPull, HELLO);
        // A non-member must join first, which verifies its address.
        self.peer(theirs.actor)?;
        let called = matches!(stream, StreamId::In(_));
        let ours = if called { self.new_hello(theirs.key) } else { state.session.hello() };
        if ours.key != theirs.key {
            return Err(Reason::UnknownKey);
        }
        if theirs.key == PLAINTEXT {
            let sealed =
                self.sessions.as_ref().is_some_and(|sessions| sessions.knows(theirs.actor));
            if !self.plaintext || sealed {
                return Err(Reason::Plaintext);
            }
            if !self.setup.public && is_public(state.address.ip()) {
                return Err(Reason::PublicAddress);
            }
            state.session.establish(None, &self.setup.label, ours, theirs, called);
        } else {
            let sessions = self.sessions.as_ref().ok_or(Reason::UnknownKey)?;
            let root = sessions.root(theirs.key).ok_or(Reason::UnknownKey)?;
            state.session.establish(Some(root), &self.setup.label, ours, theirs, called);
        }
        if called {
            self.write(now, stream, ours.bytes(), 1);
        } else {
            let opening = match &state.call {
                Some(call) => self.question_turn(call),
                None => self.first_turn(now, state.sealed()),
            };
            self.send_turn(now, stream, state, &opening);
        }
        Ok(())
    }

    /// Admits an authenticated caller, subject to the rate and concurrency limits.
    fn admit_caller(&mut self, now: Instant, caller: Actor) -> Result<(), Reason> {
        let since = |then: &Instant| now.saturating_duration_since(*then);
        let push_pulls = &mut self.push_pulls;
        let again =
            push_pulls.last_by_node.get(&caller.node).is_some_and(|last| since(last) < BETWEEN);
        if again || push_pulls.incoming(true).count() >= MOST_AUTHENTIC {
            return Err(Reason::RateLimited);
        }
        push_pulls.last_by_node.retain(|_, last| since(last) < BETWEEN);
        push_pulls.last_by_node.insert(caller.node, now);
        Ok(())
    }

    /// Returns the digests of the local state.
    fn first_turn(&mut self, now: Instant, sealed: bool) -> Vec<Vec<u8>> {
        let mut digests = vec![
            Record::StateDigest(self.state_digest()),
            Record::GoneDigest(self.gone_digest(now)),
        ];
        self.each_protocol(now, |protocol, cx| digests.extend(protocol.state_digest(cx)));
        digests.iter().filter(|digest| sealed || !digest.is_secret()).map(Record::bytes).collect()
    }

    pub(super) fn state_digest(&self) -> StateDigest {
        let metas = self
            .metas()
            .iter()
            .fold(0, |sum: u64, meta| sum.wrapping_add(sum_of(meta.actor, meta.seq)));
        StateDigest {
            view: self.view_digest(false),
            metas,
            overrides: self.protocols.overrides.digest(),
        }
    }

    /// Returns the metadata of all active members, this node first.
    fn metas(&self) -> Vec<Meta> {
        let active = self.roster.rows().filter(|row| row.state.active());
        let peers = active.filter_map(|row| row.meta.clone());
        std::iter::once(self.meta()).chain(peers).collect()
    }

    /// Returns the records that the peer lacks, judging by its digests.
    fn differing_records(
        &mut self,
        now: Instant,
        state: &StreamState,
    ) -> Result<Vec<Vec<u8>>, Reason> {
        // A turn without a digest is not valid.
        let theirs = state.state_digest().ok_or(Reason::Undecodable)?;
        let own = self.state_digest();
        let mut records = Vec::new();
        if (own.view.count, own.view.hash) != (theirs.view.count, theirs.view.hash) {
            records.extend(self.view_parts());
        }
        if own.metas != theirs.metas {
            records.extend(self.metas().into_iter().map(|meta| Record::Meta(meta).bytes()));
        }
        records.extend(self.differing_gone(now, state.gone_digest()));
        self.each_protocol(now, |protocol, cx| {
            records.extend(protocol.state_diff(cx, &state.digests))
        });
        Ok(records)
    }

    /// Handles the records of a peer's turn.
    fn receive_turn(
        &mut self,
        now: Instant,
        peer: Identity,
        state: &mut StreamState,
        records: Vec<Record>,
    ) -> Result<(), Reason> {
        let (mut members, mut gone, mut updates) = (Vec::new(), Vec::new(), Vec::new());
        for record in records {
            match record {
                Record::Question(Question { question }) => state.question = Some(question),
                Record::AnswerPart(part) => {
                    state.call.as_mut().ok_or(Reason::Undecodable)?.receive(&part)?;
                }
                Record::Gone(member) => gone.push(member),
                Record::ViewPart(part) => members.extend(part.members),
                Record::Meta(meta) => {
                    if meta.actor != self.setup.actor && self.roster.receive_meta(meta) {
                        self.outputs.push_back(Output::Members);
                    }
                }
                record if record.is_secret() && !state.sealed() => return Err(Reason::Plaintext),
                record if record.is_state_digest() => {
                    state.digests.retain(|old| discriminant(old) != discriminant(&record));
                    state.digests.push(record);
                }
                record if record.is_protocol_state() => updates.push(record),
                _ => return Err(Reason::Undecodable),
            }
        }
        // Merge the frame's members in one pass, because the cost of a merge grows with the cluster
        // size.
        if !members.is_empty() {
            self.receive_view(now, peer, ViewPart { members });
        }
        self.take_gone(now, gone, false);
        self.each_protocol(now, |protocol, cx| protocol.merge_state(cx, peer, &updates));
        Ok(())
    }

    fn send_turn(
        &mut self,
        now: Instant,
        stream: StreamId,
        state: &mut StreamState,
        turn: &[Vec<u8>],
    ) {
        let (bytes, frames) = state.session.turn(turn);
        self.write(now, stream, bytes, frames);
    }

    fn write(&mut self, now: Instant, stream: StreamId, bytes: Vec<u8>, frames: usize) {
        // Never held back; but it uses up budget, so that less urgent gossip waits.
        self.send_budget.take(now, bytes.len(), Priority::Membership);
        self.traffic.sent_frames(frames, bytes.len());
        self.outputs.push_back(Output::Write { stream, bytes });
    }

    pub(super) fn done(&mut self, now: Instant, stream: StreamId, state: StreamState) {
        self.outputs.push_back(Output::Close { stream, graceful: true });
        if let Some(call) = state.call {
            return self.end_call(call, None);
        }
        if state.answering {
            return;
        }
        match stream {
            StreamId::In(_) => self.push_pulls.counted.answered += 1,
            StreamId::Out(_) => {
                self.push_pulls.counted.called += 1;
                self.push_pulls.wait = AGAIN;
                if let Some(digest) = state.state_digest() {
                    self.protocols.overrides.compare(digest.overrides);
                }
                tracing::debug!(target: LOG, at = %state.address, "push/pull completed");
            }
        }
        self.confirm_gone(now, &state);
        // Apply any merged members to the roster immediately.
        self.roster_stale = true;
        self.next_maintenance = now;
    }

    fn give_up(&mut self, now: Instant, stream: StreamId, why: &str) {
        if let Some(state) = self.push_pulls.streams.remove(&stream) {
            self.failed(now, stream, state, why);
        }
    }

    fn failed(&mut self, now: Instant, stream: StreamId, state: StreamState, why: &str) {
        self.outputs.push_back(Output::Close { stream, graceful: false });
        if let Some(call) = state.call {
            let late = state.session.ends <= now;
            let why = if late { NoAnswer::TimedOut } else { NoAnswer::Failed(why.to_owned()) };
            return self.end_call(call, Some(why));
        }
        if state.answering {
            return;
        }
        match stream {
            StreamId::In(_) => {
                self.push_pulls.counted.unanswered += 1;
                tracing::debug!(target: LOG, from = %state.address, why, "incoming push/pull failed");
            }
            StreamId::Out(_) => {
                self.push_pulls.counted.failed += 1;
                self.retry_soon(now);
                // One failure is normal: the peer may have died just now.
                let often = self.push_pulls.wait > 8 * AGAIN;
                if often && self.may_log(now, "sync", LOG_EVERY) {
                    tracing::warn!(
                        target: LOG,
                        at = %state.address, why,
                        "push/pull keeps failing; allow TCP connections to each peer's `cluster.sync_addr`"
                    );
                }
            }
        }
    }

    fn retry_soon(&mut self, now: Instant) {
        self.push_pulls.due = self.push_pulls.due.min(now + self.push_pulls.wait);
        self.push_pulls.wait = (self.push_pulls.wait * 2).min(PERIOD);
    }
}
