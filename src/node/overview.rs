//! The overview of the cluster: what this node says of itself, and what it makes of the answers of
//! all while somebody looks.

mod backends;

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{interval_at, sleep};

use super::admin_view::AdminView;
use super::problems::Cause;
use super::instance::Node;
use super::peer_calls::Question;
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

/// Between two overviews, and between two questions to the peers.
const EVERY: Duration = Duration::from_secs(1);
/// Within this time the first one is there, whoever has answered.
const FIRST: Duration = Duration::from_millis(500);

/// What the plots of an answer may take: the rest of it has room beside them.
const MOST_PLOTS: usize = MOST_ANSWER / 4 * 3;
/// Size limit of the per-backend traffic, which is never requested together with the plots.
const MAX_BACKEND_BYTES: usize = MOST_ANSWER / 2;

/// Counts traffic at the end of every step, as long as the node lives.
pub(super) async fn record_traffic(node: Weak<Node>) {
    loop {
        sleep(Duration::from_millis(STEP_MS - time::unix_ms() % STEP_MS)).await;
        let Some(node) = node.upgrade() else { return };
        let totals = node.traffic_totals();
        node.traffic.lock().record(time::unix_ms() / STEP_MS, totals);
        let snapshot = node.snapshot.current();
        let pools: Vec<_> = snapshot.rules.iter().flat_map(|rule| backends::totals(rule)).collect();
        node.traffic.lock().backends.record(pools);
        node.look_for_faults();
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

    /// What is wrong here, and since when the configuration runs.
    fn look_for_faults(&self) -> (Vec<Fault>, f64) {
        let now = (time::unix_ms() / 1000) as f64;
        let (causes, plan) = (fault_causes(self), self.plan());
        let mut times = self.fault_times.lock();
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
        let (faults, config_since) = self.look_for_faults();
        let history = self.traffic.lock();
        let plots = points.then(|| history.plots(MOST_PLOTS)).into_iter().flatten();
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
            // Where nothing happens there is nothing to add up: mostly that is nearly everywhere.
            traffic: history.now().filter(|(_, now)| *now != Traffic::default()).collect(),
        }
    }

    /// The plots of the last minutes, of all nodes together.
    pub(super) async fn overview_plots(self: &Arc<Self>) -> Plots {
        let question = Question::Overview { points: true, backends: false };
        let answers = self.ask_all::<NodePart>(&question).await;
        joined_points(answers.nodes.iter().map(|answer| &answer.answer))
    }

    /// The overview, anew every second.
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

    /// Ends the overviews when nobody looks any more; whether it did.
    fn nobody_looks(&self, sender: &watch::Sender<Arc<Overview>>) -> bool {
        let mut running = self.overviews.lock();
        let nobody = sender.receiver_count() == 0;
        if nobody {
            *running = None;
        }
        nobody
    }
}

/// Publishes an overview every second until nobody looks. A peer that is slow to answer holds up only
/// what peers say, which stays as it was.
async fn publish_overviews(node: Weak<Node>, sender: watch::Sender<Arc<Overview>>) {
    let mut answers = Vec::new();
    // Per-backend traffic is the largest part of a report and changes once per step, so only every
    // second poll requests it.
    let mut with_backends = true;
    let mut asking = Box::pin(ask(node.clone(), Duration::ZERO, with_backends));
    // Who opens the page while a node is dead waits no longer than this for what is known without it.
    let mut tick = interval_at((time::now() + FIRST).into(), EVERY);
    loop {
        tokio::select! {
            said = &mut asking => {
                // The first one shows everything at once.
                if answers.is_empty() {
                    tick.reset_immediately();
                }
                let previous = std::mem::replace(&mut answers, said);
                if !with_backends {
                    backends::carry_over(previous, &mut answers);
                }
                with_backends = !with_backends;
                asking.set(ask(node.clone(), EVERY, with_backends));
            }
            _ = tick.tick() => {
                let Some(node) = node.upgrade() else { return };
                if node.nobody_looks(&sender) {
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

/// What all nodes say, asked after `wait`.
async fn ask(node: Weak<Node>, wait: Duration, backends: bool) -> Vec<Answer> {
    sleep(wait).await;
    let Some(node) = node.upgrade() else { return Vec::new() };
    let question = Question::Overview { points: false, backends };
    let FromNodes { nodes, missing } = node.ask_all(&question).await;
    let said = nodes.into_iter().map(|said| Answer { node: said.node, part: Ok(said.answer) });
    said.chain(missing.into_iter().map(|none| Answer { node: none.node, part: Err(none.why) }))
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
    let (mut whole, mut all) = (RequestCounts::default(), Vec::new());
    for (route, counts) in http.counts() {
        whole.add(&counts);
        all.push((subject(Some(route)), totals(&counts)));
    }
    // The rule stands before its routes, which are left out first.
    all.insert(0, (subject(None), Totals { up, down, ..totals(&whole) }));
    all
}

/// How full the rule and its routes are, where that is limited or somebody waits.
fn fullness(rule: &Rule) -> Vec<(Subject, Fullness)> {
    let now = time::now();
    let of = |caps: Option<&Arc<ConnectionCaps>>, pools: &[Arc<Pool>]| {
        let mut full = Fullness::default();
        if let Some(caps) = caps {
            full.active = caps.active().into();
            full.limit = caps.plan().total.map(|most| most.get().into());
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
    // That of an HTTP rule is among those of its routes.
    let own = if rule.http.is_some() { &[][..] } else { std::slice::from_ref(&rule.pool) };
    let mut whole = of(rule.caps.as_ref(), own);
    routes.iter().for_each(|(_, full)| whole.add_waiting(full.waiting, full.longest_wait_s));
    let all = std::iter::once((subject(None), whole)).chain(routes);
    all.filter(|(_, full)| full.limit.is_some() || full.waiting > 0).collect()
}

/// What an operator must mend at this node.
fn fault_causes(node: &Node) -> Vec<Cause> {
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

/// Those that this node checks and has found down, with what its last check says.
fn down_backends(rule: &Rule) -> Vec<DownBackend> {
    let why = |backend: &BackendStatus| {
        let own = backend.own.filter(|own| own.verdict == Verdict::Down)?;
        let said = &backend.last_check;
        // No result in a row says so: the last one was good.
        Some(if own.streak == 0 {
            format!("recovering, last health check passed: {said}")
        } else {
            said.clone()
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
