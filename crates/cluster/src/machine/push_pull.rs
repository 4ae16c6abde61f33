//! Push/pull scheduling, peer selection and contents. An exchange runs as soon as a node finds its
//! first peer or rejoins, and then periodically with a random peer.

use std::collections::{BTreeMap, HashMap};
use std::mem::discriminant;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use tidegate_base::common::{Actor, NodeId};

use super::member_sync::digest_term;
use super::{GossipMachine, Output, StreamEvent};
use crate::calls::pending::PeerCall;
use crate::calls::{CallError, RESPONSE_TIMEOUT};
use crate::membership::identity::Identity;
use crate::metrics::PushPullMetrics;
use crate::transport::budget::Priority;
use crate::transport::push_pull::{PushPullSession, StreamId};
use crate::wire::records::{
    InactiveDigest, Query, Record, StateDigest, ViewPart, decode_records, with_zones,
};
use crate::wire::stream::{FRAME_OVERHEAD, HELLO_LEN, StreamHello};
use crate::wire::{Kind, PLAINTEXT, Reason};

const LOG: &str = "tidegate::cluster::machine::sync";

/// Base interval between push/pulls. It is multiplied by log2 of the cluster size, because an
/// exchange has a cost even when nothing has changed.
const BASE_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before the first push/pull, which gives the first peer time to send its push/pull address.
const INITIAL_DELAY: Duration = Duration::from_millis(50);
/// Initial retry delay after a failed push/pull. It doubles with each failure.
const INITIAL_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Minimum interval between incoming push/pulls from the same node.
const MIN_INCOMING_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of concurrent incoming streams from authenticated peers.
const MAX_AUTHENTICATED_STREAMS: usize = 8;
/// Maximum number of unauthenticated incoming streams. Beyond it, the oldest is closed.
const MAX_UNAUTHENTICATED_STREAMS: usize = 256;
/// Minimum interval between log messages about failed push/pulls.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// The state of one stream, including the digests that the peer sent.
#[derive(Debug)]
pub(super) struct StreamState {
    pub(super) session: PushPullSession,
    address: SocketAddr,
    /// The digests that the peer sent, at most one of each type.
    digests: Vec<Record>,
    /// The outgoing call that this stream carries, if any.
    call: Option<PeerCall>,
    /// The peer's query, if any.
    query: Option<Vec<u8>>,
    /// Whether this node is preparing a response to the query.
    pub(super) response_pending: bool,
    /// Whether the peer has sent any bytes.
    has_received: bool,
}

impl StreamState {
    fn new(session: PushPullSession, address: SocketAddr) -> StreamState {
        StreamState {
            session,
            address,
            digests: Vec::new(),
            call: None,
            query: None,
            response_pending: false,
            has_received: false,
        }
    }

    fn state_digest(&self) -> Option<StateDigest> {
        self.digests.iter().find_map(|record| match record {
            Record::StateDigest(digest) => Some(*digest),
            _ => None,
        })
    }

    pub(super) fn inactive_digest(&self) -> Option<InactiveDigest> {
        self.digests.iter().find_map(|record| match record {
            Record::InactiveDigest(digest) => Some(*digest),
            _ => None,
        })
    }

    /// Whether the handshake is complete and frames are encrypted.
    fn is_encrypted(&self) -> bool {
        self.session.is_established() && self.session.local_hello().key_id != PLAINTEXT
    }
}

/// All open streams, and the push/pull schedule.
#[derive(Debug)]
pub(super) struct PushPulls {
    streams: BTreeMap<StreamId, StreamState>,
    /// Number of the last stream that this node opened.
    last_outgoing_id: u64,
    next_sync_at: Instant,
    retry_delay: Duration,
    /// When each node last opened a push/pull.
    last_incoming_by_node: HashMap<NodeId, Instant>,
    pub(super) metrics: PushPullMetrics,
}

impl PushPulls {
    pub(super) fn new(now: Instant) -> Self {
        let (streams, last_incoming_by_node) = (BTreeMap::new(), HashMap::new());
        let metrics = PushPullMetrics::default();
        PushPulls {
            streams,
            last_outgoing_id: 0,
            next_sync_at: now + BASE_INTERVAL,
            retry_delay: INITIAL_RETRY_DELAY,
            last_incoming_by_node,
            metrics,
        }
    }

