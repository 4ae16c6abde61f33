//! Drives the usage protocol: dispatches its messages and timers, and packs its output.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::{LevelSink, UsageSource};

use super::LimitSync;
use crate::limits::links::{Incoming, SentRequest};
use crate::wire::pack;
use crate::wire::records::Record;
use crate::wire::usage::{Request, Response, UsageMessage};

/// Maximum time between two runs, so that a longer gap indicates a stall.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);
/// A gap between runs that is treated as a stall. It is shorter than the peers' timeout, so this
/// node notices every stall during which they may have bypassed it.
const STALL_THRESHOLD: Duration = Duration::from_millis(130);
/// Sustained interval between datagrams. Under more load, messages are batched instead.
const DATAGRAM_INTERVAL: Duration = Duration::from_micros(160);
/// How far sending may run ahead of that interval.
const PACING_BURST: Duration = Duration::from_millis(30);

impl LimitSync {
    /// Sets the running peers, including those that are leaving, and whether each has sent this
    /// node a datagram directly.
    pub fn set_peers(
        &mut self,
        now: Instant,
        peers: &BTreeMap<Actor, bool>,
        levels: &dyn LevelSink,
    ) {
        let changed = !self.peers.peers().eq(peers.keys().copied());
        for sent in self.peers.set_peers(peers) {
            self.handle_failure(sent);
        }
        if !changed {
            return;
        }
        self.handover.retain_peers(|peer| peers.contains_key(&peer));
        self.resets.peers.retain(|peer, _| peers.contains_key(peer));
        self.catch_up.set_peers(now, peers.keys().copied());
        if peers.is_empty() {
            // The local tables decide from now on.
            self.tables
                .keys()
                .for_each(|limit| self.copy_levels_to_local_table(now, *limit, levels));
        }
        levels.set_has_peers(!peers.is_empty());
    }

    /// Handles a usage protocol message that the peer `sender` created or relayed. A request is
    /// served and its response queued, and a response completes this node's request.
    pub fn receive_usage(
        &mut self,
        now: Instant,
        sender: Actor,
        mut message: UsageMessage,
        levels: &dyn LevelSink,
    ) {
        self.detect_stall(now);
        message.unpack_rows();
        let origin = match message.relay {
            None => Some(sender),
            Some(relay) if relay.to == self.local => Some(relay.from),
            // This node only relays the message.
            Some(_) => None,
        };
        let separates_tiers = message.extension.as_ref().is_none_or(|peer| peer.separates_tiers);
        // `same_view` means that both nodes select the same owners for every key.
        let same_view = message.owners_digest == self.owners.digest()
            && separates_tiers == self.owners.separates_tiers();
        let mut to_poll = None;
        if let Some(origin) = origin {
            self.catch_up.record_header(now, origin, &message);
            if let Some(extension) = &message.extension
                && self.receive_resets(now, origin, extension, levels)
            {
                to_poll = Some(origin);
            }
        }
        let was_responsive = origin.is_none_or(|origin| self.peers.is_responsive(origin));
        match self.peers.receive(now, sender, message) {
            Some(Incoming::Request(from, request)) => {
                let response = match request {
                    Request::Status => {
                        Response::Status { in_sync: same_view && self.is_synced_to(from.actor) }
                    }
                    Request::Claims(limit, rows) => self.serve_claims(
                        now,
                        (from.actor, from.seq, same_view),
                        &limit,
                        &rows,
                        levels,
                    ),
                    Request::Fetch(limit, keys) => {
                        for key in &keys {
                            let key = (self.resolve_limit_id(limit), KeyHash::from_be_bytes(*key));
                            self.merge_siblings(now, key, levels);
                            // The requester cannot recall the batches that it must set aside.
                            self.recall_batches(now, key);
                        }
                        self.serve_fetch(now, limit, &keys, levels)
                    }
                    // The sender applies the resets in this response, and then repeats the request.
                    Request::Store(records) if self.has_outdated_row(from.actor, &records) => {
                        Response::Status { in_sync: false }
                    }
                    Request::Store(records) => {
                        // Such a sender may not know every owner that needs the records.
                        let forward = !same_view || !self.owners.members().contains(&from.actor);
                        self.merge_records(now, &records, forward.then_some(from.actor), levels);
                        Response::Stored
                    }
                    Request::Notices(limit, rows) => {
                        let has_claims = rows.into_iter().map(|(key, notice)| {
                            let key = (LimitId(limit), KeyHash::from_be_bytes(key));
                            self.apply_notice(now, from.actor, key, notice)
                        });
                        Response::Noticed(has_claims.collect())
                    }
                };
                self.peers.respond(now, from, response);
            }
            Some(Incoming::Response(sent, response)) => {
                self.handle_response(now, sent, response, levels)
            }
            None => {}
        }
        if let Some(peer) = to_poll {
            self.catch_up.poll_now(now, peer);
        }
        if !was_responsive && origin.is_some_and(|origin| self.peers.is_responsive(origin)) {
            // This node may be the one that was cut off.
            self.catch_up.record_interruption(now, origin);
        }
    }

    /// Does all work of the usage protocol that is due, and returns the payloads to send.
    pub fn run_exchange(
        &mut self,
        now: Instant,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) -> Vec<(Actor, Vec<u8>)> {
        self.detect_stall(now);
        self.refresh_catalog(now, levels);
        self.collect_token_outcomes(now, usage, levels);
        // Sending is too far ahead of its pace. The work waits, and is batched in a later run.
        if self.paced_until > now + PACING_BURST {
            return Vec::new();
        }
        let failed = self.peers.poll(now);
        let mut last_failed = None;
        for sent in failed {
            let is_claim = matches!(sent.request, Request::Claims(..));
            // Failures are grouped by peer, so this counts one failover for each peer.
            if is_claim && last_failed.replace(sent.to) != Some(sent.to) {
                self.totals.failovers += 1;
            }
            self.handle_failure(sent);
        }
        self.update_placement(now);
        self.advance_claims(now, levels);
        self.send_notices(now);
        self.send_fetches(now);
        self.send_status_requests(now);
        let payloads = self.pack_messages(now);
        self.paced_until = self.paced_until.max(now) + DATAGRAM_INTERVAL * payloads.len() as u32;
        payloads
    }

