//! Secrets of session tickets between nodes. A new one is sent to every peer at once and three
//! times more; digests of all secrets are compared with some peer now and then, with a new peer at
//! once, and in push/pull. Over sealed gossip only: without keys nothing is sent and nothing is
//! accepted.

use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::GossipMachine;
use crate::cluster::membership::identity::Identity;
use crate::cluster::tickets::{self, MakerRank, MergeResult, Rotation};
use crate::cluster::transport::budget::Priority;
use crate::cluster::wire::records::{Record, TicketRow, TicketsDigest};
use crate::cluster::wire::{Kind, Reason, pack};
use crate::net::tls::{TicketSecret, TicketSet};

/// How often a new secret is sent, 100 ms apart: 5 % loss each leaves six in a million.
const TIMES: u32 = 4;
/// Between two comparisons.
const CALM: Duration = Duration::from_secs(30);
/// Between two comparisons for a while after a change, or after a peer had other sums.
const EAGER: Duration = Duration::from_millis(500);
/// How long that is.
const EAGERNESS: Duration = Duration::from_secs(3);
/// Between two times that all secrets are sent.
const BETWEEN: Duration = Duration::from_millis(50);

/// The secrets, and the schedule of sending and comparing them.
#[derive(Debug)]
pub(super) struct Tickets {
    rotation: Rotation,
    /// Own new secrets, and how often they are still to be sent.
    unsent: Vec<(TicketSecret, u32)>,
    next_digest: Instant,
    eager_until: Instant,
    sent: Option<Instant>,
}

impl Tickets {
    pub(super) fn new(now: Instant, rotation: Rotation) -> Self {
        Tickets { rotation, unsent: Vec::new(), next_digest: now, eager_until: now, sent: None }
    }

    /// The clock was set: epochs are counted anew, with what is `left` in use.
    pub(super) fn set_clock(&mut self, unix_ms: u64, span: Duration, left: &TicketSet) {
        self.rotation = Rotation::new(unix_ms, span, left);
    }

    fn hurry(&mut self, now: Instant) {
        self.eager_until = now + EAGERNESS;
        self.next_digest = self.next_digest.min(now + EAGER);
    }
}

impl GossipMachine {
    /// Makes a secret that is due, publishes those in use, sends and compares them.
    pub(super) fn run_tickets(&mut self, now: Instant) {
        self.rotate(now);
        if self.sessions.is_none() || self.left {
            return;
        }
        self.send_new_secrets(now);
        if now >= self.tickets.next_digest {
            let eager = now < self.tickets.eager_until;
            let calm = CALM.mul_f64(self.rng.random_range(0.9..1.1));
            self.tickets.next_digest = now + if eager { EAGER } else { calm };
            let peers = self.trusted();
            if let Some(peer) = peers.choose(&mut self.rng) {
                self.send_tickets_digest(now, *peer, false);
            }
        }
    }

    fn rotate(&mut self, now: Instant) {
        let unix_ms = self.unix_ms(now);
        let shared = self.sessions.is_some();
        // Whether there are peers, or may be soon.
        let has_peers = shared && (self.setup.seeds || self.driver.active() > 0);
        let own = self.setup.actor.node;
        let peers: Vec<_> = self.trusted().iter().map(|peer| peer.actor.node).collect();
        let rank = |epoch| match has_peers {
            true => MakerRank::Behind(tickets::rank(epoch, own, peers.iter().copied())),
            false => MakerRank::Alone,
        };
        let due = self.tickets.rotation.advance(unix_ms, rank).filter(|_| !self.left);
        if let Some(secret) = due.and_then(|epoch| tickets::generate(&self.deps.random, epoch)) {
            tracing::debug!(?secret, "generated a session ticket secret");
            self.tickets.rotation.merge(unix_ms, secret.clone());
            self.tickets.rotation.advance(unix_ms, |_| MakerRank::Behind(u32::MAX));
            self.tickets.unsent.push((secret, TIMES));
            self.tickets.hurry(now);
        }
        self.deps.tickets.publish(self.tickets.rotation.set(shared));
    }

