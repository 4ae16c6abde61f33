//! Joining: how a node becomes a member.
//!
//! ```text
//!   B ── join ──▶ C              to a seed's address; C may be any member
//!   C ── challenge ──▶ address that B claims
//!   B ── join, nonce ──▶ C       so B is where it claims to be
//!   C ── feed, meta ──▶ B        C tells foca, which informs all members
//! ```
//!
//! If the claimed address belongs to another node, the challenge reaches that node, which logs an
//! error and rejects B. Otherwise two nodes at one address would keep declaring each other dead.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::tick::REFUSED_FOR;
use super::{GossipMachine, Output};
use crate::base::Actor;
use crate::base::id::stable_hash;
use crate::cluster::MOST_MEMBERS;
use crate::cluster::membership::identity::{Identity, max_generation};
use crate::cluster::membership::roster::MemberState;
use crate::cluster::transport::budget::Priority;
use crate::cluster::transport::public_ip::is_public;
use crate::cluster::wire::encoding::encode;
use crate::cluster::wire::records::{Challenge, Join, Record, Refused};
use crate::cluster::wire::{Kind, Reason};

/// A challenge stays valid for between one and two of these windows.
const NONCE_WINDOW: Duration = Duration::from_secs(10);
/// How long another node's claim on this node's address is reported.
const CLAIM_SHOWN: Duration = Duration::from_secs(600);
/// How long a rejected join with this node's address is reported. The rival retries at least once a
/// minute.
const REJECTED_CLAIM_SHOWN: Duration = Duration::from_secs(150);
/// Minimum interval between log messages about the same problem.
const LOG_EVERY: Duration = Duration::from_secs(10);

impl GossipMachine {
    /// Sends a join to `addresses`, skipping this node and live members.
    pub(super) fn request_join(&mut self, now: Instant, addresses: &[SocketAddr]) {
        if self.left {
            return;
        }
        let own = self.driver.identity().address;
        for &address in addresses {
            let known = self
                .roster
                .rows()
                .any(|row| row.state == MemberState::Alive && row.identity.address == address);
            if address == own || known || address.port() == 0 {
                continue;
            }
            if self.sessions.is_none() && !self.setup.public && is_public(address.ip()) {
                if self.may_log(now, "public seed", LOG_EVERY) {
                    tracing::error!(%address, "skipping a peer with a public address because gossip is plaintext; set \
                         `cluster.keys_file` to encrypt gossip, or set `cluster.insecure: true`");
                }
                continue;
            }
            self.joining = Some(now);
            self.send_join(now, None, address, 0);
        }
    }

    pub(super) fn send_join(
        &mut self,
        now: Instant,
        to: Option<Actor>,
        address: SocketAddr,
        nonce: u64,
    ) {
        let join = Join { identity: self.driver.identity(), nonce, meta: self.meta() };
        let payload = Record::Join(join).bytes();
        self.send_to(now, Kind::Join, to, address, &payload, Priority::Membership);
    }

    /// Handles a join: challenges the joiner, or admits it if its nonce is valid.
    pub(super) fn receive_join(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        join: Join,
    ) -> Result<(), Reason> {
        let joiner = join.identity;
        if joiner.actor != sender || !joiner.plausible() {
            return Err(Reason::Undecodable);
        }
        if self.left {
            return Ok(());
        }
        if self.sessions.is_none() && !self.setup.public && is_public(joiner.address.ip()) {
            return Err(Reason::PublicAddress);
        }
        let latest = self.latest(now);
        if joiner.generation > max_generation(latest) {
            self.refuse_future_generation(now, from, joiner, &join.meta.name);
            return Err(Reason::FutureGeneration);
        }
        self.check_ways(now, from, &join)?;
        if joiner.address == self.driver.identity().address {
            self.report_rival(now, joiner.actor, &join.meta.name, from);
            return Err(Reason::Duplicate);
        }
        let full = self.driver.membership().len() >= MOST_MEMBERS;
        if full && !self.driver.knows(joiner.address) {
            return Err(Reason::MembersFull);
        }
        if join.nonce == 0 {
            self.challenge(now, from, joiner, join.meta.name);
            return Ok(());
        }
        if !self.nonces(now, joiner).contains(&join.nonce) {
            return Err(Reason::BadNonce);
        }
        self.driver.admit(now, latest, joiner)?;
        self.roster_stale = true;
        self.answered = true;
        // Other members learn of the joiner by gossip, so gossip its name as well.
        self.driver.broadcast(&Record::Meta(join.meta).bytes());
        let own = Record::Meta(self.meta()).bytes();
        self.send(now, Kind::Meta, joiner, &own, Priority::Membership);
        Ok(())
    }

