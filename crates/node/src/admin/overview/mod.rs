//! The cluster overview: produces this node's report, and combines the reports of all nodes while
//! there are subscribers.

mod backends;
mod budget;
mod counters;
mod failures;

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_admin::api_types::NodeResponses;
use tidegate_admin::overview::aggregate::{
    MAX_OVERVIEW_CLIENTS, ReportResponse, build_overview_with, limit_series_keys, merge_time_series,
};
use tidegate_admin::overview::history::backends::BackendReport;
use tidegate_admin::overview::history::{
    MAX_SERIES, STEP_MS, SeriesKey, TrafficCounters, TrafficHistory, TrafficRates,
};
use tidegate_admin::overview::summary::Listing;
use tidegate_admin::overview::{NodeReport, Overview, SeriesByName};
use tidegate_admin::problems::{ProblemCode, ProblemKind};
use tidegate_base::common::time;
use tokio::sync::watch;
use tokio::time::{interval_at, sleep};

pub(crate) use self::budget::ReportBudget;
use self::counters::{occupancies, rule_counters};
use self::failures::BackendFailures;
use super::limited_clients::LimitedClientList;
use super::listed_pools::listed_pools;
use super::problems::ProblemTimes;
use super::view::{MemberList, ProblemList, RuleViews, StatusView, cache_stats};
use crate::peers::peer_calls::PeerQuery;
use crate::services::floating_ips::FloatingIpService;
use crate::state::NodeHandles;

/// Interval between overviews, and between peer queries.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// The first overview is published within this time, even if peers have not responded.
const FIRST_PUBLISH_TIMEOUT: Duration = Duration::from_millis(500);

/// Records this node's traffic, and publishes the overview of the cluster.
pub(crate) struct OverviewService {
    pub(crate) node: Arc<NodeHandles>,
    pub(crate) problem_times: Arc<Mutex<ProblemTimes>>,
    pub(crate) traffic: Arc<Mutex<TrafficHistory>>,
    pub(crate) floating_ips: Arc<FloatingIpService>,
    pub(crate) members: Arc<MemberList>,
    pub(crate) problems: Arc<ProblemList>,
    pub(crate) status: Arc<StatusView>,
    pub(crate) views: Arc<RuleViews>,
    pub(crate) limited: Arc<LimitedClientList>,
    /// Publishes overviews while there are subscribers.
    pub(crate) overviews: Mutex<Option<watch::Sender<Arc<Overview>>>>,
}

/// Samples the traffic counters for the dashboard every `STEP_MS`, and records when problems start.
/// Runs until the node is dropped.
pub(crate) async fn record_traffic(service: Weak<OverviewService>) {
    loop {
        sleep(Duration::from_millis(STEP_MS - time::unix_ms() % STEP_MS)).await;
        let Some(service) = service.upgrade() else { return };
        let totals = service.traffic_totals();
        service.traffic.lock().record(time::unix_ms() / STEP_MS, totals);
        let snapshot = service.node.config.snapshot();
        let pools = listed_pools(&snapshot).into_iter().map(backends::pool_counters);
        service.traffic.lock().backends.record(pools);
        // These two calls record start times, even while no client is requesting the status.
        service.problems.current_problems();
        service.config_since();
    }
}

/// Queries all nodes, and builds an overview that lists every problem separately. Returns `None` if
/// the node has been dropped.
pub(crate) async fn itemized_overview(service: Weak<OverviewService>) -> Option<Overview> {
    let responses = query_nodes(service.clone(), Duration::ZERO, false).await;
    Some(service.upgrade()?.compute_overview(&responses, Listing::Itemized))
}

impl OverviewService {
    /// The cumulative counters of every rule, route and rate limit. For a rate limit, `count` is
    /// the number of admissions, `errors` the number of rejections, and `up` the charged tokens.
    fn traffic_totals(&self) -> Vec<(SeriesKey, TrafficCounters)> {
        let mut counters = Vec::new();
        let snapshot = self.node.config.snapshot();
        for rule in &snapshot.rules {
            counters.extend(rule_counters(rule));
        }
        let limits = self.views.limits().limits;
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
        self.problem_times.lock().config_since(&self.node.config.plan().digest, now)
    }

