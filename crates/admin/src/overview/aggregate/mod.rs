//! Builds the overview from the queried node's views and the reports of all nodes.

mod absent;
mod ejections;
mod nodes;
mod rates;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidegate_base::common::{PoolKey, time};

use super::cache::CacheRow;
use super::groups::{GroupRow, UpstreamRow};
use super::history::{SeriesKey, TrafficRates, round_significant};
use super::summary::{Listing, summarize};
use super::{
    BackendRow, CertificateRow, LimitRow, NodeReport, Occupancy, Overview, RuleRow, SeriesByName,
};
use crate::api::limited_clients::{LimitedClient, LimitedClients};
use crate::api_types::{
    Backend, BackendOverride, Backends, Bans, Certificate, CertificateState, Limit, Limits,
    Members, Rules, Status,
};
use crate::humanize::{self, natural_order};

/// Maximum number of limited clients in the overview, and in each node's report.
pub const MAX_OVERVIEW_CLIENTS: usize = 50;
/// Maximum number of ACME certificates in the overview.
const MAX_ACME_ROWS: usize = 1000;

/// The queried node's own API views.
#[derive(Clone, Debug, Default)]
pub struct LocalViews {
    /// Node status.
    pub status: Status,
    /// Cluster members; empty for a standalone node.
    pub members: Members,
    /// Rules and routes.
    pub rules: Rules,
    /// Backends, with the votes of all nodes.
    pub backends: Backends,
    /// Rate limits.
    pub limits: Limits,
    /// Bans.
    pub bans: Bans,
    /// ACME certificates. They are replicated, so the reports of the peers omit them.
    pub acme: Vec<Certificate>,
}

/// One node's response.
#[derive(Clone, Debug, PartialEq)]
pub struct ReportResponse {
    /// The node's name.
    pub node: String,
    /// The node's report, or the reason why it is missing.
    pub report: Result<NodeReport, String>,
}

/// A node's report that a backend is down.
struct DownReport<'a> {
    node: &'a str,
    why: &'a str,
}

/// Builds the overview and its health summary. `now` is in Unix milliseconds.
pub fn build_overview(views: &LocalViews, responses: &[ReportResponse], now: u64) -> Overview {
    build_overview_with(views, responses, Listing::Condensed, now)
}

/// Like [`build_overview`], with a choice of how to list the problems.
pub fn build_overview_with(
    views: &LocalViews,
    responses: &[ReportResponse],
    listing: Listing,
    now: u64,
) -> Overview {
    let now = now as f64 / 1000.0;
    let mut reports: Vec<(String, &NodeReport)> = Vec::new();
    for response in responses {
        if let Ok(report) = &response.report {
            reports.push((response.node.clone(), report));
        }
    }
    // Sort by name, so that every node produces the same overview.
    reports.sort_by(|(left, _), (right, _)| natural_order(left, right));
    let mut traffic: HashMap<&SeriesKey, TrafficRates> = HashMap::new();
    for (key, node_traffic) in reports.iter().flat_map(|(_, report)| &report.traffic) {
        traffic.entry(key).or_default().add(node_traffic);
    }
    let traffic = |key: &SeriesKey| traffic.get(key).cloned().unwrap_or_default();
    let mut occupancy_by_key: HashMap<&SeriesKey, Occupancy> = HashMap::new();
    for (key, node_occupancy) in reports.iter().flat_map(|(_, report)| &report.fullness) {
        occupancy_by_key.entry(key).or_default().add(node_occupancy);
    }
    let mut overview = Overview {
        node: views.status.node.clone(),
        version: views.status.version.clone(),
        read_only: None,
        rules: rule_rows(views, &reports, &traffic, &occupancy_by_key),
        backends: backend_rows(views, &reports, now),
        limits: limit_rows(views, &traffic),
        clients: top_limited_clients(&reports),
        nodes: nodes::node_rows(views, responses, now),
        bans: views.bans.bans.clone(),
        certificates: certificate_rows(&reports, now),
        acme: views.status.acme.clone(),
        acme_certificates: acme_rows(&views.acme),
        ..Overview::default()
    };
    absent::add_rows(&mut overview.nodes, &views.members.absent, now);
    rates::fill_backend_rates(&mut overview.backends, &reports);
    rates::fill_node_rates(&mut overview.nodes, &reports);
    overview.upstreams = upstream_rows(&views.rules, &overview.backends);

    // The summary needs to know which pools can stand in for each other.
    let mut groups = Vec::new();
    let mut mirrors = BTreeMap::new();
    for route in views.rules.rules.iter().flat_map(|rule| &rule.routes) {
        groups.push(&route.groups);
        if let Some(mirror) = &route.mirror {
            // Weight 0 marks a pool on which no client depends.
            mirrors.insert(mirror.pool.clone(), 0);
        }
    }
    let sole_upstreams = sole_upstreams(&views.rules);
    groups.extend(&sole_upstreams);
    let shared = Vec::from_iter(overview.upstreams.iter().map(pool_weights));
    groups.extend(&shared);
    groups.push(&mirrors);
    overview.verdict = summarize(&overview, &groups, &reports, listing, now);
    overview
}