    fn challenge(&mut self, now: Instant, from: SocketAddr, joiner: Identity, name: String) {
        // The joiner must supersede other identities at this address, and its own identity if that
        // was declared dead.
        let wins = |member: &&foca::Member<Identity>| {
            let known = member.id();
            let dead = member.state() == foca::State::Down && known.actor == joiner.actor;
            known.address == joiner.address
                && (known.actor != joiner.actor || known.generation > joiner.generation || dead)
        };
        let rivals = self.driver.membership().filter(wins);
        let highest = rivals.map(|rival| rival.id().generation).max().unwrap_or(0);
        let nonce = self.nonces(now, joiner)[0];
        let to = joiner.actor;
        let claimed = joiner.address;
        let challenge = Challenge { to, claimed, asked_from: from, name, nonce, highest };
        let payload = Record::Challenge(challenge).bytes();
        self.send_to(now, Kind::Join, None, joiner.address, &payload, Priority::Membership);
    }

    /// Returns the nonces for the current and previous windows. They are derived rather than
    /// stored, so pending joins use no memory.
    fn nonces(&self, now: Instant, joiner: Identity) -> [u64; 2] {
        let window = now.saturating_duration_since(self.began).as_secs() / NONCE_WINDOW.as_secs();
        let mut claim = Vec::with_capacity(40);
        encode(&(joiner.actor, joiner.address), &mut claim);
        [window, window.wrapping_sub(1)].map(|window| {
            // 0 is reserved for "no nonce".
            stable_hash(self.secret ^ window, &claim).max(1)
        })
    }

    /// Handles a challenge meant for this node, or for another node that claims its address.
    pub(super) fn receive_challenge(
        &mut self,
        now: Instant,
        from: SocketAddr,
        sender: Actor,
        challenge: Challenge,
    ) {
        if self.left || self.distrusts(now, sender) {
            return;
        }
        let own = self.driver.identity();
        if challenge.to != own.actor {
            // A join sent from this same address came from a previous boot of this node.
            if challenge.asked_from != own.address && challenge.claimed == own.address {
                self.report_rival(now, challenge.to, &challenge.name, challenge.asked_from);
            }
            return;
        }
        let accepted = challenge.highest < max_generation(self.latest(now));
        if challenge.highest >= own.generation && accepted {
            // Do not use the clock, which may be set to a time that no peer accepts.
            let generation = challenge.highest + 1;
            self.driver.change_identity(now, Identity { generation, ..own });
        }
        self.send_join(now, Some(sender), from, challenge.nonce);
    }

    /// Logs that another node claims this node's address, and rejects it.
    fn report_rival(&mut self, now: Instant, rival: Actor, name: &str, from: SocketAddr) {
        self.claimed_until = self.claimed_until.max(Some(now + REJECTED_CLAIM_SHOWN));
        if self.may_log(now, "rival", LOG_EVERY) {
            tracing::error!(
                node = name, boot = %rival, %from, address = %self.setup.address,
                "another node advertises this node's address; give it a unique \
                 `cluster.advertise_addr`"
            );
        }
        if self.sessions.is_none() && !self.setup.public && is_public(from.ip()) {
            return;
        }
        let holder = self.setup.name.0.to_string();
        let refused = Record::Refused(Refused { to: rival, holder }).bytes();
        self.send_to(now, Kind::Join, Some(rival), from, &refused, Priority::Views);
    }

    /// Handles a rejection, which means that another node uses this node's address.
    pub(super) fn receive_refused(&mut self, now: Instant, refused: Refused) {
        if refused.to != self.setup.actor {
            return;
        }
        let fault = format!(
            "the address {} is in use by node `{}`; give this node a unique \
             `cluster.advertise_addr`",
            self.setup.address, refused.holder
        );
        self.set_fault(now, fault, REFUSED_FOR);
    }

    /// Records and logs why the cluster rejects this node. The error expires after `stands`.
    pub(super) fn set_fault(&mut self, now: Instant, fault: String, stands: Duration) {
        if self.may_log(now, "refused", LOG_EVERY) {
            tracing::error!("cannot join the cluster: {fault}");
        }
        self.fault = Some((now + stands, fault));
    }

    /// Whether another node recently claimed this node's address.
    pub(super) fn claimed_lately(&self) -> bool {
        self.claimed_until.is_some_and(|until| self.handled <= until)
    }

    /// Raises this node's generation if gossip names another actor at its address with a higher
    /// one, which would otherwise win everywhere. A previous boot whose clock was ahead causes this
    /// once; a running rival causes it repeatedly.
    pub(super) fn answer_claims(&mut self, now: Instant) {
        let Some((claimed, rival)) = self.driver.take_claim() else { return };
        let own = self.driver.identity();
        if claimed < own.generation || self.left {
            return;
        }
        self.claimed_until = Some(now + CLAIM_SHOWN);
        if self.may_log(now, "claim", LOG_EVERY) {
            tracing::error!(boot = %rival, address = %own.address, "another process claimed this node's address with a later generation; if this \
                 repeats, two nodes advertise the same address");
        }
        self.driver.change_identity(now, Identity { generation: claimed + 1, ..own });
        self.rejoin.contact_lost_now(now);
        self.outputs.push_back(Output::Members);
    }
}
