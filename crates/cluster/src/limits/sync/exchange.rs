//! Drives the usage protocol: dispatches its messages and timers, and packs its output.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::{LevelSink, UsageSource};

use super::LimitSync;
use super::catch_up::Interruption;
use crate::limits::links::{Incoming, LOSS_TIMEOUT, Requester, SentRequest};
use crate::routes::Routes;
use crate::wire::pack;
use crate::wire::records::Record;
use crate::wire::usage::{Request, Response, UsageMessage};

/// A gap between runs that is treated as a stall. It is shorter than the peers' timeout, so this
/// node notices every stall during which they may have bypassed it.
const STALL_THRESHOLD: Duration = Duration::from_millis(130);
/// The number of background requests that are left out after a peer has reported other owners.
const DISAGREEMENT_PAUSE: u32 = 5;

impl LimitSync {
    /// Sets the running peers, including those that are leaving.
    pub fn set_peers(&mut self, now: Instant, peers: &BTreeSet<Actor>, levels: &dyn LevelSink) {
        if self.transport.links.peers().eq(peers.iter().copied()) {
            return;
        }
        for sent in self.transport.links.set_peers(peers) {
            self.handle_failure(now, sent);
        }
        self.handover.retain_peers(|peer| peers.contains(&peer));
        let nodes: BTreeSet<Actor> = peers.iter().copied().chain([self.tables.local()]).collect();
        self.holder.retain_terms(|node| nodes.contains(&node));
        self.owner.set_holders(now, &nodes);
        self.resets.retain_peers(|peer| peers.contains(&peer));
        self.catch_up.set_peers(now, peers.iter().copied(), self.tables.owners());
        if peers.is_empty() {
            // The local tables decide from now on.
            self.tables.copy_all_levels(now, levels);
        }
        levels.set_has_peers(!peers.is_empty());
    }

    /// Handles a usage protocol message that the peer `sender` created or relayed. A request is
    /// served and its response queued, and a response completes this node's request.
    pub(crate) fn receive_usage(
        &mut self,
        now: Instant,
        sender: Actor,
        mut message: UsageMessage,
        routes: &mut Routes,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) {
        self.detect_stall(now);
        self.schedule.record_message(now);
        message.unpack_rows();
        let origin = match message.relay {
            None => Some(sender),
            Some(relay) if relay.to == self.tables.local() => Some(relay.from),
            // This node only relays the message.
            Some(_) => None,
        };
        // `same_view` means that both nodes select the same owners for every key.
        let same_view = message.owners_digest == self.tables.owners().digest();
        let mut to_poll = None;
        if let Some(origin) = origin {
            self.catch_up.record_header(now, origin, &message);
            if self.receive_resets(now, origin, &message.extension, levels) {
                to_poll = Some(origin);
            }
        }
        let was_responsive = origin.is_none_or(|origin| self.transport.links.is_responsive(origin));
        let was_slow =
            !was_responsive && origin.is_some_and(|origin| self.transport.links.is_slow(origin));
        match self.transport.links.receive(now, sender, message, routes) {
            Some(Incoming::Request(from, request)) => {
                let response = self.serve(now, (from, same_view), request, usage, levels);
                self.transport.links.respond(now, from, response);
            }
            Some(Incoming::Response(sent, response)) => {
                self.handle_response(now, sent, response, levels)
            }
            None => {}
        }
        if let Some(peer) = to_poll {
            self.catch_up.poll_now(now, peer);
        }
        if !was_responsive
            && origin.is_some_and(|origin| self.transport.links.is_responsive(origin))
        {
            // This node may be the one that was cut off.
            let interruption = if was_slow { Interruption::Brief } else { Interruption::Long };
            self.catch_up.record_interruption(now, origin, interruption);
            self.owner.forget_fetched_keys();
        }
    }

