//! Anti-entropy for membership, which repairs updates that gossip missed. A node periodically sends
//! one peer a digest of its view. If the views differ, both send theirs in full. The same
//! datagram carries the digests of the node's services.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_base::common::id::stable_hash;

use super::GossipMachine;
use crate::membership::identity::Identity;
use crate::protocol::anti_entropy::Timing;
use crate::transport::budget::Priority;
use crate::wire::records::{Record, ServiceDigestRows, ViewDigest, ViewPart};
use crate::wire::{Kind, MAX_PAYLOAD};

pub(super) const TIMING: Timing = Timing {
    interval: Duration::from_secs(2),
    jitter: 0.0,
    fast_interval: Duration::from_millis(300),
    fast_period: Duration::from_secs(1),
    repair_interval: Duration::from_millis(50),
};

/// Maximum encoded size of a member: IDs, IPv6 address, generation, incarnation and state.
const MAX_MEMBER_SIZE: usize = 52;

/// Hashes a process's identity together with `number`. Digests add up these hashes, so that
/// they do not depend on the order of the members.
pub(super) fn digest_term(actor: Actor, number: u64) -> u64 {
    let salt = actor.node.0 ^ actor.boot.bits().rotate_left(32);
    stable_hash(salt, &number.to_be_bytes())
}

impl GossipMachine {
    /// Sends a digest of the local view to a random peer, if one is due.
    pub(super) fn send_view_digest(&mut self, now: Instant) {
        if self.has_left() {
            return;
        }
        let peers = || self.roster.active_peers();
        if let Some(peer) = self.member_sync.next_peer(now, &mut self.rng, peers) {
            let mut payload = Record::ViewDigest(self.view_digest(false)).to_bytes();
            let rows = self.deps.service_digests.rows();
            if !rows.is_empty() {
                Record::ServiceDigests(ServiceDigestRows { rows, is_reply: false })
                    .encode_into(&mut payload);
            }
            self.send(now, Kind::View, peer, &payload, Priority::Views);
        }
    }

    /// Compares the service digests among the `records` of a datagram with the local ones. A periodic
    /// digest of the members that comes without them stands for an empty list.
    pub(super) fn compare_services(&mut self, now: Instant, peer: Identity, records: &[Record]) {
        let (rows, is_reply) = match records {
            [Record::ViewDigest(_), Record::ServiceDigests(remote), ..]
            | [Record::ServiceDigests(remote), ..] => (&remote.rows[..], remote.is_reply),
            [Record::ViewDigest(view), ..] if !view.is_reply => (&[][..], false),
            _ => return,
        };
        let differs = self.deps.service_digests.compare(peer.actor.node, rows);
        // The peer may be the one that is behind.
        if differs && !is_reply && !rows.is_empty() && !self.has_left() {
            let rows = self.deps.service_digests.rows();
            let reply = Record::ServiceDigests(ServiceDigestRows { rows, is_reply: true });
            self.send(now, Kind::View, peer, &reply.to_bytes(), Priority::Views);
        }
    }

    /// Notifies members that this node suspects them of having failed, so that they can refute it.
    pub(super) fn notify_suspects(&mut self, now: Instant) {
        for suspect in self.driver.take_suspects() {
            let to = *suspect.id();
            let part = Record::ViewPart(ViewPart { members: vec![suspect] }).to_bytes();
            self.send(now, Kind::View, to, &part, Priority::Membership);
        }
    }

    /// Returns the count and an order-independent hash of the active members, including this node.
    /// `is_reply` tells the recipient not to respond with another digest.
    pub(super) fn view_digest(&self, is_reply: bool) -> ViewDigest {
        let view = self.driver.view();
        let hash = view.iter().fold(0, |hash: u64, member| {
            let Identity { actor, generation, .. } = member.id();
            hash.wrapping_add(digest_term(*actor, *generation))
        });
        ViewDigest { count: view.len() as u32, hash, is_reply }
    }

    /// Returns the list of active members as encoded records, each small enough for one datagram.
    pub(super) fn view_parts(&self) -> Vec<Vec<u8>> {
        let view = self.driver.view();
        let part =
            |members: &[_]| Record::ViewPart(ViewPart { members: members.to_vec() }).to_bytes();
        view.chunks((MAX_PAYLOAD - 8) / MAX_MEMBER_SIZE).map(part).collect()
    }

    /// Compares a peer's digest of the member list with the local one. If they differ, sends the
    /// peer the local list and, unless `digest` is a reply, the local digest so that the peer sends
    /// its own.
    pub(super) fn receive_view_digest(&mut self, now: Instant, peer: Identity, digest: ViewDigest) {
        let local_digest = self.view_digest(true);
        if (local_digest.count, local_digest.hash) == (digest.count, digest.hash) || self.has_left()
        {
            return;
        }
        // In a cluster that lags, the views differ because gossip is still on its way.
        if self.pace().slowdown() == 1 {
            self.member_sync.speed_up(now);
        }
        if !self.member_sync.admit_repair(now) {
            return;
        }
        for part in self.view_parts() {
            self.send(now, Kind::View, peer, &part, Priority::Views);
        }
        if !digest.is_reply {
            let reply = Record::ViewDigest(local_digest).to_bytes();
            self.send(now, Kind::View, peer, &reply, Priority::Views);
        }
    }

    /// Merges the members that a peer sees.
    pub(super) fn receive_view(&mut self, now: Instant, peer: Identity, part: ViewPart) {
        let local_address = self.driver.identity().address;
        let suspects_local = |member: &foca::Member<Identity>| {
            member.id().address == local_address && member.state() == foca::State::Suspect
        };
        let is_suspected = part.members.iter().any(suspects_local);
        let max_unix_ms = self.max_unix_ms_for_peer(now, peer);
        self.driver.merge_members(now, max_unix_ms, part.members);
        // Gossip carries the refutation to only some members, so send it directly to the peer that
        // suspects this node.
        if is_suspected && !self.has_left() {
            self.driver.announce_to(now, peer);
        }
    }
}
