//! Circuit breakers for one backend in virtual time. Circuits, permits and gossip machines are
//! real, and clients and the backend are simulated. Every run counts the probes at the backend.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate_base::common::{BackendKey, KeyHash, LimitId};
use tidegate_base::health::SharedCircuit;
use tidegate_cluster::limits::requests::RequestId;
use tidegate_cluster::machine::Input;
use tidegate_cluster::wire::Kind;
use tidegate_limits::{CapKey, OwnerReply, SharedCap};

use crate::fabric::{Fabric, LAN, LOSSY, Links};
use crate::size::cases;
use crate::versions::ALL_VERSIONS;

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(5);
const OPEN_DURATION: Duration = Duration::from_secs(2);
/// The backend's response time.
const RESPONSE_TIME: Duration = Duration::from_millis(150);
const FAILURE_THRESHOLD: u32 = 5;

/// The state of one node.
struct NodeState {
    circuit: Arc<SharedCircuit>,
    cap: Arc<SharedCap>,
    consecutive_failures: u32,
    /// Requests per second.
    rate: f64,
    /// Whether the node can reach the backend.
    can_reach_backend: bool,
    /// The completion times of the node's in-flight requests.
    in_flight: Vec<Instant>,
    /// The probe for which the node has requested the permit.
    permit_request: Option<(RequestId, u64)>,
    /// The in-flight probe, and when it completes.
    probe: Option<(u64, Instant)>,
    /// After a failed probe, the node keeps the probe permit until this time.
    keep_permit_until: Option<Instant>,
    has_permit: bool,
}

struct Simulation {
    fabric: Fabric,
    nodes: Vec<Option<NodeState>>,
    backend_healthy: bool,
    next_peer_sync: Instant,
    next_id: u64,
    probes: u32,
    max_concurrent_probes: usize,
    /// Non-probe requests that reached the backend.
    regular_requests: u32,
}

impl Simulation {
    fn new(mut fabric: Fabric, nodes: usize) -> Simulation {
        fabric = fabric.with_nodes(nodes);
        let mut sim = Simulation {
            next_peer_sync: fabric.now,
            fabric,
            nodes: Vec::new(),
            backend_healthy: true,
            next_id: 0,
            probes: 0,
            max_concurrent_probes: 0,
            regular_requests: 0,
        };
        for node in 0..nodes {
            sim.nodes.push(Some(sim.new_node_state(node)));
        }
        sim.run(4 * SECOND);
        sim
    }

