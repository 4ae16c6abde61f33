//! Decides when a name is looked up again.

use std::time::{Duration, Instant};

/// Bounds on the time between lookups, whatever the record's TTL.
pub(super) const MIN_TTL: Duration = Duration::from_secs(1);
pub(super) const MAX_TTL: Duration = Duration::from_secs(60);
/// Maximum delay before a failed lookup is retried.
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The same for a name that does not exist. It appears as soon as its container starts, and the name
/// server is in good health.
const MAX_DENIAL_BACKOFF: Duration = Duration::from_secs(2);
/// The default `dns_refresh` of a name without a dot. Docker's records have a TTL of 600 s, although
/// every restart can change their addresses.
pub(super) const SHORT_NAME_REFRESH: Duration = Duration::from_secs(2);

/// Whether `name` has no dot, like the names that Docker Compose gives to containers.
pub(super) fn is_short_name(name: &str) -> bool {
    !name.contains('.')
}

/// The longest time between the lookups of `name`. `refresh` is `None` for `dns_refresh: auto`.
pub(super) fn max_interval(name: &str, refresh: Option<Duration>) -> Duration {
    match refresh {
        Some(refresh) => refresh.min(MAX_TTL),
        None if is_short_name(name) => SHORT_NAME_REFRESH,
        None => MAX_TTL,
    }
}

/// The cause of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The lookup was due at this time.
    Due(Instant),
    /// One of the name's addresses has failed.
    FailedAddress,
    /// A pool has subscribed, or another name has acquired one of the addresses. This can happen to
    /// all names at the same moment.
    Recheck,
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Resolved { valid_for: Duration },
    Denied,
    Failed,
}

/// The timing of one name's lookups.
#[derive(Debug)]
pub(super) struct Schedule {
    /// A fraction below 1 that differs between names and nodes.
    phase: f64,
    backoff: Duration,
}

impl Schedule {
    /// `hash` must be uniformly distributed.
    pub(super) fn new(hash: u64) -> Self {
        Schedule { phase: f64::from(hash as u16) / 65_536.0, backoff: MIN_TTL }
    }

    /// The time of the lookup that follows the one that has ended at `now`.
    pub(super) fn next_lookup(
        &mut self,
        trigger: Trigger,
        outcome: Outcome,
        max_interval: Duration,
        now: Instant,
    ) -> Instant {
        let delay = self.delay(outcome).min(max_interval);
        match trigger {
            // Counting from the due time keeps the names apart even if their responses arrive together.
            Trigger::Due(due) if due + max_interval > now => (due + max_interval).min(now + delay),
            Trigger::FailedAddress => now + delay,
            Trigger::Due(_) | Trigger::Recheck => now + self.spread(delay),
        }
    }

    fn delay(&mut self, outcome: Outcome) -> Duration {
        let (delay, next_backoff) = match outcome {
            Outcome::Resolved { valid_for } => (valid_for.max(MIN_TTL), MIN_TTL),
            Outcome::Denied => (self.backoff.min(MAX_DENIAL_BACKOFF), self.backoff * 2),
            Outcome::Failed => (self.backoff, self.backoff * 2),
        };
        self.backoff = next_backoff.min(MAX_BACKOFF);
        delay
    }

    /// Shortens `delay` by this name's phase. The names then cover all of a short interval, and the
    /// second half of a long one.
    fn spread(&self, delay: Duration) -> Duration {
        let window = delay.min(SHORT_NAME_REFRESH).max(delay / 2);
        delay - window.mul_f64(self.phase)
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::id::stable_hash;
    use tidegate_base::common::time;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn resolved(ttl: u32) -> Outcome {
        Outcome::Resolved { valid_for: SECOND * ttl }
    }

    /// The delays in seconds after lookups that take no time.
    fn delays(name: &str, refresh: Option<u32>, outcomes: &[Outcome]) -> Vec<u64> {
        let (mut schedule, now) = (Schedule::new(0), time::now());
        let interval = max_interval(name, refresh.map(|seconds| SECOND * seconds));
        let delay = |outcome: &Outcome| {
            (schedule.next_lookup(Trigger::Due(now), *outcome, interval, now) - now).as_secs()
        };
        outcomes.iter().map(delay).collect()
    }

    #[test]
    fn lookups_follow_the_ttl_up_to_the_refresh_interval() {
        let outcomes = [0, 30, 600].map(resolved);
        assert_eq!(delays("shop", None, &outcomes), [1, 2, 2]);
        assert_eq!(delays("shop.", None, &outcomes), [1, 30, 60]);
        assert_eq!(delays("shop.test", None, &outcomes), [1, 30, 60]);
        assert_eq!(delays("shop.test", Some(5), &outcomes), [1, 5, 5]);
        assert_eq!(delays("shop", Some(3600), &outcomes), [1, 30, 60]);
    }

    #[test]
    fn failed_lookups_back_off_up_to_the_refresh_interval() {
        assert_eq!(delays("shop.test", None, &[Outcome::Failed; 6]), [1, 2, 4, 8, 10, 10]);
        assert_eq!(delays("shop", None, &[Outcome::Failed; 3]), [1, 2, 2]);
        assert_eq!(delays("shop.test", None, &[Outcome::Denied; 3]), [1, 2, 2]);
        let outcomes = [Outcome::Failed, Outcome::Failed, resolved(5), Outcome::Failed];
        assert_eq!(delays("shop.test", None, &outcomes), [1, 2, 5, 1]);
    }

    #[test]
    fn names_that_start_together_spread_out_and_stay_apart_after_a_stall() {
        let (start, interval) = (time::now(), SHORT_NAME_REFRESH);
        let mut counts = [0; 10];
        for index in 0..1000 {
            let mut schedule = Schedule::new(stable_hash(1, format!("app{index}").as_bytes()));
            let due = schedule.next_lookup(Trigger::Recheck, resolved(600), interval, start);
            let ended_at = due.max(start + SECOND);
            let next = schedule.next_lookup(Trigger::Due(due), resolved(600), interval, ended_at);
            assert_eq!(next - due, interval);
            counts[(next - start).as_millis() as usize % 2000 / 200] += 1;
        }
        assert!(counts.iter().all(|count| (60..140).contains(count)), "{counts:?}");
    }
}
