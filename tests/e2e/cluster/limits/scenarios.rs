//! Rate limit scenarios as in `crates/cluster/tests/simulations/scenarios.rs`, but with real connections. Each
//! function runs one scenario and returns its measurements.

use std::time::Duration;

use super::accuracy::{self, Limit};
use super::arrivals::{Arrival, LoadPhase, burst, even, generate_arrivals, idle, skewed};
use super::generator::{Attempt, Outcome};
use super::testbed::{Rule, RunResult, ScheduledAction, Testbed};

const SECOND: Duration = Duration::from_secs(1);

/// The design's reference limit: 1000/s with a burst of 200.
pub(crate) const WEB: Rule =
    Rule { name: "web", limit: limit(1000.0, 200.0), extra: ", consistency: optimistic" };
/// [`WEB`] with the default `consistency`. It has the same name, so it can replace `WEB` in any
/// scenario.
pub(crate) const LEASED_WEB: Rule = Rule { extra: "", ..WEB };
/// A slow limit with the default `consistency`, which gains no token during a scenario.
pub(crate) const QUOTA: Rule = Rule { name: "quota", limit: limit(0.001, 7500.0), extra: "" };
/// A lower limit, so that one host can generate 10 or 100 times its rate.
pub(crate) const MEDIUM: Rule =
    Rule { name: "middle", limit: limit(300.0, 60.0), extra: ", consistency: optimistic" };
pub(crate) const SMALL: Rule =
    Rule { name: "small", limit: limit(100.0, 20.0), extra: ", consistency: optimistic" };
/// Each side of a partition keeps its share of the limit.
pub(crate) const PROPORTIONAL: Rule = Rule {
    name: "shared",
    limit: limit(1000.0, 200.0),
    extra: ", consistency: optimistic, on_partition: proportional",
};
/// A fixed window of one second.
pub(crate) const FIXED_WINDOW: Rule = Rule {
    name: "window",
    limit: limit(1000.0, 0.0),
    extra: "type: fixed_window, limit: 1000, window: 1s, consistency: optimistic",
};
/// Very low limits, which are enforced strictly by default.
pub(crate) const TINY: [Rule; 3] = [
    Rule { name: "five", limit: limit(5.0, 5.0), extra: ", consistency: strict" },
    Rule { name: "one", limit: limit(1.0, 1.0), extra: ", consistency: strict" },
    Rule { name: "twenty", limit: limit(20.0, 10.0), extra: ", consistency: strict" },
];

/// The rules needed to run every scenario except those that kill nodes.
pub(crate) fn all_rules() -> Vec<Rule> {
    [WEB, MEDIUM, SMALL, PROPORTIONAL, FIXED_WINDOW].into_iter().chain(TINY).collect()
}

const fn limit(rate: f64, burst: f64) -> Limit {
    Limit { rate, burst }
}

/// How demand is spread over nodes and time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    Even,
    Skew,
    Shift,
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

    /// Expands the traffic pattern into one load phase per second, at `rate` arrivals per second
    /// while the load is on.
    fn phases(self, nodes: usize, rate: f64, seconds: usize) -> Vec<LoadPhase> {
        let phase_for = |second: usize| match self {
            Pattern::Even => even(nodes, rate, 1.0),
            Pattern::Skew => skewed(nodes, 0, rate, 1.0),
            Pattern::Shift => {
                let mut phase = even(nodes, rate, 1.0);
                let hot_node = second * 7 % nodes;
                phase.weights.iter_mut().enumerate().for_each(|(node, weight)| {
                    *weight = if node == hot_node { 1.0 } else { 0.0 };
                });
                phase
            }
            Pattern::OnOff if second.is_multiple_of(2) => even(nodes, rate, 1.0),
            Pattern::OnOff => idle(nodes, 1.0),
        };
        (0..seconds).map(phase_for).collect()
    }
}

/// The numbers of rejected and attempted connections in an interval of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rejections {
    /// Rejections in excess of a single bucket's for the same arrivals.
    pub(crate) false_rejections: usize,
    pub(crate) attempted: usize,
}

