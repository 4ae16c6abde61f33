//! Selects a route by host, path, method, headers, query and client.
//! Routes are compiled once per snapshot.
//!
//! The most specific route wins, regardless of the order in the file:
//!
//! 1. By host: an exact host, then wildcards from longest to shortest, then no host. For the same
//!    host, a route with a port comes first. Routes of other hosts are never considered. Routes
//!    without a host apply to every host, including a host whose own routes do not match. Traefik
//!    does the same, whereas nginx and Envoy return 404, which surprises their users.
//! 2. By path: an exact path, then a regular expression, then the longest prefix. This follows
//!    nginx and Envoy-based gateways, because a regex usually selects a subset of a prefix.
//! 3. By conditions: a route with methods first, then more header, query and client conditions before
//!    fewer, then file order. All regular expressions rank equally by path, regardless of their length.
//!
//! A request costs a few table lookups by host and prefix, regardless of the number of routes. Only
//! regular expressions are tried in sequence, at most [`MAX_REGEXES`] per host.

mod alternatives;
mod candidates;
mod condition;
mod header_readings;
mod host;
mod intersection;
mod label;
mod name_map;
pub mod overrides;
mod pattern;
mod query_readings;
mod rank;
mod request_set;
mod table;
mod unreachable;

use std::net::IpAddr;

pub use alternatives::{Alternative, Alternatives, Reading, RoutedRequest};
pub use candidates::unselected_routes;
pub use condition::{ANNOUNCED, Condition, Subject, ValueRegex, ValueTest};
pub(crate) use host::split_port;
pub use host::{HostPattern, HostPatternError};
use host::{MAX_HOST_LEN, RequestHost};
use name_map::NameMap;
pub use pattern::{MatchError, MatchPlan, PathPattern, PathRegex, header, method};
use rank::HostRank;
pub use request_set::{RequestSet, RequestSets};
use table::{Conditions, Matchers, PathTable};
pub use unreachable::{
    Bypass, Exceptions, MAX_SEARCH_STEPS, OverlapSearch, RequestSearch, Unreachable, outranking,
    shared_requests, unreachable,
};

use crate::message::RequestHead;
use crate::uri::path::{PathMatching, to_comparable};

/// Maximum number of regex routes per host. Routes without a host count as one host. Each regex
/// costs about as much as the rest of the route lookup.
pub const MAX_REGEXES: usize = 1000;

/// Why routes cannot be compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RouterError {
    /// More than [`MAX_REGEXES`].
    #[error("{host} has more than {MAX_REGEXES} routes with `path_regex`; write prefixes instead")]
    TooManyRegexes {
        /// The host as it was written.
        host: String,
    },
}

/// The routes of a rule.
#[derive(Clone, Debug, Default)]
pub struct Router {
    exact: NameMap<HostTable>,
    /// Keyed by the domain after `*.`.
    wildcards: NameMap<HostTable>,
    longest_wildcard: usize,
    any_host: PathTable,
    matching: PathMatching,
}

/// The routes of one host by port. The entry for any port is last.
type HostTable = Vec<(Option<u16>, PathTable)>;

impl Router {
    /// Compiles the routes. Lookups return indexes into `plans`.
    ///
    /// # Errors
    /// There are too many regular expressions.
    pub fn new(plans: Vec<MatchPlan>) -> Result<Self, RouterError> {
        Router::from_indexed(plans.into_iter().enumerate())
    }

    /// Like [`Router::new`], for routes with several matches each. Lookups return the index paired
    /// with the match.
    ///
    /// # Errors
    /// There are too many regular expressions.
    pub fn from_indexed(
        plans: impl IntoIterator<Item = (usize, MatchPlan)>,
    ) -> Result<Self, RouterError> {
        let (mut router, mut matchers) = (Router::default(), Matchers::new());
        let mut sorted: Vec<_> = plans.into_iter().collect();
        sorted.sort_by_key(|(index, plan)| plan.precedence(*index));
        for (index, plan) in sorted {
            router.matching = plan.matching;
            let host = plan.host.as_ref().map_or("every host".to_owned(), HostPattern::to_string);
            if !router.table_mut(plan.host.as_ref()).insert(index, plan, &mut matchers) {
                return Err(RouterError::TooManyRegexes { host });
            }
        }
        Ok(router)
    }

    /// Finds the most specific route for a request with the normalized `path`. HEAD uses the route
    /// for GET unless the selected route lists HEAD. Allocates only if the path has an escape
    /// that routes decode, such as `%40`.
    #[inline]
    pub fn find_from(&self, head: &RequestHead<'_>, path: &str, client: &IpAddr) -> Option<usize> {
        if self.exact.is_empty() && self.wildcards.is_empty() && self.any_host.is_empty() {
            return None;
        }
        self.select(head, &self.matching.comparable(path), client).map(|found| found.index)
    }

