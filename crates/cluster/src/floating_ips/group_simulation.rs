//! Runs the elections of a group of two addresses, each in its own network.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::time;

use super::election::poll_group;
use super::simulation::{STEP, Simulation};
use crate::wire::records::Fitness;

pub(super) struct GroupSimulation {
    /// One simulation per address, in the group's order. A heartbeat carries the rows of both.
    pub(super) networks: [Simulation; 2],
    /// Whether each node knows the group. Other nodes elect each address independently, like 0.8.0.
    pub(super) knows_group: Vec<bool>,
    /// The number of steps after which a running node held only one of the addresses.
    pub(super) partial_steps: usize,
    pub(super) rng: StdRng,
}

impl GroupSimulation {
    /// Creates ready nodes. Those that lack the group prefer the last node for the second address.
    pub(super) fn new(seed: u64, knows_group: &[bool], preempt: bool) -> GroupSimulation {
        let (now, count) = (time::now(), knows_group.len());
        let mut sim = GroupSimulation {
            networks: [(); 2].map(|()| Simulation::new(now, seed, count, preempt)),
            knows_group: knows_group.to_vec(),
            partial_steps: 0,
            rng: StdRng::seed_from_u64(seed),
        };
        for index in (0..count).filter(|index| !knows_group[*index]) {
            sim.networks[1].nodes[index].election.configure(200 + index as u32, preempt);
        }
        sim
    }

    /// Starts `count` nodes that know the group, and waits until node 0 holds it.
    pub(super) fn start(seed: u64, count: usize) -> GroupSimulation {
        let mut sim = GroupSimulation::new(seed, &vec![true; count], false);
        sim.run(3000);
        assert_eq!((sim.holder(), sim.claims()), (Some(0), [1, 1]), "seed {seed}");
        sim
    }

    /// Returns the running nodes that hold each address.
    pub(super) fn holders(&self) -> [Vec<usize>; 2] {
        self.networks.each_ref().map(Simulation::holders)
    }

    /// Returns the only holder of both addresses, if there is one.
    pub(super) fn holder(&self) -> Option<usize> {
        let [first, second] = self.holders();
        (first == second && first.len() == 1).then(|| first[0])
    }

    pub(super) fn claims(&self) -> [usize; 2] {
        self.networks.each_ref().map(|network| network.claims)
    }

    /// Applies `change` to the simulations of both addresses.
    pub(super) fn both(&mut self, change: impl FnMut(&mut Simulation)) {
        self.networks.iter_mut().for_each(change);
    }

    pub(super) fn set_fitness(&mut self, index: usize, fitness: Fitness) {
        self.both(|network| network.set_fitness(index, fitness));
    }

    pub(super) fn run(&mut self, ms: u64) {
        for _ in 0..ms / STEP.as_millis() as u64 {
            self.both(|network| network.now += STEP);
            for index in 0..self.knows_group.len() {
                if self.networks[0].nodes[index].paused_until <= self.networks[0].now {
                    self.run_node(index);
                }
            }
            let [first, second] = self.holders();
            self.partial_steps += usize::from(first != second);
        }
    }

    fn run_node(&mut self, index: usize) {
        self.both(|network| {
            network.probe(index);
            network.exchange_reports(index);
        });
        let tenures = self.networks.each_ref().map(|network| network.tenure(index));
        // The timer may fire before or after the queued heartbeats are read.
        if self.rng.random() {
            self.poll(index);
        }
        self.both(|network| network.receive_heartbeats(index));
        self.poll(index);
        for (network, tenure) in self.networks.iter_mut().zip(tenures) {
            network.count_claim(index, tenure);
        }
        if self.networks.iter().any(|network| network.is_heartbeat_due(index)) {
            // With the same seed, both rows are lost or delayed together.
            let seed: u64 = self.rng.random();
            self.both(|network| {
                network.rng = StdRng::seed_from_u64(seed);
                network.send_heartbeat(index);
            });
        }
    }

    fn poll(&mut self, index: usize) {
        let now = self.networks[0].now;
        let mut members =
            self.networks.each_mut().map(|network| &mut network.nodes[index].election);
        let size = if self.knows_group[index] { 2 } else { 1 };
        for group in members.chunks_mut(size) {
            poll_group(now, group);
        }
    }
}