    /// Schedules a push/pull soon, because this node has peers again and they may have newer state.
    pub(super) fn schedule_soon(&mut self, now: Instant) {
        self.next_sync_at = now + INITIAL_DELAY;
        self.retry_delay = INITIAL_RETRY_DELAY;
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.streams
            .values()
            .map(|state| state.session.deadline)
            .fold(self.next_sync_at, Instant::min)
    }

    /// Returns the sender of each incoming query that this node has not responded to yet.
    pub(super) fn pending_queries(&self) -> impl Iterator<Item = Option<Actor>> {
        self.streams.values().filter(|state| state.response_pending).map(|state| state.session.peer)
    }

    /// Removes and returns a stream if it exists and `predicate` accepts it.
    pub(super) fn take_if(
        &mut self,
        stream: StreamId,
        predicate: impl Fn(&StreamState) -> bool,
    ) -> Option<StreamState> {
        self.streams.get(&stream).filter(|state| predicate(state))?;
        self.streams.remove(&stream)
    }

    /// Returns the authenticated or the unauthenticated incoming streams. Streams with pending
    /// queries are excluded, because they have separate limits.
    fn incoming_streams(
        &self,
        authenticated: bool,
    ) -> impl Iterator<Item = (StreamId, &PushPullSession)> {
        let others = self.streams.iter().filter(|(_, stream)| !stream.response_pending);
        let sessions = others.map(|(id, stream)| (*id, &stream.session));
        sessions.filter(move |(id, session)| {
            matches!(id, StreamId::In(_)) && session.authenticated == authenticated
        })
    }
}

impl GossipMachine {
    /// Advances a TCP state exchange (push/pull) with a peer in response to a socket event.
    pub(super) fn receive_stream_event(
        &mut self,
        now: Instant,
        stream: StreamId,
        event: StreamEvent<'_>,
    ) {
        match event {
            StreamEvent::Accepted { from } => self.accept_stream(now, stream, from),
            StreamEvent::Rejected => {
                self.datagrams.traffic.record_dropped(Reason::RateLimited);
                self.push_pulls.metrics.incoming_failed += 1;
            }
            StreamEvent::Connected => {
                if let Some(state) = self.push_pulls.streams.get(&stream) {
                    let hello = state.session.local_hello().encode();
                    self.write_stream(now, stream, hello, 1);
                }
            }
            StreamEvent::Bytes(bytes) => {
                // Bytes may still have been in flight when the stream closed.
                let Some(mut state) = self.push_pulls.streams.remove(&stream) else { return };
                match self.process_stream_bytes(now, stream, &mut state, bytes) {
                    Ok(false) => {
                        self.push_pulls.streams.insert(stream, state);
                    }
                    Ok(true) => self.complete_stream(now, stream, state),
                    Err(reason) => {
                        self.datagrams.traffic.record_dropped(reason);
                        self.fail_stream(now, stream, state, reason.label());
                    }
                }
            }
            StreamEvent::Eof => match self.push_pulls.streams.remove(&stream) {
                Some(StreamState { call: Some(call), .. }) => {
                    self.outputs.push_back(Output::Close { stream, graceful: false });
                    self.end_call(call, Some(CallError::ClosedByPeer));
                }
                Some(state) => self.fail_stream(now, stream, state, "connection closed by peer"),
                None => {}
            },
            StreamEvent::Closed(reason) => self.abort_stream(now, stream, reason),
        }
    }

