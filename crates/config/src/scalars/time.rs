//! Durations and points in time.

use std::ops::RangeInclusive;
use std::time::Duration;

use tidegate_base::common::time::{of_rfc3339, rfc3339};
use tidegate_base::common::{DurationError, parse_duration};
use tidegate_limits::limiter::calendar::CALENDAR_MONTH;

use super::{ConfigScalar, matches_keyword};
use crate::error::{Problem, quote};

/// Maximum duration in seconds. It exceeds any practical value and cannot overflow a deadline.
const MAX_SECONDS: u64 = 366 * 24 * 3600;

impl ConfigScalar for Duration {
    /// `500ms`, `1.5s`, `10m`, `1h30m`, `2d`, or `0`. At most a year.
    fn parse(text: &str) -> Result<Self, Problem> {
        duration_within(text, Duration::ZERO..=Duration::MAX)
    }

    fn canonical(&self) -> String {
        format!("{}ns", self.as_nanos())
    }
}

/// Parses a duration of at most a year. Hints for an ambiguous text suggest only values in `range`;
/// the caller checks the result against it.
pub(crate) fn duration_within(
    text: &str,
    range: RangeInclusive<Duration>,
) -> Result<Duration, Problem> {
    let max = Duration::from_secs(MAX_SECONDS);
    let duration = parse_duration(text).map_err(|error| {
        let hint = hint(&error, *range.start()..=max.min(*range.end()));
        Problem::new(format!("{} {error}", quote(text)), hint)
    })?;
    if duration > max {
        return Err(Problem::new(
            format!("{} is longer than a year", quote(text)),
            "write a smaller value",
        ));
    }
    Ok(duration)
}

/// The hint for an invalid duration. For an ambiguous one, such as `3` or `10M`, it suggests
/// only the interpretations within `range`.
fn hint(error: &DurationError, range: RangeInclusive<Duration>) -> String {
    let interpretations = match error {
        DurationError::NoUnit(number) => {
            [(format!("{number}s"), "seconds"), (format!("{number}ms"), "milliseconds")]
        }
        DurationError::Months(number) => {
            let days = number.parse::<u64>().unwrap_or(u64::MAX).saturating_mul(30);
            [(format!("{number}m"), "minutes"), (format!("{days}d"), "months")]
        }
        DurationError::OutOfRange | DurationError::Unreadable => return error.remedy(),
    };
    let is_valid =
        |text: &str| parse_duration(text).is_ok_and(|duration| range.contains(&duration));
    match &*interpretations.iter().filter(|(text, _)| is_valid(text)).collect::<Vec<_>>() {
        [] => DurationError::Unreadable.remedy(),
        [(text, unit)] => format!("write `{text}` for {unit}"),
        _ => error.remedy(),
    }
}

/// The window of a rate limit: a duration, or [`CALENDAR_MONTH`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window(pub(crate) Duration, pub(crate) WindowUnit);

/// How the length of a window was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowUnit {
    Exact,
    /// In months of 30.44 days.
    AverageMonths,
}

impl ConfigScalar for Window {
    fn parse(text: &str) -> Result<Self, Problem> {
        if matches_keyword(text, "calendar_month") {
            return Ok(Window(CALENDAR_MONTH, WindowUnit::Exact));
        }
        let has_months = text.to_ascii_lowercase().contains("month");
        let unit = if has_months { WindowUnit::AverageMonths } else { WindowUnit::Exact };
        <Duration as ConfigScalar>::parse(text).map(|length| Window(length, unit))
    }

    fn canonical(&self) -> String {
        if self.0 == CALENDAR_MONTH { "calendar_month".to_owned() } else { self.0.canonical() }
    }
}

/// Milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timestamp(pub(crate) u64);

impl ConfigScalar for Timestamp {
    /// RFC 3339, in UTC: `2026-12-01T00:00:00Z`.
    fn parse(text: &str) -> Result<Self, Problem> {
        of_rfc3339(text).map(Timestamp).ok_or_else(|| {
            let message = format!("{} is not a timestamp", quote(text));
            Problem::new(message, "write a time in UTC, for example `2026-12-01T00:00:00Z`")
        })
    }

    fn canonical(&self) -> String {
        rfc3339(self.0)
    }
}

/// A window in the largest unit that divides it: "day", "90 seconds".
pub(crate) fn format_window(window: Duration) -> String {
    const SECOND: u128 = 1_000_000_000;
    const UNITS: [(&str, u128); 5] = [
        ("day", 86_400 * SECOND),
        ("hour", 3600 * SECOND),
        ("minute", 60 * SECOND),
        ("second", SECOND),
        ("millisecond", SECOND / 1000),
    ];
    if window == CALENDAR_MONTH {
        return "calendar month".to_owned();
    }
    let nanos = window.as_nanos();
    match UNITS.into_iter().find(|(_, length)| nanos.is_multiple_of(*length)) {
        Some((unit, length)) if nanos == length => unit.to_owned(),
        Some((unit, length)) => format!("{} {unit}s", nanos / length),
        None => humantime::format_duration(window).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_durations_and_those_over_a_year() {
        assert_eq!(Duration::read(" 1.5s ").unwrap().as_millis(), 1_500);
        for invalid in ["", "3sec 2", "400d", "10M", "3"] {
            assert!(Duration::read(invalid).is_err(), "{invalid}");
        }
    }
}
