//! The only module that reads the clock. Pure modules take `now` as an argument.

#[cfg(feature = "testing")]
pub mod fixed;
pub mod timer;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The end of the year 9999 in Unix milliseconds. Later times cannot be formatted.
const END_OF_9999_MS: u64 = 253_402_300_799_999;

/// Returns the current monotonic time.
#[inline]
pub fn now() -> Instant {
    Instant::now()
}

/// Returns the wall-clock time in Unix milliseconds. It can jump in either direction.
pub fn unix_ms() -> u64 {
    #[cfg(feature = "testing")]
    if let Some(unix_ms) = fixed::current() {
        return unix_ms;
    }
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis() as u64
}

/// Like [`unix_ms`], in nanoseconds.
pub fn unix_ns() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_nanos() as u64
}

/// Formats Unix milliseconds as an HTTP date: `Sun, 06 Nov 1994 08:49:37 GMT`.
pub fn http_date(unix_ms: u64) -> String {
    let time = Duration::from_millis(unix_ms.min(END_OF_9999_MS));
    httpdate::fmt_http_date(UNIX_EPOCH + time)
}

/// Formats Unix milliseconds as RFC 3339: `2026-11-21T03:22:03.000Z`.
pub fn rfc3339(unix_ms: u64) -> String {
    let time = Duration::from_millis(unix_ms.min(END_OF_9999_MS));
    humantime::format_rfc3339_millis(UNIX_EPOCH + time).to_string()
}

/// Parses an RFC 3339 time in UTC, such as `2026-12-01T00:00:00Z`, into Unix milliseconds.
pub fn of_rfc3339(text: &str) -> Option<u64> {
    let time = humantime::parse_rfc3339(text).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_and_parses_rfc3339() {
        assert_eq!(rfc3339(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(of_rfc3339("2000-02-29T00:00:00Z"), Some(951_782_400_000));
        for invalid in ["", "2000-02-30T00:00:00Z", "1969-12-31T23:59:59Z", "yesterday"] {
            assert_eq!(of_rfc3339(invalid), None, "{invalid}");
        }
        assert_eq!(rfc3339(1_795_231_323_999), "2026-11-21T03:22:03.999Z");
        // Peers may send any number.
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
