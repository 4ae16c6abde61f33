//! The cluster overview: produces this node's report, and combines the reports of all nodes while
//! there are subscribers.

mod backends;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tidegate_admin::api_types::{NodeResponses, ProblemKind};
use tidegate_admin::overview::aggregate::{
    MAX_OVERVIEW_CLIENTS, ReportResponse, build_overview, limit_series_keys, merge_time_series,
};
use tidegate_admin::overview::history::backends::BackendReport;
use tidegate_admin::overview::history::{
    MAX_SERIES, STEP_MS, SeriesKey, TrafficCounters, TrafficRates,
};
use tidegate_admin::overview::{
    DownBackend, NodeProblem, NodeReport, Occupancy, Overview, SeriesByName,
};
use tidegate_base::common::time;
use tidegate_base::health::Verdict;
use tidegate_cluster::calls::MAX_RESPONSE_SIZE;
use tidegate_limits::ConnectionCaps;
use tidegate_proxy::upstream::{BackendState, Pool, PoolMemo, PoolStatus};
use tidegate_proxy::{Level, Reason, RequestCounts, Rule};
use tokio::sync::watch;
use tokio::time::{interval_at, sleep};

use super::listed_pools::listed_pools;
use super::view::{cache_stats, current_problems, limits_view, local_views, status_view};
use crate::instance::Node;
use crate::peers::peer_calls::PeerQuery;

/// Interval between overviews, and between peer queries.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// The first overview is published within this time, even if peers have not responded.
const FIRST_PUBLISH_TIMEOUT: Duration = Duration::from_millis(500);

/// Size limit of the time series, which leaves room for the rest of a response.
const MAX_SERIES_BYTES: usize = MAX_RESPONSE_SIZE / 4 * 3;
/// Size limit of the per-backend traffic, which is never requested together with the time series.
const MAX_BACKEND_BYTES: usize = MAX_RESPONSE_SIZE / 2;

/// Samples the traffic counters for the dashboard every `STEP_MS`, and records when problems start.
/// Runs until the node is dropped.
pub(crate) async fn record_traffic(node: Weak<Node>) {
    loop {
        sleep(Duration::from_millis(STEP_MS - time::unix_ms() % STEP_MS)).await;
        let Some(node) = node.upgrade() else { return };
        let totals = node.traffic_totals();
        node.traffic.lock().record(time::unix_ms() / STEP_MS, totals);
        let snapshot = node.snapshot.current();
        let pools = listed_pools(&snapshot).into_iter().map(backends::pool_counters);
        node.traffic.lock().backends.record(pools);
        // These two calls record start times, even while no client is requesting the status.
        current_problems(&node);
        node.config_since();
    }
}

impl Node {
    /// The cumulative counters of every rule, route and rate limit. For a rate limit, `count` is
    /// the number of admissions, `errors` the number of rejections, and `up` the charged tokens.
    fn traffic_totals(self: &Arc<Self>) -> Vec<(SeriesKey, TrafficCounters)> {
        let mut counters = Vec::new();
        let snapshot = self.snapshot.current();
        for rule in &snapshot.rules {
            counters.extend(rule_counters(rule));
        }
        let limits = limits_view(self).limits;
        let totals = limits.iter().map(|limit| TrafficCounters {
            count: limit.admitted,
            errors: limit.refused,
            up: limit.charged.unwrap_or(0),
            ..TrafficCounters::default()
        });
        counters.extend(limit_series_keys(&limits).into_iter().zip(totals));
        if counters.len() > MAX_SERIES {
            // The history drops entries from the end, and an unused route cannot be failing.
            counters.sort_by_key(|(key, totals)| (key.route.is_some(), totals.count == 0));
        }
        counters
    }

    /// The time in Unix seconds at which the running configuration was first seen.
    fn config_since(&self) -> f64 {
        let now = (time::unix_ms() / 1000) as f64;
        self.problem_times.lock().config_since(&self.plan().digest, now)
    }