    /// Closes streams that timed out, and starts a push/pull if one is due.
    pub(super) fn run_push_pull(&mut self, now: Instant) {
        let is_expired = |(_, state): &(&StreamId, &StreamState)| state.session.deadline <= now;
        while let Some(stream) =
            self.push_pulls.streams.iter().find(is_expired).map(|(stream, _)| *stream)
        {
            self.abort_stream(now, stream, "timed out");
        }
        if now < self.push_pulls.next_sync_at {
            return;
        }
        let nodes = (self.driver.active_count() + 1) as f64;
        let period = BASE_INTERVAL.mul_f64(nodes.log2().max(1.0));
        self.push_pulls.next_sync_at = now + period.mul_f64(self.rng.random_range(0.9..1.1));
        // Periodic exchanges do not overlap with another outgoing exchange. Calls do not count.
        let busy = self
            .push_pulls
            .streams
            .iter()
            .any(|(stream, state)| matches!(stream, StreamId::Out(_)) && state.call.is_none());
        if self.has_left() || busy || self.driver.active_count() == 0 {
            return;
        }
        let reachable = self.roster.rows().filter(|row| row.state.is_active()).filter_map(|row| {
            let address = row.meta.as_ref()?.sync?;
            self.datagrams.may_contact(address).then_some((row.identity.actor, address))
        });
        let reachable: Vec<_> = reachable.collect();
        match reachable.choose(&mut self.rng) {
            Some(&(peer, address)) => {
                self.open_stream(now, peer, address);
            }
            None => self.schedule_retry(now),
        }
    }

    /// Opens a stream for a call to a peer.
    pub(super) fn open_call(&mut self, now: Instant, address: SocketAddr, call: PeerCall) {
        let state = self.open_stream(now, call.peer, address);
        state.call = Some(call);
        state.session.deadline = now + RESPONSE_TIMEOUT;
    }

    /// Requests a TCP connection to `peer` for a state exchange or a call, and returns the new
    /// stream's state. The stream is encrypted unless this node still uses plaintext with that
    /// peer.
    pub(super) fn open_stream(
        &mut self,
        now: Instant,
        peer: Actor,
        address: SocketAddr,
    ) -> &mut StreamState {
        let encrypted_sessions = self
            .datagrams
            .sessions
            .as_ref()
            .filter(|sessions| !self.datagrams.uses_plaintext() || sessions.has_session(peer));
        let key_id =
            encrypted_sessions.map_or(PLAINTEXT, |sessions| sessions.primary_key_id().get());
        self.push_pulls.last_outgoing_id += 1;
        let stream = StreamId::Out(self.push_pulls.last_outgoing_id);
        let session = PushPullSession::new(self.new_hello(key_id), Some(peer), now);
        self.outputs.push_back(Output::Connect { stream, to: address });
        let streams = &mut self.push_pulls.streams;
        streams.entry(stream).or_insert_with(|| StreamState::new(session, address))
    }

    /// Creates the handshake message that starts a stream, with a new random nonce.
    fn new_hello(&mut self, key_id: u8) -> StreamHello {
        let mut nonce = [0; 16];
        self.rng.fill_bytes(&mut nonce);
        StreamHello { key_id, actor: self.setup.actor, nonce }
    }

    /// Registers an incoming TCP stream. If too many streams are still unauthenticated, the oldest
    /// of them is closed.
    fn accept_stream(&mut self, now: Instant, stream: StreamId, from: SocketAddr) {
        if self.push_pulls.incoming_streams(false).count() >= MAX_UNAUTHENTICATED_STREAMS {
            let oldest =
                self.push_pulls.incoming_streams(false).min_by_key(|(_, session)| session.deadline);
            if let Some(oldest) = oldest.map(|(stream, _)| stream) {
                self.datagrams.traffic.record_dropped(Reason::RateLimited);
                self.abort_stream(now, oldest, "too many incoming connections");
            }
        }
        // This hello is a placeholder, because the real one depends on the initiator's.
        let session = PushPullSession::new(self.new_hello(PLAINTEXT), None, now);
        self.push_pulls.streams.insert(stream, StreamState::new(session, from));
    }