    /// The initial state of `node`: its circuit breaker, a cluster-wide cap of one permit that
    /// allows one probe at a time, and a load of 40 requests per second.
    fn new_node_state(&self, node: usize) -> NodeState {
        let host = &self.fabric.hosts[node];
        let backend = BackendKey { rule: "web".into(), address: ([10, 9, 9, 9], 80).into() };
        let key = CapKey { limit: LimitId(5), key: KeyHash(9) };
        NodeState {
            circuit: host.circuits.circuit(&backend),
            cap: host.permits.shared_cap(key, 1),
            consecutive_failures: 0,
            rate: 40.0,
            can_reach_backend: true,
            in_flight: Vec::new(),
            permit_request: None,
            probe: None,
            keep_permit_until: None,
            has_permit: false,
        }
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node] = None;
        self.fabric.kill(node);
    }

    fn node_mut(&mut self, node: usize) -> &mut NodeState {
        self.nodes[node].as_mut().expect("the node is serving")
    }

    /// Whether the circuit is open, for each node that serves requests.
    fn open_states(&self) -> Vec<bool> {
        let is_open = |state: &NodeState| state.circuit.with(|circuit| circuit.is_open());
        self.nodes.iter().flatten().map(is_open).collect()
    }

    /// Advances the simulation by `duration`. Nodes send requests in every step, and apply their
    /// peers' circuit states every 250 ms.
    fn run(&mut self, duration: Duration) {
        let deadline = self.fabric.now + duration;
        while self.fabric.now < deadline {
            self.fabric.run(STEP);
            self.apply_replies();
            for node in 0..self.nodes.len() {
                if self.nodes[node].is_some() {
                    self.step_requests(node);
                }
            }
            let now = self.fabric.now;
            if now >= self.next_peer_sync {
                self.next_peer_sync = now + SECOND / 4;
                for state in self.nodes.iter().flatten() {
                    if state.circuit.apply_peers(now, OPEN_DURATION) {
                        state.circuit.join_peers(now, OPEN_DURATION);
                    }
                }
            }
            let probing = self.nodes.iter().flatten().filter(|state| state.probe.is_some()).count();
            self.max_concurrent_probes = self.max_concurrent_probes.max(probing);
        }
    }

    /// Runs until all circuits are open, or closed if `open` is false. Returns the time taken.
    fn run_until_all(&mut self, open: bool, timeout: Duration) -> Duration {
        let started_at = self.fabric.now;
        while self.open_states().iter().any(|is_open| *is_open != open) {
            assert!(self.fabric.now < started_at + timeout, "open: {:?}", self.open_states());
            self.run(STEP);
        }
        self.fabric.now - started_at
    }

    /// Completes the node's finished requests and probe, and may start a new request.
    fn step_requests(&mut self, node: usize) {
        let (now, backend_healthy) = (self.fabric.now, self.backend_healthy);
        let arrival_roll = self.fabric.rng.random::<f64>();
        let state = self.nodes[node].as_mut().expect("the node is serving");
        let succeeds = backend_healthy && state.can_reach_backend;
        for _ in state.in_flight.extract_if(.., |completes_at| *completes_at <= now) {
            state.consecutive_failures = if succeeds { 0 } else { state.consecutive_failures + 1 };
            if state.consecutive_failures >= FAILURE_THRESHOLD {
                state.circuit.with(|circuit| circuit.trip(now, String::new(), OPEN_DURATION));
            }
        }
        if let Some((probe_id, _)) = state.probe.take_if(|(_, completes_at)| *completes_at <= now) {
            state
                .circuit
                .with(|circuit| circuit.end_probe(probe_id, now, Some(succeeds), OPEN_DURATION));
            state.consecutive_failures = 0;
            state.keep_permit_until = Some(if succeeds { now } else { now + SECOND });
        }
        if state.probe.is_none() && state.keep_permit_until.is_some_and(|until| until <= now) {
            (state.keep_permit_until, state.has_permit) = (None, false);
            state.cap.release();
            self.fabric.input(node, Input::Urgent);
        }
        let state = self.nodes[node].as_mut().expect("the node is serving");
        if arrival_roll >= state.rate * STEP.as_secs_f64() {
            return;
        }
        if !state.circuit.with(|circuit| circuit.is_open()) {
            state.circuit.with(|circuit| circuit.record_use(now));
            state.in_flight.push(now + RESPONSE_TIME);
            self.regular_requests += 1;
        } else if let Some(probe_id) = state.circuit.with(|circuit| circuit.begin_probe(now)) {
            self.probe_or_request_permit(node, probe_id);
        }
    }

    /// Sends the probe if the node holds or can acquire the cluster's single probe permit.
    /// Otherwise, requests the permit from the node that manages it.
    fn probe_or_request_permit(&mut self, node: usize, probe_id: u64) {
        let now = self.fabric.now;
        let state = self.nodes[node].as_mut().expect("the node is serving");
        if state.has_permit || state.cap.acquire() {
            (state.has_permit, state.keep_permit_until) = (true, None);
            state.probe = Some((probe_id, now + RESPONSE_TIME));
            self.probes += 1;
            self.fabric.input(node, Input::Urgent);
            return;
        }
        self.next_id += 1;
        let id = RequestId(self.next_id);
        state.permit_request = Some((id, probe_id));
        let request = state.cap.key().ask(1);
        self.fabric.input(node, Input::Request { id, request });
    }

    /// Applies the replies to permit requests: a grant starts the probe, and any other reply
    /// postpones it.
    fn apply_replies(&mut self) {
        for (node, id, reply) in std::mem::take(&mut self.fabric.owner_replies) {
            let now = self.fabric.now;
            let Some(state) = &mut self.nodes[node] else { continue };
            let Some((_, probe_id)) =
                state.permit_request.take_if(|(request_id, _)| *request_id == id)
            else {
                continue;
            };
            if let OwnerReply::Granted { .. } = reply {
                self.probe_or_request_permit(node, probe_id);
            } else {
                state.circuit.with(|circuit| circuit.postpone_probe(probe_id, now));
            }
        }
    }

    /// The total bytes of health gossip that the running nodes have sent.
    fn health_bytes(&self) -> u64 {
        let running = self.fabric.running_hosts().into_iter();
        running.map(|node| self.fabric.machine(node).traffic().sent_by_kind(Kind::Health).1).sum()
    }
}

fn simulation(seed: u64, links: Links, nodes: usize) -> Simulation {
    Simulation::new(Fabric::new(seed, links), nodes)
}

#[test]
fn cluster_sends_one_probe_at_a_time_and_closes_on_recovery() {
    for (nodes, links) in cases([(3, LAN), (3, LOSSY), (10, LOSSY)]) {
        let mut sim = simulation(210, links, nodes);
        assert!(sim.open_states().iter().all(|open| !open) && sim.regular_requests > 0);
        sim.backend_healthy = false;
        let time_to_open = sim.run_until_all(true, 3 * SECOND);
        sim.run(RESPONSE_TIME);
        (sim.probes, sim.regular_requests) = (0, 0);
        sim.run(40 * SECOND);
        let probes = sim.probes;
        assert_eq!((sim.regular_requests, sim.max_concurrent_probes), (0, 1), "{nodes} nodes");
        // Expect one probe per two seconds plus its response time. Occasionally a second probe
        // starts before all nodes know of the first.
        assert!((12..=25).contains(&probes), "{probes} probes");
        sim.backend_healthy = true;
        let time_to_close = sim.run_until_all(false, OPEN_DURATION + 2 * SECOND);
        println!(
            "{nodes} nodes: open after {time_to_open:?}, {probes} probes, closed after {time_to_close:?}"
        );
        assert_eq!(sim.max_concurrent_probes, 1);
        sim.run(5 * SECOND);
        assert!(sim.open_states().iter().all(|open| !open), "they stay closed");
    }
}

