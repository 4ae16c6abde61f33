//! The wall clock, which may be wrong when a node starts and be set right later.
//!
//! A generation is the time of a start, and no node accepts one from more than a day ahead. So a
//! node whose clock is days ahead is not admitted, and one whose clock is days behind accepts no
//! peer that started lately. Both sides log it, and once the clock is set, the node joins by the
//! right time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::tick::REFUSED_FOR;
use super::{GossipMachine, Output};
use crate::base::{Actor, time};
use crate::cluster::membership::driver::Driver;
use crate::cluster::membership::identity::{Identity, max_generation};
use crate::cluster::transport::budget::Priority;
use crate::cluster::wire::Kind;
use crate::cluster::wire::records::{OtherTime, Record};

/// A clock that is off by less was adjusted, not set.
const STEP_MS: u64 = 60_000;
/// Least time between two log lines about one problem.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// How long this node ignores challenges of a node whose generation it does not accept. That node
/// would admit it, get no reply, and declare it dead, over and over.
const PAUSE: Duration = Duration::from_secs(300);
/// Most nodes that are remembered for that.
const MOST: usize = 256;

/// Milliseconds since 1970, carried on by the monotonic clock from when they were last read.
#[derive(Debug)]
pub(super) struct Clock {
    began: Instant,
    /// The time at `began`, by the clock as it is now.
    offset_ms: u64,
    /// The greatest offset there was: an accepted generation stays so when the clock is set back.
    greatest_ms: u64,
    /// Whether it was set, so that this node's generation may be one that no peer accepts.
    set: bool,
    /// Nodes whose generation was not accepted, and until when they get no reply.
    distrusted: BTreeMap<Actor, Instant>,
}

impl Clock {
    pub(super) fn new(began: Instant, unix_ms: u64) -> Self {
        let distrusted = BTreeMap::new();
        Clock { began, offset_ms: unix_ms, greatest_ms: unix_ms, set: false, distrusted }
    }

    fn gone(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_millis() as u64
    }
}

impl GossipMachine {
    /// The wall clock now.
    pub fn unix_ms(&self, now: Instant) -> u64 {
        self.clock.offset_ms + self.clock.gone(now)
    }

    /// The latest time that it may be; generations are accepted up to a day beyond.
    pub(super) fn latest(&self, now: Instant) -> u64 {
        self.clock.greatest_ms + self.clock.gone(now)
    }

    /// The same for identities that `peer` passes on. Under seal every generation that a member
    /// accepts is accepted: a node whose clock is behind would otherwise drop all gossip that names
    /// a new node.
    pub(super) fn latest_from(&self, now: Instant, peer: Identity) -> u64 {
        let sealed = self.sessions.as_ref().is_some_and(|sessions| sessions.knows(peer.actor));
        if sealed { u64::MAX } else { self.latest(now) }
    }

    /// Takes over the wall clock's time.
    pub(super) fn set_clock(&mut self, now: Instant, unix_ms: u64) {
        if unix_ms.abs_diff(self.unix_ms(now)) >= STEP_MS {
            let before = time::rfc3339(self.unix_ms(now));
            tracing::info!(%before, now = %time::rfc3339(unix_ms), "the system clock was changed");
            self.protocols.tickets.set_clock(unix_ms);
            self.clock.set = true;
            self.clock.distrusted.clear();
        }
        self.clock.offset_ms = unix_ms.saturating_sub(self.clock.gone(now));
        self.clock.greatest_ms = self.clock.greatest_ms.max(self.clock.offset_ms);
    }