    /// Processes bytes from a state exchange (push/pull), and returns whether the exchange is
    /// complete. The two sides take turns: (1) the initiator sends its digests or a query, (2) the
    /// responder sends its digests and differing records or the query's response, and (3) the
    /// initiator sends its differing records. A query ends after turn 2.
    fn process_stream_bytes(
        &mut self,
        now: Instant,
        stream: StreamId,
        state: &mut StreamState,
        bytes: &[u8],
    ) -> Result<bool, Reason> {
        state.has_received = true;
        state.session.receive(bytes)?;
        if !state.session.is_established() {
            let Some(remote_hello) = state.session.read_hello()? else { return Ok(false) };
            self.complete_handshake(now, stream, state, &remote_hello)?;
        }
        loop {
            let was_authenticated = state.session.authenticated;
            let Some(frame) = state.session.next_frame()? else { return Ok(false) };
            let actor = state.session.peer.ok_or(Reason::UnknownSender)?;
            let length = frame.records.len();
            let records = decode_records(&frame.records).map_err(|_| Reason::Undecodable)?;
            // Queries have separate limits and carry no state to merge.
            let is_query =
                !frame.more && records.iter().any(|record| matches!(record, Record::Query(_)));
            if !was_authenticated && !is_query && matches!(stream, StreamId::In(_)) {
                self.admit_initiator(now, actor)?;
            }
            let peer = self.active_peer(actor)?;
            self.datagrams.traffic.record_received(Kind::PushPull, FRAME_OVERHEAD + length);
            self.receive_turn(now, peer, state, records)?;
            if frame.more {
                continue;
            }
            match (stream, state.session.turns) {
                (StreamId::In(_), 1) => {
                    if let Some(query) = state.query.take() {
                        if self.dispatch_query(now, stream, state, query) {
                            continue;
                        }
                        return Ok(true);
                    }
                    let mut turn = self.encoded_digests(now, state.is_encrypted());
                    turn.extend(self.differing_records(now, state)?);
                    self.send_turn(now, stream, state, &turn);
                }
                (StreamId::Out(_), 2) if state.call.is_some() => return Ok(true),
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

    /// Validates the peer's handshake message and derives the stream's keys. The responder then
    /// sends its own handshake message, and the initiator sends its state digests or its query.
    fn complete_handshake(
        &mut self,
        now: Instant,
        stream: StreamId,
        state: &mut StreamState,
        remote_hello: &StreamHello,
    ) -> Result<(), Reason> {
        self.datagrams.traffic.record_received(Kind::PushPull, HELLO_LEN);
        // A non-member must join first, which verifies its address.
        self.active_peer(remote_hello.actor)?;
        let is_responder = matches!(stream, StreamId::In(_));
        let local_hello = if is_responder {
            self.new_hello(remote_hello.key_id)
        } else {
            state.session.local_hello()
        };
        if local_hello.key_id != remote_hello.key_id {
            return Err(Reason::UnknownKey);
        }
        if remote_hello.key_id == PLAINTEXT {
            self.datagrams.check_plaintext(remote_hello.actor, state.address)?;
            state.session.establish(
                None,
                &self.setup.label,
                local_hello,
                remote_hello,
                is_responder,
            );
        } else {
            let sessions = self.datagrams.sessions.as_ref().ok_or(Reason::UnknownKey)?;
            let root = sessions.root(remote_hello.key_id).ok_or(Reason::UnknownKey)?;
            state.session.establish(
                Some(root),
                &self.setup.label,
                local_hello,
                remote_hello,
                is_responder,
            );
        }
        if is_responder {
            self.write_stream(now, stream, local_hello.encode(), 1);
        } else {
            let opening = match &state.call {
                Some(call) => self.query_records(call),
                None => self.encoded_digests(now, state.is_encrypted()),
            };
            self.send_turn(now, stream, state, &opening);
        }
        Ok(())
    }

    /// Admits an authenticated initiator, subject to the rate and concurrency limits.
    fn admit_initiator(&mut self, now: Instant, initiator: Actor) -> Result<(), Reason> {
        let elapsed = |then: &Instant| now.saturating_duration_since(*then);
        let push_pulls = &mut self.push_pulls;
        let too_soon = push_pulls
            .last_incoming_by_node
            .get(&initiator.node)
            .is_some_and(|last| elapsed(last) < MIN_INCOMING_INTERVAL);
        if too_soon || push_pulls.incoming_streams(true).count() >= MAX_AUTHENTICATED_STREAMS {
            return Err(Reason::RateLimited);
        }
        push_pulls.last_incoming_by_node.retain(|_, last| elapsed(last) < MIN_INCOMING_INTERVAL);
        push_pulls.last_incoming_by_node.insert(initiator.node, now);
        Ok(())
    }

    /// Returns the encoded digests of the local state. Digests of secrets are included only if the
    /// stream is `encrypted`.
    fn encoded_digests(&mut self, now: Instant, encrypted: bool) -> Vec<Vec<u8>> {
        let mut digests = vec![
            Record::StateDigest(self.state_digest()),
            Record::InactiveDigest(self.inactive_digest(now)),
        ];
        self.for_each_protocol(now, |protocol, cx| digests.extend(protocol.state_digest(cx)));
        digests
            .iter()
            .filter(|digest| encrypted || !digest.is_secret())
            .map(Record::to_bytes)
            .collect()
    }

    /// Returns a digest of the member list, the members' metadata and the operator overrides. Peers
    /// compare digests so that they exchange only state that differs.
    pub(super) fn state_digest(&self) -> StateDigest {
        let active = self.roster.rows().filter(|row| row.state.is_active());
        let peers = active.filter_map(|row| row.meta.as_ref());
        let terms = peers.map(|meta| digest_term(meta.actor, meta.seq));
        let meta_hash = terms.fold(digest_term(self.setup.actor, self.meta_seq), u64::wrapping_add);
        StateDigest {
            view: self.view_digest(false),
            meta_hash,
            overrides: self.protocols.overrides.digest(),
        }
    }

    /// Encodes the metadata of all active members, this node first.
    fn active_metadata(&self) -> Vec<Vec<u8>> {
        let active = self.roster.rows().filter(|row| row.state.is_active());
        let peers = active.filter_map(|row| row.encoded_metadata());
        std::iter::once(self.encoded_metadata()).chain(peers).collect()
    }

    /// Returns the records that the peer lacks, judging by its digests.
    fn differing_records(
        &mut self,
        now: Instant,
        state: &StreamState,
    ) -> Result<Vec<Vec<u8>>, Reason> {
        // A turn without a digest is not valid.
        let remote = state.state_digest().ok_or(Reason::Undecodable)?;
        let local = self.state_digest();
        let mut records = Vec::new();
        if (local.view.count, local.view.hash) != (remote.view.count, remote.view.hash) {
            records.extend(self.view_parts());
        }
        if local.meta_hash != remote.meta_hash {
            records.extend(self.active_metadata());
        }
        records.extend(self.inactive_diff(now, state.inactive_digest()));
        self.for_each_protocol(now, |protocol, cx| {
            records.extend(protocol.state_diff(cx, &state.digests))
        });
        Ok(records)
    }

    /// Handles one frame of records from a state exchange. Digests, queries and response parts are
    /// stored in `state`, and members and protocol state are merged into this node's state.
    fn receive_turn(
        &mut self,
        now: Instant,
        peer: Identity,
        state: &mut StreamState,
        records: Vec<Record>,
    ) -> Result<(), Reason> {
        let (mut members, mut inactive, mut updates) = (Vec::new(), Vec::new(), Vec::new());
        for (record, zone) in with_zones(records) {
            match record {
                Record::Query(Query { payload: query }) => state.query = Some(query),
                Record::ResponsePart(part) => {
                    state.call.as_mut().ok_or(Reason::Undecodable)?.receive(&part)?;
                }
                Record::InactiveMember(member) => inactive.push(member),
                Record::ViewPart(part) => members.extend(part.members),
                Record::Meta(meta) => {
                    if meta.actor != self.setup.actor && self.receive_metadata(meta, zone.as_ref())
                    {
                        self.report_members_changed();
                    }
                }
                record if record.is_secret() && !state.is_encrypted() => {
                    return Err(Reason::Plaintext);
                }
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
        self.merge_inactive(now, inactive, false);
        self.for_each_protocol(now, |protocol, cx| protocol.merge_state(cx, peer, &updates));
        Ok(())
    }

    /// Frames the encoded records in `turn` as this node's next message, and writes it to the
    /// stream.
    fn send_turn(
        &mut self,
        now: Instant,
        stream: StreamId,
        state: &mut StreamState,
        turn: &[Vec<u8>],
    ) {
        let (bytes, frames) = state.session.encode_turn(turn);
        self.write_stream(now, stream, bytes, frames);
    }

    /// Queues `bytes` for the stream, and counts them and their `frames` as sent traffic.
    fn write_stream(&mut self, now: Instant, stream: StreamId, bytes: Vec<u8>, frames: usize) {
        // Stream writes are never throttled, but they consume budget, so less urgent gossip waits.
        self.datagrams.send_budget.try_consume(now, bytes.len(), Priority::Membership);
        self.datagrams.traffic.record_sent_frames(frames, bytes.len());
        self.outputs.push_back(Output::Write { stream, bytes });
    }

    /// Closes a stream whose exchange succeeded. For an outgoing call, records the result. For a
    /// state exchange, updates the metrics and schedules a refresh of the member list.
    pub(super) fn complete_stream(&mut self, now: Instant, stream: StreamId, state: StreamState) {
        self.outputs.push_back(Output::Close { stream, graceful: true });
        if let Some(call) = state.call {
            return self.end_call(call, None);
        }
        // The stream carried a peer's query, which does not count as a state exchange.
        if state.response_pending {
            return;
        }
        match stream {
            StreamId::In(_) => self.push_pulls.metrics.incoming_completed += 1,
            StreamId::Out(_) => {
                self.push_pulls.metrics.outgoing_completed += 1;
                self.push_pulls.retry_delay = INITIAL_RETRY_DELAY;
                if let Some(digest) = state.state_digest() {
                    self.protocols.overrides.compare_digest(digest.overrides);
                }
                tracing::debug!(target: LOG, at = %state.address, "push/pull completed");
            }
        }
        self.reconcile_restored(now, &state);
        // Apply any merged members to the roster immediately.
        self.schedule.roster_stale = true;
        self.refresh_roster_if_due(now);
    }

    fn abort_stream(&mut self, now: Instant, stream: StreamId, reason: &str) {
        if let Some(state) = self.push_pulls.streams.remove(&stream) {
            self.fail_stream(now, stream, state, reason);
        }
    }

    /// Aborts a stream that failed for `reason`. For an outgoing call, records the error. For a
    /// state exchange, counts the failure and, if this node opened the stream, schedules a retry.
    fn fail_stream(&mut self, now: Instant, stream: StreamId, state: StreamState, reason: &str) {
        self.outputs.push_back(Output::Close { stream, graceful: false });
        if let Some(call) = state.call {
            let timed_out = state.session.deadline <= now;
            let error =
                if timed_out { CallError::TimedOut } else { CallError::Failed(reason.to_owned()) };
            return self.end_call(call, Some(error));
        }
        // The stream carried a peer's query, which does not count as a state exchange.
        if state.response_pending {
            return;
        }
        match stream {
            // The successor for a floating IP keeps an idle connection to its holder.
            StreamId::In(_) if !state.has_received && self.deps.floating_ips.is_configured() => {}
            StreamId::In(_) => {
                self.push_pulls.metrics.incoming_failed += 1;
                tracing::debug!(target: LOG, from = %state.address, why = reason, "incoming push/pull failed");
            }
            StreamId::Out(_) => {
                self.push_pulls.metrics.outgoing_failed += 1;
                self.schedule_retry(now);
                // One failure is normal: the peer may have died just now.
                let keeps_failing = self.push_pulls.retry_delay > 8 * INITIAL_RETRY_DELAY;
                if keeps_failing && self.should_log(now, "sync", LOG_INTERVAL) {
                    tracing::warn!(
                        target: LOG,
                        at = %state.address, why = reason,
                        "push/pull keeps failing; allow TCP connections to each peer's `cluster.sync_addr`"
                    );
                }
            }
        }
    }

    /// Schedules another state exchange after a failure, with exponential backoff.
    fn schedule_retry(&mut self, now: Instant) {
        self.push_pulls.next_sync_at =
            self.push_pulls.next_sync_at.min(now + self.push_pulls.retry_delay);
        self.push_pulls.retry_delay = (self.push_pulls.retry_delay * 2).min(BASE_INTERVAL);
    }
}
