//! The cluster overview: produces this node's report, and combines the reports of all nodes while
//! there are subscribers.

mod backends;

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{interval_at, sleep};

use super::admin_view::AdminView;
use super::instance::Node;
use super::peer_calls::Query;
use super::problems::Cause;
use crate::admin::NodeApi;
use crate::admin::api_types::FromNodes;
use crate::admin::overview::history::backends::BackendReport;
use crate::admin::overview::history::{STEP_MS, Subject, Totals, Traffic};
use crate::admin::overview::joined::{
    Answer, MOST_CLIENTS, Views, joined, joined_points, limit_subjects,
};
use crate::admin::overview::{DownBackend, Fault, Fullness, NodePart, Overview, Plots};
use crate::base::time;
use crate::cluster::Cluster;
use crate::cluster::calls::MOST_ANSWER;
use crate::health::Verdict;
use crate::proxy::{Level, Reason, RequestCounts, Rule};
use crate::traffic::ConnectionCaps;
use crate::upstream::{BackendState, BackendStatus, Pool};

/// Interval between overviews, and between peer queries.
const INTERVAL: Duration = Duration::from_secs(1);
/// The first overview is published within this time, even if peers have not responded.
const FIRST_DEADLINE: Duration = Duration::from_millis(500);

/// Size limit of the time series, which leaves room for the rest of a response.
const MAX_PLOT_BYTES: usize = MOST_ANSWER / 4 * 3;
/// Size limit of the per-backend traffic, which is never requested together with the plots.
const MAX_BACKEND_BYTES: usize = MOST_ANSWER / 2;

/// Samples the traffic counters at the end of every step, until the node is dropped.
pub(super) async fn record_traffic(node: Weak<Node>) {
    loop {
        sleep(Duration::from_millis(STEP_MS - time::unix_ms() % STEP_MS)).await;
        let Some(node) = node.upgrade() else { return };
        let totals = node.traffic_totals();
        node.traffic.lock().record(time::unix_ms() / STEP_MS, totals);
        let snapshot = node.snapshot.current();
        let pools: Vec<_> = snapshot.rules.iter().flat_map(|rule| backends::totals(rule)).collect();
        node.traffic.lock().backends.record(pools);
        node.current_problems();
    }
}

impl Node {
    fn traffic_totals(self: &Arc<Self>) -> Vec<(Subject, Totals)> {
        let mut all = Vec::new();
        let snapshot = self.snapshot.current();
        for rule in &snapshot.rules {
            all.extend(totals_of(rule));
        }
        let limits = AdminView(Arc::downgrade(self)).limits().limits;
        let totals = limits.iter().map(|limit| Totals {
            count: limit.admitted,
            errors: limit.refused,
            ..Totals::default()
        });
        all.extend(limit_subjects(&limits).into_iter().zip(totals));
        all
    }

    /// Returns the current problems and the time at which the configuration became active.
    fn current_problems(&self) -> (Vec<Fault>, f64) {
        let now = (time::unix_ms() / 1000) as f64;
        let (causes, plan) = (problem_causes(self), self.plan());
        let mut times = self.problem_times.lock();
        (times.faults(causes, now), times.config_since(&plan.digest, now))
    }

    /// This node's report. `points` adds the time series, and `backends` the per-backend traffic.
    pub(super) fn overview_part(self: &Arc<Self>, points: bool, backends: bool) -> NodePart {
        let api = AdminView(Arc::downgrade(self));
        let status = api.status();
        let snapshot = self.snapshot.current();
        let active = snapshot.rules.iter();
        let active = active.map(|rule| (rule.plan.name.to_string(), rule.stats.counts().active));
        let mut limited = self.limited_clients(None);
        limited.select(|_| true, Some(MOST_CLIENTS));
        let (faults, config_since) = self.current_problems();
        let history = self.traffic.lock();
        let plots = points.then(|| history.plots(MAX_PLOT_BYTES)).into_iter().flatten();
        NodePart {
            faults,
            config_since: Some(config_since),
            down: snapshot.rules.iter().flat_map(|rule| down_backends(rule)).collect(),
            // An empty report still distinguishes this node from an older one.
            backends: Some(match backends {
                true => history.backends.report(MAX_BACKEND_BYTES),
                false => BackendReport::default(),
            }),
            not_ready: status.not_ready,
            limited,
            connections: status.connections,
            active: active.collect(),
            fullness: snapshot.rules.iter().flat_map(|rule| fullness(rule)).collect(),
            certificates: status.certificates,
            points: plots.map(|(subject, points)| (subject.clone(), points.clone())).collect(),
            // Omit idle subjects, which are usually the majority.
            traffic: history.now().filter(|(_, now)| *now != Traffic::default()).collect(),
        }
    }

