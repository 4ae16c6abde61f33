//! Lets periodic tasks share their wakeups, which cost more than the work of most of them.

use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tokio::time::{Sleep, sleep_until};

/// The time between two ticks. The intervals of periodic tasks are multiples of it.
pub(crate) const TICK: Duration = Duration::from_millis(500);
/// How long a task may work after a tick without delaying its next run.
const WORK_TIME: Duration = Duration::from_millis(100);

/// A grid on the monotonic clock. Each node has its own, so that nodes do not act in lockstep.
#[derive(Clone, Copy)]
pub(crate) struct Ticks {
    origin: Instant,
}

impl Ticks {
    pub(crate) fn new(origin: Instant) -> Self {
        Ticks { origin }
    }

    /// Sleeps for about `interval`, and wakes at a tick.
    pub(crate) fn sleep(self, interval: Duration) -> Sleep {
        sleep_until(self.after(time::now(), interval).into())
    }

    /// Sleeps until the next multiple of `interval`, however soon that is.
    pub(crate) fn sleep_until_multiple(self, interval: Duration) -> Sleep {
        sleep_until(self.next_multiple(time::now(), interval).into())
    }

    /// The tick that is about `interval` after `now`.
    pub(crate) fn after(self, now: Instant, interval: Duration) -> Instant {
        self.next_multiple(now + interval.saturating_sub(WORK_TIME), TICK)
    }

    /// The first multiple of `interval` that is later than `now`.
    pub(crate) fn next_multiple(self, now: Instant, interval: Duration) -> Instant {
        let elapsed = now.saturating_duration_since(self.origin).as_nanos();
        now + interval - Duration::from_nanos((elapsed % interval.as_nanos()) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_meet_at_ticks_and_keep_their_intervals() {
        let origin = time::now();
        let (ticks, at) = (Ticks::new(origin), |ms| origin + Duration::from_millis(ms));
        for (now, expected) in [(0, 1000), (30, 1000), (499, 1500), (1001, 2000)] {
            assert_eq!(ticks.after(at(now), 2 * TICK), at(expected));
        }
        for (now, expected) in [(0, 2000), (1999, 2000), (2000, 4000)] {
            assert_eq!(ticks.next_multiple(at(now), 4 * TICK), at(expected));
        }
    }
}
