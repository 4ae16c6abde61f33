//! Rules, with their connections and requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_admin::api_types;
use tidegate_base::balance::Policy;
use tidegate_base::common::NodeName;
use tidegate_proxy::http::RouteMirror;
use tidegate_proxy::plan::http_plan::{Group, top_level_name};
use tidegate_proxy::upstream::{Pool, PoolMemo, PoolPlan, PoolStatus};
use tidegate_proxy::{RequestCounts, Rule, Snapshot};

use super::{cache_stats, requests};
use crate::listeners::AssignedPorts;

/// Builds the response to `GET /api/v1/rules`.
pub(super) fn view(
    name: &NodeName,
    snapshot: &Snapshot,
    ports: &AssignedPorts,
) -> api_types::Rules {
    let mut pools = PoolMemo::default();
    api_types::Rules {
        node: name.to_string(),
        rules: snapshot
            .rules
            .iter()
            .map(|running| rule(running, snapshot, ports, &mut pools))
            .collect(),
    }
}

/// Converts a running rule to its API form. Backend and request counts include all of its routes.
fn rule(
    rule: &Rule,
    snapshot: &Snapshot,
    ports: &AssignedPorts,
    pools: &mut PoolMemo<PoolStatus>,
) -> api_types::Rule {
    let pool = pools.totals(&rule.pool);
    let (counts, idle) = (rule.stats.counts(), snapshot.idle_pools());
    let (mut usable, mut total) = (0, 0);
    for pool in rule.serving_pools().filter(|pool| !idle.contains(pool)) {
        let status = pools.totals(pool);
        (usable, total) = (usable + healthy_count(&status), total + status.total);
    }
    let routes: Vec<_> = rule.http.iter().flat_map(|http| http.counts()).collect();
    let requests = rule.http.as_ref().map(|_| {
        let mut sum = RequestCounts::default();
        routes.iter().for_each(|(_, counts)| sum.add(counts));
        requests::view(&sum)
    });
    // The rule's own backends and `#none` follow the configured routes.
    let plans = rule.plan.http.iter().flat_map(|http| &http.routes);
    let default = rule.plan.groups.get(&None).map(|shared| &shared.groups[..]);
    let groups = plans.map(|plan| plan.action.groups()).chain(default).map(group_weights);
    let groups = groups.chain(std::iter::repeat_with(BTreeMap::new));
    let mut route_upstreams = route_upstreams(rule);
    let mut mirrors = route_mirrors(rule);
    let hosts = route_hosts(rule);
    let listen =
        |ranges| ports.resolve(&rule.plan, ranges).iter().map(ToString::to_string).collect();
    let mut view = api_types::Rule {
        name: rule.plan.name.to_string(),
        listen: listen(&rule.plan.listen_ranges),
        plaintext_listen: listen(rule.plan.plaintext_ranges()),
        udp: rule.plan.udp.is_some(),
        balance: policy_name(&rule.plan.pool).to_owned(),
        active: counts.active,
        connections: counts.connections,
        http2: rule.http.as_ref().map(|_| rule.stats.http2()),
        http3: rule.plan.has_http3().then(|| rule.stats.http3()),
        outcomes: counts.outcomes.iter().map(|(label, n)| ((*label).to_owned(), *n)).collect(),
        bytes_up: counts.bytes_up,
        bytes_down: counts.bytes_down,
        backends_up: usable,
        backends_total: total,
        upstreams: rule.pools().filter_map(upstream_name).collect(),
        upstream_groups: upstream_groups(rule),
        panic: pool.panic,
        requests,
        cache: cache_stats(rule),
        routes: routes
            .iter()
            .zip(groups)
            .map(|((name, counts), groups)| api_types::Route {
                name: (*name).to_owned(),
                hosts: hosts.get(*name).map(|hosts| hosts.to_vec()).unwrap_or_default(),
                requests: requests::view(counts),
                upstreams: route_upstreams.remove(*name).unwrap_or_default(),
                groups,
                mirror: mirrors.remove(*name).map(Box::new),
            })
            .collect(),
    };
    restore_file_order(&mut view.routes);
    view
}

