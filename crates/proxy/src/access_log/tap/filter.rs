//! Selects the records of a subscription.

use std::ops::RangeInclusive;
use std::time::Duration;

use ipnet::IpNet;
use tidegate_base::common::redact::{Syntax, redact_userinfo};
use tidegate_base::common::time;
use tidegate_http::uri::path::{normalize, to_comparable};

use super::addresses::BackendAddresses;
use crate::access_log::format::{identity, reason, redacted_target};
use crate::access_log::record::{Record, RequestDetails};
use crate::plan::http_plan::top_level_name;

/// Matches the records that satisfy every condition that is set. Conditions apply to redacted text,
/// so they cannot reveal a secret.
#[derive(Clone, Debug, Default)]
pub struct TapFilter {
    /// The name of the rule.
    pub rule: Option<String>,
    /// The name of the route, or of its parent.
    pub route: Option<String>,
    /// The HTTP status is in one of these ranges.
    pub statuses: Option<Vec<RangeInclusive<u16>>>,
    /// The client's network.
    pub client: Option<IpNet>,
    /// The `identity` field.
    pub user: Option<String>,
    /// The HTTP method, in any letter case.
    pub method: Option<String>,
    /// The host of a request, or the TLS server name of a connection, without a port.
    pub host: Option<String>,
    /// A prefix of the original or the normalized path.
    pub path: Option<PathPrefix>,
    /// The last backend that was tried.
    pub backend: Option<BackendMatch>,
    /// The `reason` label.
    pub reason: Option<String>,
    /// The total duration exceeds this value.
    pub slower_than: Option<Duration>,
}

/// Identifies a backend.
#[derive(Clone, Debug)]
pub enum BackendMatch {
    /// Its configured name.
    Name(String),
    /// Any of its addresses.
    Addresses(BackendAddresses),
}

/// Matches a path either literally, or in the form in which routes compare paths.
#[derive(Clone, Debug)]
pub struct PathPrefix {
    literal: String,
    /// `None` if the prefix is not a valid path. It can still select malformed requests.
    comparable: Option<String>,
}

impl PathPrefix {
    /// Creates a prefix, which may end inside a segment.
    pub fn new(prefix: &str) -> Self {
        // The temporary suffix keeps `/.`, a prefix of `/.env`, from being resolved to `/`.
        let comparable = normalize(&format!("{prefix}_"))
            .ok()
            .and_then(|path| to_comparable(&path).strip_suffix('_').map(str::to_owned));
        PathPrefix { literal: prefix.to_owned(), comparable }
    }

    fn matches(&self, target: &str) -> bool {
        let path = target_path(target);
        path.starts_with(&self.literal)
            || self.comparable.as_ref().is_some_and(|prefix| {
                normalize(path).is_ok_and(|path| to_comparable(&path).starts_with(prefix))
            })
    }
}

impl TapFilter {
    pub(super) fn matches(&self, record: &Record) -> bool {
        self.rule.as_deref().is_none_or(|rule| rule == &*record.rule.0)
            && self.slower_than.is_none_or(|limit| record.total > limit)
            && self.client.is_none_or(|network| network.contains(&record.client.ip()))
            && self.user.as_deref().is_none_or(|user| identity(record) == Some(user))
            && self.reason.as_deref().is_none_or(|label| label == reason(record))
            && self.backend.as_ref().is_none_or(|backend| backend.matches(record))
            && self.host.as_deref().is_none_or(|host| has_host(record, host))
            && self.matches_request(record.request.as_ref())
    }

    /// Checks the conditions that apply only to HTTP. A record without a request, such as a TCP
    /// session, matches only if none of them is set.
    fn matches_request(&self, request: Option<&RequestDetails>) -> bool {
        let Some(RequestDetails { strings, route, status, .. }) = request else {
            return matches!(
                self,
                TapFilter { statuses: None, route: None, method: None, path: None, .. }
            );
        };
        self.statuses.as_ref().is_none_or(|all| all.iter().any(|range| range.contains(status)))
            && self.route.as_deref().is_none_or(|name| {
                route.as_deref().is_some_and(|route| route == name || top_level_name(route) == name)
            })
            && self.method.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(strings.method()))
            && self.path.as_ref().is_none_or(|prefix| prefix.matches(&redacted_target(strings)))
    }
}

impl BackendMatch {
    fn matches(&self, record: &Record) -> bool {
        match self {
            BackendMatch::Name(name) => record.names.backend.as_deref() == Some(name.as_str()),
            BackendMatch::Addresses(all) => {
                record.backend.iter().any(|used| all.matches(used, record.total, time::now()))
            }
        }
    }
}

/// Whether the request's host, or a session's TLS server name, equals `expected`. The comparison
/// ignores letter case, a port and trailing dots.
fn has_host(record: &Record, expected: &str) -> bool {
    let is_expected = |host: &str| host.trim_end_matches('.').eq_ignore_ascii_case(expected);
    let Some(request) = &record.request else {
        return record
            .tls
            .as_ref()
            .and_then(|tls| tls.server_name.as_deref())
            .is_some_and(is_expected);
    };
    let host = redact_userinfo(request.strings.host(), Syntax::Malformed);
    is_expected(&host) || host.rsplit_once(':').is_some_and(|(name, _port)| is_expected(name))
}

/// The path of a request target in origin form or absolute form.
fn target_path(target: &str) -> &str {
    let url = target.split_once('?').map_or(target, |(url, _query)| url);
    if !url.starts_with('/')
        && let Some((_scheme, rest)) = url.split_once("://")
    {
        return rest.find('/').map_or("/", |start| &rest[start..]);
    }
    url
}
