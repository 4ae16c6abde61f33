//! Publishes the machine's members, votes and status for other threads.
//!
//! Each of them takes time in proportion to the cluster size, so a large cluster publishes less
//! often.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Agent;
use super::status::PublishedVotes;
use crate::grid::GRID_STEP;
use crate::machine::{GossipMachine, StartupSync};
use crate::pace::Pace;

/// The interval at which a small cluster publishes its metrics and diagnostics.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// The longest interval in a large cluster.
const MAX_STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// For this long after a ping, a large cluster also uses `STATUS_INTERVAL`.
const PING_WINDOW: Duration = Duration::from_secs(3);
/// The `Pace::delay` between two publications of the members.
const MEMBERS_PAUSE: Duration = Duration::from_millis(40);
/// The same for the votes. While all nodes check all backends, there are many more of them.
const VOTES_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Publishing {
    pub(super) members_changed: bool,
    pub(super) votes_changed: bool,
    next_members: Instant,
    next_votes: Instant,
    next_status: Instant,
    prompt_until: Instant,
}

impl Publishing {
    pub(super) fn new(now: Instant) -> Self {
        Publishing {
            members_changed: true,
            votes_changed: false,
            next_members: now,
            next_votes: now,
            next_status: now,
            prompt_until: now,
        }
    }

    /// Makes the members and the status due, because a caller is about to read them.
    pub(super) fn flush(&mut self, now: Instant) {
        (self.next_members, self.next_status) = (now, now);
    }

    /// Keeps the status fresh while a caller waits for the replies to a ping.
    pub(super) fn expect_replies(&mut self, now: Instant) {
        (self.next_status, self.prompt_until) = (now, now + PING_WINDOW);
    }

    /// Publishes the members and the votes if they have changed.
    pub(super) fn publish_changes(&mut self, now: Instant, agent: &Agent, machine: &GossipMachine) {
        if self.members_changed && now >= self.next_members {
            self.next_members = now + machine.pace().without_lag().delay(MEMBERS_PAUSE);
            *agent.status.address.lock() = machine.identity().address;
            agent.members.publish(machine.members());
            self.next_status = self.next_status.min(now + STATUS_INTERVAL);
            (self.members_changed, self.votes_changed) = (false, true);
        }
        if self.votes_changed && now >= self.next_votes {
            self.next_votes = now + machine.pace().without_lag().delay(VOTES_PAUSE);
            self.votes_changed = false;
            let checking_nodes = machine.checking_nodes().into();
            agent.votes.publish(PublishedVotes {
                checking_nodes,
                checker_zones: machine.checker_zones(),
                votes: machine.votes(),
            });
        }
    }

    /// Publishes that the agent is running, and its progress at startup. Returns whether the metrics
    /// and diagnostics were also due.
    pub(super) fn publish_status(
        &mut self,
        now: Instant,
        agent: &Agent,
        machine: &GossipMachine,
    ) -> bool {
        let status = &agent.status;
        status.last_run_ms.store(status.uptime_ms(), Ordering::Relaxed);
        agent.clock.record_run(machine.request_timeout());
        let is_due = now >= self.next_status;
        let published = *status.startup_sync.lock();
        if is_due || published != StartupSync::Complete || machine.pace().is_full() {
            *status.startup_sync.lock() = match machine.startup_sync() {
                StartupSync::Complete
                    if awaits_limits(machine.pace(), machine.limit_sync().is_ready()) =>
                {
                    StartupSync::Fetching
                }
                // The caller goes on to read the members.
                StartupSync::Complete if self.members_changed => published,
                progress => progress,
            };
        }
        if !is_due {
            return false;
        }
        let interval = if now < self.prompt_until {
            STATUS_INTERVAL
        } else {
            machine.pace().stretch(STATUS_INTERVAL).min(MAX_STATUS_INTERVAL)
        };
        // The margin keeps a wakeup that comes slightly early from being skipped.
        self.next_status = now + interval - GRID_STEP / 20;
        status.peer_responded.store(machine.has_peer_responded(), Ordering::Relaxed);
        status.impaired.store(machine.is_impaired(), Ordering::Relaxed);
        status.slowdown.store(machine.pace().service_slowdown(), Ordering::Relaxed);
        *status.join_error.lock() = machine.join_error().map(str::to_owned);
        *status.duplicate_id_error.lock() = machine.duplicate_id_error();
        *status.isolation_reason.lock() = machine.isolation_reason();
        *status.contacts.lock() = machine.contacts();
        *status.broken_links.lock() = machine.broken_links();
        *status.absent_peers.lock() = machine.absent_peers();
        *status.saved_peers.lock() = machine.saved_peers();
        *status.metrics.lock() = machine.metrics();
        true
    }
}

/// Whether the startup waits for the peers' usage. A node that has just met the members of a large
/// cluster postpones those requests, and meanwhile fetches each key before it grants a token.
fn awaits_limits(pace: Pace, is_ready: bool) -> bool {
    !is_ready && !pace.is_growing()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_does_not_wait_for_postponed_requests() {
        let waits = [(9, true), (99, false), (99, true)]
            .map(|(peers, grows)| awaits_limits(Pace::new(peers, 1).growing(grows), false));
        assert_eq!(waits, [true, true, false]);
    }
}
