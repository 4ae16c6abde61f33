//! The `expires` column. Dates such as `01/02/2030` are rejected, because their order is ambiguous.

use crate::common::time;

/// The expiry time of a key that does not expire.
pub const NEVER: u64 = u64::MAX;

/// Parses an ISO 8601 date or time into Unix milliseconds. The default time zone is UTC.
pub fn parse(text: &str) -> Option<u64> {
    if matches!(text, "" | "never" | "infinity") {
        return Some(NEVER);
    }
    if !text.is_ascii() {
        return None;
    }
    let (date, rest) = text.split_at_checked("2030-01-31".len())?;
    let rest = if rest.is_empty() { "00:00" } else { rest.strip_prefix(['T', ' '])? };
    let (clock, zone) = rest.split_at(rest.find(['Z', '+', '-', ' ']).unwrap_or(rest.len()));
    let seconds = if clock.len() == "12:00".len() { ":00" } else { "" };
    let local_ms = time::of_rfc3339(&format!("{date}T{clock}{seconds}Z"))?;
    Some(local_ms.saturating_add_signed(-60_000 * offset_minutes(zone.trim())?))
}

/// Formats an expiry time. The text is empty for a key that does not expire.
pub fn format(expires_ms: u64) -> String {
    if expires_ms == NEVER { String::new() } else { time::rfc3339(expires_ms) }
}

/// Parses a time zone such as `Z`, `+02`, `+0200` or `-05:30`.
fn offset_minutes(zone: &str) -> Option<i64> {
    if matches!(zone, "" | "Z" | "UTC") {
        return Some(0);
    }
    let (hours, rest) = zone.strip_prefix(['+', '-'])?.split_at_checked(2)?;
    let hours: u8 = hours.parse().ok()?;
    let minutes: u8 =
        if rest.is_empty() { 0 } else { rest.trim_start_matches(':').parse().ok()? };
    let sign = if zone.starts_with('-') { -1 } else { 1 };
    (hours < 24 && minutes < 60).then_some(sign * (i64::from(hours) * 60 + i64::from(minutes)))
}