    /// Does all work of the usage protocol that is due, and returns the payloads to send.
    pub(crate) fn run_exchange(
        &mut self,
        now: Instant,
        routes: &mut Routes,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) -> Vec<(Actor, Vec<u8>)> {
        self.detect_stall(now);
        self.refresh_catalog(now, levels);
        let (holder, _, cx) = &mut self.roles(levels);
        holder.collect_token_outcomes(cx, now, usage);
        // If sending is too far ahead of its pace, the work waits, and is batched in a later run.
        let may_send = self.schedule.next_send() <= now;
        let payloads =
            if may_send { self.send_due_messages(now, routes, usage, levels) } else { Vec::new() };
        let (holder, _, cx) = &mut self.roles(levels);
        // The leases end before the peers can regard a stalled node as unresponsive.
        holder.update_leases(cx, now, now + STALL_THRESHOLD, usage);
        holder.defer_collection(cx.schedule.next_heartbeat(), usage);
        payloads
    }

    fn send_due_messages(
        &mut self,
        now: Instant,
        routes: &mut Routes,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) -> Vec<(Actor, Vec<u8>)> {
        self.transport.links.start_run(now);
        let failed = self.transport.links.poll(now, routes);
        let mut last_failed = None;
        for sent in failed {
            let (.., cx) = self.roles(levels);
            let fails_over = match &sent.request {
                Request::Claims(limit, _) => !cx.waits_for(LimitId(limit.id), sent.to),
                _ => false,
            };
            // Failures are grouped by peer, so this counts one failover for each peer.
            if fails_over && last_failed.replace(sent.to) != Some(sent.to) {
                self.transport.totals.failovers += 1;
            }
            self.handle_failure(now, sent);
        }
        let (holder, owner, cx) = &mut self.roles(levels);
        holder.advance_claims(cx, owner, now);
        self.send_recalls(now, usage, levels);
        self.catch_up.send_fetches(&mut self.transport.links, now);
        let is_active = self.is_active();
        self.catch_up.send_status_requests(&mut self.transport.links, now, is_active, &self.tables);
        self.spare_copies.send(&self.tables, &mut self.transport.links, now, levels);
        self.queue_forwards(now);
        let payloads = self.pack_messages(now, routes);
        self.schedule.record_sent(now, payloads.len());
        payloads
    }

    /// Returns when [`LimitSync::run_exchange`] next has work to do.
    pub(super) fn next_exchange_deadline(&self) -> Option<Instant> {
        let last_run = self.schedule.last_run();
        let immediately = self.holder.has_work() || self.owner.has_freed_keys();
        let periodic = self.is_active() && self.transport.links.peers().next().is_some();
        let deadlines = [
            immediately.then_some(last_run),
            self.transport.links.next_deadline(),
            self.holder.next_deadline(),
            self.owner.next_recall_deadline(&self.tables, &self.transport.links, last_run),
            if periodic { self.catch_up.next_deadline(&self.transport.links) } else { None },
            periodic.then(|| self.schedule.next_heartbeat()),
        ];
        let earliest = self.schedule.next_send();
        deadlines.into_iter().flatten().min().map(|deadline| deadline.max(earliest))
    }

    /// Detects that this node stalled, and if so resynchronizes, because other nodes may have
    /// granted its tokens in the meantime.
    pub(super) fn detect_stall(&mut self, now: Instant) {
        let gap = self.schedule.record_run(now);
        if gap < STALL_THRESHOLD {
            return;
        }
        for sent in self.transport.links.resume(now, gap) {
            self.handle_failure(now, sent);
        }
        self.holder.resume(gap);
        self.owner.resume(now, gap);
        // The margin covers distant peers, whose timeout is shorter.
        let interruption =
            if gap < LOSS_TIMEOUT / 2 { Interruption::Brief } else { Interruption::Long };
        self.catch_up.record_interruption(now, None, interruption);
    }

