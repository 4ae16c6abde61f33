//! The API for listing and closing open connections.
//!
//! | Request | Parameters |
//! | --- | --- |
//! | `GET /api/v1/connections` | `?client=…&backend=…&rule=…&id=…&sort=…&limit=…` |
//! | `POST /api/v1/connections/kill` | `{"client": "203.0.113.7", "rule": "web"}`, at least one of the four |
//!
//! Both apply to the queried node, or with `?nodes=all` to every node.

use std::collections::BTreeMap;

use ipnet::IpNet;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use tidegate_base::common::RuleName;
pub use tidegate_proxy::Connection;
use tidegate_proxy::{ConnectionId, ConnectionOrder, MOST_ROWS};

use super::commands::{BackendId, CommandError, parse_body, parse_client};
use crate::query::Query;
#[cfg(test)]
use crate::schema_types;

/// The number of connections listed if the request has no `limit`.
const DEFAULT_LIMIT: usize = 50;

/// Selects the connections that match all fields that are set. Nodes forward the filter to each
/// other and reject unknown fields, because ignoring one would select too many connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "KillRequest"))]
#[cfg_attr(test, schemars(description = "Connections must match every given field."))]
#[serde(deny_unknown_fields)]
pub struct ConnectionFilter {
    /// A connection ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// A client address or network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// A backend's configured name or its address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    /// A rule name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
}

/// A parsed [`ConnectionFilter`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionSelector {
    /// A connection ID.
    pub id: Option<ConnectionId>,
    /// A client network.
    pub client: Option<IpNet>,
    /// A backend.
    pub backend: Option<BackendId>,
    /// A rule name.
    pub rule: Option<RuleName>,
}

/// The parameters of `GET /api/v1/connections`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConnectionQuery {
    /// The connections to list.
    pub filter: ConnectionFilter,
    /// The sort order.
    pub sort: ConnectionOrder,
    /// Maximum number of connections to list.
    pub limit: usize,
}

/// An operation on connections. This type is part of the protocol between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConnectionOperation {
    /// List connections and return [`Connections`].
    List(ConnectionQuery),
    /// Close connections and return [`KillResult`].
    Kill(ConnectionFilter),
}

/// `GET /api/v1/connections`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Connections {
    /// All open connections, regardless of the filter.
    pub live: u64,
    /// Connections that match the filter.
    pub total: u64,
    /// Whether the list was truncated.
    pub more: bool,
    /// Connections that could not be inspected in time, and may or may not match.
    pub unasked: u64,
    /// The first matches in sort order.
    #[cfg_attr(test, schemars(with = "Vec<schema_types::Connection>"))]
    pub connections: Vec<Connection>,
    /// The configured names of the listed backends, by rule and then by address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backend_names: BTreeMap<String, BTreeMap<String, String>>,
}

/// `POST /api/v1/connections/kill`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Killed"))]
pub struct KillResult {
    /// Connections that were closed.
    pub killed: u64,
    /// Connections that could not be reached in time and may remain open.
    pub unasked: u64,
}

impl ConnectionFilter {
    /// Parses the fields.
    ///
    /// # Errors
    /// A value is invalid.
    pub fn to_selector(&self) -> Result<ConnectionSelector, CommandError> {
        let id = self.id.as_deref().map(str::parse::<ConnectionId>).transpose();
        Ok(ConnectionSelector {
            id: id.map_err(|error| CommandError::Invalid(format!("`id`: {error}")))?,
            client: self.client.as_deref().map(parse_client).transpose()?,
            backend: self.backend.as_deref().map(BackendId::parse).transpose()?,
            rule: self.rule.as_deref().map(RuleName::from),
        })
    }

    /// Parses the body of a kill request. An empty filter is rejected, because it would close all
    /// connections.
    ///
    /// # Errors
    /// A value is invalid.
    pub(crate) fn from_body(body: &[u8]) -> Result<ConnectionFilter, CommandError> {
        let filter: ConnectionFilter = parse_body(body)?;
        if filter == ConnectionFilter::default() {
            let message =
                "select the connections to close with `id`, `client`, `backend` or `rule`";
            return Err(CommandError::Invalid(message.to_owned()));
        }
        filter.to_selector().map(|_| filter)
    }
}

