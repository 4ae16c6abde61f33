//! Reliable requests to peers over datagrams.
//!
//! A request is retransmitted until its response arrives. Retransmissions also travel through a
//! third node, so one broken link does not make a peer look dead. A peer that responds on no route
//! for [`Links::timeout`] becomes unresponsive, and its pending requests fail. Such a peer counts
//! as *slow* until [`Links::loss_timeout`], and as *lost* afterward.
//!
//! No client waits for a *background* request. After a membership change, every node sends one to
//! every peer, so a large cluster limits their rate and gives them more time.

mod background;
mod link;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use self::background::Background;
pub(super) use self::link::LOSS_TIMEOUT;
use self::link::{INITIAL_TIMEOUT, Link, Liveness, PendingRequest, Timing};
use super::LimitedKey;
use super::message_queue::{MAX_DELAY, MessageQueue, Path, Urgency};
use super::round_trip::RoundTrip;
use crate::pace::Pace;
use crate::routes::Routes;
use crate::wire::usage::{Body, Extension, Relay, Request, Response, UsageMessage, UsageRecords};

/// A stall may be a sign of overload, so background requests pause for this long.
const PAUSE_AFTER_STALL: Duration = Duration::from_millis(500);

/// A request that this node sent.
#[derive(Debug)]
pub(super) struct SentRequest {
    pub(super) to: Actor,
    pub(super) seq: u32,
    pub(super) request: Request,
}

/// The origin of a received request, and the fields that its response must echo.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requester {
    pub(super) actor: Actor,
    pub(super) seq: u32,
    sent_at: u32,
    via: Option<Actor>,
    urgency: Urgency,
}

impl Requester {
    /// The path on which the message arrived.
    fn path(&self) -> Path {
        self.via.map_or(Path::Direct, Path::Relay)
    }
}

/// A received message that the caller must handle.
#[derive(Debug)]
pub(super) enum Incoming {
    Request(Requester, Request),
    Response(SentRequest, Response),
}

/// The links to all running peers.
#[derive(Debug)]
pub(super) struct Links {
    local: Actor,
    started_at: Instant,
    epoch: u32,
    last_seq: u32,
    peers: BTreeMap<Actor, Link>,
    /// Includes every peer with a pending request.
    waiting: BTreeSet<Actor>,
    unresponsive: BTreeSet<Actor>,
    timing: Timing,
    pub(super) background: Background,
    outbox: MessageQueue,
}

impl Links {
    pub(super) fn new(local: Actor, now: Instant) -> Self {
        Links {
            local,
            started_at: now,
            epoch: 0,
            last_seq: 0,
            waiting: BTreeSet::new(),
            unresponsive: BTreeSet::new(),
            peers: BTreeMap::new(),
            timing: Timing { pace: Pace::FULL, queueing: None },
            background: Background::new(now),
            outbox: MessageQueue::default(),
        }
    }

    pub(super) fn set_pace(&mut self, pace: Pace) {
        self.timing.pace = pace;
    }

