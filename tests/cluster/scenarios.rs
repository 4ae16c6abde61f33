//! Load and failure scenarios for limits. Each returns measurements, which `bars` checks against
//! targets and writes to the table.

use std::time::Duration;

use tidegate::cluster::Profile;
use tidegate::cluster::machine::Input;
use tidegate::traffic::{Algorithm, LimitPlan, OnPartition, Sharing};

use crate::fabric::{Fabric, Links};
use crate::world::{BURST, Counts, RATE, World, even, plan, skewed};

const SECOND: Duration = Duration::from_secs(1);

/// The cluster that a scenario runs on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) nodes: usize,
    pub(crate) links: Links,
    pub(crate) profile: Profile,
    pub(crate) interval: Duration,
    pub(crate) seed: u64,
}

/// How demand is spread over nodes and time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    /// Evenly.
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

    fn demand(self, nodes: usize, all: f64, second: usize) -> Vec<f64> {
        match self {
            Pattern::Even => even(nodes, all),
            Pattern::Skew => skewed(nodes, all),
            Pattern::Shift => {
                let at = second * 7 % nodes;
                (0..nodes).map(|node| if node == at { all } else { 0.0 }).collect()
            }
            Pattern::OnOff if second.is_multiple_of(2) => even(nodes, all),
            Pattern::OnOff => vec![0.0; nodes],
        }
    }
}

impl Place {
    pub(crate) fn world(&self, plan: &LimitPlan) -> World {
        let (interval, profile) = (self.interval, self.profile);
        let change = |fabric: &mut Fabric| {
            (fabric.interval, fabric.profile) = (interval, profile);
        };
        World::new(self.seed, self.links, self.nodes, plan, change)
    }

    fn load(&self, world: &mut World, pattern: Pattern, all: f64, seconds: usize) {
        for second in 0..seconds {
            world.run(SECOND, &pattern.demand(self.nodes, all, second));
        }
    }