    /// The budget that this node requests for the reports of all nodes.
    fn report_budget(&self) -> ReportBudget {
        ReportBudget::for_cluster(self.node.member_hosts().len())
    }

    /// This node's report, optionally with the time series and the per-backend traffic.
    pub(crate) fn overview_report(
        &self,
        with_series: bool,
        with_backends: bool,
        budget: ReportBudget,
    ) -> NodeReport {
        let status = self.status.node_status();
        let snapshot = self.node.config.snapshot();
        let active = snapshot.rules.iter();
        let active = active.map(|rule| (rule.plan.name.to_string(), rule.stats.counts().active));
        let mut limited = self.limited.limited_clients(None);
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
            for (key, points) in history.series_within_budget(budget.series_bytes()) {
                series.push((key.clone(), points.clone()));
            }
        }
        let (mut acme, mut overloads, mut faults) = (Vec::new(), Vec::new(), Vec::new());
        for problem in status.problems {
            if problem.kind == ProblemKind::Acme {
                acme.push(problem);
            } else if problem.code == ProblemCode::Overload {
                overloads.push(problem);
            } else {
                faults.push(problem);
            }
        }
        let BackendFailures { down, ejected, outages } = BackendFailures::find(&snapshot);
        NodeReport {
            faults,
            overloads,
            acme,
            shedding_low_priority: status.shedding_low_priority,
            config_since: Some(config_since),
            down,
            ejected,
            outages,
            backends: if with_backends {
                history.backends.report(budget.backend_bytes())
            } else {
                BackendReport::default()
            },
            floating_ips: self.floating_ips.held(),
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
    pub(super) async fn overview_series(&self) -> SeriesByName {
        let budget = self.report_budget();
        let query = PeerQuery::Overview { points: true, backends: false, scale: budget.scale };
        let responses = self
            .node
            .peers
            .query_all::<NodeReport>(&query, Ok(self.overview_report(true, false, budget)))
            .await;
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
    fn compute_overview(&self, responses: &[ReportResponse], listing: Listing) -> Overview {
        let views = self.views.local_views(self.status.node_status(), self.members.member_list());
        build_overview_with(&views, responses, listing, time::unix_ms())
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
async fn publish_overviews(service: Weak<OverviewService>, sender: watch::Sender<Arc<Overview>>) {
    let mut responses = Vec::new();
    // Per-backend traffic is the largest part of a report and changes once per step, so only every
    // second poll requests it.
    let mut with_backends = true;
    let mut pending = Box::pin(query_nodes(service.clone(), Duration::ZERO, with_backends));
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
                pending.set(query_nodes(service.clone(), PUBLISH_INTERVAL, with_backends));
            }
            _ = tick.tick() => {
                let Some(service) = service.upgrade() else { return };
                if service.stop_if_no_subscribers(&sender) {
                    return;
                }
                if responses.is_empty() {
                    let report = Ok(service.overview_report(false, true, service.report_budget()));
                    let local = ReportResponse { node: service.node.name.to_string(), report };
                    sender.send_replace(Arc::new(service.compute_overview(&[local], Listing::Condensed)));
                } else {
                    sender.send_replace(Arc::new(service.compute_overview(&responses, Listing::Condensed)));
                }
            }
        }
    }
}

/// Queries all nodes for their reports after `delay`.
async fn query_nodes(
    service: Weak<OverviewService>,
    delay: Duration,
    with_backends: bool,
) -> Vec<ReportResponse> {
    sleep(delay).await;
    let Some(service) = service.upgrade() else { return Vec::new() };
    let budget = service.report_budget();
    let query = PeerQuery::Overview { points: false, backends: with_backends, scale: budget.scale };
    let NodeResponses { nodes, missing } = service
        .node
        .peers
        .query_all(&query, Ok(service.overview_report(false, with_backends, budget)))
        .await;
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
