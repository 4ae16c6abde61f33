//! Finds a working [`Route`] for the permit and bandwidth messages to each peer.
//!
//! These messages have their own retransmissions, and a grant does not show which report caused it.
//! The routes are therefore tested with pings, which start when a response is overdue and stop at
//! the first direct reply. The routes of rate limits cannot be reused, because nodes before 0.6.0
//! relay only rate limit messages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use crate::route::{DIRECT_RETRY_INTERVAL, MIN_RETRANSMIT, RelayRotation, Route};

/// A link is reported as broken once its peer has responded only through other nodes for this long.
const BROKEN_AFTER: Duration = Duration::from_secs(2);

/// The routes to all peers, and the pings that test them.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    peers: BTreeMap<Actor, Path>,
    /// Stands in for the round-trip time of a peer that has not been measured yet.
    last_rtt: Duration,
    /// No ping is due before this time.
    next_deadline: Option<Instant>,
    /// Extra time between pings, because late responses are normal while the cluster lags.
    lag_allowance: Duration,
    outbox: BTreeSet<Ping>,
}

/// A ping or its reply, which must take a particular route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ping {
    pub(crate) to: Actor,
    pub(crate) via: Option<Actor>,
    pub(crate) is_reply: bool,
}

#[derive(Debug, Default)]
struct Path {
    route: Route,
    relays: RelayRotation,
    rtt: Option<Duration>,
    next_ping: Option<Instant>,
    /// Since when the pings have had no direct reply.
    failing_since: Option<Instant>,
    is_broken: bool,
}

impl Paths {
    /// The node through which `peer` is reached, if the direct link does not work.
    pub(crate) fn relay(&self, peer: Actor) -> Option<Actor> {
        self.peers.get(&peer)?.route.relay()
    }

    /// Returns the peers that respond only through other nodes.
    pub(crate) fn broken(&self) -> impl Iterator<Item = Actor> {
        self.peers.iter().filter(|(_, path)| path.is_broken).map(|(peer, _)| *peer)
    }

    pub(crate) fn rtt(&self, peer: Actor) -> Duration {
        self.peers.get(&peer).and_then(|path| path.rtt).unwrap_or(self.last_rtt)
    }

    pub(crate) fn set_rtt(&mut self, peer: Actor, rtt: Duration) {
        self.peers.entry(peer).or_default().rtt = Some(rtt);
        self.last_rtt = rtt;
    }

    pub(crate) fn set_slowdown(&mut self, slowdown: u32) {
        self.lag_allowance = DIRECT_RETRY_INTERVAL * (slowdown - 1);
    }

    /// Tests the routes to `peer` unless it sends a message in time.
    pub(crate) fn expect_response(&mut self, now: Instant, peer: Actor) {
        self.schedule_ping(peer, now + MIN_RETRANSMIT.max(2 * self.rtt(peer)) + self.lag_allowance);
    }

    /// Records a permit or bandwidth datagram that came directly from `peer`. It does not end a
    /// test that has started, because the link may work in only one direction.
    pub(crate) fn record_direct_message(&mut self, peer: Actor) {
        if let Some(path) = self.peers.get_mut(&peer)
            && path.failing_since.is_none()
        {
            path.next_ping = None;
        }
    }

    /// Records that a message from `peer` came through another node, which calls the direct link
    /// into question.
    pub(crate) fn record_indirect_message(&mut self, now: Instant, peer: Actor) {
        let rtt = self.rtt(peer);
        let path = self.peers.entry(peer).or_default();
        if let Some(since) = path.failing_since {
            path.is_broken = now >= since + BROKEN_AFTER;
        } else if !path.route.is_direct_working(now, rtt) {
            path.failing_since = Some(now);
            self.schedule_ping(peer, now);
        }
    }

    /// Handles a ping or a reply that arrived directly or through the relay `via`.
    pub(crate) fn receive_ping(
        &mut self,
        now: Instant,
        from: Actor,
        via: Option<Actor>,
        is_reply: bool,
    ) {
        if !is_reply {
            self.outbox.insert(Ping { to: from, via, is_reply: true });
            return;
        }
        let rtt = self.rtt(from);
        let path = self.peers.entry(from).or_default();
        path.route.record_response(now, via, rtt);
        if via.is_none() {
            path.next_ping = None;
            path.failing_since = None;
            path.is_broken = false;
        }
    }

    /// Returns when [`Paths::take_pings`] must be called next.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Takes the pings and replies that are due. Any of `peers` may serve as a relay.
    pub(crate) fn take_pings(
        &mut self,
        now: Instant,
        peers: impl Iterator<Item = Actor>,
    ) -> BTreeSet<Ping> {
        if self.next_deadline.is_some_and(|at| now >= at) {
            self.queue_due_pings(now, peers);
            self.next_deadline = self.peers.values().filter_map(|path| path.next_ping).min();
        }
        std::mem::take(&mut self.outbox)
    }

    /// Forgets the peers and relays that are no longer running.
    pub(crate) fn retain(&mut self, is_running: impl Fn(Actor) -> bool) {
        self.peers.retain(|peer, path| {
            path.route.retain_relay(&is_running);
            is_running(*peer)
        });
    }

    fn schedule_ping(&mut self, peer: Actor, at: Instant) {
        let path = self.peers.entry(peer).or_default();
        for deadline in [&mut path.next_ping, &mut self.next_deadline] {
            *deadline = Some(deadline.map_or(at, |scheduled| scheduled.min(at)));
        }
    }

    fn queue_due_pings(&mut self, now: Instant, peers: impl Iterator<Item = Actor>) {
        let is_usable =
            |peer: &Actor| self.peers.get(peer).is_none_or(|path| path.failing_since.is_none());
        let relays: Vec<Actor> = peers.filter(is_usable).collect();
        for (&to, path) in &mut self.peers {
            if path.next_ping.is_none_or(|at| now < at) {
                continue;
            }
            path.next_ping = Some(now + DIRECT_RETRY_INTERVAL + self.lag_allowance);
            path.failing_since.get_or_insert(now);
            self.outbox.insert(Ping { to, via: None, is_reply: false });
            let candidates = relays.iter().copied().filter(|relay| *relay != to);
            if let Some(relay) = path.relays.pick(path.route.relay(), candidates) {
                self.outbox.insert(Ping { to, via: Some(relay), is_reply: false });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId, time};

    use super::*;

    #[test]
    fn silent_peer_is_pinged_less_often_while_the_cluster_lags() {
        for (slowdown, expected) in [(1, 40), (8, 5)] {
            let (start, mut paths) = (time::now(), Paths::default());
            paths.set_slowdown(slowdown);
            paths.expect_response(start, Actor { node: NodeId(1), boot: BootId::new(1) });
            let times = (0..4000).map(|ms| start + Duration::from_millis(ms));
            let pings: usize = times.map(|now| paths.take_pings(now, [].into_iter()).len()).sum();
            assert_eq!(pings, expected);
        }
    }
}