/// A probe needs the cluster's single permit. The probing node is killed three times, and another
/// node must take over each time.
#[test]
fn probing_continues_after_permit_holder_dies() {
    let mut sim = simulation(211, LOSSY, 5);
    sim.backend_healthy = false;
    sim.run_until_all(true, 3 * SECOND);
    sim.run(RESPONSE_TIME);
    sim.regular_requests = 0;
    for _ in 0..3 {
        let probing = |sim: &Simulation| {
            sim.nodes.iter().position(|s| s.as_ref().is_some_and(|s| s.probe.is_some()))
        };
        while probing(&sim).is_none() {
            sim.run(STEP);
        }
        let node = probing(&sim).unwrap();
        sim.kill(node);
        sim.probes = 0;
        sim.run(15 * SECOND);
        assert!(sim.probes > 0, "nobody probes after {node} died");
    }
    assert_eq!((sim.regular_requests, sim.max_concurrent_probes), (0, 1));
    sim.backend_healthy = true;
    sim.run_until_all(false, OPEN_DURATION + 2 * SECOND);
}

#[test]
fn idle_permit_holder_does_not_block_probes() {
    let mut sim = simulation(212, LAN, 3);
    sim.backend_healthy = false;
    sim.run_until_all(true, 3 * SECOND);
    // The node that probed last, and still holds the permit, stops receiving requests.
    while sim.probes == 0 {
        sim.run(STEP);
    }
    let holder = sim.nodes.iter().flatten().position(|state| state.has_permit).unwrap();
    sim.node_mut(holder).rate = 0.0;
    sim.run(10 * SECOND);
    assert!(sim.probes > 3);
    sim.backend_healthy = true;
    sim.run_until_all(false, OPEN_DURATION + 2 * SECOND);
}

#[test]
fn broken_route_on_one_node_opens_only_its_circuit() {
    let mut sim = simulation(213, LOSSY, 3);
    sim.node_mut(0).can_reach_backend = false;
    sim.run(20 * SECOND);
    assert_eq!(sim.open_states(), [true, false, false]);
    sim.node_mut(0).can_reach_backend = true;
    sim.run_until_all(false, OPEN_DURATION + 2 * SECOND);
    // Two of three nodes are a majority.
    (sim.node_mut(0).can_reach_backend, sim.node_mut(1).can_reach_backend) = (false, false);
    sim.run_until_all(true, 3 * SECOND);
    // The third node repeatedly finds the backend healthy, so it still serves most of its requests.
    (sim.node_mut(0).can_reach_backend, sim.node_mut(1).can_reach_backend) = (true, true);
    sim.run_until_all(false, 2 * OPEN_DURATION + 2 * SECOND);
}

#[test]
#[ignore = "slow without optimization"]
fn partitions_probe_independently_until_healed() {
    let mut sim = simulation(214, LOSSY, 4);
    sim.backend_healthy = false;
    sim.run_until_all(true, 3 * SECOND);
    sim.fabric.partition(&[0], &[1, 2, 3]);
    sim.run(20 * SECOND);
    assert!(sim.max_concurrent_probes <= 2, "one on each side");
    sim.fabric.heal();
    sim.run(10 * SECOND);
    sim.max_concurrent_probes = 0;
    sim.run(20 * SECOND);
    assert_eq!(sim.max_concurrent_probes, 1);
    sim.fabric.partition(&[0], &[1, 2, 3]);
    sim.backend_healthy = true;
    sim.run_until_all(false, OPEN_DURATION + 12 * SECOND);
}

#[test]
fn circuits_work_in_mixed_version_cluster() {
    let mut fabric = Fabric::new(215, LOSSY);
    fabric.versions = ALL_VERSIONS;
    let mut sim = Simulation::new(fabric, 6);
    sim.backend_healthy = false;
    sim.run_until_all(true, 3 * SECOND);
    sim.run(20 * SECOND);
    assert_eq!(sim.max_concurrent_probes, 1);
    sim.backend_healthy = true;
    sim.run_until_all(false, OPEN_DURATION + 2 * SECOND);
}

#[test]
fn closed_circuits_cause_no_gossip() {
    let mut sim = simulation(216, LAN, 3);
    assert_eq!(sim.health_bytes(), 0);
    sim.run(10 * SECOND);
    assert_eq!(sim.health_bytes(), 0);
}
