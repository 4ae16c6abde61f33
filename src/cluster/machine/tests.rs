//! Runs machines in virtual time over links that can be cut and healed. Streams always fail, so the
//! tested behavior must not depend on them. See `tests/cluster` for more tests.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use parking_lot::Mutex;

use super::*;
use crate::base::events::EventSink;
use crate::base::{BootId, time};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const UNIX_MS: u64 = 1_800_000_000_000;

/// A datagram in flight: arrival time, sequence number, sender, recipient and bytes.
type Sent = (Instant, u64, usize, usize, Vec<u8>);

struct Lab {
    began: Instant,
    now: Instant,
    nodes: Vec<GossipMachine>,
    sent: BinaryHeap<Reverse<Sent>>,
    number: u64,
    cuts: BTreeSet<(usize, usize)>,
    /// Detected failures: time, observer and failed node.
    failed: Vec<(Duration, usize, usize)>,
    /// Pairs of an observer and a node that it currently considers failed.
    now_failed: BTreeSet<(usize, usize)>,
}

fn address(node: usize) -> SocketAddr {
    ([10, 0, 0, node as u8 + 1], 9090).into()
}

impl Lab {
    /// Creates a cluster that has converged.
    fn new(seed: u64, nodes: usize) -> Lab {
        let now = time::now();
        let node = |node: usize| {
            let id = node as u64 + 1;
            let actor = Actor { node: NodeId(id), boot: BootId::new(id) };
            let name = format!("n{node}");
            let setup = Setup {
                unix_ms: UNIX_MS,
                seeds: true,
                seed: seed * 100 + id,
                ..Setup::new(actor, name.as_str().into(), address(node))
            };
            GossipMachine::new(setup, MachineDeps::empty(), now)
        };
        let nodes: Vec<_> = (0..nodes).map(node).collect();
        let mut lab = Lab {
            began: now,
            now,
            nodes,
            sent: BinaryHeap::new(),
            number: 0,
            cuts: BTreeSet::new(),
            failed: Vec::new(),
            now_failed: BTreeSet::new(),
        };
        lab.until_whole();
        lab
    }

