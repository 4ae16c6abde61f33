//! Compares the requests that two routes match. If the hosts and paths leave it open whether the routes
//! compete for a request, they are assumed to. A route takes over the requests of another only if
//! it is certain to match them.

use crate::http::route::Condition;
use crate::internal::proxy::http_plan::{PathMatch, RouteMatch};

/// The requests or TLS connections that a route matches. The default matches all.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RequestScope {
    pub(super) matches: RouteMatch,
    pub(super) conditions: Vec<Condition>,
    pub(super) alpn: Vec<Vec<u8>>,
}

/// One host and one path of a route. `None` matches all.
#[derive(Clone, Copy)]
struct Pattern<'a> {
    host: Option<&'a str>,
    port: Option<&'a str>,
    path: Option<&'a PathMatch>,
}

/// The specificity of the host, whether it has a port, and the specificity of the path.
type Rank = (usize, bool, usize);

impl RequestScope {
    /// Whether a request that matches both scopes may be routed to this one.
    pub(super) fn may_precede(&self, other: &RequestScope) -> bool {
        self.patterns().any(|a| other.patterns().any(|b| a.overlaps(b) && a.rank() >= b.rank()))
    }

    /// Whether a request that this scope has won from `fallback` may reach `fallback` once only
    /// `others` compete for it.
    pub(super) fn may_fall_to(&self, fallback: &RequestScope, others: &[&RequestScope]) -> bool {
        let is_caught = |a: Pattern<'_>, rank: Rank| {
            others.iter().any(|other| {
                other.conditions.iter().all(|condition| self.conditions.contains(condition))
                    && other.matches.headers.iter().all(|h| self.matches.headers.contains(h))
                    && covers_list(&other.matches.methods, &self.matches.methods)
                    && covers_list(&other.alpn, &self.alpn)
                    && other.patterns().any(|b| b.covers(a) && b.rank() >= rank)
            })
        };
        self.patterns().any(|a| {
            fallback
                .patterns()
                .any(|b| a.overlaps(b) && a.rank() >= b.rank() && !is_caught(a, b.rank()))
        })
    }

    /// For each pattern, the host suffix and the path prefix that all of its requests have.
    pub(super) fn anchors(&self) -> impl Iterator<Item = (&str, &str)> {
        self.patterns().map(|pattern| {
            let host = pattern.host.unwrap_or_default();
            let host = match host.strip_prefix('*') {
                Some(domain) => domain.find('.').map_or("", |dot| &domain[dot..]),
                None => host,
            };
            let path = match pattern.path {
                Some(PathMatch::Prefix(path) | PathMatch::Exact(path)) => {
                    path.trim_end_matches('/')
                }
                Some(PathMatch::Regex(_)) | None => "",
            };
            (host, path)
        })
    }

    fn patterns(&self) -> impl Iterator<Item = Pattern<'_>> {
        or_any(&self.matches.hosts).flat_map(move |host| {
            let (host, port) = host.map(|host| split_port(host)).unzip();
            let (host, port) = (host.map(|host| host.trim_end_matches('.')), port.flatten());
            or_any(&self.matches.paths).map(move |path| Pattern { host, port, path })
        })
    }
}

impl Pattern<'_> {
    fn overlaps(self, other: Pattern<'_>) -> bool {
        let (hosts, paths) = (self.host.zip(other.host), self.path.zip(other.path));
        hosts.is_none_or(|(a, b)| covers_host(a, b) || covers_host(b, a))
            && self.port.zip(other.port).is_none_or(|(a, b)| a == b)
            && paths.is_none_or(|(a, b)| may_share_path(a, b))
    }

    fn covers(self, other: Pattern<'_>) -> bool {
        let root = PathMatch::Prefix("/".to_owned());
        self.host.is_none_or(|a| other.host.is_some_and(|b| covers_host(a, b)))
            && (self.port.is_none() || self.port == other.port)
            && self.path.is_none_or(|a| covers_path(a, other.path.unwrap_or(&root)))
    }

    /// The router prefers the greater rank.
    fn rank(self) -> Rank {
        let host = match self.host {
            None => 0,
            Some(wildcard) if wildcard.starts_with('*') => wildcard.len(),
            Some(_) => usize::MAX,
        };
        let path = match self.path {
            None => 0,
            Some(PathMatch::Prefix(prefix)) => prefix.trim_end_matches('/').len(),
            Some(PathMatch::Regex(_)) => usize::MAX - 1,
            Some(PathMatch::Exact(_)) => usize::MAX,
        };
        (host, self.port.is_some(), path)
    }
}

