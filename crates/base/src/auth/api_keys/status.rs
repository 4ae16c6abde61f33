//! Recognizes the claims with which a database marks a key as inactive, such as `is_active=f`.

use super::expiry;

/// The words that may precede a mark's name, as in `is_active` or `account_status`. Any other word
/// makes the claim describe something else than the key, as in `mfa_enabled`.
const QUALIFIERS: [&str; 10] =
    ["is", "api", "key", "token", "user", "account", "customer", "client", "tenant", "org"];
const SEPARATORS: [char; 3] = ['_', '-', ' '];

/// The states of a key that must not work. Each can be the name of a flag, or the value of a status.
const INACTIVE_STATES: [&str; 11] = [
    "inactive",
    "suspended",
    "blocked",
    "banned",
    "locked",
    "deactivated",
    "archived",
    "terminated",
    "revoked",
    "disabled",
    "deleted",
];
const TEMPORARY_STATES: [&str; 5] = ["inactive", "suspended", "blocked", "banned", "locked"];
/// How far a time zone can be ahead of UTC.
const MAX_ZONE_OFFSET_MS: u64 = 14 * 3_600_000;
/// Further values of a status. As names, they often describe a subscription that is still paid for.
const INACTIVE_STATUSES: [&str; 7] =
    ["expired", "canceled", "cancelled", "closed", "paused", "frozen", "false"];

/// Whether the claim with this lowercase `name` and `value` marks its key as inactive. An empty
/// value marks nothing, because it is a missing claim. A time takes effect once `now_ms` reaches it.
pub(in crate::auth) fn marks_inactive(name: &str, value: &str, now_ms: u64) -> bool {
    match without_qualifiers(name) {
        "active" | "activated" | "enabled" | "valid" => {
            parse_flag(value) == Some(false) || is_inactive_status(value)
        }
        // Numbers are ambiguous: 0 is the first, active state of many enums.
        "status" | "state" => is_inactive_status(value),
        name => {
            let state = name.strip_suffix("at").or_else(|| name.strip_suffix("on")).unwrap_or(name);
            // A time in a column such as `banned` may be the end of that state.
            let is_due = |time_ms| time_ms <= now_ms || TEMPORARY_STATES.contains(&name);
            INACTIVE_STATES.contains(&state.trim_end_matches(SEPARATORS))
                && (parse_flag(value) == Some(true) || parse_time(value).is_some_and(is_due))
        }
    }
}

/// Parses a Boolean value as databases and spreadsheets export it.
pub fn parse_flag(value: &str) -> Option<bool> {
    if is_one_of(value, &["true", "t", "1", "yes", "y", "on"]) {
        return Some(true);
    }
    is_one_of(value, &["false", "f", "0", "no", "n", "off"]).then_some(false)
}

fn without_qualifiers(mut name: &str) -> &str {
    while let Some(rest) = QUALIFIERS.iter().find_map(|word| name.strip_prefix(word)) {
        name = rest.trim_start_matches(SEPARATORS);
    }
    name
}

fn is_inactive_status(value: &str) -> bool {
    is_one_of(value, &INACTIVE_STATES) || is_one_of(value, &INACTIVE_STATUSES)
}

/// Parses a date or a Unix time into Unix milliseconds. MySQL and Go write the years 0 and 1 for "never".
fn parse_time(value: &str) -> Option<u64> {
    if value.starts_with("000") {
        return None;
    }
    if value.len() >= 10 && value.bytes().all(|byte| byte.is_ascii_digit()) {
        // A Unix time has three further digits for each finer unit. Any other number, such as the
        // compact date 20260101120000, takes effect immediately.
        let is_unix_time = value.len() % 3 == 1;
        return Some(if is_unix_time { value[..10].parse::<u64>().ok()? * 1000 } else { 0 });
    }
    let time_ms = expiry::parse(value).filter(|time| *time != expiry::NEVER)?;
    // A database may write the present in its local time, which must not delay a suspension.
    let clock = value.get("2030-01-31".len()..)?;
    let is_local = !clock.is_empty() && !clock.contains(['Z', 'U', '+', '-']);
    Some(if is_local { time_ms.saturating_sub(MAX_ZONE_OFFSET_MS) } else { time_ms })
}

fn is_one_of(value: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(value))
}

#[cfg(test)]
mod tests {
    use super::marks_inactive;

    /// 2026-02-01T00:00:00Z
    const NOW_MS: u64 = 1_769_904_000_000;

    #[test]
    fn future_time_marks_a_key_once_it_has_come() {
        for (name, value, is_marked_now) in [
            ("terminated_at", "2026-02-02", false),
            ("terminated", "2026-02-01T00:00:01Z", false),
            ("suspended_at", "1769904001", false),
            ("suspended_at", "1769904001000", false),
            ("suspended_at", "2026-02-01 14:01:00", false),
            ("suspended_at", "2026-02-01 14:00:00", true),
            ("suspended_at", "1769904000000000", true),
            ("suspended_at", "20260101120000", true),
            ("banned", "2026-02-02", true),
        ] {
            assert_eq!(marks_inactive(name, value, NOW_MS), is_marked_now, "{name}={value}");
            assert!(marks_inactive(name, value, NOW_MS + 86_400_000), "{name}={value}");
        }
    }

    #[test]
    fn only_claims_about_the_key_or_its_owner_mark_it() {
        let inactive = "is_active=f,isactive=0,is active=No,enabled=FALSE,valid=n,active=inactive,\
            api_key_enabled=off,status=Revoked,account_status=suspended,state=expired,status=false,\
            suspended=true,is_blocked=1,inactive=t,user-banned=yes,suspendedat=1767225600,\
            deactivated_at=2026-01-31 12:00:00.123456+00,locked_on=2026-01-31";
        let active = "is_active=t,active=,enabled=maybe,status=active,status=trialing,status=0,\
            state=NO,suspended=false,suspended_at=,suspended_at=0,suspended_at=never,\
            suspended_at=0001-01-01T00:00:00Z,blocked=RU,mfa_enabled=false,email_status=blocked,\
            subscription_status=canceled,canceled_at=2026-01-31,created_at=2026-01-31,plan=suspended";
        for (claims, expected) in [(inactive, true), (active, false)] {
            for claim in claims.split(',') {
                let (name, value) = claim.split_once('=').unwrap();
                assert_eq!(marks_inactive(name, value, NOW_MS), expected, "{claim}");
            }
        }
    }
}
