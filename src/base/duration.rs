//! Durations as people write them: one reader for files, commands and the API.

use std::fmt;
use std::time::Duration;

/// Why a text is no duration. Prints what is wrong; [`remedy`](Self::remedy) says what to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DurationError {
    /// A number without a unit.
    NoUnit(String),
    /// `M` stands for months to some and for minutes to others.
    Months(String),
    /// More than can be counted, or parts of a nanosecond.
    OutOfRange,
    /// Anything else.
    Unreadable,
}

impl DurationError {
    /// What to write.
    pub fn remedy(&self) -> String {
        match self {
            DurationError::NoUnit(number) => {
                format!("write `{number}s` for seconds, `{number}ms` for milliseconds")
            }
            DurationError::Months(number) => {
                let days = number.parse::<u64>().unwrap_or(1).saturating_mul(30);
                format!("write `{number}m` for minutes, `{days}d` for months")
            }
            DurationError::OutOfRange => "use a shorter duration".to_owned(),
            DurationError::Unreadable => {
                "write numbers and units (ms, s, m, h, d), for example `3s` or `1h 30m`".to_owned()
            }
        }
    }
}

impl fmt::Display for DurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DurationError::NoUnit(_) => "has no unit",
            DurationError::Months(_) => "may mean minutes or months",
            DurationError::OutOfRange => "is out of range",
            DurationError::Unreadable => "is not a duration",
        })
    }
}

impl std::error::Error for DurationError {}

/// `500ms`, `1.5s`, `10min`, `1h 30m`, `2d`, or `0`.
///
/// # Errors
/// When it is none, or could be two.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        let zero = text.bytes().all(|byte| byte == b'0');
        return if zero { Ok(Duration::ZERO) } else { Err(DurationError::NoUnit(text.to_owned())) };
    }
    // The library takes `1 0s` for ten seconds.
    let words: Vec<&str> = text.split_whitespace().collect();
    let digit = |c: Option<char>| c.is_some_and(|c| c.is_ascii_digit() || c == '.');
    let torn = |pair: &[&str]| digit(pair[0].chars().last()) && digit(pair[1].chars().next());
    if words.windows(2).any(torn) {
        return Err(DurationError::Unreadable);
    }
    if let Some(number) = months(text) {
        return Err(DurationError::Months(number.to_owned()));
    }
    humantime::parse_duration(text).map_err(|error| match error {
        humantime::DurationError::NumberOverflow => DurationError::OutOfRange,
        _ => DurationError::Unreadable,
    })
}

/// The number before a unit `M`.
fn months(text: &str) -> Option<&str> {
    let ends = |at: usize| !text[at + 1..].starts_with(|c: char| c.is_alphabetic());
    let (at, _) = text.match_indices('M').find(|(at, _)| ends(*at))?;
    let before = text[..at].trim_end();
    let digits = before.len() - before.bytes().rev().take_while(u8::is_ascii_digit).count();
    (digits < before.len()).then_some(&before[digits..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_reads_as_people_write_it() {
        for (text, ms) in [
            ("500ms", 500),
            ("3s", 3_000),
            ("3 s", 3_000),
            ("1.5s", 1_500),
            ("10min", 600_000),
            ("10m", 600_000),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("2 days", 172_800_000),
            ("1w", 604_800_000),
            (" 0 ", 0),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for wrong in ["", "s", "-3s", "3 s s", "1 0s", "1 .5s", "3x", "1s,5", "³s", "M", "∞"] {
            assert_eq!(parse_duration(wrong), Err(DurationError::Unreadable), "{wrong}");
        }
        let long = "99999999999999999999s";
        assert_eq!(parse_duration(long), Err(DurationError::OutOfRange));
    }

    #[test]
    fn what_could_be_two_is_refused_with_both() {
        let remedy = |text| parse_duration(text).unwrap_err().remedy();
        assert_eq!(remedy("3"), "write `3s` for seconds, `3ms` for milliseconds");
        assert_eq!(remedy("10M"), "write `10m` for minutes, `300d` for months");
        assert_eq!(remedy("1h 2 M"), "write `2m` for minutes, `60d` for months");
        assert!(remedy("1.5").contains("`1.5s`"));
    }
}
