//! Schedules the further rounds of a client for which no backend has accepted a connection.

use std::time::{Duration, Instant};

use super::FailoverPlan;
use super::round::Round;

/// Maximum number of clients that wait for one pool on one node.
pub const MAX_WAITERS: u32 = 4096;
/// Minimum time between two rounds of a pool's waiting clients while nothing changes. Without it,
/// the number of connection attempts would be the product of clients, backends and rounds.
pub const ROUND_SPACING: Duration = Duration::from_millis(20);

/// A backend that has been unreachable for this long is not merely restarting.
const MAX_RESTART_TIME: Duration = Duration::from_secs(30);
const FIRST_PAUSE: Duration = Duration::from_millis(25);
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// The schedule of one waiting client.
#[derive(Clone, Copy, Debug)]
pub struct RestartWait {
    deadline: Instant,
    round_started_at: Instant,
    pause: Duration,
    /// Timeouts use up `connect_attempts` across all rounds.
    attempts_left: u32,
}

impl FailoverPlan {
    /// Whether clients wait for a backend that has been unreachable for `downtime`.
    pub fn waits_for(&self, downtime: Duration) -> bool {
        !self.retry_for.is_zero() && downtime < MAX_RESTART_TIME.max(self.retry_for)
    }
}

impl RestartWait {
    /// Starts the schedule of a client whose first round began at `started_at`.
    pub fn new(plan: &FailoverPlan, connect_attempts: u32, started_at: Instant) -> Self {
        RestartWait {
            deadline: started_at.checked_add(plan.retry_for).unwrap_or(started_at),
            round_started_at: started_at,
            pause: FIRST_PAUSE,
            attempts_left: connect_attempts,
        }
    }

    /// Counts a round that failed at `now`, and returns whether another one follows.
    pub fn round_failed(&mut self, round: Round, now: Instant) -> bool {
        let timeouts = u32::from(round.timeouts);
        self.attempts_left = self.attempts_left.saturating_sub(timeouts);
        // The remaining attempts would not cover another round with as many timeouts.
        if timeouts > self.attempts_left {
            return false;
        }
        // A backend that refused before the deadline gets a last chance, even if timeouts at other
        // backends have made the round end after it.
        !self.is_over(now) || round.has_refusals() && !self.is_over(self.round_started_at)
    }

    /// Whether a round for a busy backend may follow `round`, although [`RestartWait::round_failed`]
    /// has ended the wait.
    pub fn may_retry_busy_backend(&self, round: Round) -> bool {
        round.has_busy_backend && self.attempts_left > 0
    }

    /// The next pause, which doubles up to a maximum and ends no later than the deadline. `jitter`
    /// is between 0 and 1, and keeps the clients from all reaching a restarted backend together.
    pub fn next_pause(&mut self, now: Instant, jitter: f64) -> Duration {
        let pause = self.pause.mul_f64(0.5 + jitter / 2.0);
        self.pause = (self.pause * 2).min(MAX_PAUSE);
        pause.min(self.deadline.saturating_duration_since(now))
    }

    /// Whether the deadline has passed.
    pub fn is_over(&self, now: Instant) -> bool {
        now >= self.deadline
    }

    /// Records the start of the next round.
    pub fn start_round(&mut self, now: Instant) {
        self.round_started_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::time;
    use crate::health::failover::ConnectFailure::{self, Refused, TimedOut};

    /// The whole seconds at which rounds start, if each has `failures` and a timeout takes 2 s.
    fn round_starts(failures: &[ConnectFailure]) -> Vec<u64> {
        round_starts_from(Round::default(), failures)
    }

    fn round_starts_from(mut round: Round, failures: &[ConnectFailure]) -> Vec<u64> {
        let start = time::now();
        failures.iter().for_each(|failure| round.record(*failure));
        let (mut wait, mut now) = (RestartWait::new(&FailoverPlan::NODE, 3, start), start);
        let mut starts = Vec::new();
        loop {
            wait.start_round(now);
            starts.push((now - start).as_secs());
            now += Duration::from_secs(2) * round.timeouts.into();
            if !wait.round_failed(round, now) && !wait.may_retry_busy_backend(round) {
                return starts;
            }
            now += wait.next_pause(now, 1.0);
        }
    }

    #[test]
    fn refusals_are_retried_with_backoff_until_the_deadline() {
        let starts = round_starts(&[Refused, Refused]);
        assert_eq!((starts.len(), &starts[starts.len() - 2..]), (19, &[2, 3][..]));
    }

    #[test]
    fn timeouts_use_up_attempts_and_do_not_extend_the_wait() {
        assert_eq!(round_starts(&[TimedOut]), [0, 2]);
        assert_eq!(round_starts(&[TimedOut, TimedOut]), [0]);
    }

    #[test]
    fn busy_backends_are_retried_while_an_attempt_is_left() {
        let mut busy = Round::default();
        busy.record_busy_backend();
        assert_eq!(round_starts_from(busy, &[TimedOut]), [0, 2, 4]);
        assert_eq!(round_starts_from(busy, &[TimedOut; 2]), [0, 4]);
        assert_eq!(round_starts_from(busy, &[TimedOut; 3]), [0]);
    }

    #[test]
    fn dead_host_does_not_hide_a_restarting_backend() {
        assert_eq!(round_starts(&[Refused, TimedOut]), [0, 2, 4]);
    }

    #[test]
    fn long_outage_is_not_waited_for() {
        let waits = |retry_for, downtime| {
            let retry_for = Duration::from_secs(retry_for);
            FailoverPlan { retry_for, ..FailoverPlan::NODE }
                .waits_for(Duration::from_secs(downtime))
        };
        assert!(waits(3, 29) && !waits(3, 30));
        assert!(waits(60, 59) && !waits(0, 0));
    }
}
