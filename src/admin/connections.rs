//! Live connections in the API: what may be asked about them, how it is written, and the answer.
//!
//! | request | takes |
//! | --- | --- |
//! | `GET /api/v1/connections` | `?client=…&backend=…&rule=…&id=…&sort=…&limit=…` |
//! | `POST /api/v1/connections/kill` | `{"client": "203.0.113.7", "rule": "web"}`, at least one of the four |
//!
//! Both concern the node that is asked, or with `?nodes=all` every node.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::commands::{CommandError, parse, parse_client};
use super::query::Query;
use crate::base::{Endpoint, RuleName};
use crate::proxy::{ConnectionId, ConnectionOrder, MOST_ROWS};

/// Where the list is.
pub const PATH: &str = "/api/v1/connections";
/// Where connections are ended.
pub const KILL_PATH: &str = "/api/v1/connections/kill";
/// Connections told of when no limit is asked for.
const DEFAULT_LIMIT: usize = 50;

/// Which connections are meant, as people write it: those that match everything that is set. Nodes send
/// it to each other; one that does not know a field must not take the rest for all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConnectionFilter {
    /// The connection of this id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Those of a client: an address or a network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// Those to a backend, as configured or by address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    /// Those of a rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
}

/// The same, read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionSelector {
    /// The connection of this id.
    pub id: Option<ConnectionId>,
    /// Those of these clients.
    pub client: Option<IpNet>,
    /// Those to this backend.
    pub backend: Option<Endpoint>,
    /// Those of this rule.
    pub rule: Option<RuleName>,
}

/// What the list is to show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConnectionQuery {
    /// Of which connections.
    pub filter: ConnectionFilter,
    /// What comes first.
    pub sort: ConnectionOrder,
    /// The most that are told of.
    pub limit: usize,
}

/// What is asked about connections; nodes ask each other so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AboutConnections {
    /// To tell of some: [`Connections`].
    List(ConnectionQuery),
    /// To end them: [`Killed`].
    Kill(ConnectionFilter),
}

/// `GET /api/v1/connections`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Connections {
    /// Live connections, whatever was asked for.
    pub live: u64,
    /// Those that match.
    pub total: u64,
    /// Whether there are more than are told of.
    pub more: bool,
    /// Connections that were not asked in time; how many of them match is not known.
    pub unasked: u64,
    /// The first ones.
    pub connections: Vec<Connection>,
}

/// One connection of a client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Connection {
    /// Its own, as long as it lives.
    pub id: String,
    /// The client; behind a trusted PROXY header the one that it names.
    pub client: String,
    /// Where it was accepted.
    pub listener: String,
    /// Rule.
    pub rule: String,
    /// Where it is connected to, or has requests under way; mostly one.
    pub backends: Vec<String>,
    /// `tcp`, `http/1.1` or `http/2`.
    pub protocol: String,
    /// `handshake`, `waiting`, `relaying`, …: what it is doing.
    pub state: String,
    /// When it was accepted, RFC 3339 UTC.
    pub since: String,
    /// Seconds since then.
    pub age_s: f64,
    /// Seconds since a byte has moved; `None`: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_s: Option<f64>,
    /// Requests under way; `None`: it carries none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<u64>,
    /// Bytes from the client; of requests their bodies.
    pub bytes_up: u64,
    /// Bytes to the client; of answers their bodies.
    pub bytes_down: u64,
    /// The version of TLS that is spoken with the client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_version: Option<String>,
    /// The name that the client asked for by TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// The client's identity, by its certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
}

/// `POST /api/v1/connections/kill`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Killed {
    /// Connections that were ended.
    pub killed: u64,
    /// Connections that could not be asked in time, and live on.
    pub unasked: u64,
}

impl ConnectionFilter {
    /// Reads what was written.
    ///
    /// # Errors
    /// What is wrong with it, in words.
    pub fn read(&self) -> Result<ConnectionSelector, CommandError> {
        let invalid = |error: &dyn std::fmt::Display| CommandError::Invalid(error.to_string());
        let id = self.id.as_deref().map(str::parse::<ConnectionId>).transpose();
        let backend = self.backend.as_deref().map(str::parse::<Endpoint>).transpose();
        Ok(ConnectionSelector {
            id: id.map_err(|error| invalid(&format_args!("`id`: {error}")))?,
            client: self.client.as_deref().map(parse_client).transpose()?,
            backend: backend.map_err(|error| invalid(&error))?,
            rule: self.rule.as_deref().map(RuleName::from),
        })
    }

    /// The filter in the body of an order to end connections. One that names nothing is refused, for it
    /// would end all.
    ///
    /// # Errors
    /// What is wrong with it, in words.
    pub(super) fn of_body(body: &[u8]) -> Result<ConnectionFilter, CommandError> {
        let filter: ConnectionFilter = parse(body)?;
        if filter == ConnectionFilter::default() {
            let what = "select the connections to close with `id`, `client`, `backend` or `rule`";
            return Err(CommandError::Invalid(what.to_owned()));
        }
        filter.read().map(|_| filter)
    }
}