    /// Offers three times the limit for ten seconds after a warm-up. Returns the admitted fraction
    /// of the limit, and the counts by node.
    pub(crate) fn steady(&self) -> (f64, Counts) {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, Pattern::Even, 3.0 * RATE, 3);
        world.counts();
        self.load(&mut world, Pattern::Even, 3.0 * RATE, 10);
        let counts = world.counts();
        (counts.admitted as f64 / (10.0 * RATE), counts)
    }

    /// Offers three times the limit in `pattern`. Returns the overshoot in the worst 1 s and 10 s,
    /// and the counts by node.
    pub(crate) fn overload(&self, pattern: Pattern) -> ((f64, f64), Counts) {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, pattern, 3.0 * RATE, 14);
        (world.overshoot(RATE, BURST), world.counts())
    }

    /// Jumps from idle to `times` the limit, and returns the overshoot.
    pub(crate) fn flash(&self, times: f64) -> (f64, f64) {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, Pattern::Even, times * RATE, 12);
        world.overshoot(RATE, BURST)
    }

    /// Offers 90% of the limit, to measure false rejections.
    pub(crate) fn below(&self, pattern: Pattern) -> Counts {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, pattern, 0.9 * RATE, 10);
        world.counts()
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
        world.counts()
    }

    /// Partitions the cluster into halves under a total demand of `share` times the limit, then
    /// heals it. Returns the counts for ten seconds of the partition, and for the ten seconds after
    /// it.
    pub(crate) fn partition(&self, share: f64, sharing: Sharing) -> (Counts, Counts, World) {
        let mut world = self.world(&LimitPlan { sharing, ..plan(RATE, BURST) });
        self.load(&mut world, Pattern::Even, share * RATE, 3);
        let (one, other): (Vec<usize>, Vec<usize>) =
            (0..self.nodes).partition(|node| node % 2 == 0);
        world.fabric.split(&one, &other);
        // Wait until the halves detect each other as dead.
        self.load(&mut world, Pattern::Even, share * RATE, 5);
        world.counts();
        self.load(&mut world, Pattern::Even, share * RATE, 10);
        let apart = world.counts();
        world.fabric.heal();
        let mut seconds = 0;
        while !world.fabric.one_view() {
            self.load(&mut world, Pattern::Even, share * RATE, 1);
            seconds += 1;
            assert!(seconds < 30, "{}", world.fabric.describe_views());
        }
        self.load(&mut world, Pattern::Even, share * RATE, 10);
        let healed = world.counts();
        (apart, healed, world)
    }

    /// The time after a partition heals until a single limit applies again, at three times the
    /// limit.
    pub(crate) fn converged(&self) -> Duration {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, Pattern::Even, 3.0 * RATE, 2);
        let (one, other): (Vec<usize>, Vec<usize>) =
            (0..self.nodes).partition(|node| node % 2 == 0);
        world.fabric.split(&one, &other);
        self.load(&mut world, Pattern::Even, 3.0 * RATE, 10);
        world.fabric.heal();
        let demand = even(self.nodes, 3.0 * RATE);
        let step = Duration::from_millis(100);
        let mut rates = Vec::new();
        for _ in 0..100 {
            world.counts();
            world.run(step, &demand);
            rates.push(world.counts().admitted as f64 / step.as_secs_f64());
        }
        // Find the time after which no half second exceeds the normal variation, which occurs when
        // the nodes' reports coincide.
        let above = |at: usize| rates[at..at + 5].iter().sum::<f64>() / 5.0;
        let last = (0..=rates.len() - 5).rev().find(|at| above(*at) > 1.15 * RATE);
        step * last.map_or(0, |at| at as u32 + 1)
    }

    /// Kills the key's owner after five seconds, and restarts it five seconds later. Returns the
    /// overshoot in the worst 1 s and 10 s, and the counts since the kill.
    pub(crate) fn owner_killed(&self, share: f64) -> ((f64, f64), Counts) {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, Pattern::Even, share * RATE, 5);
        world.counts();
        let owner = world.owner();
        world.fabric.kill(owner);
        let mut demand = even(self.nodes - 1, share * RATE);
        demand.insert(owner, 0.0);
        world.run(5 * SECOND, &demand);
        world.fabric.start(owner);
        world.run(8 * SECOND, &demand);
        (world.overshoot(RATE, BURST), world.counts())
    }

    /// The key's owner announces its departure after five seconds, and exits two seconds later.
    pub(crate) fn owner_left(&self, share: f64) -> ((f64, f64), Counts) {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, Pattern::Even, share * RATE, 5);
        world.counts();
        let owner = world.owner();
        let mut demand = even(self.nodes - 1, share * RATE);
        demand.insert(owner, 0.0);
        world.fabric.input(owner, Input::Leaving);
        world.run(SECOND, &demand);
        world.fabric.input(owner, Input::Leave);
        world.run(2 * SECOND, &demand);
        world.fabric.kill(owner);
        world.run(8 * SECOND, &demand);
        (world.overshoot(RATE, BURST), world.counts())
    }

    /// Offers `times` the rate of a small limit. Returns the excess tokens in the worst 1 s and 10
    /// s, the counts, and the mean wait for the owner.
    pub(crate) fn small(
        &self,
        rate: f64,
        burst: f64,
        times: f64,
    ) -> ((f64, f64), Counts, Duration) {
        let mut world = self.world(&plan(rate, burst));
        self.load(&mut world, Pattern::Even, times * rate, 20);
        let held: Duration = world.waits.iter().sum();
        let held = held / (world.waits.len() as u32).max(1);
        let over = |seconds: u64| {
            let most = world.most_in(Duration::from_secs(seconds)) as f64;
            most - (seconds as f64 * rate + burst)
        };
        ((over(1), over(10)), world.counts(), held)
    }

    /// Sends three bursts of a small limit simultaneously, spread over the nodes, then three times
    /// its rate for a second. Returns the excess tokens in the worst second.
    pub(crate) fn at_once(&self, rate: f64, burst: f64) -> f64 {
        let mut world = self.world(&plan(rate, burst));
        (0..(3.0 * burst) as usize).for_each(|client| {
            world.connect(client % self.nodes);
        });
        (0..self.nodes).for_each(|node| world.fabric.ring(node));
        world.run(SECOND, &even(self.nodes, 3.0 * rate));
        world.most_in(SECOND) as f64 - (rate + burst)
    }

    /// Limit rows sent per node and second for one saturated key.
    pub(crate) fn rows(&self) -> f64 {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, Pattern::Even, 3.0 * RATE, 3);
        let before = world.rows_sent();
        self.load(&mut world, Pattern::Even, 3.0 * RATE, 10);
        (world.rows_sent() - before) as f64 / 10.0 / self.nodes as f64
    }

    /// The overshoot during a partition with `on_partition: proportional`.
    pub(crate) fn proportional(&self) -> f64 {
        let sharing = Sharing { on_partition: OnPartition::Proportional, ..Sharing::default() };
        let (apart, ..) = self.partition(3.0, sharing);
        apart.admitted as f64 / (10.0 * RATE + BURST) - 1.0
    }

    /// A node joins under three times the limit, and receives all demand in its first second.
    /// Returns the overshoot in that second.
    pub(crate) fn late_join(&self) -> f64 {
        let mut world = self.world(&plan(RATE, BURST));
        self.load(&mut world, Pattern::Even, 3.0 * RATE, 3);
        world.join();
        world.counts();
        let mut demand = even(self.nodes, 3.0 * RATE);
        demand.push(RATE);
        world.run(SECOND, &demand);
        world.counts().admitted as f64 / (RATE + BURST) - 1.0
    }

    /// Tests a one-second fixed window. Returns the overshoot of the fullest window at three times
    /// the limit, and the counts at half the limit.
    pub(crate) fn windows(&self, algorithm: Algorithm, limit: f64) -> (f64, Counts) {
        let plan = LimitPlan { algorithm, ..plan(RATE, BURST) };
        let mut world = self.world(&plan);
        self.load(&mut world, Pattern::Even, 3.0 * limit, 10);
        let most = world.fullest_window(SECOND) as f64 / limit - 1.0;
        let mut world = self.world(&plan);
        self.load(&mut world, Pattern::Even, 0.8 * limit, 10);
        (most, world.counts())
    }
}
