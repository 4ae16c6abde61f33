//! Load and failure scenarios for limits. Each returns measurements, which the `accuracy` tests
//! check against targets and write to the documentation.

use std::time::Duration;

use tidegate_cluster::Profile;
use tidegate_cluster::machine::Input;
use tidegate_limits::{Algorithm, Consistency, LimitPlan, OnPartition, Sharing};

use crate::fabric::{Fabric, Links};
use crate::world::{BURST, Counts, RATE, World, even_demand, plan, skewed_demand};

const SECOND: Duration = Duration::from_secs(1);

/// The cluster that a scenario runs on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Topology {
    pub(crate) nodes: usize,
    pub(crate) links: Links,
    pub(crate) profile: Profile,
    pub(crate) interval: Duration,
    pub(crate) consistency: Consistency,
    pub(crate) seed: u64,
}

/// How demand is spread over nodes and time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// All nodes receive the same demand.
    Even,
    /// 90% goes to one node.
    Skew,
    /// All demand goes to one node, which changes every second.
    Shift,
    /// Demand alternates between one second on and one second off.
    OnOff,
}

impl Pattern {
    pub(crate) const ALL: [Pattern; 4] =
        [Pattern::Even, Pattern::Skew, Pattern::Shift, Pattern::OnOff];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Pattern::Even => "even",
            Pattern::Skew => "90/10 skew",
            Pattern::Shift => "shift every second",
            Pattern::OnOff => "on and off every second",
        }
    }

    /// Splits `total_rate` into each node's connections per second, during the given `second`.
    fn demand(self, nodes: usize, total_rate: f64, second: usize) -> Vec<f64> {
        match self {
            Pattern::Even => even_demand(nodes, total_rate),
            Pattern::Skew => skewed_demand(nodes, total_rate),
            Pattern::Shift => {
                let busy_node = second * 7 % nodes;
                (0..nodes).map(|node| if node == busy_node { total_rate } else { 0.0 }).collect()
            }
            Pattern::OnOff if second.is_multiple_of(2) => even_demand(nodes, total_rate),
            Pattern::OnOff => vec![0.0; nodes],
        }
    }
}

impl Topology {
    /// The same cluster with `consistency: auto`.
    pub(crate) fn with_defaults(self) -> Topology {
        Topology { consistency: Consistency::Auto, ..self }
    }

    /// Starts a simulated cluster with this topology that shares the limit `plan`.
    pub(crate) fn world(&self, plan: &LimitPlan) -> World {
        let (interval, profile) = (self.interval, self.profile);
        let configure = |fabric: &mut Fabric| {
            (fabric.interval, fabric.profile) = (interval, profile);
        };
        let mut plan = plan.clone();
        plan.sharing.consistency = self.consistency;
        World::new(self.seed, self.links, self.nodes, &plan, configure)
    }

    /// Offers `total_rate` connections per second for `seconds`, spread according to `pattern`.
    fn apply_load(&self, world: &mut World, pattern: Pattern, total_rate: f64, seconds: usize) {
        for second in 0..seconds {
            world.run(SECOND, &pattern.demand(self.nodes, total_rate, second));
        }
    }

