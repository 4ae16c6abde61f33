//! Routes that lose requests to a broader route, for `tidegate check`.
//!
//! The host is compared before the path, and a regular expression before a prefix. So a route for a
//! whole host takes `/admin` away from a route that protects `/admin` on every host.

#![expect(clippy::mutable_key_type, reason = "a regex is hashed by its text, not by its cache")]

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::route::condition::has_case_insensitive_value;
use crate::route::{Condition, HostPattern, MatchPlan, PathPattern};

/// Maximum number of comparisons, of which each route gets an equal share. It bounds the time for very
/// large configurations.
const MAX_COMPARISONS: usize = 4_000_000;

/// The host, path, methods, headers and other conditions of a match.
pub(super) type MatchKey<'p> = (
    &'p Option<HostPattern>,
    (&'p str, &'p str),
    &'p [String],
    &'p [(String, Vec<String>)],
    &'p [Condition],
);

impl MatchPlan {
    /// Finds routes that lose requests to a route with a more specific host but a broader path or
    /// fewer conditions, as `/admin` on every host loses to `a.example/`. Returns `(shadowed, winner)`
    /// indexes into `plans`. A host that declares its own copy of the shadowed route is not reported.
    pub fn shadowed_by_host(plans: &[MatchPlan]) -> Vec<(usize, usize)> {
        let mut by_host_and_path: HashMap<_, Vec<usize>> = HashMap::new();
        let mut prefixes: HashMap<_, Vec<usize>> = HashMap::new();
        let ports = WildcardPorts::new(plans);
        for (index, plan) in plans.iter().enumerate() {
            for host in plan.host.iter().flat_map(|host| ports.broader_hosts(host)) {
                if matches!(plan.path, PathPattern::Prefix(_)) {
                    prefixes.entry(host.clone()).or_default().push(index);
                }
                by_host_and_path.entry((host, index_key(&plan.path))).or_default().push(index);
            }
        }
        let max_candidates = MAX_COMPARISONS.div_ceil(plans.len().max(1));
        let declared: HashSet<_> = plans.iter().map(|plan| match_key(&plan.host, plan)).collect();
        let mut shadowed = Vec::new();
        for (index, plan) in plans.iter().enumerate() {
            let lists = covering_keys(&plan.path)
                .filter_map(|key| by_host_and_path.get(&(plan.host.clone(), key)));
            let mut winner = lists.flatten().take(max_candidates).find(|competitor| {
                let competitor = &plans[**competitor];
                is_broader(competitor, plan)
                    && !has_copy(&declared, match_key(&competitor.host, plan), plan)
            });
            // A route that applies at any depth can also lose just one subtree to a prefix.
            if winner.is_none()
                && let Some(candidates) = prefixes.get(&plan.host)
                && let Some(scope) = scope_at_any_depth(plan)
            {
                winner = candidates.iter().take(max_candidates).find(|competitor| {
                    shadows_subtree(&plans[**competitor], plan, scope, &declared)
                });
            }
            if let Some(winner) = winner {
                shadowed.push((index, *winner));
            }
        }
        shadowed
    }
}

/// The ports that wildcard hosts name, by the domain after `*.`.
pub(super) struct WildcardPorts<'p>(HashMap<&'p str, BTreeSet<u16>>);

impl<'p> WildcardPorts<'p> {
    pub(super) fn new(plans: &'p [MatchPlan]) -> Self {
        let mut ports: HashMap<_, BTreeSet<u16>> = HashMap::new();
        for host in plans.iter().filter_map(|plan| plan.host.as_ref()).filter(|host| host.wildcard)
        {
            ports.entry(host.name.as_str()).or_default().extend(host.port);
        }
        WildcardPorts(ports)
    }

