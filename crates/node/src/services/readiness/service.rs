//! Runs the [`Survey`] for the life of the node, and publishes its lookups.

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_base::common::time;
use tidegate_cluster::Cluster;
use tidegate_cluster::wire::Reason;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::LOG_TARGET;
use super::gate::JoinGate;
use super::key_evidence::{KeyEvidence, KeyStatus};
use super::machine::Obstacle;
use super::seed_reports::Need;
use super::survey::{ClusterView, Response, Survey};
use crate::barrier::AbsenceCheck;
use crate::barrier::search::Absence;
use crate::peers::seeds::Seeds;
use crate::services::attendance::Attendance;
use crate::services::credentials::CredentialService;
use crate::services::{Hook, InheritedState, Service, Startup, Upgrade, done};
use crate::state::{Tasks, TopicState, TopicStates};

/// Interval at which a node that has joined checks whether a lookup is due.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the survey of the seeds. A standalone node has no survey.
pub(crate) struct SurveyService {
    pub(crate) gate: Arc<JoinGate>,
    pub(crate) attendance: Arc<Attendance>,
    pub(crate) credentials: Arc<CredentialService>,
    /// Publishes the latest lookup of the seeds.
    pub(crate) seeds: watch::Sender<Seeds>,
}

impl Service for Arc<SurveyService> {
    fn start<'a>(&'a self, tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        let phase = &self.gate.node.phase;
        let first_step = if phase.is_successor { Startup::Serving } else { Startup::Reachable };
        if step != first_step {
            return done();
        }
        let survey = Survey::new(self.has_keys(), time::now());
        tasks.spawn("seed survey", run(Arc::downgrade(self), survey));
        if phase.is_successor && !phase.is_awaiting_state() {
            // The previous process may have ended its wait without removing the marker.
            return Box::pin(self.gate.remove_marker());
        }
        done()
    }

    fn upgrade<'a>(&'a self, step: Upgrade<'a>) -> Hook<'a> {
        let node = &self.gate.node;
        if let Upgrade::Import(state) = step {
            if self.has_keys() {
                self.gate.machine.lock().keys =
                    KeyEvidence::rejected_by(state.rejecting_peers.clone());
            }
            node.phase.set_awaiting_state(state.is_awaiting_state && node.cluster.is_some());
            self.credentials.resume_wait();
            *node.topics.lock() =
                state.topics.clone().unwrap_or(TopicStates::all(TopicState::Current));
        }
        done()
    }

    fn export(&self, state: &mut InheritedState) {
        state.rejecting_peers = self.gate.machine.lock().keys.rejecting_peers().to_vec();
        state.is_awaiting_state = self.gate.node.phase.is_awaiting_state();
        state.topics = Some(self.gate.node.topics.lock().clone());
    }

    fn problems(&self) -> Vec<Problem> {
        let unknown = self.gate.node.topics.lock().unknown().join(", ");
        let behind = self.gate.node.topics.lock().up_to(TopicState::Behind).join(", ");
        let cause = (self.gate.node.phase.is_serving() && !unknown.is_empty()).then(|| {
            if behind == unknown {
                return format!(
                    "this node is still fetching {behind} from its peers; if that persists, test \
                     the cluster port with `tidegate doctor`"
                );
            }
            format!(
                "no peer has confirmed {unknown} since this node started; start the absent nodes and \
                 allow connections to them, or remove them with `tidegate forget`"
            )
        });
        let obstacles = self.gate.obstacles();
        let lockout = obstacles.iter().find(|obstacle| matches!(obstacle, Obstacle::LockedOut(..)));
        let problems = [
            ProblemCode::JoinRejected.report(lockout.map(Obstacle::to_string)),
            ProblemCode::ClusterStateUnknown.report(cause),
        ];
        problems.into_iter().flatten().collect()
    }
}