    /// The recent time series, summed across all nodes.
    pub(super) async fn overview_plots(self: &Arc<Self>) -> Plots {
        let question = Query::Overview { points: true, backends: false };
        let answers = self.query_all::<NodePart>(&question).await;
        joined_points(answers.nodes.iter().map(|answer| &answer.answer))
    }

    /// Subscribes to the overview, which is refreshed every second.
    pub(super) fn overviews(self: &Arc<Self>) -> watch::Receiver<Arc<Overview>> {
        let mut running = self.overviews.lock();
        if let Some(sender) = &*running {
            return sender.subscribe();
        }
        let (sender, receiver) = watch::channel(Arc::default());
        *running = Some(sender.clone());
        tokio::spawn(publish_overviews(Arc::downgrade(self), sender));
        receiver
    }

    fn overview(self: &Arc<Self>, answers: &[Answer]) -> Overview {
        let api = AdminView(Arc::downgrade(self));
        let views = Views {
            status: api.status(),
            members: api.members(),
            rules: api.rules(),
            backends: api.backends(),
            limits: api.limits(),
            bans: api.bans(),
        };
        joined(&views, answers, time::unix_ms())
    }

    /// Unregisters the publisher and returns true if there are no subscribers left.
    fn stop_if_unobserved(&self, sender: &watch::Sender<Arc<Overview>>) -> bool {
        let mut running = self.overviews.lock();
        let nobody = sender.receiver_count() == 0;
        if nobody {
            *running = None;
        }
        nobody
    }
}

/// Publishes an overview every second while there are subscribers. A slow peer delays only the peer
/// reports, whose previous values are reused.
async fn publish_overviews(node: Weak<Node>, sender: watch::Sender<Arc<Overview>>) {
    let mut answers = Vec::new();
    // Per-backend traffic is the largest part of a report and changes once per step, so only every
    // second poll requests it.
    let mut with_backends = true;
    let mut pending = Box::pin(query_nodes(node.clone(), Duration::ZERO, with_backends));
    // A dead peer must not delay the first overview.
    let mut tick = interval_at((time::now() + FIRST_DEADLINE).into(), INTERVAL);
    loop {
        tokio::select! {
            reply = &mut pending => {
                // Publish the first complete set of reports immediately.
                if answers.is_empty() {
                    tick.reset_immediately();
                }
                let previous = std::mem::replace(&mut answers, reply);
                if !with_backends {
                    backends::carry_over(previous, &mut answers);
                }
                with_backends = !with_backends;
                pending.set(query_nodes(node.clone(), INTERVAL, with_backends));
            }
            _ = tick.tick() => {
                let Some(node) = node.upgrade() else { return };
                if node.stop_if_unobserved(&sender) {
                    return;
                }
                if answers.is_empty() {
                    let own = Answer { node: node.name.to_string(), part: Ok(node.overview_part(false, true)) };
                    sender.send_replace(Arc::new(node.overview(&[own])));
                } else {
                    sender.send_replace(Arc::new(node.overview(&answers)));
                }
            }
        }
    }
}

/// Queries all nodes for their reports after `wait`.
async fn query_nodes(node: Weak<Node>, wait: Duration, backends: bool) -> Vec<Answer> {
    sleep(wait).await;
    let Some(node) = node.upgrade() else { return Vec::new() };
    let question = Query::Overview { points: false, backends };
    let FromNodes { nodes, missing } = node.query_all(&question).await;
    let reply = nodes.into_iter().map(|reply| Answer { node: reply.node, part: Ok(reply.answer) });
    reply
        .chain(missing.into_iter().map(|none| Answer { node: none.node, part: Err(none.why) }))
        .collect()
}

/// The counters of a rule and of its routes.
fn totals_of(rule: &Rule) -> Vec<(Subject, Totals)> {
    let subject = |route: Option<&str>| Subject {
        rule: rule.plan.name.to_string(),
        route: route.map(str::to_owned),
        limit: None,
    };
    let counts = rule.stats.counts();
    let (up, down) = (counts.bytes_up, counts.bytes_down);
    let Some(http) = &rule.http else {
        let fault = |label: &str| {
            let reason = Reason::ALL.iter().find(|reason| reason.label() == label);
            reason.is_some_and(|reason| reason.level() == Level::Fault)
        };
        let faults = counts.outcomes.iter().filter(|(label, _)| fault(label));
        let errors = faults.map(|(_, count)| count).sum();
        let totals = Totals { count: counts.connections, errors, up, down, ..Totals::default() };
        return vec![(subject(None), totals)];
    };
    let totals = |counts: &RequestCounts| Totals {
        count: counts.requests(),
        errors: counts.errors(),
        statuses: counts.by_class,
        times: counts.times().clone(),
        ..Totals::default()
    };
    let (mut total, mut all) = (RequestCounts::default(), Vec::new());
    for (route, counts) in http.counts() {
        total.add(&counts);
        all.push((subject(Some(route)), totals(&counts)));
    }
    // Put the rule first, because truncation drops entries from the end.
    all.insert(0, (subject(None), Totals { up, down, ..totals(&total) }));
    all
}

