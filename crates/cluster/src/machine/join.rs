//! Joining: how a node becomes a member.
//!
//! ```text
//!   B ── join ──▶ C              to a seed's address; C may be any member
//!   C ── challenge ──▶ address that B claims
//!   B ── join, nonce ──▶ C       so B is where it claims to be
//!   C ── feed, meta ──▶ B        C passes B to foca, which informs all members
//! ```
//!
//! If the claimed address belongs to another node, the challenge reaches that node, which logs an
//! error and rejects B. Otherwise two nodes at one address would keep declaring each other dead.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_base::common::id::stable_hash;

use super::GossipMachine;
use super::tick::JOIN_ERROR_TTL;
use crate::MAX_MEMBERS;
use crate::membership::identity::{Identity, max_generation};
use crate::membership::roster::MemberState;
use crate::transport::budget::Priority;
use crate::wire::encoding::encode;
use crate::wire::records::{Challenge, Join, JoinRejection, Record, Zone};
use crate::wire::{Kind, Reason};

const LOG_TARGET: &str = "tidegate::cluster::machine::join";

/// A challenge stays valid for between one and two of these windows.
const NONCE_WINDOW: Duration = Duration::from_secs(10);
/// How long another node's claim on this node's address is reported.
const CLAIM_REPORT_DURATION: Duration = Duration::from_secs(600);
/// How long a rejected join with this node's address is reported. The other node retries at least
/// once a minute.
const REJECTED_CLAIM_REPORT_DURATION: Duration = Duration::from_secs(150);
/// Minimum interval between log messages about the same problem.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of this node's join, and the secret with which it admits other nodes.
pub(super) struct Joining {
    secret: u64,
    /// When this node last sent a join to an address whose boot it does not know.
    pub(super) last_join_at: Option<Instant>,
    /// Whether any valid datagram has arrived.
    pub(super) peer_reachable: bool,
    /// Whether a peer has ever responded.
    pub(super) peer_responded: bool,
    /// Why the cluster rejects this node, and when that error expires.
    pub(super) error: Option<(Instant, String)>,
    /// Until when another node's claim on this node's address is reported.
    address_claimed_until: Option<Instant>,
}

impl Joining {
    pub(super) fn new(secret: u64) -> Self {
        Joining {
            secret,
            last_join_at: None,
            peer_reachable: false,
            peer_responded: false,
            error: None,
            address_claimed_until: None,
        }
    }
}

impl GossipMachine {
    /// Sends a join to `addresses`, skipping this node and live members.
    pub(super) fn request_join(&mut self, now: Instant, addresses: &[SocketAddr]) {
        if self.has_left() {
            return;
        }
        let local_address = self.driver.identity().address;
        for &address in addresses {
            let is_alive_member = self
                .roster
                .rows()
                .any(|row| row.state == MemberState::Alive && row.identity.address == address);
            if address == local_address || is_alive_member || address.port() == 0 {
                continue;
            }
            if !self.datagrams.may_contact(address) {
                if self.should_log(now, "public seed", LOG_INTERVAL) {
                    tracing::error!(target: LOG_TARGET, %address, "skipping a peer with a public address because gossip is plaintext; set \
                         `cluster.keys_file` to encrypt gossip");
                }
                continue;
            }
            self.joining.last_join_at = Some(now);
            self.send_join(now, None, address, 0);
        }
    }

    /// Like [`GossipMachine::request_join`], for former members that all nodes have lost. The joins of a
    /// whole large cluster would keep a slow node from ever catching up.
    pub(super) fn request_rejoin(&mut self, now: Instant, addresses: &[SocketAddr]) {
        if !addresses.is_empty() && self.pace().volunteers(&mut self.rng) {
            self.request_join(now, addresses);
        }
    }

    /// Sends a join request to `address`. `to` is the process there, if known. `nonce` is the value
    /// from its challenge, or 0 in the first request.
    pub(super) fn send_join(
        &mut self,
        now: Instant,
        to: Option<Actor>,
        address: SocketAddr,
        nonce: u64,
    ) {
        let join = Join { identity: self.driver.identity(), nonce, meta: self.local_meta() };
        let payload = Record::Join(join).to_bytes_with_zone(Some(self.local_zone()));
        self.datagrams.send(now, Kind::Join, to, address, &payload, Priority::Membership);
    }