    /// The patterns that match requests for `host` but have a lower precedence.
    pub(super) fn broader_hosts(&self, host: &HostPattern) -> Vec<Option<HostPattern>> {
        let mut all = vec![None];
        if host.port.is_some() {
            all.push(Some(HostPattern { port: None, ..host.clone() }));
        }
        for (dot, _) in host.name.match_indices('.') {
            let name = &host.name[dot + 1..];
            let wildcard = |port| Some(HostPattern { name: name.to_owned(), wildcard: true, port });
            all.push(wildcard(None));
            if host.port.is_some() {
                all.push(wildcard(host.port));
            } else if let Some(declared) = self.0.get(name) {
                // A host without a port takes requests on every port.
                all.extend(declared.iter().map(|port| wildcard(Some(*port))));
            }
        }
        all
    }
}

/// The host of `winner` restricted to the port of `shadowed`, if only `shadowed` names a port.
pub(super) fn host_on_shared_port(
    winner: &Option<HostPattern>,
    shadowed: &MatchPlan,
) -> Option<HostPattern> {
    let port = shadowed.host.as_ref()?.port?;
    let host = winner.as_ref().filter(|host| host.port.is_none())?;
    Some(HostPattern { port: Some(port), ..host.clone() })
}

/// Whether a route with the match `copy` is among the `declared` routes, either exactly or with its
/// host restricted to the port of `shadowed`.
fn has_copy<'p>(
    declared: &HashSet<MatchKey<'p>>,
    copy: MatchKey<'p>,
    shadowed: &MatchPlan,
) -> bool {
    let (host, path, methods, headers, conditions) = copy;
    let on_port = host_on_shared_port(host, shadowed);
    declared.contains(&copy)
        || on_port.is_some() && declared.contains(&(&on_port, path, methods, headers, conditions))
}

/// The key under which a path is indexed: its literal text, or `None` for a regular expression.
fn index_key(path: &PathPattern) -> Option<&str> {
    match path {
        PathPattern::Any => Some(""),
        PathPattern::Exact(path) | PathPattern::Prefix(path) => Some(path),
        PathPattern::Regex(_) => None,
    }
}

/// The index keys of the routes that may match `path` too: each parent prefix, the path itself, and
/// `None` for regex routes. A regex `path` is represented by its literal prefix.
fn covering_keys(path: &PathPattern) -> impl Iterator<Item = Option<&str>> {
    let text = match path {
        PathPattern::Regex(regex) => literal_prefix(regex.as_str()).map_or("", |(text, _)| text),
        _ => index_key(path).unwrap_or_default(),
    };
    let parents = text.match_indices('/').map(move |(slash, _)| &text[..slash]);
    parents.chain([text]).map(Some).chain([None])
}

/// The key that `plan` would have if it were declared for `host`.
pub(super) fn match_key<'p>(host: &'p Option<HostPattern>, plan: &'p MatchPlan) -> MatchKey<'p> {
    (
        host,
        plan.path.modifier_and_text(),
        &plan.methods[..],
        &plan.headers[..],
        &plan.conditions[..],
    )
}

/// Whether `competitor`, whose path may cover the path of `plan`, takes requests from `plan`
/// despite being less specific.
fn is_broader(competitor: &MatchPlan, plan: &MatchPlan) -> bool {
    if !overlaps(competitor, plan) {
        return false;
    }
    if competitor.path == plan.path {
        return has_fewer_conditions(competitor, plan);
    }
    match (&competitor.path, &plan.path) {
        (PathPattern::Any | PathPattern::Prefix(_), _) => true,
        (PathPattern::Regex(regex), PathPattern::Exact(path)) => regex.is_match(path),
        (PathPattern::Regex(regex), PathPattern::Prefix(prefix)) => {
            let scope = unbounded_scope(regex.as_str());
            scope.is_some_and(|scope| prefix.starts_with(scope))
                || regex.is_match(&format!("{prefix}/"))
        }
        _ => false,
    }
}

/// The path prefix below which `plan` selects some requests at any depth, by a regex, a method or a
/// header. Returns `None` for an exact path, a prefix without conditions, or a regex whose scope is
/// unknown.
fn scope_at_any_depth(plan: &MatchPlan) -> Option<&str> {
    match &plan.path {
        PathPattern::Regex(regex) => unbounded_scope(regex.as_str()),
        PathPattern::Exact(_) => None,
        _ if plan.methods.is_empty() && plan.condition_count() == 0 => None,
        path => index_key(path),
    }
}

