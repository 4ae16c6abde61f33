//! Forgetting a failed node, in virtual time.

use std::time::Duration;

use tidegate::cluster::MemberState;
use tidegate::cluster::machine::Input;

use crate::fabric::{Fabric, LAN};
use crate::versions::NodeVersion;

const SECOND: Duration = Duration::from_secs(1);

/// A cluster of `nodes` with state directories.
fn cluster(nodes: usize) -> Fabric {
    let mut fabric = Fabric::new(41, LAN);
    fabric.versions = &[NodeVersion::Today];
    fabric.keeps_disks = true;
    fabric.grown(nodes)
}

fn all_see(fabric: &Fabric, node: usize, state: Option<MemberState>) -> bool {
    fabric.living().into_iter().all(|observer| fabric.state(observer, node) == state)
}

/// Kills `node`, and returns the input that forgets it.
fn fail(fabric: &mut Fabric, node: usize) -> Input<'static> {
    let id = fabric.machine(node).identity().actor.node;
    fabric.kill(node);
    fabric.until("it has failed", 15 * SECOND, |f| all_see(f, node, Some(MemberState::Failed)));
    Input::Forget(id)
}

#[test]
fn a_forgotten_node_stays_forgotten_after_restarts_and_on_a_node_that_was_down() {
    let mut fabric = cluster(4);
    let forget = fail(&mut fabric, 3);
    fabric.run(SECOND);
    fabric.kill(2);
    fabric.input(0, forget);
    fabric.until("peers forget it", 2 * SECOND, |f| all_see(f, 3, None));
    fabric.kill(0);
    fabric.kill(1);
    // The node with the stale state file starts first.
    for node in [2, 1, 0] {
        fabric.start(node);
        fabric.run(SECOND);
    }
    fabric.until("all forget it", 10 * SECOND, |f| f.one_view() && all_see(f, 3, None));
    fabric.run(120 * SECOND);
    assert!(all_see(&fabric, 3, None));
    for node in 0..3 {
        assert_eq!(fabric.machine(node).state(fabric.now).peers.len(), 2);
        assert_eq!(fabric.machine(node).absent(), []);
    }
}

#[test]
fn a_forgotten_node_can_rejoin_and_fail_again() {
    let mut fabric = cluster(3);
    let forget = fail(&mut fabric, 2);
    fabric.input(0, forget);
    fabric.until("peers forget it", 2 * SECOND, |f| all_see(f, 2, None));
    fabric.start(2);
    fabric.until("it rejoins", 10 * SECOND, Fabric::one_view);
    fail(&mut fabric, 2);
    fabric.run(120 * SECOND);
    assert!(all_see(&fabric, 2, Some(MemberState::Failed)));
}

#[test]
fn a_node_that_was_forgotten_during_a_partition_rejoins() {
    let mut fabric = cluster(3);
    let id = fabric.machine(2).identity().actor.node;
    fabric.split(&[0, 1], &[2]);
    fabric.until("it has failed", 15 * SECOND, |f| f.state(0, 2) == Some(MemberState::Failed));
    fabric.input(0, Input::Forget(id));
    fabric.until("the peer forgets it", 10 * SECOND, |f| f.state(1, 2).is_none());
    fabric.heal();
    fabric.until("it rejoins", 20 * SECOND, Fabric::one_view);
    fail(&mut fabric, 2);
}

#[test]
fn the_last_node_is_not_isolated_once_its_seed_is_forgotten() {
    let mut fabric = cluster(2);
    let forget = fail(&mut fabric, 0);
    fabric.run(20 * SECOND);
    assert!(fabric.machine(1).alone().is_some());
    fabric.input(1, forget);
    fabric.run(20 * SECOND);
    assert_eq!((fabric.machine(1).alone(), fabric.machine(1).absent()), (None, Vec::new()));
    fabric.kill(1);
    fabric.start(1);
    fabric.run(20 * SECOND);
    assert_eq!((fabric.machine(1).alone(), fabric.state(1, 0)), (None, None));
}

#[test]
fn a_live_node_is_not_forgotten() {
    let mut fabric = cluster(2);
    let id = fabric.machine(1).identity().actor.node;
    fabric.input(0, Input::Forget(id));
    assert!(fabric.one_view());
    fail(&mut fabric, 1);
}
