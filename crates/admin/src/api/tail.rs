//! The messages of `POST /api/v1/tail`, a long poll for completed requests and connections. Nodes
//! and their old processes exchange the same messages, so the field names are a wire format.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidegate_base::common::{BackendSocket, Endpoint, parse_duration};
use tidegate_http::message::field_name::is_token;
use tidegate_proxy::access_log::tap::{BackendAddresses, BackendMatch, PathPrefix, TapFilter};

use super::commands::{BackendId, CommandError, parse_body, parse_client, sanitize};
use crate::api_types::MissingNode;
#[cfg(test)]
use crate::schema_types;

/// Starts, continues or ends a tail.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct TailRequest {
    /// Every request repeats the filter, so that a restarted node can resume the tail.
    pub filter: TailFilter,
    /// The `next` of the previous batch, which acknowledges that batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Cursor>,
    /// Ends the tail without waiting for it to expire.
    pub close: bool,
    /// Looks up the client of each entry in a GeoIP database of the node that receives this request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lookup: Option<TailLookup>,
}

/// A GeoIP database.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum TailLookup {
    /// `geoip.asn`.
    Asn,
    /// `geoip.country`.
    Country,
}

/// A position in a tail. Both numbers are small enough for JavaScript.
/// Send the `next` of a batch as `after`. Repeating a cursor repeats the batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "TailCursor"))]
pub struct Cursor {
    /// Identifies the tail. If it changes, entries from all previously followed nodes may be lost.
    pub session: u32,
    /// The number of the batch.
    pub batch: u32,
}

/// Selects the entries that match all fields that are set. A node rejects unknown fields, because
/// ignoring one would select too many entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(description = "The options of `tidegate tail`."))]
#[serde(deny_unknown_fields)]
pub struct TailFilter {
    /// Select the traffic of this rule
    #[arg(long, value_name = "NAME")]
    pub rule: Option<String>,
    /// Select requests that matched this route
    #[arg(long, value_name = "NAME")]
    pub route: Option<String>,
    /// Select requests with these status codes or classes, for example `429,5xx`
    #[arg(long, value_name = "CODES")]
    pub status: Option<String>,
    /// Select traffic from this client IP address or network
    #[arg(long, value_name = "ADDRESS")]
    pub client: Option<String>,
    /// Select the traffic of this user or client certificate, as the access log's `identity` names it
    #[arg(long, value_name = "NAME")]
    // A peer that does not know the field can still follow the other filters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Select requests with this method
    #[arg(long)]
    pub method: Option<String>,
    /// Select requests for this host, and connections with this TLS server name
    #[arg(long)]
    pub host: Option<String>,
    /// Select requests whose path starts with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub path: Option<String>,
    /// Select traffic to this backend, by configured name or address
    #[arg(long, value_name = "ADDRESS")]
    pub backend: Option<String>,
    /// Select entries with this access log reason, for example `rate_limited`
    #[arg(long)]
    pub reason: Option<String>,
    /// Select entries that took longer than this, for example 500ms
    #[arg(long, value_name = "TIME")]
    pub slower_than: Option<String>,
    /// Select the traffic of this node
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
}

/// The entries since the previous batch, and the current state of the nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TailBatch {
    /// The `after` of the next request.
    pub next: Cursor,
    /// Objects with the fields of the JSON access log, and `node`.
    #[cfg_attr(test, schemars(with = "Vec<schema_types::AnyObject>"))]
    pub entries: Vec<Box<RawValue>>,
    /// The number of entries dropped since the previous batch, by node.
    pub dropped: BTreeMap<String, u64>,
    /// The nodes that have lost an unknown number of entries, for example in a restart.
    pub interrupted: BTreeSet<String>,
    /// The nodes whose traffic is included.
    pub nodes: BTreeSet<String>,
    /// The nodes whose traffic is missing, completely or in part.
    pub missing: Vec<MissingNode>,
    /// Set while the filter fits the rules of no followed node. It describes one of the nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub filter_warning: Option<String>,
    /// The results of `lookup` by client IP address. Addresses without a record are omitted.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lookups: BTreeMap<String, String>,
}

impl TailRequest {
    /// Parses a request body.
    ///
    /// # Errors
    /// The body or its filter is invalid.
    pub fn from_body(body: &[u8]) -> Result<TailRequest, CommandError> {
        let request: TailRequest = parse_body(body)?;
        request.filter.validate().map(|()| request)
    }
}

impl TailFilter {
    /// Checks the syntax of the values.
    ///
    /// # Errors
    /// A value is invalid.
    pub fn validate(&self) -> Result<(), CommandError> {
        self.to_tap_filter(|_| Vec::new()).map(drop)
    }

