//! Rules, with their connections and requests.

use std::collections::BTreeMap;

use super::{cache_stats, requests};
use crate::admin::api_types;
use crate::balance::Policy;
use crate::internal::proxy::http_plan::RoutePlan;
use crate::internal::proxy::{RequestCounts, Rule};
use crate::node::instance::Node;

/// Builds the response to `GET /api/v1/rules`.
pub(super) fn view(node: &Node) -> api_types::Rules {
    let snapshot = node.snapshot.current();
    api_types::Rules {
        node: node.name.to_string(),
        rules: snapshot.rules.iter().map(|running_rule| rule(running_rule)).collect(),
    }
}

/// Converts a running rule to its API form. Backend and request counts include all of its routes.
fn rule(rule: &Rule) -> api_types::Rule {
    let pool = rule.pool.snapshot();
    let counts = rule.stats.counts();
    let (mut usable, mut total) = (pool.usable, pool.total);
    for pool in rule.pools().skip(1) {
        let status = pool.snapshot();
        (usable, total) = (usable + status.usable, total + status.total);
    }
    let routes: Vec<_> = rule.http.iter().flat_map(|http| http.counts()).collect();
    let requests = rule.http.as_ref().map(|_| {
        let mut sum = RequestCounts::default();
        routes.iter().for_each(|(_, counts)| sum.add(counts));
        requests::view(&sum)
    });
    // The rule's own backends and `#none` follow the configured routes and have no groups.
    let plans = rule.plan.http.iter().flat_map(|http| &http.routes);
    let groups = plans.map(group_weights).chain(std::iter::repeat_with(BTreeMap::new));
    api_types::Rule {
        name: rule.plan.name.to_string(),
        listen: rule.plan.listen.iter().map(ToString::to_string).collect(),
        balance: policy_name(rule.plan.pool.policy).to_owned(),
        active: counts.active,
        connections: counts.connections,
        http2: rule.http.as_ref().map(|_| rule.stats.http2()),
        outcomes: counts.outcomes.iter().map(|(label, n)| ((*label).to_owned(), *n)).collect(),
        bytes_up: counts.bytes_up,
        bytes_down: counts.bytes_down,
        backends_up: usable,
        backends_total: total,
        panic: pool.panic,
        requests,
        cache: cache_stats(rule),
        routes: routes
            .iter()
            .zip(groups)
            .map(|((name, counts), groups)| api_types::Route {
                name: (*name).to_owned(),
                requests: requests::view(counts),
                groups,
            })
            .collect(),
    }
}

/// The weights of a route's groups by pool name; empty for a single group.
fn group_weights(route: &RoutePlan) -> BTreeMap<String, u32> {
    match route.action.groups() {
        [_] => BTreeMap::new(),
        groups => groups.iter().map(|group| (group.pool.rule.to_string(), group.weight)).collect(),
    }
}

/// The name of the policy in the configuration.
fn policy_name(policy: Policy) -> &'static str {
    match policy {
        Policy::WeightedRoundRobin => "weighted_round_robin",
        Policy::LeastConnections => "least_connections",
        Policy::PowerOfTwo => "power_of_two",
        Policy::ConsistentHash => "consistent_hash",
        Policy::Random => "random",
        Policy::PeakEwma => "peak_ewma",
    }
}
