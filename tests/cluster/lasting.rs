//! Limits that take hours to refill, in virtual time. Usage is preserved across idle periods,
//! restarts and node failures, and is counted once.

use std::time::Duration;

use tidegate::cluster::machine::Input;
use tidegate::traffic::{Consistency, LimitPlan, Sharing};

use crate::fabric::{Fabric, LAN, Links};
use crate::world::{World, plan};

const SECOND: Duration = Duration::from_secs(1);
const DAY: f64 = 86_400.0;

/// A limit of `limit` per day.
fn daily(limit: u32) -> LimitPlan {
    plan(f64::from(limit) / DAY, f64::from(limit))
}

impl World {
    /// Connects one client to a node `times` times in sequence, and returns the admissions.
    fn come(&mut self, node: usize, times: usize) -> usize {
        self.counts();
        for _ in 0..times {
            self.connect(node);
            self.fabric.ring(node);
            self.run(SECOND / 50, &[]);
        }
        self.counts().admitted as usize
    }

    /// Simulates SIGTERM, and starts a new process soon after.
    fn restart(&mut self, node: usize) {
        self.fabric.input(node, Input::Leaving);
        self.run(SECOND / 2, &[]);
        self.fabric.input(node, Input::Leave);
        self.run(SECOND / 100, &[]);
        self.back(node);
    }

    fn back(&mut self, node: usize) {
        self.fabric.kill(node);
        self.run(SECOND, &[]);
        self.fabric.start(node);
        self.fabric.until("it is back", 30 * SECOND, Fabric::one_view);
    }
}

fn world(seed: u64, nodes: usize, plan: &LimitPlan) -> World {
    // Nodes keep their IDs across restarts.
    World::new(seed, LAN, nodes, plan, |fabric| fabric.keeps_disks = true)
}

#[test]
fn what_was_used_before_a_rest_is_counted_once() {
    for consistency in [Consistency::Auto, Consistency::Optimistic] {
        let sharing = Sharing { consistency, ..Sharing::default() };
        let mut world = world(61, 3, &LimitPlan { sharing, ..daily(10) });
        assert_eq!(world.come(0, 5), 5);
        world.run(180 * SECOND, &[]);
        assert_eq!(world.come(0, 3), 3, "{consistency:?}: the same node");
        world.run(180 * SECOND, &[]);
        // An optimistic node learns the cluster's level only after reporting its first admission.
        let most = if consistency == Consistency::Auto { 2 } else { 3 };
        assert!((2..=most).contains(&world.come(1, 9)), "{consistency:?}: another node");
        world.run(180 * SECOND, &[]);
        assert_eq!(world.come(2, 9), 0, "{consistency:?}: a third");
    }
}

#[test]
fn a_rolling_restart_gives_nothing_back_and_takes_nothing_away() {
    for nodes in [2, 3, 5] {
        let mut world = world(62, nodes, &daily(10));
        assert_eq!((world.come(0, 3), world.come(1, 2)), (3, 2));
        for node in 0..nodes {
            world.restart(node);
        }
        assert_eq!(world.come(nodes - 1, 4), 4, "{nodes} nodes");
        for node in 0..nodes {
            world.restart(node);
        }
        let let_in: usize = (0..nodes).map(|node| world.come(node, 3)).sum();
        assert_eq!(let_in, 1, "{nodes} nodes");
    }
}

#[test]
fn a_client_that_connects_all_the_time_gets_no_more_over_a_rolling_restart() {
    for nodes in [2, 3] {
        let mut world = world(63, nodes, &daily(10));
        let mut let_in = 0;
        for node in 0..nodes {
            let mut all = |world: &mut World| {
                let_in += (0..nodes).map(|node| world.come(node, 3)).sum::<usize>();
            };
            world.fabric.input(node, Input::Leaving);
            all(&mut world);
            world.fabric.input(node, Input::Leave);
            world.run(SECOND / 100, &[]);
            world.fabric.kill(node);
            all(&mut world);
            world.fabric.start(node);
            // Clients are sent only to nodes that are ready.
            world.fabric.until("it is let in", 10 * SECOND, Fabric::one_view);
            (0..20).for_each(|_| all(&mut world));
        }
        println!("{nodes} nodes: {let_in} of 10");
        assert_eq!(let_in, 10, "{nodes} nodes");
    }
}

#[test]
fn a_death_loses_nothing_that_the_backup_holds() {
    for nodes in [3, 5] {
        let mut world = world(64, nodes, &daily(10));
        assert_eq!((world.come(0, 3), world.come(1, 3)), (3, 3));
        for _ in 0..nodes {
            // The owner dies, and then each successor in turn.
            let owner = world.owner();
            world.back(owner);
            world.run(2 * SECOND, &[]);
        }
        let let_in: usize = (0..nodes).map(|node| world.come(node, 5)).sum();
        assert_eq!(let_in, 4, "{nodes} nodes");
    }
}

#[test]
fn of_many_at_once_as_many_are_let_in_as_there_are_tokens() {
    // Jitter reorders responses and the owner's unsolicited levels.
    let links = Links { jitter: Duration::from_millis(4), ..LAN };
    for nodes in [2, 3, 5] {
        for seed in 70..76 {
            let mut world = World::new(seed, links, nodes, &daily(10), |_| {});
            (0..24).for_each(|client| {
                world.connect(client % nodes);
            });
            (0..nodes).for_each(|node| world.fabric.ring(node));
            world.run(SECOND, &[]);
            let at_once = world.counts().admitted;
            let later: usize = (0..nodes).map(|node| world.come(node, 3)).sum();
            assert_eq!((at_once, later), (10, 0), "{nodes} nodes");
        }
    }
}
