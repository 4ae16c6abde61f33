//! Converts a rule to its [`RuleLayout`], and a layout to the entries of a router.

use std::collections::HashMap;
use std::net::IpAddr;

use ipnet::IpNet;
use tidegate_base::common::{LimitId, stable_hash};
use tidegate_base::networks::set::NetworkSet;
use tidegate_http::route::{Condition, MatchPlan, Subject, ValueTest};
use tidegate_http::uri::path::PathMatching;
use tidegate_limits::usage_layout::{
    CountingLimit, PathLayout, RouteLayout, RuleLayout, ValueLayout,
};
use tidegate_proxy::RuleSpec;
use tidegate_proxy::http::match_plans;
use tidegate_proxy::plan::PlaintextAction;
use tidegate_proxy::plan::http_plan::{HttpPlan, PathMatch, RouteMatch};

use super::lists::{List, backends_hash, is_unnamed};
use crate::peers::exchange::digest_of;

/// Maximum number of combinations of header and parameter values that get their own entry.
const MAX_COMBINATIONS: usize = 64;
/// Maximum number of networks for which a `client` condition saves the contents of its named lists.
const MAX_NETWORKS: usize = 1024;

/// Describes `rule`, which has these `lists`. The caller must still set the ID of each limit.
pub(super) fn describe_rule(rule: &RuleSpec, lists: &[List<'_>]) -> RuleLayout {
    let plaintext = rule.plaintext.iter().filter(|plan| plan.action == PlaintextAction::Serve);
    let ranges = rule.listen_ranges.iter().chain(plaintext.flat_map(|plan| &plan.listen));
    let listen = Vec::from_iter(ranges.map(|range| {
        let first = range.first();
        (first.ip(), first.port(), first.port() + (range.port_count() - 1) as u16)
    }));
    let limits = lists.iter().flat_map(|list| &list.limits);
    let limits: Vec<CountingLimit> = limits.copied().collect();
    let routes = match &rule.http {
        Some(http) if !limits.is_empty() => describe_routes(rule, http, &limits),
        _ => vec![RouteLayout { limits: (0..limits.len()).collect(), ..RouteLayout::default() }],
    };
    let pools = rule.http.iter().flat_map(|http| http.pools()).chain([&rule.pool]);
    RuleLayout {
        name: match listen.first() {
            Some((_, port, _)) if is_unnamed(rule) => format!(":{port}"),
            _ => rule.name.to_string(),
        },
        is_unnamed: is_unnamed(rule),
        listen,
        is_udp: rule.udp.is_some(),
        decodes_paths: rule
            .http
            .as_ref()
            .is_some_and(|http| http.options.path_matching == PathMatching::Decoded),
        backends: backends_hash(pools),
        limits,
        routes,
    }
}

/// Describes `rule` as one route that matches everything.
pub(crate) fn describe_without_limits(rule: &RuleSpec) -> RuleLayout {
    describe_rule(rule, &[])
}

/// A digest that is equal on all nodes that run this version of the rule, whatever their addresses.
pub(super) fn rule_digest(rule: &RuleLayout) -> u64 {
    let counters = Vec::from_iter(rule.limits.iter().map(CountingLimit::counter));
    digest_of(&(&rule.name, &rule.routes, counters))
}

/// The entries of the rule's router, and the index of the route that each belongs to.
pub(crate) fn router_entries(rule: &RuleLayout) -> (Vec<MatchPlan>, Vec<usize>) {
    let matching =
        if rule.decodes_paths { PathMatching::Decoded } else { PathMatching::Normalized };
    let (mut plans, mut routes) = (Vec::new(), Vec::new());
    for (index, route) in rule.routes.iter().enumerate() {
        let paths = route.paths.iter().map(|path| match path {
            PathLayout::Exact(path) => PathMatch::Exact(path.clone()),
            PathLayout::Prefix(prefix) => PathMatch::Prefix(prefix.clone()),
            PathLayout::Regex(regex) => PathMatch::Regex(regex.clone()),
        });
        let mut matches = RouteMatch {
            hosts: route.hosts.clone(),
            paths: paths.collect(),
            methods: route.methods.clone(),
            ..RouteMatch::default()
        };
        for conditions in combinations(&route.conditions) {
            matches.conditions = conditions;
            plans.extend(match_plans(&matches, matching).unwrap_or_default());
        }
        routes.resize(plans.len(), index);
    }
    (plans, routes)
}

/// `limits` still have the IDs from the configuration.
fn describe_routes(rule: &RuleSpec, http: &HttpPlan, limits: &[CountingLimit]) -> Vec<RouteLayout> {
    let indexes: HashMap<LimitId, usize> = limits.iter().map(|limit| limit.id).zip(0..).collect();
    let mut routes = Vec::with_capacity(http.routes.len() + 1);
    for route in &http.routes {
        let limits = http.limits_of(route).into_iter().map(|plan| indexes[&plan.limit.id]);
        routes.push(RouteLayout { limits: limits.collect(), ..describe_match(&route.matches) });
    }
    let mut remaining = RouteLayout::default();
    if !rule.pool.backends.is_empty() {
        remaining.limits.extend(http.rate_limits.iter().map(|plan| indexes[&plan.limit.id]));
    }
    routes.push(remaining);
    routes
}

pub(crate) fn describe_match(matches: &RouteMatch) -> RouteLayout {
    let paths = matches.paths.iter().map(|path| match path {
        PathMatch::Exact(path) => PathLayout::Exact(path.clone()),
        PathMatch::Prefix(prefix) => PathLayout::Prefix(prefix.clone()),
        PathMatch::Regex(regex) => PathLayout::Regex(regex.clone()),
    });
    let headers = matches.headers.iter().map(|(name, values)| {
        describe_condition(&Condition::header(name, ValueTest::OneOf(values.clone())))
    });
    RouteLayout {
        hosts: matches.hosts.clone(),
        paths: paths.collect(),
        methods: matches.methods.clone(),
        conditions: headers.chain(matches.conditions.iter().map(describe_condition)).collect(),
        limits: Vec::new(),
    }
}

/// A test of a regular expression becomes a name of its own. It then implies only itself, and
/// contradicts no other condition.
fn describe_condition(condition: &Condition) -> (u32, ValueLayout) {
    let name =
        stable_hash(u64::from(condition.subject == Subject::Query), condition.name.as_bytes());
    let hash = |text: &str| stable_hash(name, text.as_bytes()) as u32;
    let test = match &condition.test {
        ValueTest::OneOf(values) if condition.ignores_case() => {
            ValueLayout::OneOf(values.iter().map(|value| hash(&value.to_lowercase())).collect())
        }
        ValueTest::OneOf(values) => {
            ValueLayout::OneOf(values.iter().map(|value| hash(value)).collect())
        }
        ValueTest::Present => ValueLayout::Present,
        ValueTest::Absent => ValueLayout::Absent,
        ValueTest::Regex(regex) => return (hash(&format!("{regex:?}")), ValueLayout::Present),
        // A file changes without an edit, and at a different time on each node.
        ValueTest::Within(set) if set.has_file() || set.iter().count() > MAX_NETWORKS => {
            ValueLayout::Within(set.label().split(", ").map(str::to_owned).collect())
        }
        ValueTest::Within(set) => {
            let networks = IpNet::aggregate(&set.iter().collect());
            ValueLayout::Within(networks.iter().map(IpNet::to_string).collect())
        }
    };
    (name as u32, test)
}

/// Splits the lists of values into single values, so that several routes can cover one list together.
fn combinations(conditions: &[(u32, ValueLayout)]) -> Vec<Vec<Condition>> {
    let mut combinations = vec![Vec::new()];
    for (name, test) in conditions {
        let named = |test| Condition { subject: Subject::Query, name: name.to_string(), test };
        let part_size =
            |count: usize| if count * combinations.len() <= MAX_COMBINATIONS { 1 } else { count };
        let alternatives = match test {
            ValueLayout::OneOf(values) => {
                let values = Vec::from_iter(values.iter().map(u32::to_string));
                let parts = values.chunks(part_size(values.len()));
                parts.map(|part| named(ValueTest::OneOf(part.to_vec()))).collect()
            }
            ValueLayout::Within(entries) => {
                let networks = Vec::from_iter(entries.iter().filter_map(|entry| network(entry)));
                let sets = networks.chunks(part_size(networks.len())).map(|part| {
                    Condition::client(NetworkSet::new(
                        format!("{part:?}"),
                        part.to_vec(),
                        Vec::new(),
                    ))
                });
                // A list may overlap with anything, so it gets a name that contradicts no condition.
                let lists = entries.iter().filter(|entry| network(entry).is_none());
                let lists =
                    lists.map(|list| Condition { name: list.clone(), ..named(ValueTest::Present) });
                sets.chain(lists).collect()
            }
            ValueLayout::Present => vec![named(ValueTest::Present)],
            ValueLayout::Absent => vec![named(ValueTest::Absent)],
        };
        for earlier in std::mem::take(&mut combinations) {
            for condition in alternatives.iter().cloned() {
                combinations.push([&earlier[..], &[condition]].concat());
            }
        }
    }
    combinations
}

/// Returns `None` if the `entry` of a `client` condition is the name of a list.
fn network(entry: &str) -> Option<IpNet> {
    entry.parse().ok().or_else(|| entry.parse::<IpAddr>().ok().map(IpNet::from))
}