impl ConnectionQuery {
    /// Parses the query parameters.
    ///
    /// # Errors
    /// A value is invalid.
    pub(crate) fn parse(query: &Query) -> Result<ConnectionQuery, CommandError> {
        // Ignoring a misspelled parameter would list too many connections.
        query.reject_unknown(&["id", "client", "backend", "rule", "sort", "limit", "nodes"])?;
        let filter = ConnectionFilter {
            id: query.get("id").map(str::to_owned),
            client: query.get("client").map(str::to_owned),
            backend: query.get("backend").map(str::to_owned),
            rule: query.get("rule").map(str::to_owned),
        };
        // Only the validation is needed here, because the query carries the filter as text.
        filter.to_selector()?;
        let sort = parse_sort(query.get("sort"))?;
        let limit = parse_row_limit(query.get("limit"))?;
        Ok(ConnectionQuery { filter, sort, limit })
    }

    /// The query string, starting with `?`.
    pub fn encode(&self, all_nodes: bool) -> String {
        const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
            .remove(b'-')
            .remove(b'.')
            .remove(b'_')
            .remove(b'~')
            .remove(b':')
            .remove(b'/');
        let ConnectionFilter { id, client, backend, rule } = &self.filter;
        let sort = serde_json::to_value(self.sort).unwrap_or_default();
        let mut uri = format!("?limit={}&sort={}", self.limit, sort.as_str().unwrap_or(""));
        for (name, value) in [("id", id), ("client", client), ("backend", backend), ("rule", rule)]
        {
            if let Some(value) = value {
                uri.push_str(&format!("&{name}={}", utf8_percent_encode(value, ENCODED)));
            }
        }
        if all_nodes { uri + "&nodes=all" } else { uri }
    }
}

fn str_deserializer(text: &str) -> serde::de::value::StrDeserializer<'_, serde::de::value::Error> {
    serde::de::IntoDeserializer::into_deserializer(text)
}

fn parse_sort(text: Option<&str>) -> Result<ConnectionOrder, CommandError> {
    let Some(text) = text else { return Ok(ConnectionOrder::default()) };
    ConnectionOrder::deserialize(str_deserializer(text)).map_err(|_| {
        let valid_values = "`bytes`, `upload`, `download`, `oldest`, `newest` or `idle`";
        CommandError::Invalid(format!("`sort` must be {valid_values}"))
    })
}

fn parse_row_limit(text: Option<&str>) -> Result<usize, CommandError> {
    let Some(text) = text else { return Ok(DEFAULT_LIMIT) };
    match text.parse::<usize>() {
        Ok(limit) if limit <= MOST_ROWS => Ok(limit),
        _ => Err(CommandError::Invalid(format!("`limit` must be a number from 0 to {MOST_ROWS}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_uri(uri: &str) -> Result<ConnectionQuery, CommandError> {
        ConnectionQuery::parse(&Query::parse(&uri.parse().unwrap()))
    }

    #[test]
    fn query_round_trips_through_uri() {
        let filter = ConnectionFilter {
            id: Some("1f-8c31d2aa".into()),
            client: Some("2001:db8::/32".into()),
            backend: Some("app.internal:8081".into()),
            rule: Some("wéb & more=100%+1".into()),
        };
        let query = ConnectionQuery { filter, sort: ConnectionOrder::Newest, limit: 7 };
        assert_eq!(parse_uri(&format!("/{}", query.encode(true))).unwrap(), query);
        let defaults = parse_uri("/").unwrap();
        assert_eq!((defaults.limit, defaults.sort), (DEFAULT_LIMIT, ConnectionOrder::Bytes));
        assert_eq!(defaults.filter, ConnectionFilter::default());
    }

    #[test]
    fn rejects_invalid_parameters_with_hint() {
        for (query, hint) in [
            ("clinet=10.0.0.1", "`clinet`"),
            ("client=here", "neither an address nor a network"),
            ("backend=10.0.0.1", "no port"),
            ("id=7", "`id`"),
            ("sort=size", "`sort` must be"),
            ("limit=many", "`limit` must be"),
            ("limit=10001", "from 0 to 10000"),
        ] {
            let error = parse_uri(&format!("/?{query}")).unwrap_err();
            assert!(error.message().contains(hint), "{query}: {error:?}");
        }
    }

    #[test]
    fn rejects_empty_kill_filter() {
        for body in ["{}", r#"{"rule": null}"#, "", r#"{"clients": "10.0.0.1"}"#, "[]"] {
            assert!(ConnectionFilter::from_body(body.as_bytes()).is_err(), "{body}");
        }
        let filter = ConnectionFilter::from_body(br#"{"client": "::ffff:10.0.0.1"}"#).unwrap();
        assert_eq!(filter.to_selector().unwrap().client, Some("10.0.0.1/32".parse().unwrap()));
    }
}
