//! Which events a request asks for.

use std::time::Duration;

use hyper::HeaderMap;

use super::query::Query;
use crate::base::events::EventKind;

/// How far back a reader sees that has read nothing yet.
pub const SINCE: Duration = Duration::from_secs(3600);
/// Longest wait of one request.
pub const MOST_WAIT: Duration = Duration::from_secs(30);

/// Which events are wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventQuery {
    /// Those behind this place: `next` of an earlier answer, of any node.
    pub after: Option<String>,
    /// Without `after`: not older than this.
    pub since: Duration,
    /// Names of kinds; empty: all.
    pub kinds: Vec<String>,
    /// How long to wait for the first one.
    pub wait: Duration,
}

impl EventQuery {
    /// Whether an event of this kind is wanted.
    pub fn wants(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|wanted| wanted == kind)
    }

    /// Reads it from a request: `after`, `since`, `kind` (some with commas between), `wait`.
    pub(super) fn of(query: &Query, headers: &HeaderMap) -> Result<EventQuery, String> {
        let length = |name: &str, default| match query.get(name) {
            None => Ok(default),
            Some(text) => humantime::parse_duration(text).map_err(|error| {
                format!("`{name}={text}` is not a duration such as `20s`: {error}")
            }),
        };
        let kinds = query.get("kind").into_iter().flat_map(|kinds| kinds.split(','));
        let kinds: Vec<String> = kinds.map(str::to_owned).collect();
        let known = |kind: &String| EventKind::ALL.iter().any(|known| known.name() == kind);
        if let Some(unknown) = kinds.iter().find(|kind| !known(kind)) {
            let all: Vec<&str> = EventKind::ALL.iter().map(|kind| kind.name()).collect();
            return Err(format!(
                "unknown event kind `{unknown}`; expected one of {}",
                all.join(", ")
            ));
        }
        // A browser that lost its stream says where it was.
        let last = headers.get("last-event-id").and_then(|id| id.to_str().ok());
        Ok(EventQuery {
            after: last.or(query.get("after")).filter(|after| !after.is_empty()).map(str::to_owned),
            since: length("since", SINCE)?,
            kinds,
            wait: length("wait", Duration::ZERO)?.min(MOST_WAIT),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &str) -> Result<EventQuery, String> {
        EventQuery::of(&Query::of(&format!("/?{query}").parse().unwrap()), &HeaderMap::new())
    }

    #[test]
    fn a_query_is_read_and_a_wrong_one_is_refused_with_its_remedy() {
        let query = read("since=10m&kind=node_failed,client_banned&wait=5m&after=").unwrap();
        assert_eq!((query.since, query.wait), (Duration::from_secs(600), MOST_WAIT));
        assert!(query.wants("client_banned") && !query.wants("backend_up"));
        assert_eq!(query.after, None);
        assert!(read("").unwrap().wants("whatever a later version has"));
        assert!(read("kind=banned").unwrap_err().contains("client_banned"));
        assert!(read("wait=soon").unwrap_err().contains("20s"));
    }

    #[test]
    fn a_browser_goes_on_where_it_was() {
        let mut headers = HeaderMap::new();
        headers.insert("last-event-id", "1.2~3.4".parse().unwrap());
        let query = Query::of(&"/?after=1.1".parse().unwrap());
        assert_eq!(EventQuery::of(&query, &headers).unwrap().after.as_deref(), Some("1.2~3.4"));
    }
}
