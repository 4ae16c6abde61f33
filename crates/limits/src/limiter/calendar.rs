//! Calendar months in UTC, as the windows of a limit.

use std::time::Duration;

/// The `window` of a fixed window that follows the calendar. `Algorithm` is public and cannot gain
/// a variant, so this is a reserved value ("month" in ASCII), far above the longest window that can
/// be configured. It is part of the wire protocol and of the usage file.
pub const CALENDAR_MONTH: Duration = Duration::from_millis(0x6d_6f_6e_74_68);

pub(super) const SECONDS_PER_DAY: u64 = 86_400;

/// Limits with equal periods are assumed to have the same boundaries. The extra second keeps
/// calendar months apart from `window: 31d`.
const MAX_MONTH_LENGTH: Duration = Duration::from_secs(31 * SECONDS_PER_DAY + 1);

/// The length of `window`, or an upper bound if it is [`CALENDAR_MONTH`].
pub fn max_length(window: Duration) -> Duration {
    if window == CALENDAR_MONTH { MAX_MONTH_LENGTH } else { window }
}

/// The first day of `month`. Days and months count from the start of 1970.
pub(super) fn first_day(month: u64) -> u64 {
    /// The days from March of the year 0 until 1970.
    const DAYS_BEFORE_1970: u64 = 719_468;
    // In a year that starts in March, the leap day comes last and any 5 months have 153 days.
    let months = month + 1970 * 12 - 2;
    let (year, month) = (months / 12, months % 12);
    let leap_days = year / 4 - year / 100 + year / 400;
    year * 365 + leap_days + (153 * month + 2) / 5 - DAYS_BEFORE_1970
}

/// The month that contains `day`.
pub(super) fn month_of(day: u64) -> u64 {
    // 400 years have 4,800 months and 146,097 days. The estimate is off by at most one month.
    let mut month = day * 4800 / 146_097 + 1;
    while first_day(month) > day {
        month -= 1;
    }
    month
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_base::common::time::of_rfc3339;

    #[test]
    fn months_match_the_gregorian_calendar_for_500_years() {
        for month in 1..500 * 12 {
            let date = format!("{}-{:02}-01T00:00:00Z", 1970 + month / 12, month % 12 + 1);
            let day = of_rfc3339(&date).unwrap() / 1000 / SECONDS_PER_DAY;
            assert_eq!(first_day(month), day, "{date}");
            assert_eq!([month_of(day - 1), month_of(day)], [month - 1, month], "{date}");
        }
    }
}
