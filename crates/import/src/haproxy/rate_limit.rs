//! The usual stick-table rate limit: track `src`, and deny above an `http_req_rate`.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::section::Section;
use crate::directive::Directive;
use crate::values;

/// The period of `http_req_rate` in each stick table, by the name of its section.
pub(super) struct Tables<'a>(HashMap<&'a str, Value>);

/// A `track-sc` action.
pub(super) struct Tracker {
    counter: String,
    table: String,
    /// The table's period, or `None` unless the action counts the requests of each client.
    window: Option<Value>,
}

/// A test that is true once a client has sent more than `limit` requests.
#[derive(Clone, Debug)]
pub(super) struct Excess {
    /// `None` stands for a lookup by the client's address.
    counter: Option<String>,
    table: Option<String>,
    limit: u32,
}

/// Whether a `tcp-request` line only starts a counter.
pub(super) fn is_tracking(line: &Directive) -> bool {
    line.peek().first().is_some_and(|verb| verb.starts_with("track-sc"))
}

impl<'a> Tables<'a> {
    pub(super) fn new(sections: &[Section<'a>]) -> Tables<'a> {
        Tables(
            sections
                .iter()
                .filter_map(|section| Some((section.name(), window(section)?)))
                .collect(),
        )
    }

    /// Translates an action such as `track-sc0 src` in the section called `section`.
    pub(super) fn tracker(&self, verb: &str, words: &[&str], section: &str) -> Option<Tracker> {
        let counter = verb.strip_prefix("track-sc")?.to_owned();
        let (key, table) = match *words {
            [key] => (key, section),
            [key, "table", table] => (key, table),
            _ => return None,
        };
        let window = if key == "src" { self.0.get(table).cloned() } else { None };
        Some(Tracker { counter, table: table.to_owned(), window })
    }
}

impl Excess {
    /// Parses a test such as `sc_http_req_rate(0) gt 20`.
    pub(super) fn parse(words: &[&str]) -> Option<Excess> {
        let (fetch, limit) = match *words {
            [fetch, "gt", count] => (fetch, count.parse::<u32>().ok()?),
            [fetch, "ge", count] => (fetch, count.parse::<u32>().ok()?.checked_sub(1)?),
            _ => return None,
        };
        let (prefix, arguments) = fetch.split_once("_http_req_rate")?;
        let arguments = if arguments.is_empty() {
            ""
        } else {
            arguments.strip_prefix('(')?.strip_suffix(')')?
        };
        let mut arguments = arguments.split_terminator(',').map(str::to_owned);
        let counter = match prefix {
            "src" => None,
            "sc" => Some(arguments.next()?),
            _ => Some(prefix.strip_prefix("sc")?.to_owned()),
        };
        (limit > 0).then(|| Excess { counter, table: arguments.next(), limit })
    }

    /// Returns the name and the settings of the limit for requests that `trackers` count, or null if
    /// they are not counted. Returns `None` if the test cannot be translated.
    pub(super) fn limit(&self, trackers: &[&Tracker], status: u64) -> Option<Value> {
        let tracker = match (&self.counter, trackers) {
            // The first action for a counter wins.
            (Some(counter), _) => trackers.iter().find(|tracker| tracker.counter == *counter),
            (None, [only]) => Some(only),
            (None, _) => return None,
        };
        let Some(tracker) = tracker else { return Some(Value::Null) };
        if self.table.as_ref().is_some_and(|table| *table != tracker.table) {
            return None;
        }
        Some(
            json!([tracker.table, { "limit": self.limit, "window": tracker.window.as_ref()?, "status": status }]),
        )
    }
}

/// Returns the period over which the section's stick table counts requests.
fn window(section: &Section<'_>) -> Option<Value> {
    let definition = section.get("stick-table")?.peek().join(" ");
    values::duration(definition.split_once("http_req_rate(")?.1.split_once(')')?.0, 1)
}