/// Standbys count as healthy, unless their pool cannot serve clients.
fn healthy_count(pool: &PoolStatus) -> usize {
    if pool.usable == 0 { 0 } else { pool.usable + pool.standbys }
}

/// Moves each parent ahead of its nested routes, which precede it in the plan.
fn restore_file_order(routes: &mut [api_types::Route]) {
    for family in routes.chunk_by_mut(|a, b| top_level_name(&a.name) == top_level_name(&b.name)) {
        family.rotate_right(1);
    }
}

/// The weights of a route's groups by pool name; empty for a single group.
fn group_weights(groups: &[Group]) -> BTreeMap<String, u32> {
    match groups {
        [_] => BTreeMap::new(),
        groups => groups.iter().map(|group| (group.pool.rule.to_string(), group.weight)).collect(),
    }
}

/// The weights of each upstream with groups that `rule` uses, by the name of each group's upstream.
fn upstream_groups(rule: &Rule) -> BTreeMap<String, BTreeMap<String, u32>> {
    let weight = |group: &Group| Some((group.pool.upstream.as_deref()?.to_owned(), group.weight));
    let upstreams = BTreeMap::from_iter(rule.plan.upstream_groups()).into_iter();
    upstreams
        .map(|(name, groups)| (name.to_string(), groups.iter().filter_map(weight).collect()))
        .collect()
}

fn upstream_name(pool: &Arc<Pool>) -> Option<String> {
    pool.plan().upstream.as_deref().map(str::to_owned)
}

/// The upstream of each group by route name, for the routes that use an upstream.
fn route_upstreams(rule: &Rule) -> BTreeMap<&str, Vec<Option<String>>> {
    let routes = rule.http.iter().flat_map(|http| http.routes());
    routes
        .filter(|route| route.parts.pools.iter().any(|pool| pool.plan().upstream.is_some()))
        .map(|route| (&*route.name, route.parts.pools.iter().map(upstream_name).collect()))
        .collect()
}

/// The hosts of each route by name.
fn route_hosts(rule: &Rule) -> BTreeMap<&str, &[String]> {
    let plans = rule.plan.http.iter().flat_map(|http| &http.routes);
    plans.map(|route| (route.name.as_str(), route.matches.hosts.as_slice())).collect()
}

/// The comparison of each mirror with its primary backends, by route name.
fn route_mirrors(rule: &Rule) -> BTreeMap<&str, api_types::MirrorComparison> {
    let routes = rule.http.iter().flat_map(|http| http.routes());
    let mirrors = routes.filter_map(|route| {
        let RouteMirror { pool, stats, .. } = route.parts.mirror.as_deref()?;
        let dropped = stats.dropped().filter(|(_, count)| *count > 0);
        let comparison = api_types::MirrorComparison {
            pool: pool.plan().rule.to_string(),
            primary: requests::view(&stats.primary.counts()),
            mirror: requests::view(&stats.mirror.counts()),
            mismatches: stats.mismatches(),
            dropped: dropped.map(|(reason, count)| (reason.to_owned(), count)).collect(),
        };
        Some((&*route.name, comparison))
    });
    mirrors.collect()
}

/// The name of the policy in the configuration.
fn policy_name(pool: &PoolPlan) -> &'static str {
    match pool.policy {
        _ if pool.active_standby => "active_standby",
        Policy::WeightedRoundRobin => "weighted_round_robin",
        Policy::LeastConnections => "least_connections",
        Policy::PowerOfTwo => "power_of_two",
        Policy::ConsistentHash => "consistent_hash",
        Policy::Random => "random",
        Policy::PeakEwma => "peak_ewma",
    }
}