impl ConnectionQuery {
    /// What the parameters of a request ask for.
    ///
    /// # Errors
    /// What is wrong with it, in words.
    pub(super) fn of(query: &Query) -> Result<ConnectionQuery, CommandError> {
        // A name that is not understood would show more connections than are meant.
        query.only(&["id", "client", "backend", "rule", "sort", "limit", "nodes"])?;
        let text = |name| query.get(name).map(str::to_owned);
        let [id, client, backend, rule] = ["id", "client", "backend", "rule"].map(text);
        let filter = ConnectionFilter { id, client, backend, rule };
        filter.read()?;
        let sort = query.get("sort").map(|sort| ConnectionOrder::deserialize(sort_name(sort)));
        let sort = sort.transpose().map_err(|_| {
            let known = "`bytes`, `upload`, `download`, `oldest`, `newest` or `idle`";
            CommandError::Invalid(format!("`sort` must be {known}"))
        })?;
        let limit = query.get("limit").map(str::parse::<usize>).transpose().ok();
        let limit = limit.map(|limit| limit.unwrap_or(DEFAULT_LIMIT)).filter(|n| *n <= MOST_ROWS);
        let limit = limit.ok_or_else(|| {
            CommandError::Invalid(format!("`limit` must be a number from 0 to {MOST_ROWS}"))
        })?;
        Ok(ConnectionQuery { filter, sort: sort.unwrap_or_default(), limit })
    }

    /// The path and the parameters that ask for it, of one node or `everywhere`.
    pub fn uri(&self, everywhere: bool) -> String {
        let ConnectionFilter { id, client, backend, rule } = &self.filter;
        let sort = serde_json::to_value(self.sort).unwrap_or_default();
        let mut uri = format!("{PATH}?limit={}&sort={}", self.limit, sort.as_str().unwrap_or(""));
        for (name, value) in [("id", id), ("client", client), ("backend", backend), ("rule", rule)]
        {
            if let Some(value) = value {
                uri.push_str(&format!("&{name}={}", encoded(value)));
            }
        }
        if everywhere { uri + "&nodes=all" } else { uri }
    }
}

fn sort_name(text: &str) -> serde::de::value::StrDeserializer<'_, serde::de::value::Error> {
    serde::de::IntoDeserializer::into_deserializer(text)
}

/// `text` as the value of a parameter (RFC 3986, section 2.1).
fn encoded(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' | b':' | b'/' => {
                out.push(byte.into());
            }
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

impl ConnectionOrder {
    /// The largest comes first.
    pub fn shown_key(self, connection: &Connection) -> f64 {
        let (up, down) = (connection.bytes_up as f64, connection.bytes_down as f64);
        match self {
            ConnectionOrder::Bytes => up + down,
            ConnectionOrder::Upload => up,
            ConnectionOrder::Download => down,
            ConnectionOrder::Oldest => connection.age_s,
            ConnectionOrder::Newest => -connection.age_s,
            ConnectionOrder::Idle => connection.idle_s.unwrap_or(0.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(uri: &str) -> Result<ConnectionQuery, CommandError> {
        ConnectionQuery::of(&Query::of(&uri.parse().unwrap()))
    }

    #[test]
    fn what_a_client_asks_for_is_what_the_node_reads() {
        let filter = ConnectionFilter {
            id: Some("1f-8c31d2aa".into()),
            client: Some("2001:db8::/32".into()),
            backend: Some("app.internal:8081".into()),
            rule: Some("wéb & more=100%+1".into()),
        };
        let query = ConnectionQuery { filter, sort: ConnectionOrder::Newest, limit: 7 };
        assert_eq!(asked(&query.uri(true)).unwrap(), query);
        let plain = asked(PATH).unwrap();
        assert_eq!((plain.limit, plain.sort), (DEFAULT_LIMIT, ConnectionOrder::Bytes));
        assert_eq!(plain.filter, ConnectionFilter::default());
    }

    #[test]
    fn what_is_not_understood_is_refused_with_a_remedy() {
        for (query, remedy) in [
            ("clinet=10.0.0.1", "`clinet`"),
            ("client=here", "neither an address nor a network"),
            ("backend=10.0.0.1", "no port"),
            ("id=7", "`id`"),
            ("sort=size", "`sort` must be"),
            ("limit=many", "`limit` must be"),
            ("limit=10001", "from 0 to 10000"),
        ] {
            let refused = asked(&format!("{PATH}?{query}")).unwrap_err();
            assert!(refused.text().contains(remedy), "{query}: {refused:?}");
        }
    }

    #[test]
    fn nobody_ends_all_connections_by_naming_none() {
        for body in ["{}", r#"{"rule": null}"#, "", r#"{"clients": "10.0.0.1"}"#, "[]"] {
            assert!(ConnectionFilter::of_body(body.as_bytes()).is_err(), "{body}");
        }
        let filter = ConnectionFilter::of_body(br#"{"client": "::ffff:10.0.0.1"}"#).unwrap();
        assert_eq!(filter.read().unwrap().client, Some("10.0.0.1/32".parse().unwrap()));
    }
}
