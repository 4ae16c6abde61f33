//! The choice of an active backend under random kills, restarts, partitions and backend failures.
//! Membership, overrides and disks run on the fabric. Health checks and peer calls are modeled.

use std::time::Duration;

use rand::RngExt as _;
use tidegate_base::common::RuleName;
use tidegate_base::health::active::{
    BackendName, Candidate, Choice, Claim, Decision, Electorate, NameId, Observation, PoolView,
    decide,
};
use tidegate_cluster::machine::Input;

use crate::fabric::{Disk, Fabric, LOSSY};
use crate::size::cases;

const ROUND: Duration = Duration::from_millis(100);
const BACKENDS: usize = 3;
/// The ID of Debian's 127.0.1.1.
const LOOPBACK: u64 = 127;
const UP: Observation = Observation::Up(Claim { holds_lock: false, rank: 0, is_preferred: true });

#[test]
#[ignore = "slow without optimization"]
fn connected_nodes_converge_and_never_fail_back() {
    for (seed, nodes) in cases([(1, 3), (2, 3), (3, 3), (4, 4), (5, 5), (6, 5), (7, 7)]) {
        let mut world = World::new(seed, nodes, false);
        world.disturb_repeatedly(seed);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn nodes_follow_removals_drains_and_promotions() {
    let limit = Duration::from_secs(90);
    for (seed, nodes) in cases([(1, 3), (2, 4), (3, 5)]) {
        let mut world = World::new(seed, nodes, false);
        for node in 0..nodes {
            let active = world.newest.unwrap().backend as usize;
            world.local_removal = Some((node, active));
            world.converge_within(limit);
            assert_eq!(world.failovers, 2 * node + 1, "seed {seed}");
            world.local_removal = None;
            world.drained = world.newest.map(|choice| choice.backend as usize);
            world.converge_within(limit);
            world.drained = None;
            world.converge_within(limit);
            assert_eq!(world.failovers, 2 * node + 2, "seed {seed}");
        }

        // Both sides of a partition follow the database's own failovers.
        world.isolate(vec![0]);
        for primary in 0..BACKENDS {
            world.primary = Some(primary);
            world.converge_within(limit);
            assert!((0..nodes).all(|node| world.view(node).active() == Some(primary as u64)));
        }
        world.fabric.heal();
        world.isolated.clear();
        world.converge_within(limit);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn nodes_on_the_hosts_of_the_backends_converge_and_never_fail_back() {
    for (seed, nodes) in cases([(1, 3), (2, 3), (3, 4)]) {
        World::new(seed, nodes, true).disturb_repeatedly(seed);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn loopback_address_of_a_lone_node_does_not_stay_in_the_choice() {
    let limit = Duration::from_secs(90);
    for (seed, nodes) in cases([(1, 2), (2, 3)]) {
        let mut world = World::new(seed, nodes, true);
        let before = world.newest;
        // Node 0 runs on the host of the active backend.
        world.isolate(vec![0]);
        world.run_for(limit);
        assert_eq!((world.members_of(0).len(), world.newest), (1, before), "seed {seed}");

        // Node 1 runs on the host of the successor. In a cluster of two, it decides alone.
        world.is_up[0] = false;
        world.run_for(Duration::from_secs(5));
        world.fabric.heal();
        world.isolated.clear();
        world.converge_within(limit);
        assert_eq!((world.failovers, world.newest.unwrap().backend), (1, 1), "seed {seed}");
    }
}

struct World {
    fabric: Fabric,
    /// The backends have names, and each node resolves the name with its own index to [`LOOPBACK`].
    has_names: bool,
    is_up: [bool; BACKENDS],
    /// A node, and the backend that only this node cannot reach.
    broken_path: Option<(usize, usize)>,
    /// A node, and the backend that only this node has removed.
    local_removal: Option<(usize, usize)>,
    drained: Option<usize>,
    /// If set, all other backends report that they are replicas.
    primary: Option<usize>,
    /// The nodes on one side of the partition.
    isolated: Vec<usize>,
    /// The greatest choice that any node has made.
    newest: Option<Choice>,
    failovers: usize,
}

impl World {
    fn new(seed: u64, nodes: usize, has_names: bool) -> World {
        let mut fabric = Fabric::new(seed, LOSSY);
        fabric.with_disks = true;
        let mut fabric = fabric.with_nodes(nodes);
        let seeds: Vec<_> = fabric.hosts.iter().map(|host| host.advertised).collect();
        fabric.hosts.iter_mut().for_each(|host| host.seeds.clone_from(&seeds));
        let mut world = World {
            fabric,
            has_names,
            is_up: [true; BACKENDS],
            broken_path: None,
            local_removal: None,
            drained: None,
            primary: None,
            isolated: Vec::new(),
            newest: None,
            failovers: 0,
        };
        world.converge_within(Duration::from_secs(1));
        world
    }

    fn disturb_repeatedly(&mut self, seed: u64) {
        for _ in 0..80 {
            if self.fabric.rng.random_bool(0.5) {
                self.disturb_nodes();
                self.converge_within(Duration::from_secs(90));
            } else {
                self.disturb_backends();
                self.converge_within(Duration::from_secs(1));
            }
        }
        assert!(self.failovers >= 3, "seed {seed} had only {} failovers", self.failovers);
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.fabric.now + duration;
        while self.fabric.now < end {
            self.run_round();
        }
    }

    fn disturb_nodes(&mut self) {
        let (nodes, running) = (self.fabric.hosts.len(), self.fabric.running_hosts());
        let node = self.fabric.rng.random_range(0..nodes);
        match self.fabric.rng.random_range(0..6) {
            0 => self.fabric.kill(node),
            1 => (0..nodes).for_each(|node| self.restart(node)),
            2 if self.isolated.is_empty() => self.isolate((0..node).collect()),
            // Without its state and its peers, the node chooses the first backend again.
            3 if self.isolated.is_empty() && running.len() == nodes => {
                self.isolate(vec![node]);
                let disk = self.fabric.hosts[node].disk.get_or_insert_with(Disk::default);
                disk.overrides.clear();
                self.restart(node);
            }
            4 => self.restart(node),
            _ => {
                self.fabric.heal();
                self.isolated.clear();
            }
        }
    }

    fn disturb_backends(&mut self) {
        let active = backend_of(self.newest.unwrap());
        let node = self.fabric.rng.random_range(0..self.fabric.hosts.len());
        match self.fabric.rng.random_range(0..5) {
            0 | 1 => self.is_up[active] = false,
            2 => self.broken_path = Some((node, active)),
            _ => (self.is_up, self.broken_path) = ([true; BACKENDS], None),
        }
    }

    fn restart(&mut self, node: usize) {
        self.fabric.kill(node);
        self.fabric.start(node);
    }

    fn isolate(&mut self, side: Vec<usize>) {
        let others: Vec<_> =
            (0..self.fabric.hosts.len()).filter(|node| !side.contains(node)).collect();
        self.fabric.partition(&side, &others);
        self.isolated = side;
    }

    /// Also continues for a random time, so that some failed nodes are detected and others are not.
    fn converge_within(&mut self, limit: Duration) {
        let deadline = self.fabric.now + limit;
        while !self.fabric.running_hosts().into_iter().all(|node| self.has_converged(node)) {
            let views: Vec<_> = (0..self.fabric.hosts.len()).map(|node| self.view(node)).collect();
            assert!(self.fabric.now < deadline, "{views:?}\n{}", self.fabric.describe_views());
            self.run_round();
        }
        for _ in 0..self.fabric.rng.random_range(10..80) {
            self.run_round();
        }
    }

    /// Whether `node` agrees with its side of the partition, and no possible failover is pending.
    fn has_converged(&self, node: usize) -> bool {
        let (side, choice) = (self.side_of(node), self.view(node).choice);
        let has_majority = |backend: usize| {
            side.iter().filter(|peer| self.reaches(**peer, backend)).count() * 2
                > self.fabric.hosts.len()
        };
        let is_working = choice.is_some_and(|choice| self.can_serve(backend_of(choice)));
        let members = self.members_of(node);
        side.iter().all(|peer| members.contains(peer) && self.view(*peer).choice == choice)
            && (is_working || !(0..BACKENDS).any(has_majority))
    }

    /// All nodes decide concurrently, and each misses some responses.
    fn run_round(&mut self) {
        let views: Vec<_> = (0..self.fabric.hosts.len()).map(|node| self.view(node)).collect();
        for node in self.fabric.running_hosts() {
            if views[node].is_settled() && !views[node].differs_from_choice() {
                continue;
            }
            let (members, mut peers) = (self.members_of(node), Vec::new());
            for peer in self.side_of(node) {
                if peer != node && members.contains(&peer) && self.fabric.rng.random_bool(0.9) {
                    peers.push(&views[peer]);
                }
            }
            let electorate = Electorate { voters: views.len(), connected: members.len() };
            if let Decision::Issue(choice) = decide(&views[node], &peers, electorate) {
                let overrides = &self.fabric.hosts[node].overrides;
                overrides.issue_choice(self.fabric.now, &pool(), choice).unwrap();
                self.fabric.input(node, Input::Urgent);
            }
        }
        self.check_newest_choice();
        self.fabric.run(ROUND);
    }

    fn check_newest_choice(&mut self) {
        let newest = (0..self.fabric.hosts.len()).filter_map(|node| self.view(node).choice).max();
        assert!(newest >= self.newest, "the cluster has lost {:?}", self.newest);
        if let (Some(former), Some(next)) = (self.newest, newest)
            && backend_of(former) != backend_of(next)
        {
            assert!(!self.can_serve(backend_of(former)), "{next:?} replaced a working backend");
            self.failovers += 1;
        }
        self.newest = newest;
    }

    fn view(&self, node: usize) -> PoolView {
        let is_local = |backend: usize| self.has_names && backend == node;
        let id = |backend: usize| if is_local(backend) { LOOPBACK } else { backend as u64 };
        let named = |backend: usize| BackendName {
            name: name(backend),
            id: id(backend),
            is_loopback: is_local(backend),
        };
        let candidate = |backend: usize| Candidate {
            id: id(backend),
            observation: self.observe(node, backend),
            is_withdrawn: self.drained == Some(backend)
                || self.local_removal == Some((node, backend)),
        };
        let choices = self.fabric.hosts[node].overrides.with_store(|store| store.choices());
        PoolView {
            choice: choices.get(&pool()).copied(),
            candidates: (0..BACKENDS).map(candidate).collect(),
            names: if self.has_names { (0..BACKENDS).map(named).collect() } else { Vec::new() },
            ..PoolView::default()
        }
    }

    fn observe(&self, node: usize, backend: usize) -> Observation {
        if !self.reaches(node, backend) {
            return Observation::Down;
        }
        if self.is_replica(backend) { Observation::Demoted } else { UP }
    }

    fn can_serve(&self, backend: usize) -> bool {
        self.is_up[backend]
            && self.drained != Some(backend)
            && !self.is_replica(backend)
            && self.local_removal.is_none_or(|(_, removed)| removed != backend)
    }

    fn is_replica(&self, backend: usize) -> bool {
        self.primary.is_some_and(|primary| primary != backend)
    }

    fn reaches(&self, node: usize, backend: usize) -> bool {
        self.is_up[backend] && self.broken_path != Some((node, backend))
    }

    /// The running nodes that `node` can reach, including itself.
    fn side_of(&self, node: usize) -> Vec<usize> {
        let mut side = self.fabric.running_hosts();
        side.retain(|peer| self.isolated.contains(peer) == self.isolated.contains(&node));
        side
    }

    /// The nodes that `node` lists as active members, including itself.
    fn members_of(&self, node: usize) -> Vec<usize> {
        let is_member = |peer: &usize| {
            self.fabric.member_state(node, *peer).is_some_and(|state| state.is_active())
        };
        (0..self.fabric.hosts.len()).filter(is_member).collect()
    }
}

fn pool() -> RuleName {
    "db".into()
}

fn name(backend: usize) -> NameId {
    NameId::new(&format!("db{backend}"))
}

/// The index of the chosen backend.
fn backend_of(choice: Choice) -> usize {
    let named = (0..BACKENDS).find(|backend| choice.name == Some(name(*backend)));
    named.unwrap_or(choice.backend as usize)
}
