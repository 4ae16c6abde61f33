//! Distributes session ticket secrets.
//!
//! A new secret is sent to every peer four times. Nodes also compare digests periodically, when a
//! peer joins, and during push/pull. Secrets are only sent and accepted over encrypted gossip.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_net::tls::{TicketKeys, TicketSecret};

use super::rotation::{GeneratorRank, MergeResult, RandomSource, Rotation, generate, rank};
use crate::io::{MachineDeps, Setup};
use crate::membership::identity::Identity;
use crate::protocol::anti_entropy::{AntiEntropy, Timing};
use crate::protocol::{Context, MemberEvent, Protocol, Received};
use crate::wire::records::{Record, TicketRow, TicketsDigest};
use crate::wire::{Kind, Reason, pack};

/// Log target. It differs from the module path because `log.level` filters may name it.
const LOG_TARGET: &str = "tidegate::cluster::machine::tickets";

/// How many times a new secret is sent, 100 ms apart. At 5% loss, six in a million are missed.
const TRANSMISSIONS: u32 = 4;

const TIMING: Timing = Timing {
    interval: Duration::from_secs(30),
    jitter: 0.1,
    fast_interval: Duration::from_millis(500),
    fast_period: Duration::from_secs(3),
    repair_interval: Duration::from_millis(50),
};

pub(crate) struct TicketProtocol {
    published: Arc<TicketKeys>,
    random: RandomSource,
    epoch_length: Duration,
    has_seeds: bool,
    rotation: Rotation,
    /// Secrets that this node generated, with their remaining transmissions.
    unsent: Vec<(TicketSecret, u32)>,
    anti_entropy: AntiEntropy,
}

impl Protocol for TicketProtocol {
    fn new(setup: &Setup, deps: &MachineDeps, now: Instant) -> Self {
        TicketProtocol {
            published: Arc::clone(&deps.tickets),
            random: Arc::clone(&deps.random),
            epoch_length: setup.ticket_lifetime,
            has_seeds: setup.has_seeds,
            rotation: Rotation::new(setup.unix_ms, setup.ticket_lifetime, &deps.tickets.current()),
            unsent: Vec::new(),
            anti_entropy: AntiEntropy::new(TIMING, now),
        }
    }

    fn receive(&mut self, cx: &mut Context<'_>, from: Identity, record: &Record) -> Received {
        match record {
            Record::TicketsDigest(digest) => {
                self.receive_digest(cx, from, digest);
                Received::Handled
            }
            Record::Ticket(row) => self.merge(cx, row).into(),
            _ => Received::Unrecognized,
        }
    }

    fn on_member_event(&mut self, cx: &mut Context<'_>, event: MemberEvent<'_>) {
        if let MemberEvent::Alive(peer) = event
            && cx.pace.volunteers(cx.rng)
        {
            self.send_digest(cx, peer, false);
        }
    }

    /// Rotates the session ticket secrets, sends new ones to the peers that use encrypted gossip,
    /// and sends the periodic digest.
    fn maintain(&mut self, cx: &mut Context<'_>) {
        self.rotate(cx);
        if cx.sessions.is_none() || cx.local.has_left {
            return;
        }
        for payload in pack(self.unsent.iter().map(|(secret, _)| encode(secret))) {
            cx.outbox.send(Kind::Tickets, &encrypted_peers(cx), payload);
        }
        self.unsent.retain_mut(|(_, remaining)| {
            *remaining -= 1;
            *remaining > 0
        });
        if !self.anti_entropy.is_due(cx.now) {
            return;
        }
        let peers = encrypted_peers(cx);
        if let Some(peer) = self.anti_entropy.next_peer(cx.now, cx.rng, || peers) {
            self.send_digest(cx, peer, false);
        }
    }

    fn state_digest(&self, cx: &Context<'_>) -> Option<Record> {
        Some(self.digest(cx, true))
    }

    fn state_diff(&self, cx: &Context<'_>, digests: &[Record]) -> Vec<Vec<u8>> {
        let diff = digests.iter().find_map(|record| match record {
            Record::TicketsDigest(digest) => self.diff(cx, digest),
            _ => None,
        });
        diff.unwrap_or_default()
    }

    fn merge_state(&mut self, cx: &mut Context<'_>, from: Identity, records: &[Record]) {
        for record in records {
            if let Received::Rejected(reason) = self.receive(cx, from, record) {
                cx.outbox.traffic.record_dropped(reason);
            }
        }
    }
}

impl TicketProtocol {
    /// Restarts the rotation after the system clock was changed, keeping the secrets in use.
    pub(crate) fn set_clock(&mut self, unix_ms: u64) {
        self.rotation = Rotation::new(unix_ms, self.epoch_length, &self.published.current());
    }