    /// Sets the running peers. Returns the pending requests to peers that are gone.
    pub(super) fn set_peers(&mut self, peers: &BTreeSet<Actor>) -> Vec<SentRequest> {
        let mut failed = Vec::new();
        for (peer, mut link) in self.peers.extract_if(.., |peer, _| !peers.contains(peer)) {
            failed.extend(link.take_pending(peer));
            self.unresponsive.remove(&peer);
        }
        for peer in peers {
            self.peers.entry(*peer).or_default();
        }
        failed
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = Actor> {
        self.peers.keys().copied()
    }

    pub(super) fn unresponsive_peers(&self) -> &BTreeSet<Actor> {
        &self.unresponsive
    }

    pub(super) fn is_peer(&self, node: Actor) -> bool {
        self.peers.contains_key(&node)
    }

    /// Whether requests to `peer` can be expected to succeed.
    pub(super) fn is_responsive(&self, peer: Actor) -> bool {
        self.peers.get(&peer).is_some_and(Link::is_responsive)
    }

    /// Whether `peer` is unresponsive, but not yet lost.
    pub(super) fn is_slow(&self, peer: Actor) -> bool {
        self.peers.get(&peer).is_some_and(|link| matches!(link.liveness, Liveness::Slow { .. }))
    }

    /// See [`Link::is_lease_awaited`].
    pub(super) fn is_lease_awaited(&self, now: Instant, peer: Actor) -> bool {
        self.peers.get(&peer).is_some_and(|link| link.is_lease_awaited(now, self.timing.pace))
    }

    /// See [`Link::is_late`].
    pub(super) fn is_late(&self, now: Instant, peer: Actor) -> bool {
        self.peers.get(&peer).is_some_and(|link| link.is_late(now))
    }

    /// How long `peer` may be silent before it is lost.
    pub(super) fn loss_timeout(&self, peer: Actor) -> Duration {
        self.peers.get(&peer).map_or(LOSS_TIMEOUT, |link| link.loss_timeout(self.timing.pace))
    }

    /// How long `peer` may be silent before it is unresponsive.
    pub(super) fn timeout(&self, peer: Actor) -> Duration {
        self.peers.get(&peer).map_or(INITIAL_TIMEOUT, |link| link.timeout(self.timing))
    }

    /// The smoothed round-trip time to `peer`, or zero if it is unknown.
    pub(super) fn rtt(&self, peer: Actor) -> Duration {
        self.peers.get(&peer).and_then(|link| link.rtt).map_or(Duration::ZERO, |rtt| rtt.smoothed)
    }

    /// The highest smoothed round-trip time, or zero if none is known.
    pub(super) fn slowest_rtt(&self) -> Duration {
        self.peers.values().filter_map(|link| Some(link.rtt?.smoothed)).max().unwrap_or_default()
    }

    /// Returns a sequence number that is higher than all earlier ones.
    pub(super) fn next_seq(&mut self) -> u32 {
        self.last_seq = self.last_seq.wrapping_add(1);
        self.last_seq
    }

    /// Sends a request to a running peer, and returns its sequence number.
    pub(super) fn send(&mut self, now: Instant, to: Actor, request: Request) -> u32 {
        self.send_with(now, to, request, Urgency::Immediate)
    }

    /// Like [`Links::send`], for a request that may be deferrable.
    pub(super) fn send_with(
        &mut self,
        now: Instant,
        to: Actor,
        request: Request,
        urgency: Urgency,
    ) -> u32 {
        self.start_request(now, to, request, urgency, false)
    }

    /// Whether background requests are limited, because the cluster is large.
    pub(super) fn is_paced(&self) -> bool {
        !self.timing.pace.is_full()
    }

    /// Prepares a run of the usage protocol, in which requests are sent.
    pub(super) fn start_run(&mut self, now: Instant) {
        self.background.start_run(now, self.timing.pace);
    }

    /// Like [`Links::send`], for a background request.
    pub(super) fn send_background(&mut self, now: Instant, to: Actor, request: Request) -> u32 {
        self.background.spend(1);
        self.start_request(now, to, request, Urgency::Immediate, true)
    }

    /// Gives the background requests to each peer that `is_urgent` the timers of ordinary requests.
    pub(super) fn hasten(&mut self, now: Instant, is_urgent: impl Fn(Actor) -> bool) {
        for peer in self.waiting.iter().filter(|peer| is_urgent(**peer)) {
            let Some(link) = self.peers.get_mut(peer) else { continue };
            link.prepare_urgent_request(now, self.timing.pace);
            link.pending.values_mut().for_each(|pending| pending.is_background = false);
        }
    }

    fn start_request(
        &mut self,
        now: Instant,
        to: Actor,
        request: Request,
        urgency: Urgency,
        is_background: bool,
    ) -> u32 {
        let seq = self.next_seq();
        let Some(link) = self.peers.get_mut(&to) else { return seq };
        if !is_background {
            link.prepare_urgent_request(now, self.timing.pace);
        }
        link.waiting_since.get_or_insert(now);
        self.waiting.insert(to);
        let allowed_delay = if request.is_report() { 2 * MAX_DELAY } else { Duration::ZERO };
        link.pending.insert(
            seq,
            PendingRequest { request, last_sent: now, allowed_delay, is_background, retries: 0 },
        );
        self.transmit(now, to, seq, Path::Preferred, urgency);
        seq
    }

    /// Sends a response on the route by which its request arrived.
    pub(super) fn respond(&mut self, now: Instant, to: Requester, response: Response) {
        let Requester { actor, seq, sent_at, urgency, .. } = to;
        let message = self.message(actor, (seq, sent_at), Body::Response(response));
        self.outbox.push(now, (actor, to.path()), message, urgency);
    }

    /// Handles a message from the peer `sender`, and returns the request or response that the
    /// caller must process. Returns `None` if the message is for another node, was sent before this
    /// node's last stall, or is a duplicate response.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        sender: Actor,
        message: UsageMessage,
        routes: &mut Routes,
    ) -> Option<Incoming> {
        if let Some(link) = self.peers.get_mut(&sender) {
            link.relayed = None;
        }
        let (actor, via) = match message.relay {
            None => (sender, None),
            Some(Relay { from, to }) if to == self.local => (from, Some(sender)),
            Some(Relay { from, to }) => {
                // Only the first hop relays, so a message cannot loop.
                if from == sender
                    && let Some(link) = self.peers.get_mut(&to)
                {
                    if matches!(message.body, Body::Request(_)) {
                        link.record_relayed_request(now);
                    }
                    self.outbox.push(now, (to, Path::Direct), message, Urgency::Immediate);
                }
                return None;
            }
        };
        if let Some(link) = self.peers.get_mut(&actor) {
            link.epoch = link.epoch.max(message.epoch);
        }
        let urgency = match &message.body {
            Body::Request(request) if request.is_report() => Urgency::Deferrable,
            _ => Urgency::Immediate,
        };
        let requester =
            Requester { actor, seq: message.seq, sent_at: message.sent_at, via, urgency };
        match message.body {
            Body::Request(_) if message.peer_epoch != self.epoch => {
                self.respond(now, requester, Response::Stale);
                None
            }
            Body::Request(request) => Some(Incoming::Request(requester, request)),
            Body::Response(response) => self.receive_response(now, requester, response, routes),
        }
    }