/// Concurrency and queue usage of the rule and its routes, where there is a limit or a queue.
fn fullness(rule: &Rule) -> Vec<(Subject, Fullness)> {
    let now = time::now();
    let of = |caps: Option<&Arc<ConnectionCaps>>, pools: &[Arc<Pool>]| {
        let mut full = Fullness::default();
        if let Some(caps) = caps {
            full.active = caps.active().into();
            full.limit = caps.plan().total.map(|max| max.get().into());
            full.shared = caps.plan().shared.is_some();
            full.add_waiting(caps.waiting().into(), caps.longest_wait(now).as_secs_f64());
        }
        for pool in pools {
            let status = pool.snapshot();
            full.add_waiting(status.queued.into(), status.longest_wait.as_secs_f64());
        }
        full
    };
    let subject = |route: Option<&str>| Subject {
        rule: rule.plan.name.to_string(),
        route: route.map(str::to_owned),
        limit: None,
    };
    let routes = rule.http.iter().flat_map(|http| http.routes());
    let routes: Vec<_> = routes
        .map(|route| {
            (subject(Some(&route.name)), of(route.parts.caps.as_ref(), &route.parts.pools))
        })
        .collect();
    // An HTTP rule's own pool is included in its routes.
    let own = if rule.http.is_some() { &[][..] } else { std::slice::from_ref(&rule.pool) };
    let mut total = of(rule.caps.as_ref(), own);
    routes.iter().for_each(|(_, full)| total.add_waiting(full.waiting, full.longest_wait_s));
    let all = std::iter::once((subject(None), total)).chain(routes);
    all.filter(|(_, full)| full.limit.is_some() || full.waiting > 0).collect()
}

/// The problems on this node that need an operator's attention.
fn problem_causes(node: &Node) -> Vec<Cause> {
    let config = node.reload_status.status().error;
    let certificates = node.certificates_fault.lock().clone();
    let keys = node.keys_fault.lock().clone();
    let of_cluster = |cause: fn(&Cluster) -> Option<String>| node.cluster.as_ref().and_then(cause);
    vec![
        ("the configuration file was rejected", config, "TidegateConfigRefused"),
        ("the TLS files were rejected", certificates, "TidegateCertificatesRefused"),
        ("cannot join the cluster", of_cluster(Cluster::fault), "TidegateNodeAlone"),
        ("receives no messages from its peers", of_cluster(Cluster::alone), "TidegateNodeAlone"),
        (
            "another process uses the same node ID",
            of_cluster(Cluster::duplicate_id),
            "TidegateClonedNode",
        ),
        ("the key file was rejected", keys, "TidegateGossipDropped"),
        (
            "cannot write the cluster state",
            of_cluster(Cluster::state_fault),
            "TidegateStateNotWritten",
        ),
        (
            "cannot save the last good configuration",
            node.last_good_writes.fault(),
            "TidegateStateNotWritten",
        ),
    ]
}

/// The backends that this node's own checks report as down, with the last check result.
fn down_backends(rule: &Rule) -> Vec<DownBackend> {
    let why = |backend: &BackendStatus| {
        let own = backend.own.filter(|own| own.verdict == Verdict::Down)?;
        let reply = &backend.last_check;
        // A streak of 0 means that the last check passed.
        Some(if own.streak == 0 {
            format!("recovering, last health check passed: {reply}")
        } else {
            reply.clone()
        })
    };
    let of_pool = |pool: &Arc<Pool>| {
        let name = pool.plan().rule.to_string();
        let down = pool.snapshot().backends.into_iter();
        let down = down.filter(|one| one.checked_here && one.state == BackendState::Down);
        let row = move |backend: BackendStatus| {
            let (rule, address) = (name.clone(), backend.address?.to_string());
            Some(DownBackend { rule, address, why: why(&backend)? })
        };
        down.filter_map(row).collect::<Vec<_>>()
    };
    rule.pools().chain(rule.authorities()).flat_map(of_pool).collect()
}