    /// This node's report, optionally with the time series and the per-backend traffic.
    pub(crate) fn overview_report(
        self: &Arc<Self>,
        with_series: bool,
        with_backends: bool,
    ) -> NodeReport {
        let status = status_view(self);
        let snapshot = self.snapshot.current();
        let active = snapshot.rules.iter();
        let active = active.map(|rule| (rule.plan.name.to_string(), rule.stats.counts().active));
        let mut limited = self.limited_clients(None);
        limited.retain_top(|_| true, Some(MAX_OVERVIEW_CLIENTS));
        let config_since = self.config_since();
        let caches = snapshot
            .rules
            .iter()
            .filter_map(|rule| Some((rule.plan.name.to_string(), cache_stats(rule)?)))
            .collect();
        let history = self.traffic.lock();
        let mut series = Vec::new();
        if with_series {
            for (key, points) in history.series_within_budget(MAX_SERIES_BYTES) {
                series.push((key.clone(), points.clone()));
            }
        }
        // The overview shows ACME problems once for the cluster, not once for each node.
        let problems =
            status.problems.into_iter().filter(|problem| problem.kind != ProblemKind::Acme);
        NodeReport {
            faults: problems.map(NodeProblem::from).collect(),
            config_since: Some(config_since),
            down: listed_pools(&snapshot)
                .iter()
                .flat_map(|listed| down_backends(listed.pool))
                .collect(),
            // An empty report still distinguishes this node from an older one.
            backends: Some(if with_backends {
                history.backends.report(MAX_BACKEND_BYTES)
            } else {
                BackendReport::default()
            }),
            floating_ips: self.services.floating_ips.held(),
            not_ready: status.not_ready,
            shared_config: status.shared_config,
            limited,
            caches,
            connections: status.connections,
            active: active.collect(),
            fullness: occupancies(&snapshot.rules).collect(),
            certificates: status.certificates,
            points: series,
            // Omit idle rules, routes and limits, which are usually the majority.
            traffic: history
                .current_rates()
                .filter(|(_, rates)| *rates != TrafficRates::default())
                .collect(),
        }
    }

    /// The recent time series, summed across all nodes.
    pub(super) async fn overview_series(self: &Arc<Self>) -> SeriesByName {
        let query = PeerQuery::Overview { points: true, backends: false };
        let responses = self.query_all::<NodeReport>(&query).await;
        merge_time_series(responses.nodes.iter().map(|response| &response.answer))
    }

    /// Subscribes to the overview, which is refreshed every second.
    pub(super) fn subscribe_overview(self: &Arc<Self>) -> watch::Receiver<Arc<Overview>> {
        let mut publisher = self.overviews.lock();
        if let Some(sender) = &*publisher {
            return sender.subscribe();
        }
        let (sender, receiver) = watch::channel(Arc::default());
        *publisher = Some(sender.clone());
        tokio::spawn(publish_overviews(Arc::downgrade(self), sender));
        receiver
    }

    /// Combines this node's admin API views with the nodes' reports into the cluster overview.
    fn compute_overview(self: &Arc<Self>, responses: &[ReportResponse]) -> Overview {
        build_overview(&local_views(self), responses, time::unix_ms())
    }

    /// Unregisters the publisher and returns true if there are no subscribers left.
    fn stop_if_no_subscribers(&self, sender: &watch::Sender<Arc<Overview>>) -> bool {
        let mut publisher = self.overviews.lock();
        let has_no_subscribers = sender.receiver_count() == 0;
        if has_no_subscribers {
            *publisher = None;
        }
        has_no_subscribers
    }
}

/// Publishes an overview every second while there are subscribers. A slow peer delays only the peer
/// reports, whose previous values are reused.
async fn publish_overviews(node: Weak<Node>, sender: watch::Sender<Arc<Overview>>) {
    let mut responses = Vec::new();
    // Per-backend traffic is the largest part of a report and changes once per step, so only every
    // second poll requests it.
    let mut with_backends = true;
    let mut pending = Box::pin(query_nodes(node.clone(), Duration::ZERO, with_backends));
    // A dead peer must not delay the first overview.
    let mut tick = interval_at((time::now() + FIRST_PUBLISH_TIMEOUT).into(), PUBLISH_INTERVAL);
    loop {
        tokio::select! {
            latest = &mut pending => {
                // Publish the first complete set of reports immediately.
                if responses.is_empty() {
                    tick.reset_immediately();
                }
                let previous = std::mem::replace(&mut responses, latest);
                if !with_backends {
                    backends::carry_over_backend_reports(previous, &mut responses);
                }
                with_backends = !with_backends;
                pending.set(query_nodes(node.clone(), PUBLISH_INTERVAL, with_backends));
            }
            _ = tick.tick() => {
                let Some(node) = node.upgrade() else { return };
                if node.stop_if_no_subscribers(&sender) {
                    return;
                }
                if responses.is_empty() {
                    let local = ReportResponse { node: node.name.to_string(), report: Ok(node.overview_report(false, true)) };
                    sender.send_replace(Arc::new(node.compute_overview(&[local])));
                } else {
                    sender.send_replace(Arc::new(node.compute_overview(&responses)));
                }
            }
        }
    }
}

/// Queries all nodes for their reports after `delay`.
async fn query_nodes(
    node: Weak<Node>,
    delay: Duration,
    with_backends: bool,
) -> Vec<ReportResponse> {
    sleep(delay).await;
    let Some(node) = node.upgrade() else { return Vec::new() };
    let query = PeerQuery::Overview { points: false, backends: with_backends };
    let NodeResponses { nodes, missing } = node.query_all(&query).await;
    let response = nodes
        .into_iter()
        .map(|response| ReportResponse { node: response.node, report: Ok(response.answer) });
    response
        .chain(missing.into_iter().map(|missing_node| ReportResponse {
            node: missing_node.node,
            report: Err(missing_node.why),
        }))
        .collect()
}