impl Rejections {
    /// The fraction of attempts that were rejected although a single token bucket had room.
    pub(crate) fn false_ratio(self) -> f64 {
        self.false_rejections as f64 / self.attempted.max(1) as f64
    }
}

/// Counts attempts and false rejections between `from` and `until`, in seconds into the run.
fn count_rejections(run: &RunResult, limit: Limit, from: f64, until: f64) -> Rejections {
    let (from, until) = (Duration::from_secs_f64(from), Duration::from_secs_f64(until));
    let (false_rejections, attempted) =
        accuracy::false_rejections(&run.attempts, limit, from, until);
    Rejections { false_rejections, attempted }
}

/// The fractions by which the busiest 1 s window and the busiest 10 s window exceeded `limit`.
fn worst_overshoots(run: &RunResult, limit: Limit) -> (f64, f64) {
    let attempts = &run.attempts;
    (
        accuracy::worst_overshoot(attempts, limit, SECOND),
        accuracy::worst_overshoot(attempts, limit, 10 * SECOND),
    )
}

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

impl Testbed {
    /// Generates `rate` arrivals per second for `seconds`, spread evenly over the nodes.
    fn steady_load(&self, rate: f64, seconds: f64) -> Vec<Arrival> {
        generate_arrivals(1, &[even(self.nodes.len(), rate, seconds)])
    }

    /// Offers three times the rate limit for 13 s. Returns the ratio of admissions to the limit
    /// after a 3 s warm-up, and the full results.
    pub(crate) fn run_steady(&mut self) -> (f64, RunResult) {
        let arrivals = self.steady_load(3.0 * WEB.limit.rate, 13.0);
        let run = self.run(WEB.name, &arrivals, Vec::new());
        let admitted = accuracy::admitted_between(&run.attempts, secs(3), secs(13));
        (admitted as f64 / (10.0 * WEB.limit.rate), run)
    }

    /// Offers three times the rate limit in `pattern`. Returns the worst overshoots in 1 s and 10 s,
    /// and Jain's fairness index across the nodes.
    pub(crate) fn run_overload(&mut self, pattern: Pattern) -> ((f64, f64), f64) {
        let nodes = self.nodes.len();
        let arrivals = generate_arrivals(2, &pattern.phases(nodes, 3.0 * WEB.limit.rate, 14));
        let run = self.run(WEB.name, &arrivals, Vec::new());
        let fairness = accuracy::jain_fairness(&run.attempts, nodes, secs(0), secs(14));
        (worst_overshoots(&run, WEB.limit), fairness)
    }

    /// Offers `multiplier` times the limit, starting from idle. Returns the worst overshoots, the
    /// fraction of the load that was generated, and the p99 lag of clients behind schedule.
    pub(crate) fn run_spike(&mut self, rule: Rule, multiplier: f64) -> ((f64, f64), f64, Duration) {
        let arrivals = self.steady_load(multiplier * rule.limit.rate, 11.0);
        let run = self.run(rule.name, &arrivals, Vec::new());
        let offered = run.attempts.len() as f64 / arrivals.len() as f64;
        let lags = run.attempts.iter().map(|attempt| attempt.lag).collect();
        (worst_overshoots(&run, rule.limit), offered, accuracy::quantile(lags, 0.99))
    }

    /// Offers `load_factor` times the rate limit for 10 s in `pattern`, and counts false rejections.
    pub(crate) fn run_below_limit(&mut self, pattern: Pattern, load_factor: f64) -> Rejections {
        let phases = pattern.phases(self.nodes.len(), load_factor * WEB.limit.rate, 10);
        let run = self.run(WEB.name, &generate_arrivals(3, &phases), Vec::new());
        count_rejections(&run, WEB.limit, 0.0, 10.0)
    }