/// Whether `competitor`, a prefix route with a more specific host, takes requests from `plan` in a
/// subtree of the path `scope`. It does not if that host has its own copy of `plan` among the
/// `declared` routes.
fn shadows_subtree<'p>(
    competitor: &'p MatchPlan,
    plan: &'p MatchPlan,
    scope: &str,
    declared: &HashSet<MatchKey<'p>>,
) -> bool {
    let Some(below) = index_key(&competitor.path).and_then(|prefix| prefix.strip_prefix(scope))
    else {
        return false;
    };
    if !overlaps(competitor, plan) {
        return false;
    }
    if matches!(plan.path, PathPattern::Regex(_)) {
        return !has_copy(declared, match_key(&competitor.host, plan), plan);
    }
    // A longer prefix has precedence over conditions, so a copy must repeat the prefix too.
    let copy = (
        &competitor.host,
        competitor.path.modifier_and_text(),
        &plan.methods[..],
        &plan.headers[..],
        &plan.conditions[..],
    );
    below.starts_with('/')
        && has_fewer_conditions(competitor, plan)
        && !has_copy(declared, copy, plan)
}

fn has_fewer_conditions(competitor: &MatchPlan, plan: &MatchPlan) -> bool {
    let fewer_methods = competitor.methods.is_empty() && !plan.methods.is_empty();
    fewer_methods || competitor.condition_count() < plan.condition_count()
}

/// Whether a request can satisfy the methods, headers and queries of both. An empty method list
/// matches every method.
pub(super) fn overlaps(one: &MatchPlan, other: &MatchPlan) -> bool {
    let share_method = one.methods.is_empty()
        || other.methods.is_empty()
        || share_value(&one.methods, &other.methods, false);
    share_method
        && !headers_conflict(one, other)
        && !conditions_conflict(one, other)
        && !conditions_conflict(other, one)
}

fn share_value(values: &[String], others: &[String], ignores_case: bool) -> bool {
    values.iter().any(|value| {
        if ignores_case {
            others.iter().any(|other| value.eq_ignore_ascii_case(other))
        } else {
            others.contains(value)
        }
    })
}

/// Whether both plans require the same header, but accept no common value for it.
fn headers_conflict(one: &MatchPlan, other: &MatchPlan) -> bool {
    for (name, values) in &one.headers {
        for (other_name, others) in &other.headers {
            if other_name == name && !share_value(values, others, has_case_insensitive_value(name))
            {
                return true;
            }
        }
    }
    false
}

/// Whether a condition of `plan` contradicts a header or query condition of `other`.
fn conditions_conflict(plan: &MatchPlan, other: &MatchPlan) -> bool {
    plan.conditions.iter().any(|condition| {
        other.header_and_query_conditions().any(|other| condition.conflicts_with(&other))
    })
}

/// The literal text after the `^` of an anchored expression, and the rest of the expression.
fn literal_prefix(regex: &str) -> Option<(&str, &str)> {
    let regex = regex.trim_start_matches("(?i)").trim_start_matches("(?s)").strip_prefix('^')?;
    let is_literal = |c: char| c.is_ascii_alphanumeric() || "/_-".contains(c);
    Some(regex.split_at(regex.find(|c| !is_literal(c)).unwrap_or(regex.len())))
}

/// The prefix below which the expression can match at any depth: empty for `\.php$`, and `/app/` for
/// `^/app/.*\.php$`. `None` if that cannot be read from its text.
fn unbounded_scope(regex: &str) -> Option<&str> {
    let Some((literal, rest)) = literal_prefix(regex) else {
        return (!regex.replace("[^", "").contains('^')).then_some("");
    };
    let rest = rest.trim_start_matches('(');
    (rest.is_empty() || rest.starts_with(".*") || rest.starts_with(".+")).then_some(literal)
}