fn or_any<T>(items: &[T]) -> impl Iterator<Item = Option<&T>> {
    items.iter().map(Some).chain(items.is_empty().then_some(None))
}

fn split_port(host: &str) -> (&str, Option<&str>) {
    let parts = host.rsplit_once(':').filter(|_| !host.ends_with(']'));
    parts.map_or((host, None), |(name, port)| (name, Some(port)))
}

/// An empty list matches all values.
fn covers_list<T: PartialEq>(list: &[T], other: &[T]) -> bool {
    list.is_empty() || !other.is_empty() && other.iter().all(|value| list.contains(value))
}

fn covers_host(pattern: &str, host: &str) -> bool {
    pattern == host || pattern.strip_prefix('*').is_some_and(|domain| host.ends_with(domain))
}

fn may_share_path(a: &PathMatch, b: &PathMatch) -> bool {
    matches!((a, b), (PathMatch::Regex(_), _) | (_, PathMatch::Regex(_)))
        || covers_path(a, b)
        || covers_path(b, a)
}

/// Whether `pattern` is certain to match every path that `other` matches.
fn covers_path(pattern: &PathMatch, other: &PathMatch) -> bool {
    match (pattern, other) {
        (PathMatch::Exact(_), _) | (PathMatch::Regex(_), PathMatch::Regex(_)) => pattern == other,
        (PathMatch::Regex(regex), PathMatch::Prefix(path) | PathMatch::Exact(path)) => {
            let literal = regex.strip_prefix('^').filter(|text| regex::escape(text) == *text);
            literal.is_some_and(|literal| path.starts_with(literal))
        }
        (PathMatch::Prefix(prefix), PathMatch::Regex(_)) => prefix.trim_end_matches('/').is_empty(),
        (PathMatch::Prefix(prefix), PathMatch::Prefix(path) | PathMatch::Exact(path)) => {
            let rest = path.strip_prefix(prefix.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
    }
}

#[cfg(test)]
impl RequestScope {
    /// Parses an optional host followed by an optional path prefix.
    pub(super) fn parse(text: &str) -> RequestScope {
        let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));
        let mut scope = RequestScope::default();
        scope.matches.hosts.extend((!host.is_empty()).then(|| host.to_owned()));
        scope.matches.paths.extend((!path.is_empty()).then(|| PathMatch::Prefix(path.to_owned())));
        scope
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_fall_through_unless_a_route_is_certain_to_match_them() {
        let parse = |text: &str| match text.strip_prefix('~') {
            Some(regex) => {
                let mut scope = RequestScope::default();
                scope.matches.paths.push(PathMatch::Regex(regex.to_owned()));
                scope
            }
            None => RequestScope::parse(text),
        };
        for (old, new, falls) in [
            ("/api", "~[.]png$", true),
            ("/api", "~^/api", false),
            ("~^/api", "~^/typo", true),
            ("~^/api", "/typo", true),
            ("~^/api", "/", false),
            ("a.test", "a.test:443", true),
            ("a.test:443", "a.test", false),
        ] {
            assert_eq!(parse(old).may_fall_to(&parse(""), &[&parse(new)]), falls, "{old} to {new}");
        }
    }

    #[test]
    fn more_specific_scope_precedes_the_scopes_that_it_overlaps() {
        for (first, second, overlaps, precedes) in [
            ("/", "", true, true),
            ("/a/b", "/a", true, true),
            ("/a", "/a/b", true, false),
            ("/ab", "/a", false, false),
            ("a.test", "/a", true, true),
            ("a.test:80", "*.test", true, true),
            ("*.test/a", "a.test", true, false),
            ("a.test", "b.test", false, false),
            ("a.test:80", "a.test/a", true, true),
            ("a.test:80", "a.test:81", false, false),
        ] {
            let (a, b) = (RequestScope::parse(first), RequestScope::parse(second));
            assert_eq!(
                (a.may_precede(&b) || b.may_precede(&a), a.may_precede(&b)),
                (overlaps, precedes),
                "{first}, {second}"
            );
        }
    }
}
