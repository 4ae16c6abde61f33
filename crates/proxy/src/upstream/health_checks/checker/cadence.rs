//! Chooses the start times of periodic checks.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Minimum time between two periodic checks, whatever the configuration.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// Checks start only at this many points per interval, so that they share wakeups and warm CPU
/// caches.
const TICKS_PER_INTERVAL: u32 = 100;
/// The number of ticks among which the next start is drawn.
const JITTER_TICKS: u32 = 10;

/// The ticks of one node.
pub(super) struct Cadence {
    first_tick: Instant,
    rng: SmallRng,
}

impl Cadence {
    pub(super) fn new(seed: u64, now: Instant) -> Self {
        Cadence { first_tick: now, rng: SmallRng::seed_from_u64(seed) }
    }

    /// When to repeat a check that starts `now`. The result is up to 10% early and never late: nodes
    /// that started together drift apart, and a dead backend is detected within the documented time.
    pub(super) fn next_start(&mut self, interval: Duration, now: Instant) -> Instant {
        let interval = interval.max(MIN_INTERVAL);
        let (tick, deadline) = (interval / TICKS_PER_INTERVAL, now + interval);
        let since_tick = (deadline - self.first_tick).as_nanos() % tick.as_nanos();
        let jitter = tick * self.rng.random_range(0..JITTER_TICKS);
        let advance = Duration::from_nanos(since_tick as u64) + jitter;
        now + interval.saturating_sub(advance).max(MIN_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn checks_share_wakeups_and_are_never_late() {
        let (start, interval) = (time::now(), Duration::from_secs(3));
        let (mut cadence, mut wakeups) = (Cadence::new(1, start), BTreeSet::new());
        for index in 0..10_000 {
            let now = start + interval * index / 10_000;
            let next = cadence.next_start(interval, now);
            assert!((interval * 9 / 10..=interval).contains(&(next - now)));
            wakeups.insert(next);
        }
        assert!((101..110).contains(&wakeups.len()), "{}", wakeups.len());
        assert_eq!(cadence.next_start(Duration::ZERO, start), start + MIN_INTERVAL);
    }
}