    /// Sends a full burst to a single node each second for 10 s, and counts false rejections.
    pub(crate) fn run_bursts(&mut self) -> Rejections {
        let nodes = self.nodes.len();
        let burst_size = WEB.limit.burst as usize;
        let arrivals: Vec<Arrival> = (0..10)
            .flat_map(|second| burst(second as f64, second * 7 % nodes, burst_size))
            .collect();
        let run = self.run(WEB.name, &arrivals, Vec::new());
        count_rejections(&run, WEB.limit, 0.0, 11.0)
    }

    /// Offers `load_factor` times the rule's limit, and partitions the even nodes from the odd nodes
    /// between seconds 3 and 18. The load continues for `seconds_after_heal`.
    fn run_partition(
        &mut self,
        rule: Rule,
        load_factor: f64,
        seconds_after_heal: f64,
    ) -> RunResult {
        let arrivals = self.steady_load(load_factor * rule.limit.rate, 18.0 + seconds_after_heal);
        let actions: Vec<ScheduledAction<'_>> = vec![
            (3.0, Box::new(|testbed: &mut Testbed| testbed.partition())),
            (18.0, Box::new(|testbed: &mut Testbed| testbed.heal())),
        ];
        self.run(rule.name, &arrivals, actions)
    }

    /// A partition below the limit. Returns the rejections during the partition and after it heals.
    pub(crate) fn run_partition_below_limit(&mut self) -> (Rejections, Rejections) {
        let run = self.run_partition(WEB, 0.8, 12.0);
        (
            count_rejections(&run, WEB.limit, 8.0, 18.0),
            count_rejections(&run, WEB.limit, 18.0, 30.0),
        )
    }

    /// A partition above the limit. Returns the overshoot of both sides over 10 s, relative to one
    /// limit per side, and the time from healing to the last 500 ms window that is over 10% above
    /// the limit.
    pub(crate) fn run_partition_above_limit(&mut self) -> (f64, Duration) {
        let run = self.run_partition(WEB, 3.0, 12.0);
        let attempts = &run.attempts;
        let admitted_in_partition = accuracy::admitted_between(attempts, secs(8), secs(18)) as f64;
        let window = Duration::from_millis(500);
        let exceeds_limit = |step: &u64| {
            let from = secs(18) + Duration::from_millis(100 * step);
            accuracy::admitted_between(attempts, from, from + window) as f64
                > 1.1 * WEB.limit.rate / 2.0
        };
        let last = (0..100).rev().find(exceeds_limit);
        let converged = last.map_or(Duration::ZERO, |step| Duration::from_millis(100 * (step + 1)));
        (admitted_in_partition / (20.0 * WEB.limit.rate) - 1.0, converged)
    }

    /// Offers 120% of [`QUOTA`] across a partition, which heals before the quota is used up. Returns
    /// the number of admissions.
    pub(crate) fn run_quota_partition(&mut self) -> usize {
        let per_second = 1.2 * QUOTA.limit.burst / 30.0;
        let run = self.run_partition(QUOTA, per_second / QUOTA.limit.rate, 12.0);
        accuracy::admitted_between(&run.attempts, Duration::ZERO, Duration::MAX)
    }

    /// Partitions an overloaded cluster whose sides split the rate limit proportionally. Returns the
    /// fraction by which both sides together exceeded the limit over 10 s.
    pub(crate) fn run_proportional_partition(&mut self) -> f64 {
        let run = self.run_partition(PROPORTIONAL, 3.0, 1.0);
        let admitted_in_partition =
            accuracy::admitted_between(&run.attempts, secs(8), secs(18)) as f64;
        admitted_in_partition / (10.0 * PROPORTIONAL.limit.rate + PROPORTIONAL.limit.burst) - 1.0
    }

    /// Offers `load_factor` times the limit, kills the node that counts the rate limit key (or its
    /// `backup`) after 5 s, and restarts it 5 s later. Returns the worst overshoots in 1 s and 10 s,
    /// and the false rejections. The limit is exhausted first so that the key has an owner. No other
    /// key may be in use.
    pub(crate) fn run_owner_killed(
        &mut self,
        backup: bool,
        load_factor: f64,
    ) -> ((f64, f64), Rejections) {
        let nodes = self.nodes.len();
        let warmup = even(nodes, load_factor.max(1.5) * WEB.limit.rate, 3.0);
        let arrivals =
            generate_arrivals(4, &[warmup, even(nodes, load_factor * WEB.limit.rate, 17.0)]);
        let victim = std::cell::Cell::new(0);
        let actions: Vec<ScheduledAction<'_>> = vec![
            (
                5.0,
                Box::new(|testbed: &mut Testbed| {
                    let owners = testbed.owners();
                    assert_eq!(owners.len(), 2, "owner and backup of the only key: {owners:?}");
                    victim.set(owners[usize::from(backup)]);
                    testbed.kill(victim.get());
                }),
            ),
            (10.0, Box::new(|testbed: &mut Testbed| testbed.restart(victim.get()))),
        ];
        let run = self.run(WEB.name, &arrivals, actions);
        (worst_overshoots(&run, WEB.limit), count_rejections(&run, WEB.limit, 5.0, 20.0))
    }

    /// Offers `load_factor` times the limit while each node in turn is killed and, 4 s later,
    /// restarted. Returns the worst overshoots in 1 s and 10 s, and the false rejections.
    pub(crate) fn run_each_node_killed(&mut self, load_factor: f64) -> ((f64, f64), Rejections) {
        let nodes = self.nodes.len();
        let end = 4.0 + 8.0 * nodes as f64;
        let arrivals = self.steady_load(load_factor * WEB.limit.rate, end);
        let mut actions: Vec<ScheduledAction<'_>> = Vec::new();
        for node in 0..nodes {
            let at = 4.0 + 8.0 * node as f64;
            actions.push((at, Box::new(move |testbed: &mut Testbed| testbed.kill(node))));
            actions.push((at + 4.0, Box::new(move |testbed: &mut Testbed| testbed.restart(node))));
        }
        let run = self.run(WEB.name, &arrivals, actions);
        (worst_overshoots(&run, WEB.limit), count_rejections(&run, WEB.limit, 0.0, end))
    }

    /// Offers three times the limit of a 1 s fixed window. Returns the fraction by which the busiest
    /// wall-clock second exceeded the limit.
    pub(crate) fn run_fixed_window(&mut self) -> f64 {
        let arrivals = self.steady_load(3.0 * FIXED_WINDOW.limit.rate, 10.0);
        let run = self.run(FIXED_WINDOW.name, &arrivals, Vec::new());
        let unix_second = |at: Duration| (run.unix_start + at).as_secs();
        let admitted = |attempt: &&Attempt| attempt.outcome == Outcome::Admitted;
        let within_one_second = run
            .attempts
            .iter()
            .filter(admitted)
            .filter(|attempt| unix_second(attempt.start) == unix_second(attempt.end));
        let mut windows = std::collections::BTreeMap::<u64, usize>::new();
        within_one_second
            .for_each(|attempt| *windows.entry(unix_second(attempt.end)).or_default() += 1);
        let max_admitted = windows.values().max().copied().unwrap_or_default();
        max_admitted as f64 / FIXED_WINDOW.limit.rate - 1.0
    }

    /// Offers five times a very low limit. Returns the excess tokens in the worst 1 s and 10 s, and
    /// the median decision latency.
    pub(crate) fn run_tiny_limit(&mut self, rule: Rule) -> ((f64, f64), Duration) {
        let arrivals = self.steady_load(5.0 * rule.limit.rate, 20.0);
        let run = self.run(rule.name, &arrivals, Vec::new());
        let (worst_1s, worst_10s) = worst_overshoots(&run, rule.limit);
        let tokens = |overshoot: f64, seconds: f64| {
            let allowed = seconds * rule.limit.rate + rule.limit.burst;
            (overshoot * allowed).round()
        };
        let latencies = run.attempts.iter().map(|attempt| attempt.end - attempt.start).collect();
        ((tokens(worst_1s, 1.0), tokens(worst_10s, 10.0)), accuracy::quantile(latencies, 0.5))
    }
}
