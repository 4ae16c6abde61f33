//! Runs machines in virtual time over links that can be cut and healed. Streams always fail, so the
//! tested behavior must not depend on them. See `crates/cluster/tests/simulations` for more tests.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{Actor, BootId, KeyHash, LimitId, NodeId, time};
use tidegate_limits::{CapKey, PermitStore};

use super::*;
use crate::membership::roster::MemberState;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const UNIX_MS: u64 = 1_800_000_000_000;

/// A datagram in flight: arrival time, sequence number, sender, recipient and bytes.
type InFlightDatagram = (Instant, u64, usize, usize, Vec<u8>);

struct Simulation {
    started_at: Instant,
    now: Instant,
    nodes: Vec<GossipMachine>,
    in_flight: BinaryHeap<Reverse<InFlightDatagram>>,
    last_seq: u64,
    cut_links: BTreeSet<(usize, usize)>,
    /// Detected failures: time, observer and failed node.
    failure_log: Vec<(Duration, usize, usize)>,
    /// Pairs of an observer and a node that it currently considers failed.
    currently_failed: BTreeSet<(usize, usize)>,
}

fn address(node: usize) -> SocketAddr {
    ([10, 0, 0, node as u8 + 1], 9090).into()
}

impl Simulation {
    /// Creates a cluster that has converged.
    fn new(seed: u64, nodes: usize) -> Simulation {
        let now = time::now();
        let node = |node: usize| {
            let id = node as u64 + 1;
            let actor = Actor { node: NodeId(id), boot: BootId::new(id) };
            let name = format!("n{node}");
            let setup = Setup {
                unix_ms: UNIX_MS,
                has_seeds: true,
                rng_seed: seed * 100 + id,
                ..Setup::new(actor, name.as_str().into(), address(node))
            };
            let permits = Arc::new(PermitStore::default());
            GossipMachine::new(setup, MachineDeps { permits, ..MachineDeps::empty() }, now)
        };
        let nodes: Vec<_> = (0..nodes).map(node).collect();
        let mut sim = Simulation {
            started_at: now,
            now,
            nodes,
            in_flight: BinaryHeap::new(),
            last_seq: 0,
            cut_links: BTreeSet::new(),
            failure_log: Vec::new(),
            currently_failed: BTreeSet::new(),
        };
        sim.run_until_converged();
        sim
    }

