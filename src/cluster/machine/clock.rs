//! The wall clock, which may be wrong at startup and corrected later.
//!
//! A generation is a start time, and nodes reject generations more than a day in the future. A node
//! whose clock is days ahead is therefore not admitted, and a node whose clock is days behind
//! rejects recently started peers. Both sides log the problem, and the node joins once its clock is
//! corrected.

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

/// Smaller clock changes count as adjustments rather than steps.
const STEP_MS: u64 = 60_000;
/// Minimum interval between log messages about the same problem.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// How long this node ignores challenges from a node whose generation it rejects. Otherwise that
/// node would repeatedly admit it, get no reply, and declare it dead.
const PAUSE: Duration = Duration::from_secs(300);
/// Maximum number of nodes whose challenges are ignored.
const MOST: usize = 256;

/// Unix time in milliseconds, advanced by the monotonic clock since the last reading.
#[derive(Debug)]
pub(super) struct Clock {
    began: Instant,
    /// Unix time at `began`, according to the current wall clock.
    offset_ms: u64,
    /// The highest offset so far, so that accepted generations stay valid if the clock is set back.
    greatest_ms: u64,
    /// Whether the clock was stepped, in which case peers may reject this node's generation.
    set: bool,
    /// Nodes whose generation was rejected, and until when they are ignored.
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
    /// Returns the wall-clock time, in Unix milliseconds.
    pub fn unix_ms(&self, now: Instant) -> u64 {
        self.clock.offset_ms + self.clock.gone(now)
    }

    /// Returns an upper bound on the current time. Generations up to a day later are accepted.
    pub(super) fn latest(&self, now: Instant) -> u64 {
        self.clock.greatest_ms + self.clock.gone(now)
    }

    /// Like `latest`, for identities that `peer` relays. A peer with an encrypted session is
    /// trusted with any generation, because a node whose clock is behind would otherwise drop all
    /// gossip that mentions a new node.
    pub(super) fn latest_from(&self, now: Instant, peer: Identity) -> u64 {
        let sealed = self.sessions.as_ref().is_some_and(|sessions| sessions.knows(peer.actor));
        if sealed { u64::MAX } else { self.latest(now) }
    }

    /// Updates the wall-clock time.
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

    /// Takes a new generation if the old one came from a wrong clock and this node has no peers. A
    /// node that has peers is already accepted, so later clock changes do not affect it.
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
        // Replace the driver instead of changing the identity. foca would announce the old identity
        // as dead, and its higher generation would make peers treat the new one as dead too.
        let rng = StdRng::seed_from_u64(self.rng.next_u64());
        let identity = Identity { generation: unix_ms, ..own };
        self.driver = Driver::new(identity, self.setup.profile, rng);
        self.outputs.push_back(Output::Members);
    }

    /// Rejects `joiner` because of its generation, and sends it this node's time.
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

    /// Handles a peer's rejection of this node's generation.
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

    /// Handles gossip from `sender` about a node that started more than a day in the future.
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

    /// Explains the clock mismatch that keeps this node, which has no peers, from joining `other`.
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

    /// Whether `peer` is ignored because its generation was rejected.
    pub(super) fn distrusts(&self, now: Instant, peer: Actor) -> bool {
        self.clock.distrusted.get(&peer).is_some_and(|until| now < *until)
    }
}
