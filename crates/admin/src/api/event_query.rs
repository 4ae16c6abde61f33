//! The query parameters of the event endpoints.

use std::net::IpAddr;
use std::time::Duration;

use hyper::HeaderMap;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::time;

use crate::api_types::Event;
use crate::query::Query;

/// The default for `since`.
pub const DEFAULT_SINCE: Duration = Duration::from_secs(3600);
/// The maximum for `wait`.
pub const MAX_WAIT: Duration = Duration::from_secs(30);
/// The maximum for `max_changes`.
const MAX_CHANGES: usize = 4096;

/// Selects events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventQuery {
    /// A cursor: the `next` field of an earlier response from any node.
    pub after: Option<String>,
    /// The time of the first event, if there is no cursor.
    pub since: EventTime,
    /// Selects the events before this time.
    pub until: Option<EventTime>,
    /// Selects the changes made with the token of this name, or from this IP address.
    pub author: Option<String>,
    /// Whether to select only changes.
    pub only_changes: bool,
    /// Omits all but this many of the latest changes. Other events are not affected.
    pub max_changes: Option<usize>,
    /// Event kinds to include; empty for all.
    pub kinds: Vec<String>,
    /// How long to wait if no event is available.
    pub wait: Duration,
}

/// The start or the end of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventTime {
    /// This long before the query.
    Ago(Duration),
    /// This time, in Unix milliseconds.
    At(u64),
}

impl EventTime {
    /// Parses a date or a time in UTC, including the form that `tidegate events` prints.
    pub fn parse_date(text: &str) -> Option<EventTime> {
        let time = time::of_rfc3339(&text.replace(' ', "T"));
        time.or_else(|| time::of_rfc3339(&format!("{text}T00:00:00Z"))).map(EventTime::At)
    }

    /// The last Unix millisecond that precedes this time.
    pub fn last_ms_before(self, now_ms: u64) -> u64 {
        match self {
            EventTime::Ago(age) => now_ms.saturating_sub(age.as_millis() as u64),
            EventTime::At(unix_ms) => unix_ms.saturating_sub(1),
        }
    }

    fn encode(self) -> String {
        match self {
            EventTime::Ago(age) => format!("{}s", age.as_secs()),
            EventTime::At(unix_ms) => time::rfc3339(unix_ms),
        }
    }
}

impl Default for EventQuery {
    fn default() -> Self {
        EventQuery {
            after: None,
            since: EventTime::Ago(DEFAULT_SINCE),
            until: None,
            author: None,
            only_changes: false,
            max_changes: None,
            kinds: Vec::new(),
            wait: Duration::ZERO,
        }
    }
}

impl EventQuery {
    /// Whether the query selects `event`, regardless of its time.
    pub fn matches(&self, event: &Event) -> bool {
        let author = event.author.as_ref();
        let token = author.and_then(|author| author.token.as_deref()).unwrap_or_default();
        self.matches_kind(&event.kind)
            && self.matches_author(token, author.map_or("", |author| &author.address))
            && (event.is_change || !self.only_changes)
    }

    /// Whether the query selects this author. An absent `token` or `address` is empty.
    pub fn matches_author(&self, token: &str, address: &str) -> bool {
        self.author.as_ref().is_none_or(|wanted| wanted == token || wanted == address)
    }

    /// Whether every selected event is a change.
    pub fn selects_only_changes(&self) -> bool {
        self.only_changes || self.author.is_some()
    }

    /// The last selected Unix millisecond.
    pub fn until_ms(&self, now_ms: u64) -> u64 {
        self.until.map_or(u64::MAX, |until| until.last_ms_before(now_ms))
    }

    /// The query string, without `?`.
    pub fn encode(&self) -> String {
        let parameters = [
            ("after", self.after.clone()),
            ("since", Some(self.since.encode())),
            ("until", self.until.map(EventTime::encode)),
            ("author", self.author.clone()),
            ("changes", self.only_changes.then(|| "true".to_owned())),
            ("max_changes", self.max_changes.map(|max| max.to_string())),
            ("kind", (!self.kinds.is_empty()).then(|| self.kinds.join(","))),
            ("wait", Some(format!("{}s", self.wait.as_secs()))),
        ];
        let present = parameters.into_iter().filter_map(|(name, value)| Some((name, value?)));
        form_urlencoded::Serializer::new(String::new()).extend_pairs(present).finish()
    }