/// Merges the time series of all nodes.
pub fn merge_time_series<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> SeriesByName {
    let mut merged = SeriesByName::new();
    for (key, points) in reports.flat_map(|report| &report.points) {
        let name = match &key.route {
            None => key.rule.clone(),
            Some(route) => PoolKey::route(&key.rule, route).to_string(),
        };
        merged.entry(name).or_default().add(points);
    }
    merged
}

/// Returns the traffic history key of each limit, in order. A rule can have several limits, so each
/// key includes the limit's zero-based position within its rule.
pub fn limit_series_keys(limits: &[Limit]) -> Vec<SeriesKey> {
    let mut counts_by_rule: HashMap<&str, usize> = HashMap::new();
    let key_for = |limit: &Limit, index| SeriesKey {
        rule: limit.rule.clone(),
        route: None,
        limit: Some(index),
    };
    let keys = limits.iter().map(|limit| {
        let index = counts_by_rule.entry(&limit.rule).or_default();
        *index += 1;
        key_for(limit, *index - 1)
    });
    keys.collect()
}

/// Builds a row for each upstream with groups, with the summed traffic of each group's `backends`.
fn upstream_rows(rules: &Rules, backends: &[BackendRow]) -> Vec<UpstreamRow> {
    let mut totals: HashMap<&str, GroupRow> = HashMap::new();
    for backend in backends {
        let Some(upstream) = &backend.upstream else { continue };
        let total = totals.entry(upstream).or_default();
        total.rate += backend.rate.unwrap_or(0.0);
        total.errors += backend.errors.unwrap_or(0.0);
        total.backends_up += usize::from(backend.state == "up");
        total.backends_total += 1;
    }
    for total in totals.values_mut() {
        (total.rate, total.errors) =
            (round_significant(total.rate), round_significant(total.errors));
    }
    let traffic = |name: &str| totals.get(name).cloned().unwrap_or_default();
    let upstreams = BTreeMap::from_iter(rules.rules.iter().flat_map(|rule| &rule.upstream_groups));
    upstreams.into_iter().map(|(name, weights)| UpstreamRow::new(name, weights, traffic)).collect()
}

/// The weight of each group of `upstream`, by pool name.
fn pool_weights(upstream: &UpstreamRow) -> BTreeMap<String, u32> {
    let pool = |group: &GroupRow| (PoolKey::Upstream(&group.upstream).to_string(), group.weight);
    upstream.groups.iter().map(pool).collect()
}

/// Finds the upstreams that some rule or route uses without a traffic split. Each is returned as a
/// split with a single pool of weight 1, so that the health summary treats its failure as an
/// outage.
fn sole_upstreams(rules: &Rules) -> Vec<BTreeMap<String, u32>> {
    let mut names = BTreeSet::<&String>::new();
    for rule in &rules.rules {
        if rule.routes.is_empty() {
            let grouped = rule.upstream_groups.values();
            let is_sole =
                |name: &&String| !grouped.clone().any(|groups| groups.contains_key(*name));
            names.extend(rule.upstreams.iter().filter(is_sole));
        }
        let ungrouped = rule.routes.iter().filter(|route| route.groups.is_empty());
        names.extend(ungrouped.flat_map(|route| &route.upstreams).flatten());
    }
    names.iter().map(|name| [(PoolKey::Upstream(name).to_string(), 1)].into()).collect()
}

