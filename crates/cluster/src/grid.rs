//! Aligns periodic timers, so that they share wakeups. Waking the thread costs an idle node more than
//! the work that it then does.

use std::time::{Duration, Instant};

/// The distance between two points of a grid.
pub(crate) const GRID_STEP: Duration = Duration::from_millis(100);

/// The points in time at which a machine's periodic timers fire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grid {
    origin: Instant,
}

impl Grid {
    pub(crate) fn new(origin: Instant) -> Self {
        Grid { origin }
    }

    /// Returns the first multiple of `period` after `now`. The period is a multiple or a fraction of the step.
    pub(crate) fn next(self, now: Instant, period: Duration) -> Instant {
        let elapsed = now.saturating_duration_since(self.origin).as_nanos();
        now + period - Duration::from_nanos((elapsed % period.as_nanos()) as u64)
    }

    /// Returns the last point that is not after `at`.
    pub(crate) fn floor(self, at: Instant) -> Instant {
        self.next(at, GRID_STEP) - GRID_STEP
    }

    pub(crate) fn nearest(self, at: Instant) -> Instant {
        self.floor(at + GRID_STEP / 2)
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn times_are_rounded_to_the_grid() {
        let origin = time::now();
        let (grid, at) = (Grid::new(origin), |ms| origin + Duration::from_millis(ms));
        let rounded =
            |ms| [grid.floor(at(ms)), grid.nearest(at(ms)), grid.next(at(ms), 2 * GRID_STEP)];
        assert_eq!(rounded(100), [100, 100, 200].map(at));
        assert_eq!(rounded(124), [100, 100, 200].map(at));
        assert_eq!(rounded(176), [100, 200, 200].map(at));
    }
}
