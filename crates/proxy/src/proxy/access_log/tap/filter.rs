//! Selects the records of a subscription.

use std::ops::RangeInclusive;
use std::time::Duration;

use ipnet::IpNet;

use crate::base::BackendSocket;
use crate::base::redact::{Syntax, redact_userinfo};
use crate::http::path::normalize;
use crate::proxy::access_log::format::reason;
use crate::proxy::access_log::record::{Record, RequestDetails};

/// Matches the records that satisfy every condition that is set. Conditions apply to redacted text,
/// so they cannot reveal a secret.
#[derive(Clone, Debug, Default)]
pub struct TapFilter {
    /// The name of the rule.
    pub rule: Option<String>,
    /// The name of the route.
    pub route: Option<String>,
    /// The HTTP status is in one of these ranges.
    pub statuses: Option<Vec<RangeInclusive<u16>>>,
    /// The client's network.
    pub client: Option<IpNet>,
    /// The HTTP method, in any letter case.
    pub method: Option<String>,
    /// The host of a request, or the TLS server name of a connection, without a port.
    pub host: Option<String>,
    /// A prefix of the original or the normalized path.
    pub path: Option<String>,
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
    Addresses(Vec<BackendSocket>),
}

impl TapFilter {
    pub(super) fn matches(&self, record: &Record) -> bool {
        self.rule.as_deref().is_none_or(|rule| rule == &*record.rule.0)
            && self.slower_than.is_none_or(|limit| record.total > limit)
            && self.client.is_none_or(|network| network.contains(&record.client.ip()))
            && self.reason.as_deref().is_none_or(|label| label == reason(record))
            && self.backend.as_ref().is_none_or(|backend| backend.matches(record))
            && self.host.as_deref().is_none_or(|host| has_host(record, host))
            && self.matches_request(record.request.as_ref())
    }

    fn matches_request(&self, request: Option<&RequestDetails>) -> bool {
        let Some(RequestDetails { strings, route, status, .. }) = request else {
            let texts = [&self.route, &self.method, &self.path];
            return self.statuses.is_none() && texts.into_iter().all(Option::is_none);
        };
        self.statuses.as_ref().is_none_or(|all| all.iter().any(|range| range.contains(status)))
            && self.route.as_deref().is_none_or(|name| route.as_deref() == Some(name))
            && self.method.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(strings.method()))
            && self.path.as_deref().is_none_or(|prefix| has_prefix(strings.target(), prefix))
    }
}

impl BackendMatch {
    fn matches(&self, record: &Record) -> bool {
        match self {
            BackendMatch::Name(name) => record.names.backend.as_deref() == Some(name.as_str()),
            BackendMatch::Addresses(all) => record.backend.iter().any(|used| all.contains(used)),
        }
    }
}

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

fn has_prefix(target: &str, prefix: &str) -> bool {
    let path = target.split_once('?').map_or(target, |(path, _query)| path);
    // Other targets may contain a password, which only the output redacts.
    target.starts_with('/')
        && (path.starts_with(prefix) || normalize(path).is_ok_and(|path| path.starts_with(prefix)))
}
