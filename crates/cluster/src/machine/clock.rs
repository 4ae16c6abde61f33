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
use tidegate_base::common::{Actor, time};

use super::GossipMachine;
use super::tick::JOIN_ERROR_TTL;
use crate::membership::driver::Driver;
use crate::membership::identity::{Identity, max_generation};
use crate::transport::budget::Priority;
use crate::wire::Kind;
use crate::wire::records::{ClockSkew, Record};

const LOG_TARGET: &str = "tidegate::cluster::machine::clock";

/// Smaller clock changes count as adjustments rather than steps.
const MIN_CLOCK_STEP_MS: u64 = 60_000;
/// Minimum interval between log messages about the same problem.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long this node ignores challenges from a node whose generation it rejects. Otherwise that
/// node would repeatedly admit it, get no reply, and declare it dead.
const IGNORE_DURATION: Duration = Duration::from_secs(300);
/// Maximum number of nodes whose challenges are ignored.
const MAX_IGNORED_PEERS: usize = 256;

/// Unix time in milliseconds, advanced by the monotonic clock since the last reading.
#[derive(Debug)]
pub(super) struct Clock {
    started_at: Instant,
    /// Unix time at `started_at`, according to the current wall clock.
    offset_ms: u64,
    /// The highest offset so far, so that accepted generations stay valid if the clock is set back.
    max_offset_ms: u64,
    /// Whether the clock was stepped, in which case peers may reject this node's generation.
    stepped: bool,
    /// Nodes whose generation was rejected, and until when they are ignored.
    ignored_peers: BTreeMap<Actor, Instant>,
}

impl Clock {
    pub(super) fn new(started_at: Instant, unix_ms: u64) -> Self {
        let ignored_peers = BTreeMap::new();
        Clock {
            started_at,
            offset_ms: unix_ms,
            max_offset_ms: unix_ms,
            stepped: false,
            ignored_peers,
        }
    }

    fn elapsed_ms(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started_at).as_millis() as u64
    }
}

impl GossipMachine {
    /// Returns the wall-clock time, in Unix milliseconds.
    pub fn unix_ms(&self, now: Instant) -> u64 {
        self.clock.offset_ms + self.clock.elapsed_ms(now)
    }

    /// Returns the current Unix time in milliseconds as if the clock had never been set back. Peers
    /// whose generation (start time) is up to a day later are accepted.
    pub(super) fn max_unix_ms(&self, now: Instant) -> u64 {
        self.clock.max_offset_ms + self.clock.elapsed_ms(now)
    }

    /// Returns the Unix time against which the start times (generations) of members that `peer`
    /// reports are checked. A peer with an encrypted session is trusted with any start time,
    /// because a node whose clock is behind would otherwise drop all gossip that mentions a new
    /// node.
    pub(super) fn max_unix_ms_for_peer(&self, now: Instant, peer: Identity) -> u64 {
        let has_session = self.datagrams.has_session(peer.actor);
        if has_session { u64::MAX } else { self.max_unix_ms(now) }
    }

    /// Updates the wall-clock time. A large change also restarts the rotation of session ticket
    /// secrets, and stops ignoring the peers that were rejected for a clock mismatch.
    pub(super) fn set_clock(&mut self, now: Instant, unix_ms: u64) {
        if unix_ms.abs_diff(self.unix_ms(now)) >= MIN_CLOCK_STEP_MS {
            let before = time::rfc3339(self.unix_ms(now));
            tracing::info!(target: LOG_TARGET, %before, now = %time::rfc3339(unix_ms), "the system clock was changed");
            self.protocols.tickets.set_clock(unix_ms);
            self.clock.stepped = true;
            self.clock.ignored_peers.clear();
        }
        self.clock.offset_ms = unix_ms.saturating_sub(self.clock.elapsed_ms(now));
        self.limit_sync.tables_mut().set_clock(now, unix_ms);
        self.clock.max_offset_ms = self.clock.max_offset_ms.max(self.clock.offset_ms);
    }

    /// Resets this node's generation (its start time as peers see it) if the clock has been
    /// corrected and the generation is now more than a day ahead. This applies only without peers,
    /// because a node that has peers is already accepted.
    pub(super) fn renew_generation(&mut self, now: Instant) {
        let (local, unix_ms) = (self.driver.identity(), self.unix_ms(now));
        if !self.clock.stepped || self.driver.active_count() > 0 || self.has_left() {
            return;
        }
        self.clock.stepped = false;
        if local.generation <= max_generation(unix_ms) {
            return;
        }
        tracing::warn!(
            target: LOG_TARGET,
            started = %time::rfc3339(local.generation), now = %time::rfc3339(unix_ms),
            "peers reject this node because its clock was wrong at startup; rejoining with \
             the corrected time"
        );
        self.joining.error = None;
        self.forget_generation();
        // Replace the driver instead of changing the identity. foca would announce the old identity
        // as dead, and its higher generation would make peers treat the new one as dead too.
        let rng = StdRng::seed_from_u64(self.rng.next_u64());
        let identity = Identity { generation: unix_ms, ..local };
        self.driver =
            Driver::new(identity, self.setup.profile, rng).aligned_to(self.schedule.grid());
        self.report_members_changed();
    }