    /// Takes a new generation if this node has no peers and the clock that gave it the old one was
    /// wrong. A node that has peers is accepted by them, and a clock that is wrong from now on
    /// changes nothing.
    pub(super) fn renew_generation(&mut self, now: Instant) {
        let (own, unix_ms) = (self.driver.identity(), self.unix_ms(now));
        if !self.clock.set || self.driver.active() > 0 || self.left {
            return;
        }
        self.clock.set = false;
        if own.generation <= max_generation(unix_ms) {
            return;
        }
        tracing::warn!(
            started = %time::rfc3339(own.generation), now = %time::rfc3339(unix_ms),
            "peers reject this node because its clock was wrong at startup; rejoining with \
             the corrected time"
        );
        self.fault = None;
        self.forget_generation();
        // Not by a change of identity: foca would spread that the former identity is dead, and as
        // that has the higher generation, peers would take the new one for dead.
        let rng = StdRng::seed_from_u64(self.rng.next_u64());
        let identity = Identity { generation: unix_ms, ..own };
        self.driver = Driver::new(identity, self.setup.profile, rng);
        self.outputs.push_back(Output::Members);
    }

    /// Refuses `joiner` for its generation, and sends it this node's time.
    pub(super) fn refuse_future_generation(
        &mut self,
        now: Instant,
        from: SocketAddr,
        joiner: Identity,
        name: &str,
    ) {
        let unix_ms = self.unix_ms(now);
        if self.may_log(now, "clock of a joiner", LOG_EVERY) {
            tracing::warn!(
                node = name, address = %joiner.address,
                started = %time::rfc3339(joiner.generation), now = %time::rfc3339(unix_ms),
                "rejected a node whose start time is more than a day in the future; correct its \
                 clock or this node's clock"
            );
        }
        self.distrust(now, joiner.actor);
        if self.driver.active() == 0 {
            self.set_fault(now, self.wrong_clock(now, joiner), PAUSE);
        }
        let by = self.setup.name.0.to_string();
        let record = Record::OtherTime(OtherTime { to: joiner.actor, unix_ms, by }).bytes();
        self.send_to(now, Kind::Join, Some(joiner.actor), from, &record, Priority::Views);
    }

    /// Handles a refusal for this node's generation.
    pub(super) fn receive_other_time(&mut self, now: Instant, other: &OtherTime) {
        let own = self.driver.identity();
        let accepted = own.generation <= max_generation(other.unix_ms);
        if other.to != own.actor || accepted || self.driver.active() > 0 {
            return;
        }
        let fault = format!(
            "clock mismatch: this node started at {}, but the time on node `{}` is {}; \
             correct the wrong clock and this node will join",
            time::rfc3339(own.generation),
            other.by,
            time::rfc3339(other.unix_ms),
        );
        self.set_fault(now, fault, REFUSED_FOR);
    }

    /// Gossip of `sender` names a node that by its clock started more than a day from now.
    pub(super) fn doubt_clock(&mut self, now: Instant, sender: Actor) {
        let Some(other) = self.driver.refused_generation() else { return };
        if self.driver.active() > 0 {
            if self.may_log(now, "clock of a peer", LOG_EVERY) {
                tracing::warn!(
                    address = %other.address, started = %time::rfc3339(other.generation),
                    now = %time::rfc3339(self.unix_ms(now)),
                    "rejected a node whose start time is more than a day in the future; correct its \
                     clock or this node's clock"
                );
            }
            return;
        }
        self.distrust(now, sender);
        self.set_fault(now, self.wrong_clock(now, other), PAUSE);
    }

    /// Why this node, which has no peers, and `other` do not form a cluster.
    fn wrong_clock(&self, now: Instant, other: Identity) -> String {
        format!(
            "clock mismatch: the node at {} started at {}, but the local time is {}; \
             correct the wrong clock and the nodes will join; if it has already been \
             corrected, restart that node",
            other.address,
            time::rfc3339(other.generation),
            time::rfc3339(self.unix_ms(now)),
        )
    }

    fn distrust(&mut self, now: Instant, peer: Actor) {
        if self.clock.distrusted.len() >= MOST {
            self.clock.distrusted.clear();
        }
        self.clock.distrusted.insert(peer, now + PAUSE);
    }

    /// Whether `peer` gets no reply because its generation was not accepted.
    pub(super) fn distrusts(&self, now: Instant, peer: Actor) -> bool {
        self.clock.distrusted.get(&peer).is_some_and(|until| now < *until)
    }
}