async fn run(weak: Weak<SurveyService>, mut survey: Survey) {
    let (mut requests, mut response) = (JoinSet::new(), None);
    loop {
        let Some(service) = weak.upgrade() else { return };
        let Some(next_step) = service.step(&mut survey, response.take(), &mut requests) else {
            return;
        };
        service.gate.end_wait_if_due().await;
        // The task must not keep the node alive while it sleeps.
        drop(service);
        tokio::select! {
            Some(Ok(received)) = requests.join_next() => response = Some(received),
            () = sleep_until(next_step.into()) => {}
        }
    }
}

impl SurveyService {
    pub(crate) fn absence_check(&self) -> AbsenceCheck {
        let (client, attendance) = (self.gate.client.clone(), Arc::downgrade(&self.attendance));
        Box::new(move || {
            let (client, attendance) = (client.clone(), attendance.clone());
            let register = attendance.clone();
            let is_registered =
                move |peer| register.upgrade().is_some_and(|a| a.is_registered(peer));
            let is_forgotten =
                move |peer| attendance.upgrade().is_some_and(|a| a.is_forgotten(peer));
            Box::pin(async move {
                let Some(client) = client else { return Absence::Stopped };
                client.check_absent(is_forgotten, is_registered).await
            })
        })
    }

    fn has_keys(&self) -> bool {
        self.gate.client.iter().any(|client| client.key_channel.is_some())
    }

    /// Sends the requests that are due, and returns the time of the next step.
    fn step(
        &self,
        survey: &mut Survey,
        response: Option<Response>,
        requests: &mut JoinSet<Response>,
    ) -> Option<Instant> {
        let gate = &self.gate;
        let (cluster, client) = (gate.node.cluster.as_deref()?, gate.client.as_ref()?);
        let (facts, plan, members) = (gate.facts(), gate.node.config.plan(), cluster.members());
        let is_forgotten = |seed: SocketAddr| self.attendance.is_forgotten(seed);
        let view = ClusterView {
            peers: plan.cluster.as_ref().map(|plan| plan.peers.as_slice()).unwrap_or_default(),
            initial_peers: &client.plan.peers,
            address: cluster.address().0,
            members: &members,
            slowdown: cluster.slowdown(),
            count_undecryptable: &|| count_undecryptable(cluster),
            is_confirmed_empty: facts.need.is_some_and(|need| self.is_confirmed_empty(need)),
            is_forgotten: &is_forgotten,
        };
        if let Some(Response::Resolved(subject, _, seeds)) = &response
            && survey.is_current(*subject)
        {
            self.seeds.send_replace(seeds.clone());
        }
        let mut machine = gate.machine.lock();
        let previous = machine.keys.status(facts.has_rules, facts.now);
        for request in survey.step(&mut machine, &facts, &view, response, &mut rand::rng()) {
            requests.spawn(Arc::clone(client).send(request));
        }
        let status = machine.keys.status(facts.has_rules, facts.now);
        if status == KeyStatus::Rejected && previous != status {
            let peers = machine.keys.rejecting_peers();
            tracing::error!(target: LOG_TARGET, ?peers, "peers reject this node's gossip key or label");
        }
        if let Some(channel) = &client.key_channel {
            channel.set_accepting(machine.keys.accepts_handshakes(facts.has_rules, facts.now));
        }
        let next_step = survey.next_step(&facts, view.slowdown);
        Some(next_step.unwrap_or_else(|| gate.node.ticks.after(facts.now, IDLE_INTERVAL)))
    }

    fn is_confirmed_empty(&self, need: Need) -> bool {
        match need {
            Need::Rules => self.gate.shared_config.iter().any(|shared| shared.is_confirmed_empty()),
            Need::Credentials => self.credentials.is_confirmed_empty(),
        }
    }
}

fn count_undecryptable(cluster: &Cluster) -> u64 {
    // A rotation changes the key ID. Other failures also result from a new label or node ID.
    let unknown_key = Reason::UnknownKey.label();
    let dropped = cluster.metrics().dropped;
    dropped.iter().filter(|(label, _)| *label == unknown_key).map(|(_, count)| count).sum()
}