/// The counters of a rule and of its routes.
fn rule_counters(rule: &Rule) -> Vec<(SeriesKey, TrafficCounters)> {
    let counts = rule.stats.counts();
    let (up, down) = (counts.bytes_up, counts.bytes_down);
    let Some(http) = &rule.http else {
        let failures = counts.outcomes.iter().filter(|(label, _)| is_failure(label));
        let errors = failures.map(|(_, count)| count).sum();
        let totals = TrafficCounters {
            count: counts.connections,
            errors,
            dropped: rule.dropped_datagrams(),
            up,
            down,
            ..TrafficCounters::default()
        };
        return vec![(series_key(rule, None), totals)];
    };
    let mut total = RequestCounts::default();
    let mut counters = Vec::new();
    for (route, counts) in http.counts() {
        total.add(&counts);
        if counters.len() < MAX_SERIES || counts.requests() > 0 {
            counters.push((series_key(rule, Some(route)), request_counters(&counts)));
        }
    }
    let cache = cache_stats(rule).unwrap_or_default().into();
    let totals = TrafficCounters { up, down, cache, ..request_counters(&total) };
    // Put the rule first, because truncation drops entries from the end.
    counters.insert(0, (series_key(rule, None), totals));
    counters
}

fn series_key(rule: &Rule, route: Option<&str>) -> SeriesKey {
    SeriesKey { rule: rule.plan.name.to_string(), route: route.map(str::to_owned), limit: None }
}

/// Whether the connection outcome with `label` counts as an error.
fn is_failure(label: &str) -> bool {
    let reason = Reason::ALL.iter().find(|reason| reason.label() == label);
    reason.is_some_and(|reason| reason.level() == Level::Fault)
}

fn request_counters(counts: &RequestCounts) -> TrafficCounters {
    TrafficCounters {
        count: counts.requests(),
        errors: counts.errors(),
        statuses: counts.by_class,
        times: counts.latencies().clone(),
        ..TrafficCounters::default()
    }
}

fn occupancies(rules: &[Arc<Rule>]) -> impl Iterator<Item = (SeriesKey, Occupancy)> {
    let mut pools = PoolMemo::default();
    rules.iter().flat_map(move |rule| rule_occupancy(rule, &mut pools))
}

/// Concurrency and queue usage of the rule and its routes, where there is a limit or a queue.
fn rule_occupancy(rule: &Rule, pools: &mut PoolMemo<PoolStatus>) -> Vec<(SeriesKey, Occupancy)> {
    let now = time::now();
    let mut queues = HashMap::new();
    for pool in rule.pools() {
        let status = pools.totals(pool);
        let queue = (u64::from(status.queued), status.longest_wait.as_secs_f64());
        queues.insert(&pool.plan().rule, queue);
    }
    // Routes can share an upstream, whose queue counts once in the rule's total.
    let mut total = cap_occupancy(rule.caps.as_deref(), now);
    for &(waiting, wait_s) in queues.values() {
        total.add_waiting(waiting, wait_s);
    }
    let mut entries = Vec::new();
    for route in rule.http.iter().flat_map(|http| http.routes()) {
        let mut occupancy = cap_occupancy(route.parts.caps.as_deref(), now);
        total.add_waiting(occupancy.waiting, occupancy.longest_wait_s);
        for pool in &route.parts.pools {
            if let Some(&(waiting, wait_s)) = queues.get(&pool.plan().rule) {
                occupancy.add_waiting(waiting, wait_s);
            }
        }
        entries.push((series_key(rule, Some(&route.name)), occupancy));
    }
    entries.insert(0, (series_key(rule, None), total));
    entries.retain(|(_, occupancy)| occupancy.limit.is_some() || occupancy.waiting > 0);
    entries
}

/// The usage of a concurrency limit and of its queue.
fn cap_occupancy(caps: Option<&ConnectionCaps>, now: Instant) -> Occupancy {
    let mut occupancy = Occupancy::default();
    if let Some(caps) = caps {
        occupancy.active = caps.active().into();
        occupancy.limit = caps.plan().total.map(|max| max.get().into());
        occupancy.shared = caps.plan().shared.is_some();
        occupancy.add_waiting(caps.waiting().into(), caps.longest_wait(now).as_secs_f64());
    }
    occupancy
}

/// The backends that this node's own checks report as down, with the last check result.
fn down_backends(pool: &Pool) -> Vec<DownBackend> {
    let mut down = Vec::new();
    for backend in pool.snapshot().backends {
        if !backend.checked_here || backend.state != BackendState::Down {
            continue;
        }
        let (Some(address), Some(local_report)) = (&backend.address, backend.own) else { continue };
        if local_report.verdict != Verdict::Down {
            continue;
        }
        let last_check = &backend.last_check;
        // A streak of 0 means that the last check passed.
        let why = if local_report.streak == 0 {
            format!("recovering, last health check passed: {last_check}")
        } else {
            last_check.clone()
        };
        let rule = pool.plan().rule.to_string();
        down.push(DownBackend { rule, address: address.to_string(), why });
    }
    down
}
