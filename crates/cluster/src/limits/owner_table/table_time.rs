//! Compact timestamps for the rows of an owner table.

use std::time::Duration;

use tidegate_limits::limiter::ticks::{Ticks, duration};

/// A point in time, in the units that an owner table uses.
#[derive(Clone, Copy, Debug)]
pub struct TableTime {
    /// The time in meter ticks.
    pub ticks: Ticks,
    /// The same time in milliseconds.
    pub(super) ms: u64,
}

impl TableTime {
    /// Converts from meter ticks.
    pub fn new(ticks: Ticks) -> Self {
        TableTime { ticks, ms: duration(ticks).as_millis() as u64 }
    }

    /// Hundredths of a second, wrapping after 497 days.
    pub(super) fn stamp(self) -> u32 {
        (self.ms / 10) as u32
    }

    /// Like [`TableTime::stamp`], but never 0, for fields in which 0 means "not set".
    pub(super) fn nonzero_stamp(self) -> u32 {
        self.stamp().max(1)
    }
}

/// Returns the time between two values of [`TableTime::stamp`].
pub(super) fn elapsed_since(stamp: u32, now: u32) -> Duration {
    Duration::from_millis(u64::from(now.wrapping_sub(stamp)) * 10)
}