    /// Retransmits overdue requests. Returns the requests to peers that have timed out.
    pub(super) fn poll(&mut self, now: Instant, routes: &mut Routes) -> Vec<SentRequest> {
        let (mut failed, mut overdue) = (Vec::new(), Vec::new());
        self.waiting
            .retain(|peer| self.peers.get(peer).is_some_and(|link| !link.pending.is_empty()));
        for peer in &self.waiting {
            let Some(link) = self.peers.get_mut(peer) else { continue };
            if link.deadline(self.timing).is_some_and(|deadline| now >= deadline) {
                link.record_timeout(now, self.timing.pace);
                self.unresponsive.insert(*peer);
                failed.extend(link.take_pending(*peer));
            }
            let expired = link.retransmissions(self.timing).filter(|(_, at)| now >= *at);
            overdue.extend(expired.map(|(seq, _)| (*peer, seq)));
        }
        if overdue.is_empty() {
            return failed;
        }
        let relays: Vec<Actor> =
            self.peers().filter(|peer| !self.unresponsive.contains(peer)).collect();
        for (peer, seq) in overdue {
            if let Some(pending) =
                self.peers.get_mut(&peer).and_then(|link| link.pending.get_mut(&seq))
            {
                pending.retries += 1;
            }
            self.transmit(now, peer, seq, Path::Direct, Urgency::Immediate);
            if let Some(relay) = routes.pick_relay(peer, &relays) {
                self.transmit(now, peer, seq, Path::Relay(relay), Urgency::Immediate);
            }
        }
        failed
    }

