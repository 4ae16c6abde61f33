//! Decides when the machine does its periodic work.
//!
//! | Work | Cost | When |
//! | --- | --- | --- |
//! | Maintenance | At most a checksum of the members | Every 100 ms |
//! | Refresh of the roster | Visits every member | After a change, in batches |
//! | Review | Visits every member | With each maintenance after a change, and otherwise rarely |

use std::time::{Duration, Instant};

use crate::grid::Grid;
use crate::pace::MAINTENANCE_INTERVAL;
use crate::pace::Pace;

/// The [`Pace::delay`] between two refreshes, which then apply all changes in one pass.
const REFRESH_PAUSE: Duration = Duration::from_millis(20);
/// For this long after a change, reviews are frequent, because they repeat lost requests.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// The [`Pace::delay`] between those reviews.
const REVIEW_PAUSE: Duration = Duration::from_millis(40);
/// The interval between the reviews of a small cluster that does not change.
const IDLE_REVIEW_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Schedule {
    pub(super) started_at: Instant,
    /// Time of the last input.
    pub(super) last_input_at: Instant,
    /// The earliest deadline that a protocol returned when it was last polled.
    pub(super) protocol_deadline: Option<Instant>,
    /// Whether foca may have changes that the roster lacks.
    pub(super) roster_stale: bool,
    next_maintenance: Instant,
    next_refresh: Instant,
    changed_at: Instant,
    reviewed_at: Instant,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Self {
        Schedule {
            started_at: now,
            last_input_at: now,
            protocol_deadline: None,
            roster_stale: true,
            next_maintenance: now,
            next_refresh: now,
            changed_at: now,
            reviewed_at: now,
        }
    }

    pub(super) fn grid(&self) -> Grid {
        Grid::new(self.started_at)
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.protocol_deadline.map_or(self.next_maintenance, |at| at.min(self.next_maintenance))
    }

    /// Returns whether maintenance is due, and if so schedules the next one.
    pub(super) fn start_maintenance(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_maintenance;
        if is_due {
            self.next_maintenance = self.grid().next(now, MAINTENANCE_INTERVAL);
        }
        is_due
    }

    /// Returns whether the roster must be refreshed now. If so, the next refresh has to wait.
    pub(super) fn start_refresh(&mut self, now: Instant, pace: Pace) -> bool {
        let is_due = self.roster_stale && now >= self.next_refresh;
        if is_due {
            self.next_refresh = now + pace.without_lag().delay(REFRESH_PAUSE);
        }
        is_due
    }

    /// Records that the member list has changed during the current input.
    pub(super) fn record_change(&mut self) {
        self.changed_at = self.last_input_at;
    }

    /// Returns whether the current maintenance includes a review.
    pub(super) fn start_review(&mut self, now: Instant, pace: Pace) -> bool {
        let interval = if now < self.changed_at + SETTLE_TIME {
            pace.delay(REVIEW_PAUSE)
        } else {
            IDLE_REVIEW_INTERVAL + pace.delay(5 * REVIEW_PAUSE)
        };
        let is_due = now >= self.reviewed_at + interval;
        if is_due {
            self.reviewed_at = self.grid().floor(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn reviews_are_frequent_only_after_a_change() {
        for (peers, expected) in [(2, [100, 10]), (99, [25, 3])] {
            let start = time::now();
            let mut schedule = Schedule::new(start);
            let reviews = [0..100, 100..200].map(|passes| {
                let times = passes.map(|pass| start + pass * MAINTENANCE_INTERVAL);
                times.filter(|now| schedule.start_review(*now, Pace::new(peers, 1))).count()
            });
            assert!(
                reviews[0].abs_diff(expected[0]) <= 1 && reviews[1] == expected[1],
                "{reviews:?}"
            );
        }
    }
}