    /// Serves a peer's request. `same_view` is whether both nodes select the same key owners.
    fn serve(
        &mut self,
        now: Instant,
        (from, same_view): (Requester, bool),
        request: Request,
        usage: &dyn UsageSource,
        levels: &dyn LevelSink,
    ) -> Response {
        match request {
            Request::Status => {
                self.queue_forwards(now);
                Response::Status { in_sync: same_view && self.is_synced_to(from.actor) }
            }
            Request::Claims(limit, rows) => {
                let (_, owner, cx) = &mut self.roles(levels);
                owner.serve_claims(cx, now, (from.actor, from.seq, same_view), &limit, &rows)
            }
            Request::Fetch(limit, keys) => {
                let (_, owner, cx) = &mut self.roles(levels);
                owner.serve_fetch(cx, now, limit, &keys)
            }
            // The sender applies the resets in this response, and then repeats the request.
            Request::Store(records)
                if self.resets.has_outdated_row(&self.tables, from.actor, &records) =>
            {
                Response::Status { in_sync: false }
            }
            Request::Store(records)
                if same_view && self.tables.are_spare_copies(from.actor, &records) =>
            {
                self.queue_forwards(now);
                let is_complete = self.handover.is_done_for(from.actor);
                self.tables.store_spare_copies(now, &records, is_complete, levels);
                Response::Stored
            }
            Request::Store(records) => {
                // Such a sender may not know every owner that needs the records.
                let forward = !same_view || !self.tables.owners().members().contains(&from.actor);
                self.tables.merge_records(now, &records, forward.then_some(from.actor), levels);
                self.owner.record_copies(now);
                Response::Stored
            }
            Request::Recalls(recalls) => {
                Response::Recalled(self.serve_recalls(now, (from.actor, &recalls), usage, levels))
            }
        }
    }

    /// Passes the keys that must be copied to their owners to the handover.
    fn queue_forwards(&mut self, now: Instant) {
        if self.handover.queue_forwards(&mut self.tables) {
            self.schedule.poll_soon(now);
        }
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
                // While the views differ, the other peers would most likely give the same response.
                if !self.catch_up.peer_agrees(to, self.tables.owners().digest()) {
                    self.transport.links.background.spend(DISAGREEMENT_PAUSE);
                }
            }
            (
                Request::Claims(limit, claims),
                Response::Grants { window_left_ms: window_left, rows },
            ) if rows.len() == claims.len() => {
                let (holder, _, cx) = &mut self.roles(levels);
                holder.apply_grants(
                    cx,
                    now,
                    (to, seq),
                    (&limit, window_left),
                    claims.iter().zip(rows),
                );
            }
            (Request::Fetch(limit, keys), Response::Fetched(rows, records))
                if !rows.is_empty()
                    && records.as_ref().is_none_or(|records| {
                        !self.resets.has_outdated_row(&self.tables, to, records)
                    }) =>
            {
                if let Some(records) = records {
                    self.tables.merge_records(now, &records, Some(to), levels);
                }
                self.catch_up.record_fetched(now, (to, seq), limit, &keys, &rows);
                let (_, owner, cx) = &mut self.roles(levels);
                for key in keys {
                    owner.release_reports(cx, now, (LimitId(limit), KeyHash::from_be_bytes(key)));
                }
            }
            (Request::Store(_), Response::Stored) => {
                self.handover.record_stored(now, to, seq);
                self.spare_copies.queues.finish_request(to, seq);
            }
            (Request::Recalls(recalls), Response::Recalled(progress)) => {
                self.handle_recalled(now, to, &recalls, progress)
            }
            (request, _) => self.handle_failure(now, SentRequest { to, seq, request }),
        }
    }

    /// Reports a request that got no valid response to the component that sent it.
    fn handle_failure(&mut self, now: Instant, SentRequest { to, seq, request }: SentRequest) {
        match request {
            Request::Status => self.catch_up.record_status_failure(to, seq),
            Request::Claims(limit, rows) => self.holder.record_failure((to, seq), &limit, &rows),
            Request::Fetch(limit, keys) => self.catch_up.cancel_fetches(limit, &keys),
            Request::Store(records) => {
                self.handover.requeue((to, seq), &records);
                self.spare_copies.queues.requeue((to, seq), &records);
            }
            Request::Recalls(recalls) => self.owner.record_recalled(now, to, &recalls, None),
        }
    }

    /// Packs the queued usage messages into datagram payloads, each with its next hop. Messages
    /// that this node created, rather than relays, first get their remaining header fields.
    fn pack_messages(&mut self, now: Instant, routes: &Routes) -> Vec<(Actor, Vec<u8>)> {
        let mut by_hop: BTreeMap<Actor, Vec<Vec<u8>>> = BTreeMap::new();
        for (hop, mut message) in self.transport.links.take_output(now, routes) {
            if message.relay.is_none_or(|relay| relay.from == self.tables.local()) {
                message.owners_digest = self.tables.owners().digest();
                let peer = message.relay.map_or(hop, |relay| relay.to);
                message.extension =
                    self.resets.extension_for(&self.tables, now, peer, &message.body);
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
