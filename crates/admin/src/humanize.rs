//! Human-readable formatting of numbers: `3m12s`, `10.0 MiB`, `1.25M`.

use std::cmp::Ordering;

pub use tidegate_base::common::text::phrases::{list, short_list};

/// A duration in seconds, with at most two units: `0s`, `42s`, `3m12s`, `2d4h`.
pub fn seconds(seconds: f64) -> String {
    // The cast saturates and converts NaN to 0.
    let total_seconds = seconds.max(0.0) as u64;
    let (minutes, hours, days) =
        (total_seconds / 60, total_seconds / 3_600, total_seconds / 86_400);
    let two_units = |major: u64, major_unit: char, minor: u64, minor_unit: char| {
        if minor == 0 {
            format!("{major}{major_unit}")
        } else {
            format!("{major}{major_unit}{minor}{minor_unit}")
        }
    };
    match total_seconds {
        0..60 => format!("{total_seconds}s"),
        60..3_600 => two_units(minutes, 'm', total_seconds % 60, 's'),
        3_600..86_400 => two_units(hours, 'h', minutes % 60, 'm'),
        _ => two_units(days, 'd', hours % 24, 'h'),
    }
}

/// A size in bytes: `512 B`, `10.0 MiB`.
pub fn bytes(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let (mut size, mut unit) = (bytes as f64 / 1024.0, "KiB");
    for larger in ["MiB", "GiB", "TiB", "PiB", "EiB"] {
        // Use the next unit if the value would round to 1024.0.
        if size < 1023.95 {
            break;
        }
        (size, unit) = (size / 1024.0, larger);
    }
    format!("{size:.1} {unit}")
}

/// A count: exact up to five digits, then with three significant digits.
pub fn count(count: u64) -> String {
    if count < 100_000 {
        return count.to_string();
    }
    let (mut value, mut unit) = (count as f64 / 1e3, 'k');
    for larger in ['M', 'G', 'T', 'P', 'E'] {
        // Use the next unit if the value would round to 1000.
        if value < 999.5 {
            break;
        }
        (value, unit) = (value / 1e3, larger);
    }
    match value {
        f if f < 9.995 => format!("{f:.2}{unit}"),
        f if f < 99.95 => format!("{f:.1}{unit}"),
        f => format!("{f:.0}{unit}"),
    }
}

/// A rate or burst, without decimals if it is an integer.
pub fn rate(value: f64) -> String {
    if value.fract() == 0.0 && (0.0..1e15).contains(&value) {
        count(value as u64)
    } else {
        format!("{value:.2}")
    }
}

/// Formats a rate limit, using `configured` ("10 per day") unless it is empty. Otherwise,
/// `per_second` is shown in the shortest unit that makes it an integer.
pub fn limit(configured: &str, per_second: f64) -> String {
    if !configured.is_empty() {
        return configured.to_owned();
    }
    let units = [("second", 1.0), ("minute", 60.0), ("hour", 3600.0), ("day", 86_400.0)];
    let counts = units.map(|(unit, seconds)| (unit, per_second * seconds));
    let is_integer = |count: f64| count >= 0.5 && (count - count.round()).abs() < 1e-6;
    let integer_rate = counts.iter().find(|(_, count)| is_integer(*count));
    // Without an integer rate, use the first unit with a count of at least 1, or else days.
    let (unit, count) = integer_rate
        .or_else(|| counts.iter().find(|(_, count)| *count >= 1.0))
        .unwrap_or(&counts[3]);
    format!("{} per {unit}", (count * 1000.0).round() / 1000.0)
}

