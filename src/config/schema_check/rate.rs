//! Recognizes rates in other load balancers' syntax or informal notation, and suggests the tidegate
//! equivalent.

use crate::config::error::Problem;
use crate::config::scalars::is_word;
use crate::config::schema::Key;
use crate::config::yaml::{SpannedNode, Value};

/// Keys that specify a count.
const COUNTS: &[&str] = &[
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
const SPANS: &[&str] =
    &["window", "per", "period", "interval", "unit", "every", "duration", "time", "time_unit"];
/// Nouns that may appear between the count and the window.
const NOUNS: &[&str] =
    &["requests", "request", "reqs", "req", "connections", "connection", "conns", "conn", "r"];

/// Whether these are the keys of a `rate_limit`.
fn is_rate_limit(keys: &[Key]) -> bool {
    keys.iter().any(|key| key.name == "requests_per_second")
}

/// The key that `name` is an alias for.
pub(super) fn alias(name: &str, keys: &'static [Key]) -> Option<&'static Key> {
    let asked = is_word(name, "algorithm") && is_rate_limit(keys);
    keys.iter().find(|key| asked && key.name == "type")
}

/// Adds a hint to `error` if a section was written as a string that describes a rate.
pub(super) fn text_alone(error: Problem, keys: &[Key], node: &SpannedNode) -> Problem {
    let Value::Scalar { text, .. } = &node.value else { return error };
    match rate(text).filter(|_| is_rate_limit(keys)) {
        Some((count, window)) => {
            let window = window.as_deref().unwrap_or("1s");
            Problem::new(error.message, format!("write `{{ limit: {count}, window: {window} }}`"))
        }
        None => error,
    }
}

/// The hint for a per-second rate that is not a plain number.
pub(super) fn of_a_second(text: &str) -> Option<String> {
    match rate(text)? {
        (count, Some(window)) if window == "1s" => Some(format!("write `{count}`")),
        (count, Some(window)) => Some(format!("write `limit: {count}` and `window: {window}`")),
        _ => None,
    }
}

/// A rate written with foreign keys or values.
pub(super) struct Foreign {
    /// The keys that are unknown or have a foreign value.
    not_ours: Vec<String>,
    pub(super) hint: String,
}

impl Foreign {
    pub(super) fn has(&self, name: &str) -> bool {
        self.not_ours.iter().any(|key| key == name)
    }
}

/// The foreign rate in `pairs`. Returns `None` if there is no rate or it is already valid.
pub(super) fn foreign(keys: &[Key], pairs: &[(SpannedNode, SpannedNode)]) -> Option<Foreign> {
    if !is_rate_limit(keys) {
        return None;
    }
    let (mut count, mut window, mut not_ours) = (None, None, Vec::new());
    let known = |name: &str| keys.iter().any(|key| is_word(name, key.name));
    for (name, value) in pairs {
        let (Value::Scalar { text: name, .. }, Value::Scalar { text, .. }) =
            (&name.value, &value.value)
        else {
            continue;
        };
        let name = name.trim();
        let is_one = |words: &[&str]| words.iter().any(|word| is_word(name, word));
        let (number, span) = if is_one(COUNTS) {
            rate(text)?
        } else if is_one(SPANS) {
            window = Some(span(text)?);
            if !known(name) {
                not_ours.push(name.to_owned());
            }
            continue;
        } else if let Some(span) = span_of_key(name) {
            (rate(text)?.0, Some(span))
        } else {
            continue;
        };
        if count.replace(number).is_some() {
            return None;
        }
        if !known(name) || span.is_some() {
            not_ours.push(name.to_owned());
        }
        window = span.or(window);
    }
    if not_ours.is_empty() {
        return None;
    }
    let window = window.as_deref().unwrap_or("1s");
    let hint = format!("write `limit: {}` and `window: {window}`", count?);
    Some(Foreign { not_ours, hint })
}

/// The window implied by a key such as `rps` or `requests_per_minute`.
fn span_of_key(name: &str) -> Option<String> {
    let name = name.to_ascii_lowercase().replace('-', "_");
    match &*name {
        "rps" | "qps" | "cps" => Some("1s".to_owned()),
        "rpm" | "qpm" => Some("1m".to_owned()),
        // These are tidegate's own keys.
        "requests_per_second" | "connections_per_second" => None,
        other => span(other.rsplit_once("per_")?.1),
    }
}

/// Parses the count and window from `100`, `100/s`, `100r/s` or `100 requests per minute`.
fn rate(text: &str) -> Option<(u32, Option<String>)> {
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
            let time = ["/", "per ", "every ", "in ", "a "];
            span(time.iter().find_map(|before| rest.strip_prefix(before))?)?
        }
    };
    Some((number, Some(window)))
}

/// Converts `s`, `minute` or `10s` to duration syntax.
fn span(text: &str) -> Option<String> {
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