    /// Returns when [`Links::poll`] or [`Links::take_output`] next has work to do.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let link_deadline = |link: &Link| {
            link.retransmissions(self.timing)
                .map(|(_, at)| at)
                .chain(link.deadline(self.timing))
                .min()
        };
        let waiting = self.waiting.iter().filter_map(|peer| self.peers.get(peer));
        waiting.filter_map(link_deadline).chain(self.outbox.next_deadline()).min()
    }

    /// Starts a new epoch after this node stalled. Requests that waited in its socket become stale.
    /// Returns this node's pending requests, which are outdated as well.
    pub(super) fn resume(&mut self, now: Instant, stall: Duration) -> Vec<SentRequest> {
        self.peers.values_mut().for_each(|link| link.discount_stall(stall));
        self.background.pause(now + PAUSE_AFTER_STALL);
        self.epoch += 1;
        self.outbox = MessageQueue::default();
        self.peers.iter_mut().flat_map(|(peer, link)| link.take_pending(*peer)).collect()
    }

    /// Removes the copies of `key` from the messages that are yet to be sent or retransmitted.
    pub(super) fn drop_usage(&mut self, (limit, key): LimitedKey) {
        let drop_key = |records: &mut UsageRecords| {
            records
                .rows
                .retain(|row| (records.limit.id, row.key) != (limit.0, key.0.to_be_bytes()));
        };
        for pending in self.peers.values_mut().flat_map(|link| link.pending.values_mut()) {
            if let Request::Store(records) = &mut pending.request {
                drop_key(records);
            }
        }
        for message in self.outbox.iter_mut() {
            if let Body::Request(Request::Store(records))
            | Body::Response(Response::Fetched(_, Some(records))) = &mut message.body
            {
                drop_key(records);
            }
        }
    }

    /// Makes the deferred messages due.
    pub(super) fn flush(&mut self) {
        self.outbox.flush();
    }

    /// Takes the messages to send, each with its next hop. The caller sets their `owners_digest`
    /// and `has_backlog`, and the fields after `body`.
    pub(super) fn take_output(
        &mut self,
        now: Instant,
        routes: &Routes,
    ) -> Vec<(Actor, UsageMessage)> {
        let mut output = Vec::new();
        for (to, path, mut message) in self.outbox.take_due(now) {
            let via = match path {
                Path::Preferred => routes.relay(to).filter(|relay| self.is_peer(*relay)),
                Path::Direct => None,
                Path::Relay(relay) => Some(relay),
            };
            if via.is_some() {
                message.relay = Some(Relay { from: self.local, to });
            }
            output.push((via.unwrap_or(to), message));
        }
        output
    }

    /// Marks the responding peer as responsive, and updates its route and round-trip time. Returns
    /// the response with its request, or `None` if the request is no longer pending. A request that
    /// the peer rejected as stale is sent again instead.
    fn receive_response(
        &mut self,
        now: Instant,
        from: Requester,
        response: Response,
        routes: &mut Routes,
    ) -> Option<Incoming> {
        let Requester { actor, seq, sent_at, via, .. } = from;
        let rtt = Duration::from_micros(self.timestamp(now).wrapping_sub(sent_at).into());
        let link = self.peers.get_mut(&actor)?;
        routes.record_response(
            now,
            actor,
            via,
            link.rtt.map_or(Duration::ZERO, |rtt| rtt.smoothed),
        );
        let had_timed_out = std::mem::take(&mut link.liveness) != Liveness::Responsive;
        link.last_response = Some(now);
        let is_stale = response == Response::Stale;
        let pending = if is_stale { None } else { link.pending.remove(&seq) };
        link.waiting_since = (!link.pending.is_empty()).then_some(now);
        // A response that arrives after the timeout counts too, or a distant peer would never get a
        // longer timeout.
        if pending.is_some() || (had_timed_out && !is_stale) {
            let estimate = link.rtt.insert(RoundTrip::after(link.rtt, rtt));
            let delay = rtt.saturating_sub(estimate.fastest);
            self.timing.queueing = Some(RoundTrip::after(self.timing.queueing, delay));
        }
        // Under overload, the peer would stall again, and this would repeat without a pause.
        let resends = is_stale && (self.timing.pace.is_full() || link.is_urgent());
        if had_timed_out {
            self.unresponsive.remove(&actor);
        }
        if resends {
            // The peer is back, and its new epoch is known.
            self.transmit(now, actor, seq, from.path(), Urgency::Immediate);
        }
        let PendingRequest { request, .. } = pending?;
        Some(Incoming::Response(SentRequest { to: actor, seq, request }, response))
    }

    /// Sends or resends the pending request `seq` to `to`.
    fn transmit(&mut self, now: Instant, to: Actor, seq: u32, path: Path, urgency: Urgency) {
        let Some(link) = self.peers.get_mut(&to) else { return };
        let Some(pending) = link.pending.get_mut(&seq) else { return };
        pending.last_sent = now;
        let body = Body::Request(pending.request.clone());
        let message = self.message(to, (seq, self.timestamp(now)), body);
        self.outbox.push(now, (to, path), message, urgency);
    }

    /// Adds the message header to `body`.
    fn message(&self, to: Actor, (seq, sent_at): (u32, u32), body: Body) -> UsageMessage {
        let link = self.peers.get(&to);
        UsageMessage {
            relay: None,
            seq,
            sent_at,
            epoch: self.epoch,
            peer_epoch: link.map_or(0, |link| link.epoch),
            owners_digest: 0,
            has_backlog: false,
            bypassed: link.is_some_and(|link| !link.is_responsive()),
            body,
            extension: Extension::default(),
            recent: Vec::new(),
            terms: Vec::new(),
            holdings: None,
            renewals: None,
        }
    }

    /// Returns the microseconds since startup, wrapping. Responses echo it to measure round trips.
    fn timestamp(&self, now: Instant) -> u32 {
        now.saturating_duration_since(self.started_at).as_micros() as u32
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId, time};

    use super::*;

    /// Returns the transmissions to a silent peer, and the milliseconds until it is unresponsive.
    fn attempts_until_timeout(pace: Pace, is_background: bool) -> (usize, u128) {
        let [local, peer] = [1, 2].map(|n| Actor { node: NodeId(n), boot: BootId::new(1) });
        let start = time::now();
        let mut links = Links::new(local, start);
        links.set_pace(pace);
        links.set_peers(&[peer].into());
        links.start_request(start, peer, Request::Status, Urgency::Immediate, is_background);
        let (mut now, mut attempts) = (start, 0);
        while links.is_responsive(peer) {
            attempts += links.take_output(now, &Routes::default()).len();
            now = links.next_deadline().expect("a request is pending");
            links.poll(now, &mut Routes::default());
        }
        assert_eq!(links.unresponsive_peers(), &[peer].into());
        (attempts, (now - start).as_millis())
    }

    #[test]
    fn large_cluster_retransmits_less_and_waits_longer_for_background_requests() {
        let small = attempts_until_timeout(Pace::FULL, false);
        assert_eq!(small, (13, 250));
        assert_eq!(attempts_until_timeout(Pace::FULL, true), small);
        let urgent = attempts_until_timeout(Pace::new(99, 1), false);
        assert!((5..=7).contains(&urgent.0) && urgent.1 == 250, "{urgent:?}");
        assert_eq!(attempts_until_timeout(Pace::new(99, 1), true), (4, 2750));
    }

    #[test]
    fn silent_peer_is_lost_after_a_time_that_excludes_local_stalls() {
        let [local, peer] = [1, 2].map(|n| Actor { node: NodeId(n), boot: BootId::new(1) });
        for stall in [Duration::ZERO, Duration::from_secs(5)] {
            let start = time::now();
            let mut links = Links::new(local, start);
            links.set_peers(&[peer].into());
            let time_out = |links: &mut Links, mut now: Instant| {
                links.send(now, peer, Request::Status);
                while links.poll(now, &mut Routes::default()).is_empty() {
                    links.take_output(now, &Routes::default());
                    now = links.next_deadline().expect("a request is pending");
                }
                now
            };
            let mut now = time_out(&mut links, start) + stall;
            links.resume(now, stall);
            while links.is_slow(peer) {
                now = time_out(&mut links, now);
            }
            assert_eq!(now - start, LOSS_TIMEOUT + stall);
            assert!(!links.is_responsive(peer));
        }
    }

    #[test]
    fn slow_response_extends_the_timeouts_of_other_peers_only_in_a_large_cluster() {
        let [local, slow, other] =
            [1, 2, 3].map(|n| Actor { node: NodeId(n), boot: BootId::new(1) });
        let large = Pace::new(99, 1);
        // The peer in the last case is distant, not overloaded.
        for (pace, round_trips_ms, expected_ms) in
            [(Pace::FULL, [1, 297], 250), (large, [1, 297], 296), (large, [297, 297], 250)]
        {
            let mut now = time::now();
            let mut links = Links::new(local, now);
            links.set_pace(pace);
            links.set_peers(&[slow, other].into());
            for ms in round_trips_ms {
                let seq = links.send(now, slow, Request::Status);
                let body = Body::Response(Response::Status { in_sync: true });
                let response = links.message(local, (seq, links.timestamp(now)), body);
                now += Duration::from_millis(ms);
                links.receive(now, slow, response, &mut Routes::default());
            }
            assert_eq!(links.timeout(other).as_millis(), expected_ms);
        }
    }

    #[test]
    fn hastened_request_is_retransmitted_like_an_ordinary_one() {
        let [local, peer] = [1, 2].map(|n| Actor { node: NodeId(n), boot: BootId::new(1) });
        let now = time::now();
        let mut links = Links::new(local, now);
        links.set_pace(Pace::new(99, 1));
        links.set_peers(&[peer].into());
        links.send_background(now, peer, Request::Status);
        links.take_output(now, &Routes::default());
        let is_soon = |links: &Links| links.next_deadline().unwrap() < now + INITIAL_TIMEOUT;
        assert!(!is_soon(&links));
        links.hasten(now, |_| true);
        assert!(is_soon(&links));
    }

    #[test]
    fn requests_and_pings_share_their_route() {
        let [local, peer, relay] =
            [1, 2, 3].map(|n| Actor { node: NodeId(n), boot: BootId::new(1) });
        let (now, mut routes) = (time::now(), Routes::default());
        let mut links = Links::new(local, now);
        links.set_peers(&[peer, relay].into());
        let next_hops = |links: &mut Links, routes: &Routes| {
            links.send(now, peer, Request::Status);
            Vec::from_iter(links.take_output(now, routes).into_iter().map(|(hop, _)| hop))
        };
        assert_eq!(next_hops(&mut links, &routes), [peer]);

        let body = Body::Response(Response::Status { in_sync: true });
        let mut response = links.message(local, (1, 0), body);
        response.relay = Some(Relay { from: peer, to: local });
        links.receive(now, relay, response, &mut routes);
        assert_eq!(routes.relay(peer), Some(relay));
        assert_eq!(next_hops(&mut links, &routes), [relay]);

        let ping_at = routes.next_deadline().expect("the direct link is tested");
        let pings = routes.take_pings(ping_at, [peer, relay].into_iter());
        assert!(pings.iter().any(|ping| ping.to == peer && ping.via.is_none()));
        routes.receive_ping(ping_at, peer, None, true);
        assert_eq!(next_hops(&mut links, &routes), [peer]);
    }
}