/// Builds a dashboard row for each rule, followed by rows for its routes if it has several.
/// `traffic` and `occupancy_by_key` (concurrency and queue usage) are summed over all nodes.
fn rule_rows(
    views: &LocalViews,
    reports: &[(String, &NodeReport)],
    traffic: &dyn Fn(&SeriesKey) -> TrafficRates,
    occupancy_by_key: &HashMap<&SeriesKey, Occupancy>,
) -> Vec<RuleRow> {
    let row = |rule: &str, route: Option<&str>| {
        let key = SeriesKey { rule: rule.to_owned(), route: route.map(str::to_owned), limit: None };
        let current = traffic(&key);
        let occupancy = occupancy_by_key.get(&key).copied().unwrap_or_default();
        traffic_row(key, &current, occupancy)
    };
    let mut rows = Vec::new();
    for rule in &views.rules.rules {
        let active = reports.iter().filter_map(|(_, report)| report.active.get(&rule.name)).sum();
        let protocol = Some(rule.protocol().to_owned());
        let key = SeriesKey { rule: rule.name.clone(), route: None, limit: None };
        let hosts = match &rule.routes[..] {
            [only] => only.hosts.clone(),
            _ => Vec::new(),
        };
        rows.push(RuleRow {
            hosts,
            cache: CacheRow::sum(&rule.name, reports, traffic(&key).cache),
            protocol: protocol.clone(),
            listen: rule.listen_text(),
            active: Some(active),
            backends_up: rule.backends_up,
            backends_total: rule.backends_total,
            upstreams: rule.upstreams.clone(),
            ..row(&rule.name, None)
        });
        // A single route would only repeat the rule's row.
        if rule.routes.len() > 1 {
            rows.extend(rule.routes.iter().map(|route| RuleRow {
                hosts: route.hosts.clone(),
                protocol: protocol.clone(),
                upstreams: route.upstreams.iter().flatten().cloned().collect(),
                ..row(&rule.name, Some(&route.name))
            }));
        }
    }
    rows
}

/// The columns that the rows of rules and routes have in common.
fn traffic_row(key: SeriesKey, current: &TrafficRates, occupancy: Occupancy) -> RuleRow {
    let quantile_ms = |quantile| Some(current.times.quantile(quantile)?.as_secs_f64() * 1000.0);
    let (p50, p99) = (quantile_ms(0.5), quantile_ms(0.99));
    RuleRow {
        failing_ratio: if key.can_fail() { current.failing_ratio() } else { None },
        rule: key.rule,
        route: key.route,
        rate: round_significant(current.rate),
        errors: round_significant(current.errors),
        dropped: (current.dropped > 0.0).then(|| round_significant(current.dropped)),
        failing_since: current.failing_since,
        p50: p50.map(round_significant),
        p99: p99.map(round_significant),
        active: occupancy.limit.map(|_| occupancy.active),
        limit: occupancy.limit,
        waiting: occupancy.waiting,
        longest_wait_s: round_significant(occupancy.longest_wait_s),
        up: round_significant(current.up),
        down: round_significant(current.down),
        statuses: rates::status_rates(current),
        ..RuleRow::default()
    }
}

/// Builds a dashboard row for each backend, with the reason for its failure and any drain or weight
/// override that applies to it. `now` is in Unix seconds.
fn backend_rows(
    views: &LocalViews,
    reports: &[(String, &NodeReport)],
    now: f64,
) -> Vec<BackendRow> {
    // If several nodes check a backend, use the first node's reason.
    let mut down_reasons: HashMap<(&str, &str), DownReport<'_>> = HashMap::new();
    for (node, report) in reports {
        for down in &report.down {
            let key = (down.rule.as_str(), down.address.as_str());
            down_reasons.entry(key).or_insert(DownReport { node, why: &down.why });
        }
    }
    let mut overrides: HashMap<(&str, &str, &str), &BackendOverride> = HashMap::new();
    for applied in &views.status.overlay {
        // `idle` has the reason why an override currently has no effect.
        if applied.idle.is_none() {
            overrides.insert((&applied.rule, &applied.backend, &applied.act), applied);
        }
    }
    let mut rows = Vec::new();
    for backend in &views.backends.backends {
        let local_result = backend.opinions.get(&views.status.node);
        // A streak of 0 means that the last check failed, although the backend is still up.
        let last_check_failed =
            local_result.is_some_and(|result| result.verdict == "up" && result.streak == 0);
        let last_check = &backend.last_check;
        let down = down_reasons.get(&(&*backend.rule, &*backend.address));
        let failure = match &*backend.state {
            "down" => down.map(|down| down.why.to_owned()),
            "up" | "standby" if last_check_failed => {
                Some(format!("last health check failed: {last_check}"))
            }
            "up" | "standby" => down
                .filter(|down| down.node != views.status.node)
                .map(|down| format!("down on {}: {}", down.node, down.why)),
            _ => None,
        };
        let action = if backend.state == "drain" { "drain" } else { "weight" };
        // An override can target either the configured name or one resolved address.
        let find_override = |name: &str| overrides.get(&(&*backend.rule, name, action)).copied();
        let applied = find_override(&backend.name).or_else(|| find_override(&backend.address));
        rows.push(backend_row(backend, failure, applied, now));
    }
    ejections::mark_ejected(&mut rows, reports, now);
    rows
}

