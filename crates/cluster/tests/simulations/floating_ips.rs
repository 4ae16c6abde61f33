//! Floating IP elections with a broken link between two nodes.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use tidegate_cluster::floating_ips::{Fitness, FloatingIpPlan, Rating};
use tidegate_cluster::machine::Input;

use crate::fabric::{Fabric, LAN};
use crate::support::test_keyring;
use crate::versions::NodeVersion;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 100));
const SECOND: Duration = Duration::from_secs(1);

/// Starts three nodes, of which the first `candidates` have the address. Node 0 holds it.
fn start(candidates: usize) -> Fabric {
    let mut fabric = Fabric::new(1, LAN);
    fabric.keys = Some(test_keyring(&[1]));
    fabric.versions = &[NodeVersion::Current];
    let mut fabric = fabric.with_nodes(3);
    let plans = [FloatingIpPlan {
        address: ADDRESS,
        group: None,
        interface: None,
        nodes: vec!["n0".into(), "n1".into(), "n2".into()],
        preempt: false,
        on_change: None,
    }];
    for (host, name) in plans[0].nodes.iter().enumerate().take(candidates) {
        let elections = &fabric.hosts[host].floating_ips;
        elections.attach(fabric.machine(host).identity().actor.node, name.clone(), Arc::default());
        elections.configure(fabric.now, &plans);
        elections.set_fitness(fabric.now, &rating(Fitness::Ready));
        fabric.input(host, Input::Urgent);
    }
    fabric.run(3 * SECOND);
    assert_eq!(terms(&fabric), [Some(1), None, None]);
    fabric
}

fn rating(fitness: Fitness) -> [Rating; 1] {
    [Rating { address: ADDRESS, fitness, unreachable_pools: 0 }]
}

/// Returns the term in which each node holds the address. Any takeover raises the term.
fn terms(fabric: &Fabric) -> [Option<u32>; 3] {
    [0, 1, 2].map(|host| {
        let view = fabric.hosts[host].floating_ips.view(fabric.now, ADDRESS)?;
        view.holding.is_some().then_some(view.term)
    })
}

#[test]
fn broken_link_does_not_move_the_address() {
    for candidates in [2, 3] {
        for cuts in [vec![(0, 1), (1, 0)], vec![(0, 1)], vec![(1, 0)], vec![(0, 2), (2, 0)]] {
            let mut fabric = start(candidates);
            for &(from, to) in &cuts {
                fabric.cut(from, to);
            }
            fabric.run(6 * SECOND);
            assert_eq!(terms(&fabric), [Some(1), None, None], "{candidates} nodes, {cuts:?}");
        }
    }
}

#[test]
fn relayed_heartbeats_do_not_delay_a_takeover() {
    let mut fabric = start(3);
    fabric.partition(&[0], &[1]);
    fabric.run(2 * SECOND);
    assert_eq!(terms(&fabric), [Some(1), None, None]);
    fabric.kill(0);
    fabric.run(Duration::from_millis(370));
    assert_eq!(terms(&fabric)[1..], [Some(2), None]);
}

#[test]
fn holder_hands_over_across_a_broken_link() {
    let mut fabric = start(3);
    fabric.partition(&[0], &[1]);
    fabric.run(2 * SECOND);
    fabric.hosts[0].floating_ips.set_fitness(fabric.now, &rating(Fitness::Leaving));
    fabric.input(0, Input::Urgent);
    fabric.run(Duration::from_millis(100));
    assert_eq!(terms(&fabric), [None, Some(2), None]);
}
