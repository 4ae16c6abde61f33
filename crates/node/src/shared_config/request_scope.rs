//! Compares the requests that two routes match. If the hosts and paths leave it open whether the routes
//! compete for a request, they are assumed to. A route takes over the requests of another only if
//! it is certain to match them.

use tidegate_proxy::plan::http_plan::{PathMatch, RouteMatch};

/// The requests or TLS connections that a route matches. The default matches all.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RequestScope {
    pub(super) matches: RouteMatch,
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
        self.patterns().any(|pattern| other.patterns().any(|rival| pattern.may_precede(rival)))
    }

    /// Whether removing this route may send some of its requests to `fallback`. That is the case if
    /// this route takes requests away from `fallback`, and none of the `others` is certain to take
    /// them instead.
    pub(super) fn may_fall_to(&self, fallback: &RequestScope, others: &[&RequestScope]) -> bool {
        for pattern in self.patterns() {
            for target in fallback.patterns() {
                if !pattern.may_precede(target) {
                    continue;
                }
                let is_caught = others.iter().any(|other| {
                    other.covers_conditions(self) && other.covers_pattern(pattern, target.rank())
                });
                if !is_caught {
                    return true;
                }
            }
        }
        false
    }

    /// For each pattern, the host suffix and the path prefix that all of its requests have.
    pub(super) fn anchors(&self) -> impl Iterator<Item = (&str, &str)> {
        self.patterns().map(|pattern| (host_suffix(pattern.host), path_prefix(pattern.path)))
    }

    /// Whether this scope matches every request of `other`, if hosts and paths are ignored.
    fn covers_conditions(&self, other: &RequestScope) -> bool {
        self.matches.conditions.iter().all(|condition| other.matches.conditions.contains(condition))
            && self.matches.headers.iter().all(|header| other.matches.headers.contains(header))
            && covers_list(&self.matches.methods, &other.matches.methods)
            && covers_list(&self.alpn, &other.alpn)
    }

    /// Whether this scope has a pattern of at least `min_rank` that covers `other`.
    fn covers_pattern(&self, other: Pattern<'_>, min_rank: Rank) -> bool {
        self.patterns().any(|pattern| pattern.covers(other) && pattern.rank() >= min_rank)
    }

    /// Every combination of a host and a path.
    fn patterns(&self) -> impl Iterator<Item = Pattern<'_>> {
        or_any(&self.matches.hosts).flat_map(move |host| {
            let (host, port) = match host {
                Some(host) => {
                    let (name, port) = split_port(host);
                    (Some(name.trim_end_matches('.')), port)
                }
                None => (None, None),
            };
            or_any(&self.matches.paths).map(move |path| Pattern { host, port, path })
        })
    }
}

impl Pattern<'_> {
    fn may_precede(self, other: Pattern<'_>) -> bool {
        self.overlaps(other) && self.rank() >= other.rank()
    }

    /// Whether a request may match both patterns.
    fn overlaps(self, other: Pattern<'_>) -> bool {
        if let (Some(a), Some(b)) = (self.host, other.host)
            && !covers_host(a, b)
            && !covers_host(b, a)
        {
            return false;
        }
        if let (Some(a), Some(b)) = (self.port, other.port)
            && a != b
        {
            return false;
        }
        match (self.path, other.path) {
            (Some(a), Some(b)) => may_share_path(a, b),
            _ => true,
        }
    }

    /// Whether this pattern is certain to match every request that `other` matches.
    fn covers(self, other: Pattern<'_>) -> bool {
        if let Some(host) = self.host {
            let Some(other_host) = other.host else { return false };
            if !covers_host(host, other_host) {
                return false;
            }
        }
        if self.port.is_some() && self.port != other.port {
            return false;
        }
        let Some(path) = self.path else { return true };
        let root = PathMatch::Prefix("/".to_owned());
        covers_path(path, other.path.unwrap_or(&root))
    }

    /// The pattern's specificity; the router prefers the greater rank. An exact host beats a
    /// wildcard, and a longer wildcard beats a shorter one. For paths, an exact match beats a
    /// regex, which beats the longest prefix.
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

/// The suffix that all matching hosts have: `.example.com` for `*.example.com`.
fn host_suffix(host: Option<&str>) -> &str {
    let Some(host) = host else { return "" };
    let Some(domain) = host.strip_prefix('*') else { return host };
    domain.find('.').map_or("", |dot| &domain[dot..])
}

/// The prefix that all matching paths have.
fn path_prefix(path: Option<&PathMatch>) -> &str {
    match path {
        Some(PathMatch::Prefix(path) | PathMatch::Exact(path)) => path.trim_end_matches('/'),
        Some(PathMatch::Regex(_)) | None => "",
    }
}

/// Yields each item. An empty list matches all values, so it yields a single `None`.
fn or_any<T>(items: &[T]) -> impl Iterator<Item = Option<&T>> {
    items.iter().map(Some).chain(items.is_empty().then_some(None))
}

fn split_port(host: &str) -> (&str, Option<&str>) {
    // The colons inside a bracketed IPv6 address do not start a port.
    if !host.ends_with(']')
        && let Some((name, port)) = host.rsplit_once(':')
    {
        return (name, Some(port));
    }
    (host, None)
}

/// Whether `list` matches every value that `other` matches. An empty list matches all values, so
/// only another empty list covers it.
pub(super) fn covers_list<T: PartialEq>(list: &[T], other: &[T]) -> bool {
    list.is_empty() || !other.is_empty() && other.iter().all(|value| list.contains(value))
}

/// Whether `hosts` match every host that `others` match. An empty list matches all hosts.
pub(super) fn covers_hosts(hosts: &[String], others: &[String]) -> bool {
    let is_covered = |other: &String| {
        let (other_name, other_port) = split_port(other);
        hosts.iter().map(|host| split_port(host)).any(|(name, port)| {
            covers_host(name, other_name) && (port.is_none() || port == other_port)
        })
    };
    hosts.is_empty() || !others.is_empty() && others.iter().all(is_covered)
}

/// Whether `paths` are certain to match every path that `others` match. An empty list matches all paths.
pub(super) fn covers_paths(paths: &[PathMatch], others: &[PathMatch]) -> bool {
    let root = PathMatch::Prefix("/".to_owned());
    paths.is_empty()
        || or_any(others)
            .all(|other| paths.iter().any(|path| covers_path(path, other.unwrap_or(&root))))
}

fn covers_host(pattern: &str, host: &str) -> bool {
    pattern == host || pattern.strip_prefix('*').is_some_and(|domain| host.ends_with(domain))
}

/// Whether some path may match both patterns. A regex is assumed to overlap with everything.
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
            // Only an anchored literal, such as `^/api`, is simple enough to compare.
            let Some(literal) = regex.strip_prefix('^') else { return false };
            regex::escape(literal) == literal && path.starts_with(literal)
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