/// Builds the row of one backend. `failure` is the health check failure, and `applied` the override
/// that drained or reweighted the backend.
fn backend_row(
    backend: &Backend,
    failure: Option<String>,
    applied: Option<&BackendOverride>,
    now: f64,
) -> BackendRow {
    let verdict = if matches!(&*backend.state, "up" | "standby") { "up" } else { "down" };
    let agreeing = backend.opinions.values().filter(|opinion| opinion.verdict == verdict);
    let open_circuit = backend.circuit.as_ref().filter(|circuit| circuit.state != "closed");
    let is_disabled = backend.state == "drain" || backend.weight == 0;
    // An operator's override explains the state first, then failed traffic, then the health check.
    let (elapsed, reason) = if is_disabled && let Some(applied) = applied {
        let since = time::of_rfc3339(&applied.since).map(|ms| now - ms as f64 / 1000.0);
        (since, Some(format!("override issued on {}", applied.by)))
    } else if let Some(circuit) = open_circuit {
        (circuit.open_s, circuit.reason.clone().or(failure))
    } else if let Some(ejection) = backend.shown_ejection() {
        (Some(ejection.since_s), Some(ejection.reason.clone()))
    } else if failure.is_none() && backend.state == "down" {
        (None, Some(backend.last_check.clone()))
    } else {
        (None, failure)
    };
    let elapsed = elapsed.or_else(|| backend.time_in_state(verdict));
    BackendRow {
        rule: backend.rule.clone(),
        address: backend.address.clone(),
        name: backend.name.clone(),
        state: backend.state.clone(),
        since: elapsed.map(|elapsed| (now - elapsed).round()),
        since_s: elapsed,
        why: reason.filter(|reason| !reason.is_empty()),
        check: backend.last_check.clone(),
        latency_ms: agreeing
            .filter_map(|opinion| opinion.latency_ms)
            .reduce(f64::min)
            .map(round_significant),
        votes: backend.votes.clone(),
        active: backend.cluster_active.max(backend.active),
        limit: backend.limit,
        weight: backend.weight,
        backup: backend.backup,
        idle: backend.idle,
        upstream: backend.upstream.clone(),
        label: backend.label.clone(),
        ..BackendRow::default()
    }
}

/// Builds a dashboard row for each rate limit. In a limit's `traffic`, `rate` counts admissions,
/// `errors` counts rejections, and `up` counts charged tokens.
fn limit_rows(views: &LocalViews, traffic: &dyn Fn(&SeriesKey) -> TrafficRates) -> Vec<LimitRow> {
    let limits = &views.limits.limits;
    let row = |(limit, key): (&Limit, SeriesKey)| {
        let current = traffic(&key);
        LimitRow {
            rule: limit.rule.clone(),
            counts: limit.counts.clone(),
            allowed: limit.rate,
            allowed_text: humanize::limit(&limit.rate_text, limit.rate),
            shared: limit.shared,
            burst: limit.burst,
            per_node: limit.scope == "node",
            admitted: round_significant(current.rate),
            refused: round_significant(current.errors),
            charged: limit.charged.map(|_| round_significant(current.up)),
        }
    };
    limits.iter().zip(limit_series_keys(limits)).map(row).collect()
}

/// The most rejected clients, merged across nodes.
fn top_limited_clients(reports: &[(String, &NodeReport)]) -> Vec<LimitedClient> {
    let mut merged = LimitedClients::default();
    reports.iter().for_each(|(_, report)| merged.merge(report.limited.clone()));
    merged.retain_top(|_| true, Some(MAX_OVERVIEW_CLIENTS));
    merged.clients
}

/// Builds one row per distinct certificate, with the nodes that use it, earliest expiry first.
fn certificate_rows(reports: &[(String, &NodeReport)], now: f64) -> Vec<CertificateRow> {
    let mut rows: BTreeMap<(u64, &str, &str), CertificateRow> = BTreeMap::new();
    for (node, report) in reports {
        for status in &report.certificates {
            let key = (status.expires_s as u64, status.name.as_str(), status.serial.as_str());
            let row = rows.entry(key).or_insert_with(|| CertificateRow {
                status: status.clone(),
                left_s: status.expires_s - now,
                nodes: Vec::new(),
            });
            row.nodes.push(node.clone());
        }
    }
    rows.into_values().collect()
}

/// Selects the ACME certificates to show: those with a problem, then by earliest expiry.
fn acme_rows(certificates: &[Certificate]) -> Vec<Certificate> {
    let mut rows: Vec<&Certificate> = certificates.iter().collect();
    rows.sort_by_key(|row| {
        (row.state == CertificateState::Valid && row.error.is_none(), row.expires.as_deref())
    });
    rows.into_iter().take(MAX_ACME_ROWS).cloned().collect()
}

#[cfg(test)]
mod tests;