    /// Handles a join: challenges the joiner, or admits it if its nonce is valid.
    pub(super) fn receive_join(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        join: Join,
        zone: Option<Zone>,
    ) -> Result<(), Reason> {
        let joiner = join.identity;
        if joiner.actor != sender || !joiner.is_valid() {
            return Err(Reason::Undecodable);
        }
        if self.has_left() {
            return Ok(());
        }
        if !self.datagrams.may_contact(joiner.address) {
            return Err(Reason::PublicAddress);
        }
        let max_unix_ms = self.max_unix_ms(now);
        if joiner.generation > max_generation(max_unix_ms) {
            self.reject_future_generation(now, from, joiner, &join.meta.name);
            return Err(Reason::FutureGeneration);
        }
        self.check_join_reachability(now, from, &join)?;
        if joiner.address == self.driver.identity().address {
            self.reject_address_claim(now, joiner.actor, &join.meta.name, from);
            return Err(Reason::Duplicate);
        }
        let full = self.driver.membership().len() >= MAX_MEMBERS;
        if full && !self.driver.knows_address(joiner.address) {
            return Err(Reason::MembersFull);
        }
        // The first request has no nonce, so the joiner must still prove its address.
        if join.nonce == 0 {
            self.challenge_joiner(now, from, joiner, join.meta.name);
            return Ok(());
        }
        if !self.join_nonces(now, joiner).contains(&join.nonce) {
            return Err(Reason::BadNonce);
        }
        self.driver.admit(now, max_unix_ms, joiner)?;
        self.schedule.roster_stale = true;
        self.joining.peer_responded = true;
        // Other members learn of the joiner by gossip, so gossip its name as well.
        self.driver.broadcast(&Record::Meta(join.meta).to_bytes_with_zone(zone));
        let local_meta = self.encoded_metadata();
        self.send(now, Kind::Meta, joiner, &local_meta, Priority::Membership);
        Ok(())
    }

    /// Sends a nonce to the address that `joiner` advertises, so that it can prove that the address
    /// is its own. The challenge includes the generation that the joiner must exceed to take the
    /// address.
    fn challenge_joiner(&mut self, now: Instant, from: SocketAddr, joiner: Identity, name: String) {
        // The joiner must supersede other identities at this address, and its own identity if that
        // was declared dead.
        let is_conflicting = |member: &&foca::Member<Identity>| {
            let known = member.id();
            let dead = member.state() == foca::State::Down && known.actor == joiner.actor;
            known.address == joiner.address
                && (known.actor != joiner.actor || known.generation > joiner.generation || dead)
        };
        let conflicting = self.driver.membership().filter(is_conflicting);
        let highest_generation =
            conflicting.map(|member| member.id().generation).max().unwrap_or(0);
        let nonce = self.join_nonces(now, joiner)[0];
        let to = joiner.actor;
        let claimed = joiner.address;
        let challenge = Challenge {
            to,
            claimed_address: claimed,
            source_address: from,
            name,
            nonce,
            highest_generation,
        };
        let payload = Record::Challenge(challenge).to_bytes();
        self.datagrams.send(now, Kind::Join, None, joiner.address, &payload, Priority::Membership);
    }

    /// Returns the valid challenge nonces for `joiner`: one for the current time window and one for
    /// the previous window. They are derived rather than stored, so pending joins use no memory.
    fn join_nonces(&self, now: Instant, joiner: Identity) -> [u64; 2] {
        let window = now.saturating_duration_since(self.schedule.started_at).as_secs()
            / NONCE_WINDOW.as_secs();
        let mut claim = Vec::with_capacity(40);
        encode(&(joiner.actor, joiner.address), &mut claim);
        [window, window.wrapping_sub(1)].map(|window| {
            // 0 is reserved for "no nonce".
            stable_hash(self.joining.secret ^ window, &claim).max(1)
        })
    }