    /// Offers three times the limit for ten seconds after a warm-up. Returns the admitted fraction
    /// of the limit, and the counts by node.
    pub(crate) fn steady_overload(&self) -> (f64, Counts) {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, Pattern::Even, 3.0 * RATE, 3);
        world.take_counts();
        self.apply_load(&mut world, Pattern::Even, 3.0 * RATE, 10);
        let counts = world.take_counts();
        (counts.admitted as f64 / (10.0 * RATE), counts)
    }

    /// Offers three times the limit in `pattern`. Returns the overshoot in the worst 1 s and 10 s,
    /// and the counts by node.
    pub(crate) fn overload(&self, pattern: Pattern) -> ((f64, f64), Counts) {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, pattern, 3.0 * RATE, 14);
        (world.overshoot(RATE, BURST), world.take_counts())
    }

    /// Jumps from idle to `multiplier` times the limit. Returns the overshoot in the worst 1 s and
    /// 10 s, as fractions.
    pub(crate) fn flash_crowd(&self, multiplier: f64) -> (f64, f64) {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, Pattern::Even, multiplier * RATE, 12);
        world.overshoot(RATE, BURST)
    }

    /// Offers 90% of the limit, to measure false rejections.
    pub(crate) fn below_limit(&self, pattern: Pattern) -> Counts {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, pattern, 0.9 * RATE, 10);
        world.take_counts()
    }

    /// Sends a full burst to a different node every second, to measure false rejections.
    pub(crate) fn bursts(&self) -> Counts {
        let mut world = self.world(&plan(RATE, BURST));
        for second in 0..10 {
            let node = second * 7 % self.nodes;
            (0..BURST as usize).for_each(|_| {
                world.connect(node);
            });
            world.run(SECOND, &[]);
        }
        world.take_counts()
    }

    /// Partitions the cluster into halves under a total demand of `load_factor` times the limit,
    /// then heals it. Returns the counts for ten seconds of the partition, and for the ten seconds
    /// after it.
    pub(crate) fn partition(&self, load_factor: f64, sharing: Sharing) -> (Counts, Counts, World) {
        let mut world = self.world(&LimitPlan { sharing, ..plan(RATE, BURST) });
        self.apply_load(&mut world, Pattern::Even, load_factor * RATE, 3);
        let (side_a, side_b): (Vec<usize>, Vec<usize>) =
            (0..self.nodes).partition(|node| node % 2 == 0);
        world.fabric.partition(&side_a, &side_b);
        // Wait until the halves detect each other as dead.
        self.apply_load(&mut world, Pattern::Even, load_factor * RATE, 5);
        world.take_counts();
        self.apply_load(&mut world, Pattern::Even, load_factor * RATE, 10);
        let partitioned = world.take_counts();
        world.fabric.heal();
        let mut seconds = 0;
        while !world.fabric.has_converged() {
            self.apply_load(&mut world, Pattern::Even, load_factor * RATE, 1);
            seconds += 1;
            assert!(seconds < 30, "{}", world.fabric.describe_views());
        }
        self.apply_load(&mut world, Pattern::Even, load_factor * RATE, 10);
        let healed = world.take_counts();
        (partitioned, healed, world)
    }

    /// Heals a partition under a demand of three times the limit. Returns the time until the
    /// cluster's total admission rate stays within 15% of the limit.
    pub(crate) fn convergence_time(&self) -> Duration {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, Pattern::Even, 3.0 * RATE, 2);
        let (side_a, side_b): (Vec<usize>, Vec<usize>) =
            (0..self.nodes).partition(|node| node % 2 == 0);
        world.fabric.partition(&side_a, &side_b);
        self.apply_load(&mut world, Pattern::Even, 3.0 * RATE, 10);
        world.fabric.heal();
        let demand = even_demand(self.nodes, 3.0 * RATE);
        let step = Duration::from_millis(100);
        let mut rates = Vec::new();
        for _ in 0..100 {
            world.take_counts();
            world.run(step, &demand);
            rates.push(world.take_counts().admitted as f64 / step.as_secs_f64());
        }
        // Find the time after which no half second exceeds the normal variation, which occurs when
        // the nodes' reports coincide.
        let half_second_rate = |index: usize| rates[index..index + 5].iter().sum::<f64>() / 5.0;
        let last = (0..=rates.len() - 5).rev().find(|index| half_second_rate(*index) > 1.15 * RATE);
        step * last.map_or(0, |index| index as u32 + 1)
    }

    /// Kills the key's owner after five seconds, and restarts it five seconds later. Returns the
    /// overshoot in the worst 1 s and 10 s, and the counts since the kill.
    pub(crate) fn owner_killed(&self, load_factor: f64) -> ((f64, f64), Counts) {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, Pattern::Even, load_factor * RATE, 5);
        world.take_counts();
        let owner = world.owner();
        world.fabric.kill(owner);
        let mut demand = even_demand(self.nodes - 1, load_factor * RATE);
        demand.insert(owner, 0.0);
        world.run(5 * SECOND, &demand);
        world.fabric.start(owner);
        world.run(8 * SECOND, &demand);
        (world.overshoot(RATE, BURST), world.take_counts())
    }

    /// The key's owner starts a graceful shutdown after five seconds, and exits three seconds
    /// later. Returns the overshoot in the worst 1 s and 10 s, and the counts since the shutdown
    /// started.
    pub(crate) fn owner_left(&self, load_factor: f64) -> ((f64, f64), Counts) {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, Pattern::Even, load_factor * RATE, 5);
        world.take_counts();
        let owner = world.owner();
        let mut demand = even_demand(self.nodes - 1, load_factor * RATE);
        demand.insert(owner, 0.0);
        world.fabric.input(owner, Input::Leaving);
        world.run(SECOND, &demand);
        world.fabric.input(owner, Input::Leave);
        world.run(2 * SECOND, &demand);
        world.fabric.kill(owner);
        world.run(8 * SECOND, &demand);
        (world.overshoot(RATE, BURST), world.take_counts())
    }

    /// Offers `multiplier` times the rate of a small limit. Returns the excess tokens in the worst
    /// 1 s and 10 s, the counts, and the mean wait for the owner.
    pub(crate) fn small_limit(
        &self,
        rate: f64,
        burst: f64,
        multiplier: f64,
    ) -> ((f64, f64), Counts, Duration) {
        let mut world = self.with_defaults().world(&plan(rate, burst));
        self.apply_load(&mut world, Pattern::Even, multiplier * rate, 20);
        let total_wait: Duration = world.waits.iter().sum();
        let mean_wait = total_wait / (world.waits.len() as u32).max(1);
        let excess_in = |seconds: u64| {
            let max_admitted = world.max_in_sliding_window(Duration::from_secs(seconds)) as f64;
            max_admitted - (seconds as f64 * rate + burst)
        };
        ((excess_in(1), excess_in(10)), world.take_counts(), mean_wait)
    }

    /// Sends three bursts of a small limit simultaneously, spread over the nodes, then three times
    /// its rate for a second. Returns the excess tokens in the worst second.
    pub(crate) fn simultaneous_burst(&self, rate: f64, burst: f64) -> f64 {
        let mut world = self.with_defaults().world(&plan(rate, burst));
        (0..(3.0 * burst) as usize).for_each(|client| {
            world.connect(client % self.nodes);
        });
        (0..self.nodes).for_each(|node| world.fabric.wake_if_urgent(node));
        world.run(SECOND, &even_demand(self.nodes, 3.0 * rate));
        world.max_in_sliding_window(SECOND) as f64 - (rate + burst)
    }

    /// The gossip rows about limits that a node sends per second, while one client offers three
    /// times its limit.
    pub(crate) fn row_rate(&self) -> f64 {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, Pattern::Even, 3.0 * RATE, 3);
        let before = world.rows_sent();
        self.apply_load(&mut world, Pattern::Even, 3.0 * RATE, 10);
        (world.rows_sent() - before) as f64 / 10.0 / self.nodes as f64
    }

    /// The fraction by which both sides of a partition together exceed the limit, with
    /// `on_partition: proportional`.
    pub(crate) fn proportional_partition(&self) -> f64 {
        let sharing = Sharing { on_partition: OnPartition::Proportional, ..Sharing::default() };
        let (partitioned, ..) = self.partition(3.0, sharing);
        partitioned.admitted as f64 / (10.0 * RATE + BURST) - 1.0
    }

    /// Adds a node under three times the limit, and sends it the full limit as extra demand.
    /// Returns the overshoot in its first second.
    pub(crate) fn late_join(&self) -> f64 {
        let mut world = self.world(&plan(RATE, BURST));
        self.apply_load(&mut world, Pattern::Even, 3.0 * RATE, 3);
        world.add_node();
        world.take_counts();
        let mut demand = even_demand(self.nodes, 3.0 * RATE);
        demand.push(RATE);
        world.run(SECOND, &demand);
        world.take_counts().admitted as f64 / (RATE + BURST) - 1.0
    }

    /// Tests a one-second fixed window. Returns the overshoot of the fullest window at three times
    /// the limit, and the counts at 80% of the limit.
    pub(crate) fn fixed_window(&self, algorithm: Algorithm, limit: f64) -> (f64, Counts) {
        let plan = LimitPlan { algorithm, ..plan(RATE, BURST) };
        let mut world = self.world(&plan);
        self.apply_load(&mut world, Pattern::Even, 3.0 * limit, 10);
        let overshoot = world.max_in_fixed_window(SECOND) as f64 / limit - 1.0;
        let mut world = self.world(&plan);
        self.apply_load(&mut world, Pattern::Even, 0.8 * limit, 10);
        (overshoot, world.take_counts())
    }
}
