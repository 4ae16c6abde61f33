//! A compact time unit for limits, precise enough for the fastest rates.

use std::time::{Duration, Instant};

/// A time or duration in units of 1/64 ns, so that fast rates do not suffer from rounding. 64 bits
/// last for nine years.
pub type Ticks = u64;

pub(super) const TICKS_PER_NANOSECOND: u64 = 64;

/// Ticks from `start` to `now`.
pub fn ticks(start: Instant, now: Instant) -> Ticks {
    let elapsed = now.saturating_duration_since(start);
    elapsed
        .as_secs()
        .saturating_mul(1_000_000_000)
        .saturating_add(u64::from(elapsed.subsec_nanos()))
        .saturating_mul(TICKS_PER_NANOSECOND)
}

/// Converts `ticks` to a duration, rounded up so that a wait is never too short.
pub fn duration(ticks: Ticks) -> Duration {
    Duration::from_nanos(ticks.div_ceil(TICKS_PER_NANOSECOND))
}

/// Converts `span` to ticks, saturating for very long durations.
pub fn ticks_of(span: Duration) -> Ticks {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX / 128).min(u64::MAX / 128)
        * TICKS_PER_NANOSECOND
}

/// Converts `now` to 16-bit milliseconds, which wrap every 65 s. At worst, a wrap delays a report
/// by 5 ms.
pub(super) fn wrapping_millis(now: Ticks) -> u16 {
    (duration(now).as_millis() & 0xffff) as u16
}

/// Converts `now` to 16-bit tenths of a second, which wrap every 6,553 s. At worst, a wrap makes a
/// key count as low on tokens for a few seconds.
pub(super) fn wrapping_tenths(now: Ticks) -> u16 {
    (duration(now).as_millis() / 100) as u16
}
