//! Runs replicas and coordinators on a simulated network in virtual time. Only a node's `disk`
//! persists when the node is killed. The vote has its own model, so a change counts as decided here
//! when its coordinator stores it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::replication::quorum::{Lifecycle, VoterStatus};
use tidegate_cluster::replication::{
    Coordinator, Digest, Failure, History, Mode, Objection, PeerStatus, Replica, Request, Revision,
    RevisionId, Step,
};

const SYNC_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const PROBATION: Duration = Duration::from_secs(2);

/// A peer's status and history, or else the result of a step.
type Reply = Result<Option<(PeerStatus, Option<History>)>, Objection>;

/// One request. `change` is unset for a periodic comparison.
#[derive(Clone)]
struct Call {
    from: usize,
    from_boot: u32,
    to: usize,
    sent_at: Instant,
    change: Option<RevisionId>,
    request: Request,
}

#[expect(clippy::large_enum_variant, reason = "few events are pending at a time")]
enum Event {
    Deliver(Call),
    Reply(Call, Reply),
    Sync(usize),
}

struct Change {
    id: RevisionId,
    mode: Mode,
    /// Unset while the members are surveyed.
    coordinator: Option<Coordinator>,
    outstanding: usize,
    results: Vec<(NodeId, Result<(), Objection>)>,
}

#[derive(Default)]
pub(super) struct SimNode {
    pub(super) disk: Option<History>,
    /// Unset while the node is down.
    pub(super) replica: Option<Replica<()>>,
    boot: u32,
    side: u8,
    change: Option<Change>,
    /// The node fails the probation of these revisions.
    pub(super) unhealthy_with: BTreeSet<RevisionId>,
}

pub(super) struct Simulation {
    pub(super) rng: StdRng,
    pub(super) nodes: Vec<SimNode>,
    /// The result of each change whose coordinator survived.
    pub(super) results: BTreeMap<RevisionId, Result<(), Failure>>,
    /// Every revision that any node has stored.
    pub(super) committed: BTreeSet<RevisionId>,
    /// The revisions that some node reported as having lost a race.
    pub(super) discarded: BTreeSet<RevisionId>,
    /// Messages of changes that have been delivered so far.
    pub(super) steps: usize,
    pub(super) loss: f64,
    start: Instant,
    now: Instant,
    events: BTreeMap<(Instant, u64), Event>,
    sequence: u64,
}

impl Simulation {
    pub(super) fn new(seed: u64, size: usize) -> Simulation {
        let start = time::now();
        let mut simulation = Simulation {
            rng: StdRng::seed_from_u64(seed),
            nodes: (0..size).map(|_| SimNode::default()).collect(),
            results: BTreeMap::new(),
            committed: BTreeSet::new(),
            discarded: BTreeSet::new(),
            steps: 0,
            loss: 0.0,
            start,
            now: start,
            events: BTreeMap::new(),
            sequence: 0,
        };
        for node in 0..size {
            simulation.restart(node);
            simulation.schedule(SYNC_INTERVAL, Event::Sync(node));
        }
        simulation
    }

    pub(super) fn kill(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        (node.replica, node.change, node.boot) = (None, None, node.boot + 1);
    }

    /// Starts `node`, unless it is running.
    pub(super) fn restart(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.replica.get_or_insert_with(|| Replica::new(node.disk.clone()));
    }

    /// Nodes reach only the nodes on their own side.
    pub(super) fn set_side(&mut self, node: usize, side: u8) {
        self.nodes[node].side = side;
    }

    /// Starts a change on `node`. Returns `None` if the node is down or busy.
    pub(super) fn apply(&mut self, node: usize, force: bool) -> Option<RevisionId> {
        if self.nodes[node].replica.is_none() || self.nodes[node].change.is_some() {
            return None;
        }
        let (id, mode) = (RevisionId(self.rng.random()), Mode { force, ..Mode::default() });
        self.nodes[node].change =
            Some(Change { id, mode, coordinator: None, outstanding: 0, results: Vec::new() });
        self.broadcast(node, &Request::Status, (0..self.nodes.len()).collect());
        Some(id)
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        self.run_until(duration, |_| false);
    }

