//! Recognizes rates in other load balancers' syntax or informal notation, and suggests the tidegate
//! equivalent.

use crate::error::Problem;
use crate::scalars::matches_keyword;
use crate::schema::Key;
use crate::syntax::yaml::{SpannedNode, Value};

/// Keys that specify a count.
const COUNT_KEYS: &[&str] = &[
    "limit",
    "requests",
    "request",
    "connections",
    "rate",
    "average",
    "count",
    "max",
    "max_requests",
    "requests_per_unit",
    "amount",
    "number",
    "tokens",
    "value",
];
/// Keys that specify a time window.
const WINDOW_KEYS: &[&str] =
    &["window", "per", "period", "interval", "unit", "every", "duration", "time", "time_unit"];
/// Nouns that may appear between the count and the window.
const NOUNS: &[&str] =
    &["requests", "request", "reqs", "req", "connections", "connection", "conns", "conn", "r"];

/// Whether these are the keys of a `rate_limit`.
fn is_rate_limit(keys: &[Key]) -> bool {
    keys.iter().any(|key| key.name == "connections_per_second")
}

/// The key that `name` is an alias for.
pub(super) fn alias(name: &str, keys: &'static [Key]) -> Option<&'static Key> {
    if !matches_keyword(name, "algorithm") || !is_rate_limit(keys) {
        return None;
    }
    keys.iter().find(|key| key.name == "type")
}

/// Adds a hint to `error` if a section was written as a string that describes a rate.
pub(super) fn with_rate_hint(error: Problem, keys: &[Key], node: &SpannedNode) -> Problem {
    if !is_rate_limit(keys) {
        return error;
    }
    let Value::Scalar { text, .. } = &node.value else { return error };
    let Some((count, window)) = parse_rate(text) else { return error };
    let window = window.as_deref().unwrap_or("1s");
    Problem::new(error.message, format!("write `{{ limit: {count}, window: {window} }}`"))
}

/// The hint for a per-second rate that is not a plain number.
pub(super) fn per_second_hint(text: &str) -> Option<String> {
    match parse_rate(text)? {
        (count, Some(window)) if window == "1s" => Some(format!("write `{count}`")),
        (count, Some(window)) => Some(format!("write `limit: {count}` and `window: {window}`")),
        _ => None,
    }
}

/// A rate written with foreign keys or values.
pub(super) struct ForeignRate {
    /// The keys that are unknown or have a foreign value.
    foreign_keys: Vec<String>,
    pub(super) hint: String,
}

impl ForeignRate {
    pub(super) fn has_key(&self, name: &str) -> bool {
        self.foreign_keys.iter().any(|key| key == name)
    }
}

/// Detects a rate limit in another proxy's syntax, such as `{ rate: 10r/s }`, and builds a hint
/// with the equivalent. Returns `None` if `pairs` has no rate or it is already valid.
pub(super) fn find_foreign_rate(
    keys: &[Key],
    pairs: &[(SpannedNode, SpannedNode)],
) -> Option<ForeignRate> {
    if !is_rate_limit(keys) {
        return None;
    }
    let (mut count, mut window, mut foreign_keys) = (None, None, Vec::new());
    let is_known = |name: &str| keys.iter().any(|key| matches_keyword(name, key.name));
    for (name, value) in pairs {
        let (Value::Scalar { text: name, .. }, Value::Scalar { text, .. }) =
            (&name.value, &value.value)
        else {
            continue;
        };
        let name = name.trim();
        let is_one_of = |words: &[&str]| words.iter().any(|word| matches_keyword(name, word));
        let (number, implied_window) = if is_one_of(COUNT_KEYS) {
            parse_rate(text)?
        } else if is_one_of(WINDOW_KEYS) {
            window = Some(parse_window(text)?);
            if !is_known(name) {
                foreign_keys.push(name.to_owned());
            }
            continue;
        } else if let Some(key_window) = window_of_key(name) {
            (parse_rate(text)?.0, Some(key_window))
        } else {
            continue;
        };
        // With two counts, it is unclear which rate the hint should suggest.
        if count.replace(number).is_some() {
            return None;
        }
        if !is_known(name) || implied_window.is_some() {
            foreign_keys.push(name.to_owned());
        }
        window = implied_window.or(window);
    }
    if foreign_keys.is_empty() {
        return None;
    }
    let window = window.as_deref().unwrap_or("1s");
    let hint = format!("write `limit: {}` and `window: {window}`", count?);
    Some(ForeignRate { foreign_keys, hint })
}

/// The window implied by a key such as `rps` or `requests_per_minute`.
fn window_of_key(name: &str) -> Option<String> {
    let name = name.to_ascii_lowercase().replace('-', "_");
    match &*name {
        "rps" | "qps" | "cps" => Some("1s".to_owned()),
        "rpm" | "qpm" => Some("1m".to_owned()),
        // These are tidegate's own keys.
        "requests_per_second" | "connections_per_second" => None,
        other => parse_window(other.rsplit_once("per_")?.1),
    }
}

/// Parses the count and window from `100`, `100/s`, `100r/s` or `100 requests per minute`.
fn parse_rate(text: &str) -> Option<(u32, Option<String>)> {
    let text = text.trim().to_ascii_lowercase();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, rest) = text.split_at(digits);
    let number = number.parse().ok().filter(|number| *number > 0)?;
    let rest = rest.trim();
    let window = match rest {
        "" => return Some((number, None)),
        "rps" | "qps" => "1s".to_owned(),
        "rpm" | "qpm" => "1m".to_owned(),
        _ => {
            let noun = NOUNS.iter().find_map(|noun| {
                let rest = rest.strip_prefix(noun)?;
                rest.starts_with([' ', '/']).then_some(rest.trim_start())
            });
            let rest = noun.unwrap_or(rest);
            let separators = ["/", "per ", "every ", "in ", "a "];
            parse_window(separators.iter().find_map(|separator| rest.strip_prefix(separator))?)?
        }
    };
    Some((number, Some(window)))
}

/// Converts `s`, `minute` or `10s` to duration syntax.
fn parse_window(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase();
    let digits = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at(digits);
    let unit = match unit.trim() {
        "s" | "sec" | "secs" | "second" | "seconds" => "s",
        "m" | "min" | "mins" | "minute" | "minutes" => "m",
        "h" | "hour" | "hours" => "h",
        "d" | "day" | "days" => "d",
        "ms" if !number.is_empty() => "ms",
        _ => return None,
    };
    Some(format!("{}{unit}", if number.is_empty() { "1" } else { number }))
}