    /// Passes `input` to a node and simulates its outputs: datagrams arrive after 0.5 ms unless
    /// their link is cut, streams fail, and newly detected failures are logged.
    fn deliver_input(&mut self, node: usize, deliver_input: Input<'_>) {
        self.nodes[node].handle(self.now, deliver_input);
        while let Some(output) = self.nodes[node].poll_output() {
            match output {
                Output::Send { to, bytes } => {
                    let to = (0..self.nodes.len()).find(|other| address(*other) == to);
                    if let Some(to) = to.filter(|to| !self.cut_links.contains(&(node, *to))) {
                        self.last_seq += 1;
                        let at = self.now + MS / 2;
                        self.in_flight.push(Reverse((at, self.last_seq, node, to, bytes)));
                    }
                }
                Output::Connect { stream, .. } => {
                    let event = StreamEvent::Closed("there is none here");
                    self.nodes[node].handle(self.now, Input::Stream { stream, event });
                }
                Output::ResolveSeeds => {
                    let seeds = (0..self.nodes.len()).map(address).collect();
                    self.nodes[node].handle(self.now, Input::Seeds(seeds));
                }
                Output::MembersChanged => {
                    for (peer, state) in self.states(node) {
                        let failed = state == MemberState::Failed;
                        if !failed {
                            self.currently_failed.remove(&(node, peer));
                        } else if self.currently_failed.insert((node, peer)) {
                            self.failure_log.push((self.now - self.started_at, node, peer));
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// Advances virtual time by `duration`, delivering datagrams and firing timers in order.
    fn run(&mut self, duration: Duration) {
        let until = self.now + duration;
        loop {
            let next_timer =
                (0..self.nodes.len()).map(|node| (self.nodes[node].poll_timeout(), node)).min();
            let next_timer = next_timer.filter(|(at, _)| *at <= until);
            let next_arrival =
                self.in_flight.peek().map(|Reverse((at, ..))| *at).filter(|at| *at <= until);
            match (next_timer, next_arrival) {
                (next_timer, Some(at))
                    if next_timer.is_none_or(|(next_timer, _)| at <= next_timer) =>
                {
                    let Some(Reverse((at, _, from, to, bytes))) = self.in_flight.pop() else {
                        break;
                    };
                    self.now = self.now.max(at);
                    self.deliver_input(to, Input::Datagram { from: address(from), bytes: &bytes });
                }
                (Some((at, node)), _) => {
                    self.now = self.now.max(at) + MS / 10;
                    self.deliver_input(node, Input::Tick);
                }
                _ => break,
            }
        }
        self.now = self.now.max(until);
    }

    /// Returns the state of each peer as `node` sees it.
    fn states(&self, node: usize) -> Vec<(usize, MemberState)> {
        let members = self.nodes[node].members().into_iter().filter(|member| !member.is_local);
        let node_index = |peer_address: SocketAddr| {
            (0..self.nodes.len()).find(|other| address(*other) == peer_address)
        };
        members.filter_map(|member| Some((node_index(member.address.0)?, member.state))).collect()
    }

    fn is_converged(&self) -> bool {
        let node_count = self.nodes.len();
        self.nodes.iter().all(|node| {
            let members = node.members();
            members.len() == node_count
                && members.iter().all(|member| member.state == MemberState::Alive)
        })
    }

    fn run_until_converged(&mut self) -> Duration {
        let start = self.now;
        while !self.is_converged() {
            self.run(10 * MS);
            assert!(self.now - start < 30 * SECOND, "not converged after 30 s");
        }
        self.now - start
    }

    /// Drops all further datagrams between the two nodes.
    fn cut_link(&mut self, first: usize, second: usize) {
        self.cut_links.extend([(first, second), (second, first)]);
    }
}

/// A node that was partitioned considers its peers failed. When it reconnects to one of them, it
/// must not convince that peer that the others have failed.
#[test]
#[ignore = "slow without optimization"]
fn healed_partition_causes_no_false_failures() {
    for nodes in [3, 5] {
        for seed in 0..12 {
            let mut sim = Simulation::new(seed, nodes);
            sim.run(5 * SECOND + 37 * MS * seed as u32);
            (1..nodes).for_each(|other| sim.cut_link(0, other));
            // Some links heal while the partitioned node is still detecting failures.
            let partition_duration =
                if seed % 3 == 0 { 20 * SECOND } else { 3 * SECOND + 100 * MS * seed as u32 };
            sim.run(partition_duration);
            sim.failure_log.clear();
            sim.cut_links.retain(|(from, to)| *from != 1 && *to != 1);
            sim.run(5 * SECOND);
            let partial_heal_failures = std::mem::take(&mut sim.failure_log);
            sim.cut_links.clear();
            let elapsed = sim.run_until_converged();
            sim.run(10 * SECOND);
            println!(
                "{nodes} nodes, seed {seed}: {elapsed:?}, {partial_heal_failures:?}, {:?}",
                sim.failure_log
            );
            assert_eq!(
                (partial_heal_failures, &*sim.failure_log),
                (vec![], &[][..]),
                "{nodes} nodes, seed {seed}"
            );
        }
    }
}

/// Node 3 is cut off while node 0 is rejoining after a partition. All other nodes must still
/// detect the failure within 5 s.
#[test]
#[ignore = "slow without optimization"]
fn detects_failure_while_another_node_rejoins() {
    for seed in 0..10 {
        let mut sim = Simulation::new(seed, 4);
        (1..4).for_each(|other| sim.cut_link(0, other));
        sim.run(20 * SECOND);
        sim.cut_links.clear();
        sim.run(100 * MS * seed as u32);
        (0..3).for_each(|other| sim.cut_link(3, other));
        let is_detected = |sim: &Simulation| {
            let failed = |node: usize| sim.states(node).contains(&(3, MemberState::Failed));
            (0..3).all(failed)
        };
        let start = sim.now;
        while !is_detected(&sim) {
            sim.run(10 * MS);
            assert!(sim.now - start < 5 * SECOND, "seed {seed}");
        }
    }
}

#[test]
fn leaving_node_is_not_reported_as_failed() {
    let mut sim = Simulation::new(1, 6);
    sim.deliver_input(5, Input::Leave);
    sim.run(500 * MS);
    assert!((0..5).all(|node| sim.states(node).contains(&(5, MemberState::Left))));
    assert_eq!(sim.failure_log, []);
}

/// Node 2 can send but not receive, so node 0 lists it as absent with recent traffic (`true`).
/// When the link is cut in both directions, the traffic stops.
#[test]
fn one_way_partition_is_distinguished_from_dead_node() {
    let mut sim = Simulation::new(1, 3);
    for other in 0..2 {
        sim.cut_links.insert((other, 2));
    }
    sim.run(20 * SECOND);
    let absent = |sim: &Simulation, node: usize| -> Vec<(String, bool)> {
        let is_recent = |at: Instant| sim.now - at < 5 * SECOND;
        let absent = sim.nodes[node].absent_peers().into_iter();
        absent
            .map(|peer| (peer.name.to_string(), peer.last_received.is_some_and(is_recent)))
            .collect()
    };
    assert_eq!(absent(&sim, 0), [("n2".to_owned(), true)]);
    assert_eq!(absent(&sim, 2), [("n0".to_owned(), false), ("n1".to_owned(), false)]);
    for other in 0..2 {
        sim.cut_links.insert((2, other));
    }
    sim.run(20 * SECOND);
    assert_eq!(absent(&sim, 0), [("n2".to_owned(), false)]);
    sim.cut_links.clear();
    sim.run_until_converged();
    assert_eq!(absent(&sim, 0), []);
}

#[test]
fn refuted_suspicion_emits_no_join_event() {
    let messages = Arc::new(Mutex::new(Vec::new()));
    let mut sim = Simulation::new(1, 3);
    sim.run(10 * SECOND);
    let events = Arc::clone(&messages);
    sim.nodes[0].deps.events = EventSink::new(move |event| events.lock().push(event.text));
    let is_suspected = |sim: &Simulation| sim.states(0).contains(&(2, MemberState::Suspect));
    (0..2).for_each(|other| sim.cut_link(2, other));
    while !is_suspected(&sim) {
        sim.run(10 * MS);
    }
    sim.cut_links.clear();
    sim.run_until_converged();
    sim.run(5 * SECOND);
    assert_eq!(*messages.lock(), [""; 0]);
}

#[test]
fn floating_ip_heartbeat_in_plaintext_is_rejected() {
    use crate::wire::records::Heartbeat;
    use crate::wire::{PlainCodec, Reason};

    let mut sim = Simulation::new(1, 2);
    let heartbeat = Heartbeat { seq: 1, name: "n1".to_owned(), upgrading: false, rows: Vec::new() };
    let payload = Record::Heartbeat(heartbeat).to_bytes();
    let setup = &sim.nodes[1].setup;
    let mut codec = PlainCodec::new(&setup.label, setup.actor);
    let datagram = codec.encode(Kind::Meta, Some(NodeId(1)), &payload);
    let received = sim.nodes[0].receive_datagram(sim.now, address(1), &datagram);
    assert_eq!(received, Err(Reason::Plaintext));
}

/// An agent that has fallen behind handles many inputs in a row, and must not add to the backlog of
/// its peers.
#[test]
fn permit_messages_of_consecutive_inputs_share_a_datagram() {
    let mut sim = Simulation::new(9, 2);
    sim.run(5 * SECOND + 50 * MS);
    let node = &mut sim.nodes[0];
    for n in 0..3 {
        let request = CapKey { limit: LimitId(1), key: KeyHash(n) }.ask(5);
        node.handle(sim.now, Input::Request { id: crate::limits::requests::RequestId(n), request });
    }
    let outputs = std::iter::from_fn(|| node.poll_output());
    assert_eq!(outputs.filter(|output| matches!(output, Output::Send { .. })).count(), 1);
}
