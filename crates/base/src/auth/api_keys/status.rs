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
/// Further values of a status. As names, they often describe a subscription that is still paid for.
const INACTIVE_STATUSES: [&str; 7] =
    ["expired", "canceled", "cancelled", "closed", "paused", "frozen", "false"];

/// Whether the claim with this lowercase `name` and `value` marks its key as inactive. An empty
/// value marks nothing, because it is a missing claim.
pub(in crate::auth) fn marks_inactive(name: &str, value: &str) -> bool {
    match without_qualifiers(name) {
        "active" | "activated" | "enabled" | "valid" => {
            parse_flag(value) == Some(false) || is_inactive_status(value)
        }
        // Numbers are ambiguous: 0 is the first, active state of many enums.
        "status" | "state" => is_inactive_status(value),
        name => {
            let state = name.strip_suffix("at").or_else(|| name.strip_suffix("on")).unwrap_or(name);
            INACTIVE_STATES.contains(&state.trim_end_matches(SEPARATORS))
                && (parse_flag(value) == Some(true) || is_time(value))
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

/// Whether `value` is a date or a Unix time. MySQL and Go write the years 0 and 1 for "never".
fn is_time(value: &str) -> bool {
    let is_unix_time = value.len() >= 10 && value.bytes().all(|byte| byte.is_ascii_digit());
    let is_date = || expiry::parse(value).is_some_and(|time| time != expiry::NEVER);
    !value.starts_with("000") && (is_unix_time || is_date())
}

fn is_one_of(value: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(value))
}

#[cfg(test)]
mod tests {
    use super::marks_inactive;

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
                assert_eq!(marks_inactive(name, value), expected, "{claim}");
            }
        }
    }
}