    /// Returns when [`LimitSync::run_exchange`] next has work to do.
    pub(super) fn next_exchange_deadline(&self) -> Option<Instant> {
        let immediately = self.claims.has_work();
        let periodic = self.is_active() && self.peers.peers().next().is_some();
        let deadlines = [
            immediately.then_some(self.last_run),
            self.peers.next_deadline(),
            self.claims.next_deadline(),
            self.notices.next_deadline(self.last_run),
            if periodic { self.catch_up.next_deadline() } else { None },
            periodic.then_some(self.last_run + HEARTBEAT_INTERVAL),
        ];
        let earliest = self.paced_until.checked_sub(PACING_BURST).unwrap_or(self.last_run);
        deadlines.into_iter().flatten().min().map(|deadline| deadline.max(earliest))
    }

    /// Whether this node takes part in the usage protocol. A node without limits only responds.
    pub(super) fn is_active(&self) -> bool {
        self.catalog.as_ref().is_some_and(|catalog| !catalog.positional.is_empty())
            || self.tables.values().any(|table| table.exact)
            || self.resets.log.last_position() > 0
            || self.has_unread_resets()
    }

    /// Detects that this node stalled, and if so resynchronizes, because other nodes may have
    /// granted its tokens in the meantime.
    pub(super) fn detect_stall(&mut self, now: Instant) {
        let gap = now.saturating_duration_since(std::mem::replace(&mut self.last_run, now));
        if gap < STALL_THRESHOLD {
            return;
        }
        for sent in self.peers.resume() {
            self.handle_failure(sent);
        }
        self.resumed_at = Some(now);
        self.return_batches(now);
        self.claims.postpone(gap);
        self.reservations.renew_all(now);
        self.catch_up.record_interruption(now, None);
    }

    /// Passes a peer's response to the component that sent the request. A response that does not
    /// match its request counts as a failure.
    fn handle_response(
        &mut self,
        now: Instant,
        sent: SentRequest,
        response: Response,
        levels: &dyn LevelSink,
    ) {
        let SentRequest { to, seq, request } = sent;
        match (request, response) {
            (Request::Status, Response::Status { in_sync }) => {
                self.catch_up.record_status(now, to, seq, in_sync);
            }
            (
                Request::Claims(limit, claims),
                Response::Grants { window_left_ms: window_left, rows },
            ) if rows.len() == claims.len() => {
                self.apply_grants(
                    now,
                    (to, seq),
                    (&limit, window_left),
                    claims.iter().zip(rows),
                    levels,
                );
            }
            (Request::Fetch(limit, keys), Response::Fetched(rows, records))
                if !rows.is_empty()
                    && records
                        .as_ref()
                        .is_none_or(|records| !self.has_outdated_row(to, records)) =>
            {
                if let Some(records) = records {
                    self.merge_records(now, &records, Some(to), levels);
                }
                self.catch_up.record_fetched(now, (to, seq), limit, &keys, &rows);
            }
            (Request::Store(_), Response::Stored) => self.handover.record_stored(now, to),
            (Request::Notices(limit, rows), Response::Noticed(has_claims)) => {
                for ((key, notice), has_claim) in rows.into_iter().zip(has_claims) {
                    if !has_claim {
                        let key = (LimitId(limit), KeyHash::from_be_bytes(key));
                        self.release_abandoned(now, to, key, notice);
                    }
                }
            }
            (request, _) => self.handle_failure(SentRequest { to, seq, request }),
        }
    }

    /// Reports a request that got no valid response to the component that sent it.
    fn handle_failure(&mut self, SentRequest { to, seq, request }: SentRequest) {
        match request {
            Request::Status => self.catch_up.record_status_failure(to, seq),
            Request::Claims(limit, rows) => self.claims.record_failure((to, seq), &limit, &rows),
            Request::Fetch(limit, keys) => self.catch_up.cancel_fetches(limit, &keys),
            Request::Store(records) => self.handover.requeue(to, &records),
            // A request that still needs the tokens repeats the recall.
            Request::Notices(..) => {}
        }
    }

    /// Packs the queued usage messages into datagram payloads, each with its next hop. Messages
    /// that this node created, rather than relays, first get their remaining header fields.
    fn pack_messages(&mut self, now: Instant) -> Vec<(Actor, Vec<u8>)> {
        let mut by_hop: BTreeMap<Actor, Vec<Vec<u8>>> = BTreeMap::new();
        for (hop, mut message) in self.peers.take_output(now) {
            if message.relay.is_none_or(|relay| relay.from == self.local) {
                message.owners_digest = self.owners.digest();
                let peer = message.relay.map_or(hop, |relay| relay.to);
                message.extension = Some(self.extension_for(now, peer, &message.body));
                message.pack_rows();
                message.has_backlog = self.handover.has_queued(peer);
            }
            by_hop.entry(hop).or_default().push(Record::Usage(message).to_bytes());
        }
        let mut datagrams = Vec::new();
        for (hop, records) in by_hop {
            for payload in pack(records) {
                datagrams.push((hop, payload));
            }
        }
        datagrams
    }
}
