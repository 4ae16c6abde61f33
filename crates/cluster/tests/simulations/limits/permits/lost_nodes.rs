//! When the permits of a dead, frozen or partitioned node are lent again.

use tidegate_cluster::MemberState;

use super::{MS, SECOND, Simulation};
use crate::fabric::LAN;
use crate::size::cases;

impl Simulation {
    /// Makes `witness` detect over TCP that the process of `subject` has exited.
    fn report_exit(&mut self, witness: usize, subject: usize) {
        let actor = self.fabric.machine(subject).identity().actor;
        self.fabric.hosts[witness].floating_ips.report_exit(self.fabric.now, actor, true);
        self.wake_gossip(witness);
    }

    fn wait_until_failed(&mut self, observer: usize, subject: usize) {
        self.fabric.run_until("the node is declared failed", 20 * SECOND, |fabric| {
            fabric.member_state(observer, subject) == Some(MemberState::Failed)
        });
    }
}

#[test]
fn permits_of_an_exited_process_are_reused_without_rejections() {
    for nodes in [2, 3] {
        let pairs = (0..nodes).flat_map(|dead| (0..nodes).map(move |successor| (dead, successor)));
        for (dead, successor) in pairs.filter(|(dead, successor)| dead != successor) {
            let mut sim = Simulation::new(78, LAN, nodes, 10);
            assert_eq!(sim.connect_in_turn(&[dead], 7), 7);
            sim.report_exit(successor, dead);
            sim.kill(dead);
            (0..10).for_each(|_| sim.connect(successor));
            sim.run(200 * MS);
            assert_eq!(sim.in_use(), 10, "{dead} of {nodes} died: {}", sim.describe());
            sim.wait_until_failed(successor, dead);
            assert_eq!(sim.connect_in_turn(&[successor], 2), 10);
        }
    }
}

#[test]
fn process_that_responds_on_any_route_keeps_its_permits() {
    for is_link_broken in [false, true] {
        let mut sim = Simulation::new(79, LAN, 3, 10);
        let [owner, _, holder] = sim.roles();
        sim.connect_in_turn(&[holder], 7);
        if is_link_broken {
            sim.fabric.partition(&[owner], &[holder]);
        }
        sim.report_exit(owner, holder);
        assert_eq!(sim.connect_in_turn(&[owner], 60), 3);
        // The refuted report does not turn a later pause into an exit.
        sim.fabric.stall(holder, SECOND);
        assert_eq!(sim.connect_in_turn(&[owner], 60), 3);
    }
}

#[test]
fn majority_reclaims_permits_when_it_declares_the_failure() {
    for nodes in cases([3, 4, 30]) {
        for role in 0..3 {
            let mut sim = Simulation::new(64, LAN, nodes, 8);
            let (dead, survivor) = (sim.roles()[role], sim.roles()[(role + 1) % 3]);
            assert_eq!(sim.connect_in_turn(&[dead], 8), 8);
            sim.kill(dead);
            assert_eq!(sim.connect_in_turn(&[survivor], 20), 0, "the node may only be slow");
            sim.run(SECOND);
            sim.wait_until_failed(sim.owner(), dead);
            sim.run(200 * MS);
            sim.connect_in_turn(&[survivor], 10);
            sim.run(200 * MS);
            assert_eq!(sim.in_use(), 8, "role {role} of {nodes} nodes");
        }
    }
}

#[test]
fn owner_without_a_majority_reclaims_permits_only_after_the_timeout() {
    for (nodes, side_size) in cases([(4, 2), (2, 1), (3, 1), (5, 2), (7, 3)]) {
        let mut sim = Simulation::new(80, LAN, nodes, 8);
        let owner = sim.owner();
        let hosts: Vec<usize> = (0..nodes).map(|offset| (owner + offset) % nodes).collect();
        let (near, far) = hosts.split_at(side_size);
        assert_eq!(sim.connect_in_turn(far, 8), 8);
        sim.fabric.partition(near, far);
        sim.fabric.run_until("a first node is declared failed", 20 * SECOND, |fabric| {
            far.iter().any(|host| fabric.member_state(owner, *host) == Some(MemberState::Failed))
        });
        sim.run(4 * SECOND);
        assert_eq!(sim.connect_in_turn(&[owner], 1), 0, "{side_size} of {nodes} nodes");
        sim.enforce_cap = false;
        far.iter().for_each(|host| sim.wait_until_failed(owner, *host));
        sim.run(5200 * MS);
        assert_eq!(sim.connect_in_turn(&[owner], 10), 8, "{side_size} of {nodes} nodes");
    }
}

#[test]
fn connections_of_a_frozen_node_count_again_when_it_resumes() {
    let mut sim = Simulation::new(81, LAN, 3, 8);
    let [owner, _, frozen] = sim.roles();
    sim.connect_in_turn(&[frozen], 5);
    sim.fabric.stall(frozen, 4 * SECOND);
    sim.wait_until_failed(owner, frozen);
    sim.fabric.run_until("the node rejoins", 5 * SECOND, |fabric| fabric.has_converged());
    sim.run(200 * MS);
    assert_eq!(sim.connect_in_turn(&[owner], 8), 3);
}