    /// Rejects `joiner` because its generation (start time) is more than a day in the future, and
    /// sends it this node's time.
    pub(super) fn reject_future_generation(
        &mut self,
        now: Instant,
        from: SocketAddr,
        joiner: Identity,
        name: &str,
    ) {
        let unix_ms = self.unix_ms(now);
        if self.should_log(now, "clock of a joiner", LOG_INTERVAL) {
            tracing::warn!(
                target: LOG_TARGET,
                node = name, address = %joiner.address,
                started = %time::rfc3339(joiner.generation), now = %time::rfc3339(unix_ms),
                "rejected a node whose start time is more than a day in the future; correct its \
                 clock or this node's clock"
            );
        }
        self.ignore_peer(now, joiner.actor);
        if self.driver.active_count() == 0 {
            self.set_join_error(now, self.clock_mismatch_message(now, joiner), IGNORE_DURATION);
        }
        let sender_name = self.setup.name.0.to_string();
        let record =
            Record::ClockSkew(ClockSkew { to: joiner.actor, unix_ms, sender_name }).to_bytes();
        self.datagrams.send(now, Kind::Join, Some(joiner.actor), from, &record, Priority::Views);
    }

    /// Records a join error after a peer rejected this node's generation (start time) as too far in
    /// the future. The rejection is ignored if it no longer applies or this node has peers.
    pub(super) fn receive_clock_skew(&mut self, now: Instant, skew: &ClockSkew) {
        let local = self.driver.identity();
        let accepted = local.generation <= max_generation(skew.unix_ms);
        if skew.to != local.actor || accepted || self.driver.active_count() > 0 {
            return;
        }
        let error = format!(
            "clock mismatch: this node started at {}, but the time on node `{}` is {}; \
             correct the wrong clock and this node will join",
            time::rfc3339(local.generation),
            skew.sender_name,
            time::rfc3339(skew.unix_ms),
        );
        self.set_join_error(now, error, JOIN_ERROR_TTL);
    }

    /// Handles gossip from `sender` about a node that started more than a day in the future. A node
    /// that has peers only logs it. A node without peers also ignores the sender for a while and
    /// records a join error.
    pub(super) fn on_future_generation(&mut self, now: Instant, sender: Actor) {
        let Some(member) = self.driver.rejected_member() else { return };
        if self.driver.active_count() > 0 {
            if self.should_log(now, "clock of a peer", LOG_INTERVAL) {
                tracing::warn!(
                    target: LOG_TARGET,
                    address = %member.address, started = %time::rfc3339(member.generation),
                    now = %time::rfc3339(self.unix_ms(now)),
                    "rejected a node whose start time is more than a day in the future; correct its \
                     clock or this node's clock"
                );
            }
            return;
        }
        self.ignore_peer(now, sender);
        self.set_join_error(now, self.clock_mismatch_message(now, member), IGNORE_DURATION);
    }

    /// Explains the clock mismatch that keeps this node, which has no peers, from joining `member`.
    fn clock_mismatch_message(&self, now: Instant, member: Identity) -> String {
        format!(
            "clock mismatch: the node at {} started at {}, but the local time is {}; \
             correct the wrong clock and the nodes will join; if it has already been \
             corrected, restart that node",
            member.address,
            time::rfc3339(member.generation),
            time::rfc3339(self.unix_ms(now)),
        )
    }

    /// Ignores join challenges from `peer` for `IGNORE_DURATION`, because of a clock mismatch.
    fn ignore_peer(&mut self, now: Instant, peer: Actor) {
        if self.clock.ignored_peers.len() >= MAX_IGNORED_PEERS {
            self.clock.ignored_peers.clear();
        }
        self.clock.ignored_peers.insert(peer, now + IGNORE_DURATION);
    }

    /// Whether `peer` is ignored because its generation was rejected.
    pub(super) fn is_peer_ignored(&self, now: Instant, peer: Actor) -> bool {
        self.clock.ignored_peers.get(&peer).is_some_and(|until| now < *until)
    }
}