/// Natural sort order, which compares runs of digits as numbers: `lb-2` sorts before `lb-10`, and
/// `10.0.0.9` before `10.0.0.10`.
pub fn natural_order(left: &str, right: &str) -> Ordering {
    let (mut a, mut b) = (left, right);
    loop {
        let ordering = match (split_number(a), split_number(b)) {
            // Without leading zeros the longer one is greater.
            ((Some(first), rest_a), (Some(second), rest_b)) => {
                (a, b) = (rest_a, rest_b);
                (first.len(), first).cmp(&(second.len(), second))
            }
            _ => {
                let (mut rest_a, mut rest_b) = (a.chars(), b.chars());
                let ordering = match (rest_a.next(), rest_b.next()) {
                    // The names are equal except for any leading zeros.
                    (None, None) => return left.cmp(right),
                    (first, second) => first.cmp(&second),
                };
                (a, b) = (rest_a.as_str(), rest_b.as_str());
                ordering
            }
        };
        if ordering.is_ne() {
            return ordering;
        }
    }
}

/// Splits `text` into its leading digits, without leading zeros, and the rest.
fn split_number(text: &str) -> (Option<&str>, &str) {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    match text.split_at(end) {
        ("", rest) => (None, rest),
        (digits, rest) => (Some(digits.trim_start_matches('0')), rest),
    }
}

/// Formats a backend as `app1 (10.0.0.7:80)`, or as its address if it has no name.
pub fn backend(label: Option<&str>, address: impl std::fmt::Display) -> String {
    match label {
        Some(label) => format!("{label} ({address})"),
        None => address.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_names_in_natural_order() {
        let mut names = ["lb-10", "lb", "lb-2", "a9b10", "a9b9", "", "lb-02", "lb-x", "7", "70"];
        names.sort_by(|left, right| natural_order(left, right));
        assert_eq!(names, ["", "7", "70", "a9b9", "a9b10", "lb", "lb-02", "lb-2", "lb-10", "lb-x"]);
    }

    #[test]
    fn natural_order_compares_digits_numerically() {
        let sorted = [
            "",
            "10.0.0.9:80",
            "10.0.0.10:80",
            "10.0.0.10:443",
            "lb",
            "lb-2",
            "lb-02a",
            "lb-10",
            "lb-10a",
            "lc-1",
            "é",
        ];
        for (left_index, left) in sorted.iter().enumerate() {
            for (right_index, right) in sorted.iter().enumerate() {
                assert_eq!(
                    natural_order(left, right),
                    left_index.cmp(&right_index),
                    "{left:?} {right:?}"
                );
            }
        }
    }

    #[test]
    fn per_second_limit_gets_readable_unit() {
        assert_eq!(limit("60 per minute", 1.0), "60 per minute");
        for (per_second, expected) in [
            (300.0, "300 per second"),
            (100.0 / 60.0, "100 per minute"),
            (10.0 / 86_400.0, "10 per day"),
            (1.0 / 7.0, "8.571 per minute"),
            (1.0 / (30.0 * 86_400.0), "0.033 per day"),
        ] {
            assert_eq!(limit("", per_second), expected);
        }
    }

    #[test]
    fn durations_have_at_most_two_units() {
        for (input, expected) in [
            (0.2, "0s"),
            (-1.0, "0s"),
            (f64::NAN, "0s"),
            (59.9, "59s"),
            (60.0, "1m"),
            (192.0, "3m12s"),
            (3_600.0, "1h"),
            (7_500.0, "2h5m"),
            (187_200.0, "2d4h"),
        ] {
            assert_eq!(seconds(input), expected, "{input}");
        }
    }

    #[test]
    fn sizes_roll_over_to_next_unit_at_1024() {
        for (input, expected) in [
            (0, "0 B"),
            (1_023, "1023 B"),
            (1_024, "1.0 KiB"),
            (10 << 20, "10.0 MiB"),
            ((1 << 20) - 1, "1.0 MiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(bytes(input), expected);
        }
    }

    #[test]
    fn large_counts_are_abbreviated() {
        for (input, expected) in [
            (99_999, "99999"),
            (100_000, "100k"),
            (999_499, "999k"),
            (999_500, "1.00M"),
            (12_345_678, "12.3M"),
            (u64::MAX, "18.4E"),
        ] {
            assert_eq!(count(input), expected);
        }
        assert_eq!((rate(300.0), rate(0.5)), ("300".to_owned(), "0.50".to_owned()));
    }
}