    /// Responds to a join challenge by resending the join with the nonce, first raising this node's
    /// generation above any that the peer knows for its address. A challenge meant for another node
    /// may show that the other node claims this node's address, and that node is then rejected.
    pub(super) fn receive_challenge(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        challenge: Challenge,
    ) {
        if self.has_left() || self.is_peer_ignored(now, sender) {
            return;
        }
        let local = self.driver.identity();
        if challenge.to != local.actor {
            // A join sent from this same address came from a previous boot of this node.
            if challenge.source_address != local.address
                && challenge.claimed_address == local.address
            {
                self.reject_address_claim(
                    now,
                    challenge.to,
                    &challenge.name,
                    challenge.source_address,
                );
            }
            return;
        }
        let accepted = challenge.highest_generation < max_generation(self.max_unix_ms(now));
        if challenge.highest_generation >= local.generation && accepted {
            // Do not use the clock, which may be set to a time that no peer accepts.
            let generation = challenge.highest_generation + 1;
            self.driver.change_identity(now, Identity { generation, ..local });
        }
        self.send_join(now, Some(sender), from, challenge.nonce);
    }

    /// Logs that another node claims this node's address, and rejects it.
    fn reject_address_claim(
        &mut self,
        now: Instant,
        claimant: Actor,
        name: &str,
        from: SocketAddr,
    ) {
        self.joining.address_claimed_until =
            self.joining.address_claimed_until.max(Some(now + REJECTED_CLAIM_REPORT_DURATION));
        if self.should_log(now, "rival", LOG_INTERVAL) {
            tracing::error!(
                target: LOG_TARGET,
                node = name, boot = %claimant, %from, address = %self.setup.address,
                "another node advertises this node's address; give it a unique \
                 `cluster.advertise_addr`"
            );
        }
        if !self.datagrams.may_contact(from) {
            return;
        }
        let holder = self.setup.name.0.to_string();
        let rejection = Record::JoinRejection(JoinRejection { to: claimant, holder }).to_bytes();
        self.datagrams.send(now, Kind::Join, Some(claimant), from, &rejection, Priority::Views);
    }

    /// Handles a rejection, which means that another node uses this node's address.
    pub(super) fn receive_join_rejection(&mut self, now: Instant, rejection: JoinRejection) {
        if rejection.to != self.setup.actor {
            return;
        }
        let error = format!(
            "the address {} is in use by node `{}`; give this node a unique \
             `cluster.advertise_addr`",
            self.setup.address, rejection.holder
        );
        self.set_join_error(now, error, JOIN_ERROR_TTL);
    }

    /// Records and logs why the cluster rejects this node. The error expires after `ttl`.
    pub(super) fn set_join_error(&mut self, now: Instant, error: String, ttl: Duration) {
        if self.should_log(now, "refused", LOG_INTERVAL) {
            tracing::error!(target: LOG_TARGET, "cannot join the cluster: {error}");
        }
        self.joining.error = Some((now + ttl, error));
    }

    /// Whether another node recently claimed this node's address.
    pub(super) fn has_recent_address_claim(&self) -> bool {
        self.joining.address_claimed_until.is_some_and(|until| self.schedule.last_input_at <= until)
    }

    /// Reclaims this node's address if gossip lists another process there with an equal or higher
    /// generation. The highest generation wins an address, so this node takes a higher one. An
    /// earlier run whose clock was ahead causes this once; a running node with the same address
    /// causes it repeatedly.
    pub(super) fn refute_address_claim(&mut self, now: Instant) {
        let Some((claimed_generation, claimant)) = self.driver.take_address_claim() else { return };
        let local = self.driver.identity();
        if claimed_generation < local.generation || self.has_left() {
            return;
        }
        self.joining.address_claimed_until = Some(now + CLAIM_REPORT_DURATION);
        if self.should_log(now, "claim", LOG_INTERVAL) {
            tracing::error!(target: LOG_TARGET, boot = %claimant, address = %local.address, "another process claimed this node's address with a later generation; if this \
                 repeats, two nodes advertise the same address");
        }
        self.driver.change_identity(now, Identity { generation: claimed_generation + 1, ..local });
        self.rejoin.contact_lost_now(now);
        self.report_members_changed();
    }
}
