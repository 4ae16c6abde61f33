//! Limits that take hours to refill, in virtual time. Usage is preserved across idle periods,
//! restarts and node failures, and is counted once.

use std::time::Duration;

use tidegate_cluster::machine::Input;
use tidegate_limits::{Consistency, LimitPlan, Sharing};

use crate::fabric::{Fabric, LAN, Links};
use crate::size::cases;
use crate::world::{World, plan};

const SECOND: Duration = Duration::from_secs(1);
const DAY: f64 = 86_400.0;

/// A limit of `limit` per day.
fn daily_limit(limit: u32) -> LimitPlan {
    plan(f64::from(limit) / DAY, f64::from(limit))
}

impl World {
    /// Connects one client to a node `count` times in sequence, and returns the admissions.
    fn connect_repeatedly(&mut self, node: usize, count: usize) -> usize {
        self.take_counts();
        for _ in 0..count {
            self.connect(node);
            self.fabric.wake_if_urgent(node);
            self.run(SECOND / 50, &[]);
        }
        self.take_counts().admitted as usize
    }

    /// Simulates SIGTERM, and starts a new process soon after.
    fn restart(&mut self, node: usize) {
        self.fabric.input(node, Input::Leaving);
        self.run(SECOND / 2, &[]);
        self.fabric.input(node, Input::Leave);
        self.run(SECOND / 100, &[]);
        self.kill_and_restart(node);
    }

    fn kill_and_restart(&mut self, node: usize) {
        self.fabric.kill(node);
        self.run(SECOND, &[]);
        self.fabric.start(node);
        self.fabric.run_until("the node rejoins", 30 * SECOND, Fabric::has_converged);
    }
}

/// A simulated cluster on a LAN that shares the limit `plan`.
fn world(seed: u64, nodes: usize, plan: &LimitPlan) -> World {
    // Nodes keep their IDs across restarts.
    World::new(seed, LAN, nodes, plan, |fabric| fabric.with_disks = true)
}

/// A client uses its limit of 10 per day on three nodes in turn, with three idle minutes between.
#[test]
#[ignore = "slow without optimization"]
fn usage_before_idle_period_is_counted_once() {
    for consistency in [Consistency::Auto, Consistency::Optimistic] {
        let sharing = Sharing { consistency, ..Sharing::default() };
        let mut world = world(61, 3, &LimitPlan { sharing, ..daily_limit(10) });
        assert_eq!(world.connect_repeatedly(0, 5), 5);
        world.run(180 * SECOND, &[]);
        assert_eq!(world.connect_repeatedly(0, 3), 3, "{consistency:?}: the same node");
        world.run(180 * SECOND, &[]);
        // An optimistic node learns the cluster's level only after reporting its first admission.
        let max_admitted = if consistency == Consistency::Auto { 2 } else { 3 };
        assert!(
            (2..=max_admitted).contains(&world.connect_repeatedly(1, 9)),
            "{consistency:?}: another node"
        );
        world.run(180 * SECOND, &[]);
        assert_eq!(world.connect_repeatedly(2, 9), 0, "{consistency:?}: a third");
    }
}

#[test]
fn rolling_restart_preserves_usage() {
    for nodes in cases([2, 3, 5]) {
        let mut world = world(62, nodes, &daily_limit(10));
        assert_eq!((world.connect_repeatedly(0, 3), world.connect_repeatedly(1, 2)), (3, 2));
        for node in 0..nodes {
            world.restart(node);
        }
        assert_eq!(world.connect_repeatedly(nodes - 1, 4), 4, "{nodes} nodes");
        for node in 0..nodes {
            world.restart(node);
        }
        let admitted: usize = (0..nodes).map(|node| world.connect_repeatedly(node, 3)).sum();
        assert_eq!(admitted, 1, "{nodes} nodes");
    }
}

#[test]
fn limit_is_enforced_during_rolling_restart() {
    for nodes in [2, 3] {
        let mut world = world(63, nodes, &daily_limit(10));
        let mut admitted = 0;
        for node in 0..nodes {
            let mut connect_to_all = |world: &mut World| {
                admitted += (0..nodes).map(|node| world.connect_repeatedly(node, 3)).sum::<usize>();
            };
            world.fabric.input(node, Input::Leaving);
            connect_to_all(&mut world);
            world.fabric.input(node, Input::Leave);
            world.run(SECOND / 100, &[]);
            world.fabric.kill(node);
            connect_to_all(&mut world);
            world.fabric.start(node);
            // Clients are sent only to nodes that are ready.
            world.fabric.run_until("the node joins", 10 * SECOND, Fabric::has_converged);
            (0..20).for_each(|_| connect_to_all(&mut world));
        }
        println!("{nodes} nodes: {admitted} of 10");
        assert_eq!(admitted, 10, "{nodes} nodes");
    }
}

#[test]
fn backup_preserves_usage_when_owner_fails() {
    for nodes in cases([3, 5]) {
        let mut world = world(64, nodes, &daily_limit(10));
        assert_eq!((world.connect_repeatedly(0, 3), world.connect_repeatedly(1, 3)), (3, 3));
        for _ in 0..nodes {
            // The owner dies, and then each successor in turn.
            let owner = world.owner();
            world.kill_and_restart(owner);
            world.run(2 * SECOND, &[]);
        }
        let admitted: usize = (0..nodes).map(|node| world.connect_repeatedly(node, 5)).sum();
        assert_eq!(admitted, 4, "{nodes} nodes");
    }
}

#[test]
fn concurrent_burst_admits_exactly_the_available_tokens() {
    // Jitter reorders responses and the owner's unsolicited levels.
    let links = Links { jitter: Duration::from_millis(4), ..LAN };
    for nodes in cases([2, 3, 5]) {
        for seed in cases(70..76) {
            let mut world = World::new(seed, links, nodes, &daily_limit(10), |_| {});
            (0..24).for_each(|client| {
                world.connect(client % nodes);
            });
            (0..nodes).for_each(|node| world.fabric.wake_if_urgent(node));
            world.run(SECOND, &[]);
            let admitted_in_burst = world.take_counts().admitted;
            let admitted_later: usize =
                (0..nodes).map(|node| world.connect_repeatedly(node, 3)).sum();
            assert_eq!((admitted_in_burst, admitted_later), (10, 0), "{nodes} nodes");
        }
    }
}