    /// Parses the values. `resolve` returns the current addresses of a backend.
    ///
    /// # Errors
    /// A value is invalid.
    pub fn to_tap_filter(
        &self,
        resolve: impl FnOnce(&Endpoint) -> Vec<BackendSocket>,
    ) -> Result<TapFilter, CommandError> {
        let invalid = CommandError::Invalid;
        let backend = self.backend.as_deref().map(BackendId::parse).transpose()?;
        let statuses: Option<Result<_, _>> =
            self.status.as_ref().map(|list| list.split(',').map(parse_status).collect());
        let slower_than = self.slower_than.as_deref().map(parse_duration).transpose();
        Ok(TapFilter {
            rule: self.rule.clone(),
            route: self.route.clone(),
            statuses: statuses.transpose()?,
            client: self.client.as_deref().map(parse_client).transpose()?,
            user: self.user.clone(),
            method: self.method.as_deref().map(parse_method).transpose()?,
            host: self.host.as_deref().map(parse_host).transpose()?,
            path: self.path.as_deref().map(parse_path).transpose()?,
            backend: backend.map(|backend| match backend {
                BackendId::Name(name) => BackendMatch::Name(name),
                BackendId::Address(endpoint) => {
                    BackendMatch::Addresses(BackendAddresses::new(resolve(&endpoint)))
                }
            }),
            reason: self.reason.clone(),
            slower_than: slower_than
                .map_err(|error| invalid(format!("the duration {error}; {}", error.remedy())))?,
        })
    }
}

fn parse_method(text: &str) -> Result<String, CommandError> {
    if text.is_empty() || !is_token(text) {
        return Err(CommandError::Invalid("the method must be one name, such as `GET`".to_owned()));
    }
    Ok(text.to_owned())
}

/// Normalizes the host of a tail filter: trailing dots are removed, and an IPv6 address gets
/// brackets. A port is an error, because clients omit the default port and a TLS server name has
/// none.
fn parse_host(text: &str) -> Result<String, CommandError> {
    let host = text.trim_end_matches('.');
    if let Ok(address) = host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        return Ok(format!("[{address}]"));
    }
    let problem = if host.is_empty() || host.contains(['*', '/', ',', ' ']) {
        "must be one name, without a wildcard or scheme".to_owned()
    } else if !host.is_ascii() {
        "must be ASCII; use its `xn--` form".to_owned()
    } else if let Some((name, _port)) = host.rsplit_once(':') {
        format!("must not include a port; use `{}`", sanitize(name))
    } else {
        return Ok(host.to_owned());
    };
    Err(CommandError::Invalid(format!("the host {problem}")))
}

/// Parses the path prefix of a tail filter. A query is an error, because its parameters come in any
/// order and may be redacted.
fn parse_path(text: &str) -> Result<PathPrefix, CommandError> {
    let problem = if !text.starts_with('/') {
        "must start with `/`".to_owned()
    } else if let Some((prefix, _)) = text.split_once(['?', '#', '*']) {
        format!("must not include a query, fragment or wildcard; use `{}`", sanitize(prefix))
    } else {
        return Ok(PathPrefix::new(text));
    };
    Err(CommandError::Invalid(format!("the path prefix {problem}")))
}

/// Parses a status code or class. The access log uses 0 for a request without a response.
fn parse_status(text: &str) -> Result<RangeInclusive<u16>, CommandError> {
    let status = text.trim().to_ascii_lowercase();
    match (status.parse::<u16>(), status.strip_suffix("xx").map(str::parse::<u16>)) {
        (Ok(code @ (0 | 100..=999)), _) => Ok(code..=code),
        (_, Some(Ok(class @ 1..=5))) => Ok(class * 100..=class * 100 + 99),
        _ => Err(CommandError::Invalid(format!(
            "`{}` is not a status; use a code such as 404, or a class such as 5xx",
            sanitize(text)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_host_is_not_mistaken_for_a_port() {
        for host in ["::1", "[::1]"] {
            assert_eq!(parse_host(host).unwrap(), "[::1]");
        }
    }

    #[test]
    fn invalid_filters_are_rejected() {
        for (name, value, expected) in [
            ("status", "6xx", "not a status"),
            ("status", "200,", "not a status"),
            ("status", "42", "not a status"),
            ("path", "api", "must start with"),
            ("host", "*.example.com", "wildcard"),
            ("host", "example.com:443", "port; use `example.com`"),
            ("host", "[::1]:443", "port; use `[::1]`"),
            ("host", "a,b", "one name"),
            ("host", "bücher.example", "xn--"),
            ("path", "/api?v=2", "use `/api`"),
            ("path", "/api/*", "use `/api/`"),
            ("method", "GET,POST", "one name"),
            ("slower_than", "soon", "the duration"),
            ("stauts", "200", "unknown field"),
        ] {
            let body = format!(r#"{{"filter":{{"{name}":"{value}"}}}}"#);
            let error = TailRequest::from_body(body.as_bytes()).unwrap_err();
            assert!(error.message().contains(expected), "{body}: {error:?}");
        }
    }
}