    /// Whether the query selects events of this kind. A query that lists no kinds selects all
    /// events.
    pub fn matches_kind(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|wanted| wanted == kind)
    }

    /// Parses the parameters that [`EventQuery::encode`] writes.
    pub(crate) fn parse(query: &Query, headers: &HeaderMap) -> Result<EventQuery, String> {
        let kinds = match query.get("kind") {
            Some(list) => parse_kinds(list)?,
            None => Vec::new(),
        };
        // A browser sends its last cursor in this header when it reconnects.
        let last_event_id = headers.get("last-event-id").and_then(|id| id.to_str().ok());
        Ok(EventQuery {
            after: last_event_id
                .or(query.get("after"))
                .filter(|after| !after.is_empty())
                .map(str::to_owned),
            since: time_parameter(query, "since")?.unwrap_or(EventTime::Ago(DEFAULT_SINCE)),
            until: time_parameter(query, "until")?,
            author: query.get("author").map(parse_author).transpose()?,
            only_changes: match query.get("changes") {
                None | Some("false") => false,
                Some("true") => true,
                Some(_) => return Err("`changes` must be `true` or `false`".to_owned()),
            },
            max_changes: query.get("max_changes").map(parse_max_changes).transpose()?,
            kinds,
            wait: duration_parameter(query, "wait", Duration::ZERO)?.min(MAX_WAIT),
        })
    }
}

fn parse_kinds(list: &str) -> Result<Vec<String>, String> {
    let known: Vec<&str> = EventKind::ALL.iter().map(|kind| kind.name()).collect();
    let mut kinds = Vec::new();
    for kind in list.split(',') {
        if !known.contains(&kind) {
            return Err(format!(
                "unknown event kind `{kind}`; expected one of {}",
                known.join(", ")
            ));
        }
        kinds.push(kind.to_owned());
    }
    Ok(kinds)
}

/// Gives an IP address the spelling that the records have.
fn parse_author(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical().to_string()),
        Err(_) if text.is_empty() => Err("`author` must be a token name or an address".to_owned()),
        Err(_) => Ok(text.to_owned()),
    }
}

fn parse_max_changes(text: &str) -> Result<usize, String> {
    let max = text.parse().ok().filter(|max| *max <= MAX_CHANGES);
    max.ok_or_else(|| format!("`max_changes` must be a number up to {MAX_CHANGES}"))
}

fn time_parameter(query: &Query, name: &str) -> Result<Option<EventTime>, String> {
    let Some(text) = query.get(name) else { return Ok(None) };
    if let Some(time) = EventTime::parse_date(text) {
        return Ok(Some(time));
    }
    match duration_parameter(query, name, Duration::ZERO) {
        Ok(age) => Ok(Some(EventTime::Ago(age))),
        Err(error) => Err(format!("{error}; write a time in UTC, as in `2027-01-09T14:30:00Z`")),
    }
}

fn duration_parameter(query: &Query, name: &str, default: Duration) -> Result<Duration, String> {
    let Some(text) = query.get(name) else { return Ok(default) };
    humantime::parse_duration(text)
        .map_err(|error| format!("`{name}={text}` is not a duration such as `20s`: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_query(query: &str) -> Result<EventQuery, String> {
        EventQuery::parse(&Query::parse(&format!("/?{query}").parse().unwrap()), &HeaderMap::new())
    }

    #[test]
    fn parses_query_and_rejects_invalid_values() {
        let query = parse_query("since=10m&kind=node_failed,client_banned&wait=5m&after=").unwrap();
        assert_eq!((query.since, query.wait), (EventTime::Ago(Duration::from_secs(600)), MAX_WAIT));
        assert!(query.matches_kind("client_banned") && !query.matches_kind("backend_up"));
        assert_eq!(query.after, None);
        assert!(parse_query("").unwrap().matches_kind("whatever a later version has"));
        assert!(parse_query("kind=banned").unwrap_err().contains("client_banned"));
        assert!(parse_query("wait=soon").unwrap_err().contains("20s"));
    }

    #[test]
    fn filters_are_parsed_and_encoded() {
        let text = "since=1970-01-02&until=1970-01-02+00:00:01Z&author=::ffff:10.0.0.1&changes=true\
                    &max_changes=5&kind=cache_purged,limit_reset&after=1.2~3.4";
        let query = parse_query(text).unwrap();
        assert_eq!((query.since, query.until_ms(0)), (EventTime::At(86_400_000), 86_400_999));
        assert!(query.matches_author("", "10.0.0.1") && !query.matches_author("", ""));
        assert_eq!(parse_query(&query.encode()), Ok(query));
        assert_eq!(parse_query(""), Ok(EventQuery::default()));
        for invalid in ["until=2027-13-01", "author=", "changes=1", "max_changes=4097"] {
            assert!(parse_query(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn last_event_id_overrides_the_after_parameter() {
        let mut headers = HeaderMap::new();
        headers.insert("last-event-id", "1.2~3.4".parse().unwrap());
        let query = Query::parse(&"/?after=1.1".parse().unwrap());
        assert_eq!(EventQuery::parse(&query, &headers).unwrap().after.as_deref(), Some("1.2~3.4"));
    }
}