    /// Like [`Router::find_from`], but leaves slashes and newlines encoded in either mode.
    pub fn find_undecoded(
        &self,
        head: &RequestHead<'_>,
        path: &str,
        client: &IpAddr,
    ) -> Option<usize> {
        self.select(head, &to_comparable(path), client).map(|found| found.index)
    }

    /// Like [`Router::find_from`], but skips the routes that have a condition on the client.
    pub fn find(&self, head: &RequestHead<'_>, path: &str) -> Option<usize> {
        self.select_where(head, &self.matching.comparable(path), None, |_| true)
            .map(|found| found.index)
    }

    /// Like [`Router::find_from`], but skips the routes whose index `is_eligible` rejects.
    pub fn find_where(
        &self,
        head: &RequestHead<'_>,
        path: &str,
        client: &IpAddr,
        is_eligible: impl Fn(usize) -> bool + Copy,
    ) -> Option<usize> {
        self.select_where(head, &self.matching.comparable(path), Some(client), is_eligible)
            .map(|found| found.index)
    }

    /// Finds the most specific route for a `path` that is already in its comparable form. HEAD
    /// uses the route for GET unless the matching route lists HEAD.
    fn select(&self, head: &RequestHead<'_>, path: &str, client: &IpAddr) -> Option<&Conditions> {
        self.select_where(head, path, Some(client), |_| true)
    }

    /// Finds the best route among those whose index passes `is_eligible`. A HEAD request is routed
    /// like GET, unless its best match lists HEAD explicitly.
    fn select_where(
        &self,
        head: &RequestHead<'_>,
        path: &str,
        client: Option<&IpAddr>,
        is_eligible: impl Fn(usize) -> bool + Copy,
    ) -> Option<&Conditions> {
        let found = self.search(head, path, client, is_eligible);
        match head.method {
            "HEAD" if !found.is_some_and(|found| found.lists_method("HEAD")) => {
                self.search(&RequestHead { method: "GET", ..*head }, path, client, is_eligible)
            }
            _ => found,
        }
    }

    /// Finds a route without the fallback from HEAD to GET.
    fn search(
        &self,
        head: &RequestHead<'_>,
        path: &str,
        client: Option<&IpAddr>,
        is_eligible: impl Fn(usize) -> bool + Copy,
    ) -> Option<&Conditions> {
        let accepts = |route: &Conditions| route.matches(head, client) && is_eligible(route.index);
        if self.exact.is_empty() && self.wildcards.is_empty() {
            return self.any_host.find(path, accepts);
        }
        let mut buffer = [0; MAX_HOST_LEN];
        self.tables(RequestHost::parse(head.host, &mut buffer))
            .find_map(|table| table.find(path, accepts))
    }

    /// The explicit ports of the routes whose host pattern matches `host`. Each port is paired with
    /// the specificity of that pattern.
    fn ports(&self, host: RequestHost<'_>) -> impl Iterator<Item = (HostRank, u16)> {
        let wildcards = host.parents().filter_map(|parent| {
            Some((HostRank::Wildcard { length: parent.len() }, self.wildcards.get(parent)?))
        });
        let exact = self.exact.get(host.name).map(|tables| (HostRank::Exact, tables));
        exact.into_iter().chain(wildcards).flat_map(|(rank, tables)| {
            tables.iter().filter_map(move |(port, _)| port.map(|port| (rank, port)))
        })
    }

    /// The path tables that apply to `host`, most specific first: the exact host, then wildcards,
    /// then the routes without a host.
    fn tables<'r>(&'r self, host: Option<RequestHost<'_>>) -> impl Iterator<Item = &'r PathTable> {
        let host_tables = host.into_iter().flat_map(|host| {
            let wildcards = host
                .parents()
                .filter(|parent| parent.len() <= self.longest_wildcard)
                .filter_map(|parent| self.wildcards.get(parent));
            let exact = self.exact.get(host.name);
            exact.into_iter().chain(wildcards).flat_map(move |by_port| {
                by_port
                    .iter()
                    .filter(move |(port, _)| host.matches_port(*port))
                    .map(|(_, table)| table)
            })
        });
        host_tables.chain([&self.any_host])
    }

    /// The path table for the routes of `host`, created if needed. Tables for a specific port are
    /// kept before the table for any port.
    fn table_mut(&mut self, host: Option<&HostPattern>) -> &mut PathTable {
        let Some(host) = host else {
            return &mut self.any_host;
        };
        if host.wildcard {
            self.longest_wildcard = self.longest_wildcard.max(host.name.len());
        }
        let hosts = if host.wildcard { &mut self.wildcards } else { &mut self.exact };
        let ports = hosts.get_or_insert_with(host.name.clone(), || Vec::with_capacity(1));
        let index = ports.iter().position(|(port, _)| *port == host.port).unwrap_or_else(|| {
            let index = if host.port.is_some() { 0 } else { ports.len() };
            ports.insert(index, (host.port, PathTable::default()));
            index
        });
        &mut ports[index].1
    }
}

#[cfg(test)]
mod tests;