    /// Processes events until `is_done` or the end of `duration`. Returns whether it is done.
    pub(super) fn run_until(
        &mut self,
        duration: Duration,
        is_done: impl Fn(&Self) -> bool,
    ) -> bool {
        let end = self.now + duration;
        while !is_done(self) {
            let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end) else {
                self.now = end;
                return false;
            };
            self.now = entry.key().0;
            match entry.remove() {
                Event::Deliver(call) => self.deliver(call),
                Event::Reply(call, reply) => self.receive(&call, reply),
                Event::Sync(node) => self.sync(node),
            }
        }
        true
    }

    fn schedule(&mut self, delay: Duration, event: Event) {
        self.sequence += 1;
        let latency = Duration::from_micros(self.rng.random_range(100..40_000));
        self.events.insert((self.now + delay + latency, self.sequence), event);
    }

    fn send(&mut self, from: usize, to: usize, change: Option<RevisionId>, request: Request) {
        let call =
            Call { from, from_boot: self.nodes[from].boot, to, sent_at: self.now, change, request };
        self.schedule(Duration::ZERO, Event::Deliver(call));
    }

    fn broadcast(&mut self, from: usize, request: &Request, to: Vec<usize>) {
        let change = self.nodes[from].change.as_mut().unwrap();
        change.outstanding = to.len();
        let id = change.id;
        to.into_iter().for_each(|to| self.send(from, to, Some(id), request.clone()));
    }

    fn is_connected(&mut self, call: &Call) -> bool {
        let same_side = self.nodes[call.from].side == self.nodes[call.to].side;
        call.from == call.to || same_side && !self.rng.random_bool(self.loss)
    }

    fn sync(&mut self, node: usize) {
        self.schedule(SYNC_INTERVAL, Event::Sync(node));
        let random_peer = (node + self.rng.random_range(1..self.nodes.len())) % self.nodes.len();
        let Some(replica) = &mut self.nodes[node].replica else { return };
        replica.expire(self.now);
        let coordinator = replica.pending().map(|(revision, _)| revision.coordinator.0 as usize);
        self.send(node, coordinator.unwrap_or(random_peer), None, Request::Status);
    }

    fn deliver(&mut self, call: Call) {
        self.steps += usize::from(call.change.is_some());
        let is_up = self.nodes[call.to].replica.is_some();
        let reply =
            (is_up && self.is_connected(&call)).then(|| self.handle(call.to, &call.request));
        let is_verify = matches!(call.request, Request::Verify { .. });
        // The response can be lost although the request took effect.
        if let Some(reply) = reply
            && self.is_connected(&call)
        {
            self.schedule(PROBATION * u32::from(is_verify), Event::Reply(call, reply));
        } else {
            let timeout = Err(Objection::Unavailable("timed out".to_owned()));
            self.schedule(REQUEST_TIMEOUT, Event::Reply(call, timeout));
        }
    }

    fn handle(&mut self, index: usize, request: &Request) -> Reply {
        let (node, now) = (&mut self.nodes[index], self.now);
        let replica = node.replica.as_mut().unwrap();
        match request {
            Request::Status => {
                let voter = VoterStatus {
                    disk: 0,
                    lifecycle: Lifecycle::Running,
                    decision: None,
                    has_vote: false,
                };
                return Ok(Some((replica.status(NodeId(index as u64), voter), node.disk.clone())));
            }
            Request::Reserve(proposal) => replica.reserve(now, proposal)?,
            Request::Validate(proposal) => {
                replica.reserve(now, proposal)?;
                replica.accept(now, proposal.head().id, ())?;
            }
            Request::Activate(id) => replica.start_probation(now, *id)?,
            Request::Verify { id, .. } if node.unhealthy_with.contains(id) => {
                replica.abort(*id);
                return Err(Objection::Rejected("unready".to_owned()));
            }
            Request::Verify { id, .. } => _ = replica.prepare_commit(*id)?,
            Request::Commit(id) => {
                let history = replica.prepare_commit(*id)?.0.clone();
                self.store(index, history);
            }
            Request::Abort(id) => replica.abort(*id),
            other => panic!("a change does not send {other:?}"),
        }
        Ok(None)
    }

    fn store(&mut self, index: usize, history: History) {
        let node = &mut self.nodes[index];
        let replica = node.replica.as_mut().unwrap();
        self.discarded.extend(replica.adopt(history).iter().map(|revision| revision.id));
        node.disk = replica.history().cloned();
        self.committed.extend(replica.head().map(|head| head.id));
    }

    fn receive(&mut self, call: &Call, reply: Reply) {
        let size = self.nodes.len();
        if self.nodes[call.from].boot != call.from_boot {
            return;
        }
        if let Ok(Some((status, history))) = &reply {
            let replica = self.nodes[call.from].replica.as_mut().unwrap();
            if replica.observe(call.sent_at, status, |peers| 2 * (peers.len() + 1) > size) {
                self.store(call.from, history.clone().unwrap());
            }
        }
        let change = self.nodes[call.from].change.as_mut();
        let Some(change) = change.filter(|change| Some(change.id) == call.change) else { return };
        self.steps += 1;
        change.results.push((NodeId(call.to as u64), reply.map(drop)));
        if change.results.len() == change.outstanding {
            self.advance(call.from);
        }
    }

    /// Passes the results of a complete step to the coordinator, and starts the next step.
    fn advance(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let (change, replica) = (node.change.as_mut().unwrap(), node.replica.as_mut().unwrap());
        let results = std::mem::take(&mut change.results);
        match &mut change.coordinator {
            Some(coordinator) => coordinator.advance(results),
            None => {
                let revision = Revision {
                    number: 0,
                    id: change.id,
                    parent: None,
                    digest: Digest::of(b""),
                    coordinator: NodeId(index as u64),
                    coordinator_name: format!("n{index}"),
                    created_ms: (self.now - self.start).as_millis() as u64,
                    has_majority: Coordinator::has_majority(&results),
                    restores: None,
                    summary: String::new(),
                    author: None,
                };
                let proposal = History::extend(replica.history(), revision);
                change.coordinator = Some(Coordinator::new(proposal, results, change.mode));
                replica.set_coordinating(Some(change.id));
            }
        }
        self.start_step(index);
    }

    fn start_step(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let (change, replica) = (node.change.as_mut().unwrap(), node.replica.as_mut().unwrap());
        let coordinator = change.coordinator.as_mut().unwrap();
        match coordinator.step() {
            Step::Send { to, .. } if to.is_empty() => self.advance(index),
            Step::Send { request, to, .. } => {
                self.broadcast(index, &request, to.iter().map(|node| node.0 as usize).collect());
            }
            Step::Decide => {
                let decided = replica.prepare_commit(change.id).map(|commit| commit.0.clone()).ok();
                coordinator.record_decision(if decided.is_some() {
                    Ok(())
                } else {
                    Err(Failure::Superseded)
                });
                if let Some(history) = decided {
                    self.store(index, history);
                }
                self.start_step(index);
            }
            Step::Done(result) => {
                self.results.insert(change.id, result);
                replica.set_coordinating(None);
                node.change = None;
            }
        }
    }
}