    /// Generates a secret if it is this node's turn, and publishes the secrets in use.
    fn rotate(&mut self, cx: &Context<'_>) {
        let shared = cx.sessions.is_some();
        let expects_peers =
            shared && (self.has_seeds || cx.members.rows().any(|row| row.state.is_active()));
        let local_rank = |epoch| {
            if !expects_peers {
                return GeneratorRank::Alone;
            }
            let peers = encrypted_peers(cx);
            let peers = peers.iter().map(|peer| peer.actor.node);
            GeneratorRank::Behind(rank(epoch, cx.local.actor.node, peers))
        };
        let epoch_to_generate = self.rotation.advance(cx.unix_ms, local_rank);
        if let Some(epoch) = epoch_to_generate
            && !cx.local.has_left
            && let Some(secret) = generate(&self.random, epoch)
        {
            tracing::debug!(target: LOG_TARGET, ?secret, "generated a session ticket secret");
            self.rotation.merge(cx.unix_ms, secret.clone());
            // Advance again only to reselect the encryption secret. The rank does not matter,
            // because the result is ignored.
            self.rotation.advance(cx.unix_ms, |_| GeneratorRank::Behind(u32::MAX));
            self.unsent.push((secret, TRANSMISSIONS));
            self.anti_entropy.speed_up(cx.now);
        }
        self.published.publish(self.rotation.ticket_set(shared));
    }

    /// Builds a digest of the ticket secrets of the previous, current and next rotation period
    /// (epoch).
    fn digest(&self, cx: &Context<'_>, is_reply: bool) -> Record {
        let epoch = self.rotation.epoch(cx.unix_ms);
        let sums = [epoch.saturating_sub(1), epoch, epoch + 1]
            .map(|sum_epoch| self.rotation.digest(sum_epoch));
        Record::TicketsDigest(TicketsDigest { epoch, sums, is_reply })
    }

    fn send_digest(&self, cx: &mut Context<'_>, peer: Identity, is_reply: bool) {
        if cx.encrypts_to(peer.actor) {
            let digest = self.digest(cx, is_reply).to_bytes();
            cx.outbox.send(Kind::Tickets, &[peer], digest);
        }
    }

    /// If a peer's digest differs, sends it this node's ticket secrets for the differing epochs.
    /// Also replies with the local digest, so that the peer can do the same.
    fn receive_digest(&mut self, cx: &mut Context<'_>, peer: Identity, digest: &TicketsDigest) {
        let Some(secrets) = self.diff(cx, digest) else { return };
        self.anti_entropy.speed_up(cx.now);
        if cx.local.has_left || !self.anti_entropy.admit_repair(cx.now) {
            return;
        }
        for payload in pack(secrets) {
            cx.outbox.send(Kind::Tickets, &[peer], payload);
        }
        if !digest.is_reply {
            self.send_digest(cx, peer, true);
        }
    }

    /// Returns this node's encoded ticket secrets for every epoch whose digest differs from the
    /// peer's, or `None` if all match. Because clocks differ, only epochs that both nodes keep are
    /// compared.
    fn diff(&self, cx: &Context<'_>, remote: &TicketsDigest) -> Option<Vec<Vec<u8>>> {
        let rotation = &self.rotation;
        let differs =
            |epoch: &u64| remote.sum(*epoch).is_some_and(|sum| sum != rotation.digest(*epoch));
        let epochs: Vec<u64> =
            Rotation::retained_epochs(rotation.epoch(cx.unix_ms)).filter(differs).collect();
        if epochs.is_empty() {
            return None;
        }
        let secrets = epochs.iter().flat_map(|epoch| rotation.secrets_of(*epoch));
        Some(secrets.map(encode).collect())
    }

    /// Stores and publishes a ticket secret from a peer. A secret too far in the future is
    /// rejected.
    fn merge(&mut self, cx: &Context<'_>, row: &TicketRow) -> Result<(), Reason> {
        match self.rotation.merge(cx.unix_ms, row.into()) {
            MergeResult::New => {
                self.anti_entropy.speed_up(cx.now);
                // Publish immediately, so that tickets encrypted with it can be decrypted.
                self.published.publish(self.rotation.ticket_set(true));
            }
            MergeResult::Ignored => {}
            MergeResult::TooEarly => return Err(Reason::FutureGeneration),
        }
        Ok(())
    }
}

fn encode(secret: &TicketSecret) -> Vec<u8> {
    Record::Ticket(secret.into()).to_bytes()
}

/// The active peers that may receive secrets.
fn encrypted_peers(cx: &Context<'_>) -> Vec<Identity> {
    let mut peers = cx.peers();
    peers.retain(|peer| cx.encrypts_to(peer.actor));
    peers
}
