//! Random commands under kills, partitions, lost messages, wrong clocks and restored backups.
//! `SIM_SEED` replays one run.

use std::collections::BTreeSet;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::Heads;

const NODES: usize = 4;
const STEPS: u64 = 200;
const YEAR_MS: u64 = 365 * 86_400_000;

#[test]
fn acknowledged_changes_survive_failures() {
    run_seeds(0..1);
}

#[test]
#[ignore = "release: runs 10 schedules"]
fn acknowledged_changes_survive_many_schedules() {
    run_seeds(1..11);
}

fn run_seeds(seeds: Range<u64>) {
    let replayed = std::env::var("SIM_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    for seed in replayed.map_or(seeds, |seed| seed..seed + 1) {
        println!("SIM_SEED={seed}");
        let mut cluster = Cluster::new(seed);
        (0..STEPS).for_each(|step| cluster.step(step));
        cluster.heal_and_check();
        assert!(!cluster.valid.is_empty() && !cluster.revoked.is_empty());
    }
}

struct Cluster {
    rng: StdRng,
    nodes: [Node; NODES],
    /// The side of the partition that each node is on.
    sides: [bool; NODES],
    clocks_ms: [u64; NODES],
    backups: [Option<Vec<u8>>; NODES],
    /// The acknowledged keys that no command has tried to revoke.
    valid: BTreeSet<String>,
    /// The keys with an acknowledged revocation.
    revoked: BTreeSet<String>,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        Cluster {
            nodes: std::array::from_fn(|_| Node::new(rng.random())),
            rng,
            sides: [false; NODES],
            clocks_ms: [50 * YEAR_MS; NODES],
            backups: Default::default(),
            valid: BTreeSet::new(),
            revoked: BTreeSet::new(),
        }
    }

    fn step(&mut self, step: u64) {
        let node = self.rng.random_range(0..NODES);
        let user = format!("user{}", self.rng.random_range(0..4));
        self.clocks_ms.iter_mut().for_each(|clock| *clock += 1);
        // Two copies survive the loss of one disk, so the cluster heals between two restores.
        match step % 40 {
            20 => {
                self.nodes[node] = Node::restore(self.backups[node].as_deref(), self.rng.random())
            }
            39 => self.heal_and_check(),
            _ => {}
        }
        match self.rng.random_range(0..14) {
            0..4 => {
                let key = format!("key{step}");
                if self.command(node, add(&key, &user)) {
                    self.valid.insert(key);
                }
            }
            // Some keys must stay valid, so that their loss can be detected.
            4..6 if self.valid.len() > 5 => {
                let Some(key) = self.valid.iter().choose(&mut self.rng).cloned() else { return };
                self.valid.remove(&key);
                if self.command(node, revoke(&key)) {
                    self.revoked.insert(key);
                }
            }
            6 => {
                let keys = self.revoked.iter().map(|key| new_key(key, &user, &[])).collect();
                self.command(node, in_store(KeyCommand::Import(keys, Vec::new())));
            }
            7..9 => _ = self.command(node, set(&user, "plan", &step.to_string())),
            9 => self.kill(node),
            10 => self.sides = self.rng.random(),
            11 => self.clocks_ms[node] = self.rng.random_range(0..100 * YEAR_MS),
            12 => self.backups[node] = self.nodes[node].file(),
            _ => _ = self.pull_from_peers(node),
        }
    }

    /// Runs `command` as a node does, and returns whether two disks have confirmed it.
    fn command(&mut self, node: usize, command: Command) -> bool {
        let peers = self.pull_from_peers(node);
        if self.nodes[node].replica.execute(command, self.clocks_ms[node]).is_err() {
            return false;
        }
        if self.rng.random_bool(0.1) {
            // A peer may fetch an entry that its origin never saves.
            self.pull_from_peers((node + 1) % NODES);
            self.kill(node);
            return false;
        }
        self.nodes[node].replica.save().unwrap();
        let mut copies = 1;
        for (peer, heads) in peers {
            let push = Transfer::push(&self.nodes[node].replica, &heads).unwrap();
            copies += usize::from(self.transfer(node, peer, push).is_some());
        }
        copies >= 2
    }

    /// Returns the peers that have responded, with their heads.
    fn pull_from_peers(&mut self, node: usize) -> Vec<(usize, Heads)> {
        let pull = |peer| {
            let pull = Transfer::pull(&self.nodes[node].replica);
            Some((peer, self.transfer(node, peer, pull)?.heads))
        };
        (0..NODES).filter(|&peer| peer != node).filter_map(pull).collect()
    }

    fn transfer(&mut self, from: usize, to: usize, start: (Transfer, Request)) -> Option<Response> {
        let is_partitioned = self.sides[from] != self.sides[to];
        let [node, peer] = self.nodes.get_disjoint_mut([from, to]).unwrap();
        node.transfer(peer, start, || is_partitioned || self.rng.random_bool(0.1))
    }

    fn kill(&mut self, node: usize) {
        self.nodes[node] = Node::restore(self.nodes[node].file().as_deref(), self.rng.random());
    }

    /// Makes the first node current, and lets each other node reach only that one.
    fn heal_and_check(&mut self) {
        let [first, others @ ..] = &mut self.nodes;
        others.iter_mut().for_each(|other| first.pull(other));
        others.iter_mut().for_each(|other| other.pull(first));
        for node in &self.nodes {
            for key in &self.valid {
                assert!(node.accepts(key), "{key} was lost");
                assert_eq!(node.claim(key, "plan"), self.nodes[0].claim(key, "plan"), "{key}");
            }
            for key in &self.revoked {
                assert!(!node.accepts(key), "{key} was revived");
            }
        }
    }
}