    fn input(&mut self, node: usize, input: Input<'_>) {
        self.nodes[node].handle(self.now, input);
        while let Some(output) = self.nodes[node].poll_output() {
            match output {
                Output::Send { to, bytes } => {
                    let to = (0..self.nodes.len()).find(|other| address(*other) == to);
                    if let Some(to) = to.filter(|to| !self.cuts.contains(&(node, *to))) {
                        self.number += 1;
                        let at = self.now + MS / 2;
                        self.sent.push(Reverse((at, self.number, node, to, bytes)));
                    }
                }
                Output::Connect { stream, .. } => {
                    let event = StreamEvent::Closed("there is none here");
                    self.nodes[node].handle(self.now, Input::Stream { stream, event });
                }
                Output::Resolve => {
                    let seeds = (0..self.nodes.len()).map(address).collect();
                    self.nodes[node].handle(self.now, Input::Seeds(seeds));
                }
                Output::Members => {
                    for (whom, state) in self.states(node) {
                        let failed = state == MemberState::Failed;
                        if !failed {
                            self.now_failed.remove(&(node, whom));
                        } else if self.now_failed.insert((node, whom)) {
                            self.failed.push((self.now - self.began, node, whom));
                        }
                    }
                }
                _ => {}
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        loop {
            let due =
                (0..self.nodes.len()).map(|node| (self.nodes[node].poll_timeout(), node)).min();
            let due = due.filter(|(at, _)| *at <= until);
            let arrives = self.sent.peek().map(|Reverse((at, ..))| *at).filter(|at| *at <= until);
            match (due, arrives) {
                (due, Some(at)) if due.is_none_or(|(due, _)| at <= due) => {
                    let Some(Reverse((at, _, from, to, bytes))) = self.sent.pop() else { break };
                    self.now = self.now.max(at);
                    self.input(to, Input::Datagram { from: address(from), bytes: &bytes });
                }
                (Some((at, node)), _) => {
                    self.now = self.now.max(at) + MS / 10;
                    self.input(node, Input::Tick);
                }
                _ => break,
            }
        }
        self.now = self.now.max(until);
    }

    /// Returns the state of each peer as `node` sees it.
    fn states(&self, node: usize) -> Vec<(usize, MemberState)> {
        let members = self.nodes[node].members().into_iter().filter(|member| !member.own);
        let which = |at: SocketAddr| (0..self.nodes.len()).find(|other| address(*other) == at);
        members.filter_map(|member| Some((which(member.address.0)?, member.state))).collect()
    }

    fn whole(&self) -> bool {
        let all = self.nodes.len();
        self.nodes.iter().all(|node| {
            let members = node.members();
            members.len() == all && members.iter().all(|one| one.state == MemberState::Alive)
        })
    }

    fn until_whole(&mut self) -> Duration {
        let from = self.now;
        while !self.whole() {
            self.run(10 * MS);
            assert!(self.now - from < 30 * SECOND, "not whole after 30 s");
        }
        self.now - from
    }

    /// Drops all further datagrams between the two nodes.
    fn cut(&mut self, one: usize, other: usize) {
        self.cuts.extend([(one, other), (other, one)]);
    }
}

/// A node that was partitioned considers its peers failed. When it reconnects to one of them, it
/// must not convince that peer that the others have failed.
#[test]
fn a_link_that_heals_makes_no_healthy_node_fail() {
    for nodes in [3, 5] {
        for seed in 0..12 {
            let mut lab = Lab::new(seed, nodes);
            lab.run(5 * SECOND + 37 * MS * seed as u32);
            (1..nodes).for_each(|other| lab.cut(0, other));
            // Some links heal while the partitioned node is still detecting failures.
            let cut = if seed % 3 == 0 { 20 * SECOND } else { 3 * SECOND + 100 * MS * seed as u32 };
            lab.run(cut);
            lab.failed.clear();
            lab.cuts.retain(|(one, other)| *one != 1 && *other != 1);
            lab.run(5 * SECOND);
            let one = std::mem::take(&mut lab.failed);
            lab.cuts.clear();
            let took = lab.until_whole();
            lab.run(10 * SECOND);
            println!("{nodes} nodes, seed {seed}: {took:?}, {one:?}, {:?}", lab.failed);
            assert_eq!((one, &*lab.failed), (vec![], &[][..]), "{nodes} nodes, seed {seed}");
        }
    }
}

#[test]
fn a_node_that_dies_as_another_comes_back_is_found_dead() {
    for seed in 0..10 {
        let mut lab = Lab::new(seed, 4);
        (1..4).for_each(|other| lab.cut(0, other));
        lab.run(20 * SECOND);
        lab.cuts.clear();
        lab.run(100 * MS * seed as u32);
        (0..3).for_each(|other| lab.cut(3, other));
        let dead = |lab: &Lab| {
            let failed = |node: usize| lab.states(node).contains(&(3, MemberState::Failed));
            (0..3).all(failed)
        };
        let from = lab.now;
        while !dead(&lab) {
            lab.run(10 * MS);
            assert!(lab.now - from < 5 * SECOND, "seed {seed}");
        }
    }
}

#[test]
fn who_leaves_is_not_taken_for_cut_off() {
    let mut lab = Lab::new(1, 6);
    lab.input(5, Input::Leave);
    lab.run(500 * MS);
    assert!((0..5).all(|node| lab.states(node).contains(&(5, MemberState::Left))));
    assert_eq!(lab.failed, []);
}

#[test]
fn a_node_that_hears_nothing_is_heard_and_told_from_a_dead_one() {
    let mut lab = Lab::new(1, 3);
    for other in 0..2 {
        lab.cuts.insert((other, 2));
    }
    lab.run(20 * SECOND);
    let absent = |lab: &Lab, node: usize| -> Vec<(String, bool)> {
        let heard = |at: Instant| lab.now - at < 5 * SECOND;
        let absent = lab.nodes[node].absent().into_iter();
        absent.map(|peer| (peer.name.to_string(), peer.heard.is_some_and(heard))).collect()
    };
    assert_eq!(absent(&lab, 0), [("n2".to_owned(), true)]);
    assert_eq!(absent(&lab, 2), [("n0".to_owned(), false), ("n1".to_owned(), false)]);
    for other in 0..2 {
        lab.cuts.insert((2, other));
    }
    lab.run(20 * SECOND);
    assert_eq!(absent(&lab, 0), [("n2".to_owned(), false)]);
    lab.cuts.clear();
    lab.until_whole();
    assert_eq!(absent(&lab, 0), []);
}

#[test]
fn a_suspicion_that_was_wrong_makes_nobody_a_newcomer() {
    let told = Arc::new(Mutex::new(Vec::new()));
    let mut lab = Lab::new(1, 3);
    lab.run(10 * SECOND);
    let events = Arc::clone(&told);
    lab.nodes[0].deps.events = EventSink::new(move |event| events.lock().push(event.text));
    let suspected = |lab: &Lab| lab.states(0).contains(&(2, MemberState::Suspect));
    (0..2).for_each(|other| lab.cut(2, other));
    while !suspected(&lab) {
        lab.run(10 * MS);
    }
    lab.cuts.clear();
    lab.until_whole();
    lab.run(5 * SECOND);
    assert_eq!(*told.lock(), [""; 0]);
}