    fn send_new_secrets(&mut self, now: Instant) {
        if self.tickets.unsent.is_empty() {
            return;
        }
        let payloads = pack(self.tickets.unsent.iter().map(|(secret, _)| row(secret)));
        self.tickets.unsent.retain_mut(|(_, left)| {
            *left -= 1;
            *left > 0
        });
        for peer in self.trusted() {
            self.send_secrets(now, peer, &payloads);
        }
    }

    /// Peers that gossip is sealed for. While plaintext is sent as well, only those that have shown
    /// that they hold a key.
    fn trusted(&self) -> Vec<Identity> {
        let Some(sessions) = &self.sessions else { return Vec::new() };
        let mut peers = self.peers();
        peers.retain(|peer| !self.plaintext || sessions.knows(peer.actor));
        peers
    }

    fn send_secrets(&mut self, now: Instant, peer: Identity, payloads: &[Vec<u8>]) {
        for payload in payloads {
            self.send(now, Kind::Tickets, peer, payload, Priority::Views);
        }
    }

    /// Sends `peer` a digest of all secrets.
    pub(super) fn send_tickets_digest(&mut self, now: Instant, peer: Identity, answer: bool) {
        let trusted = self
            .sessions
            .as_ref()
            .is_some_and(|sessions| !self.plaintext || sessions.knows(peer.actor));
        if trusted {
            let digest = Record::TicketsDigest(self.tickets_digest(now, answer)).bytes();
            self.send(now, Kind::Tickets, peer, &digest, Priority::Views);
        }
    }

    pub(super) fn tickets_digest(&self, now: Instant, answer: bool) -> TicketsDigest {
        let rotation = &self.tickets.rotation;
        let epoch = rotation.epoch(self.unix_ms(now));
        let sums = [epoch.saturating_sub(1), epoch, epoch + 1].map(|of| rotation.digest(of));
        TicketsDigest { epoch, sums, answer }
    }

    /// Handles a peer's digest, which came under seal.
    pub(super) fn receive_tickets_digest(
        &mut self,
        now: Instant,
        peer: Identity,
        digest: TicketsDigest,
    ) {
        let Some(rows) = self.differing_tickets(now, &digest) else { return };
        self.tickets.hurry(now);
        let sent = self.tickets.sent;
        if self.left || sent.is_some_and(|at| now.saturating_duration_since(at) < BETWEEN) {
            return;
        }
        self.tickets.sent = Some(now);
        self.send_secrets(now, peer, &pack(rows));
        if !digest.answer {
            self.send_tickets_digest(now, peer, true);
        }
    }

    /// All secrets of the epochs in which a peer has other ones; `None` when there is no such
    /// epoch. Clocks differ: an epoch that only one of both nodes is near enough to is not
    /// compared.
    pub(super) fn differing_tickets(
        &self,
        now: Instant,
        theirs: &TicketsDigest,
    ) -> Option<Vec<Vec<u8>>> {
        let rotation = &self.tickets.rotation;
        let epochs = Rotation::window(rotation.epoch(self.unix_ms(now)));
        let other =
            |epoch: &u64| theirs.sum(*epoch).is_some_and(|sum| sum != rotation.digest(*epoch));
        let differing: Vec<u64> = epochs.filter(other).collect();
        let rows = differing.iter().flat_map(|epoch| rotation.of(*epoch)).map(row).collect();
        (!differing.is_empty()).then_some(rows)
    }

    /// Merges a peer's secret, which came under seal.
    pub(super) fn receive_ticket(&mut self, now: Instant, row: &TicketRow) -> Result<(), Reason> {
        let unix_ms = self.unix_ms(now);
        match self.tickets.rotation.merge(unix_ms, row.into()) {
            MergeResult::New => {
                self.tickets.hurry(now);
                // It opens tickets from now on.
                self.deps.tickets.publish(self.tickets.rotation.set(true));
            }
            MergeResult::Nothing => {}
            MergeResult::TooEarly => return Err(Reason::FutureGeneration),
        }
        Ok(())
    }
}

fn row(secret: &TicketSecret) -> Vec<u8> {
    Record::Ticket(secret.into()).bytes()
}
