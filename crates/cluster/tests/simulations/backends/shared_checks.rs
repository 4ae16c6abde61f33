//! Shared health checks in virtual time. The gossip machines and `health::HealthTracker` are real,
//! and the backends and their routes are scripted.
//!
//! `cargo test --release --test simulations -- --ignored --nocapture measure_shared_checks` prints the
//! table in `docs/internals/cluster.md`.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate_base::common::{BackendKey, RuleName};
use tidegate_base::health::{
    ALL_BELOW, CHECKERS, CheckPlan, CheckSharing, CombinedVerdict, HealthTracker, Transition,
    Verdict,
};
use tidegate_cluster::machine::Input;

use crate::fabric::{Fabric, LAN, LOSSY, Links};

const SECOND: Duration = Duration::from_secs(1);
/// The interval at which pools read the votes.
const VOTE_INTERVAL: Duration = Duration::from_millis(250);
const STEP: Duration = Duration::from_millis(10);

/// A cluster and the backends that its nodes check.
pub(crate) struct Simulation {
    pub(crate) fabric: Fabric,
    plan: CheckPlan,
    all_below: usize,
    backends: Vec<BackendKey>,
    /// Backends that do not respond.
    dead_backends: HashSet<usize>,
    /// The (node, backend) pairs that have no route between them.
    broken_routes: HashSet<(usize, usize)>,
    trackers: Vec<Vec<NodeTracker>>,
    next_votes_at: Instant,
    /// The number of checks that reached each backend.
    check_counts: Vec<u64>,
    /// Verdict changes as (node, backend, new verdict), excluding the initial verdicts.
    transitions: Vec<(usize, usize, Verdict)>,
}

/// The health of one backend for one node.
#[derive(Default)]
struct NodeTracker {
    tracker: HealthTracker,
    /// When the next check is due. `None` means immediately.
    next_check: Option<Instant>,
}

impl Simulation {
    /// Starts `nodes` nodes that check `backends` backends. In a cluster of up to `all_below`
    /// nodes, every node checks every backend. Larger clusters divide the checks.
    fn new(seed: u64, links: Links, nodes: usize, backends: u16, all_below: usize) -> Simulation {
        let mut sim = Simulation::on(Fabric::cluster(seed, links, nodes), backends, all_below);
        // Wait until every node has checked once, and the verdicts of nodes that then stopped
        // checking have expired.
        sim.run(20 * SECOND);
        sim.transitions.clear();
        sim
    }

    /// Like [`Simulation::new`], for the running hosts of `fabric`. The checks have yet to start.
    pub(crate) fn on(fabric: Fabric, backends: u16, all_below: usize) -> Simulation {
        let nodes = fabric.hosts.len();
        let key = |number| BackendKey {
            rule: RuleName::from("web"),
            address: ([10, 9, 9, 9], number).into(),
        };
        let backends: Vec<BackendKey> = (1..=backends).map(key).collect();
        for host in &fabric.hosts {
            backends.iter().for_each(|backend| host.verdicts.enroll(backend));
        }
        let node_tracker = |_: &BackendKey| NodeTracker::default();
        Simulation {
            next_votes_at: fabric.now,
            plan: CheckPlan::default(),
            all_below,
            dead_backends: HashSet::new(),
            broken_routes: HashSet::new(),
            trackers: (0..nodes).map(|_| backends.iter().map(node_tracker).collect()).collect(),
            check_counts: vec![0; backends.len()],
            transitions: Vec::new(),
            backends,
            fabric,
        }
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let deadline = self.fabric.now + duration;
        while self.fabric.now < deadline {
            self.step();
        }
    }

    /// Advances by one step. Each node applies its peers' votes if they are due, and runs the due
    /// health checks that it has not delegated to peers.
    fn step(&mut self) {
        self.fabric.run(STEP);
        let now = self.fabric.now;
        let apply_votes = now >= self.next_votes_at;
        if apply_votes {
            self.next_votes_at = now + VOTE_INTERVAL;
        }
        for node in self.fabric.running_hosts() {
            if apply_votes {
                self.apply_votes(node);
            }
            for backend in 0..self.backends.len() {
                let node_tracker = &self.trackers[node][backend];
                if node_tracker
                    .next_check
                    .is_none_or(|at| at <= now && !node_tracker.tracker.delegated())
                {
                    self.run_health_check(node, backend);
                }
            }
        }
    }

    /// Passes the peers' health verdicts to the trackers of `node`, and records verdict changes.
    fn apply_votes(&mut self, node: usize) {
        let now = self.fabric.now;
        let machine = self.fabric.machine(node);
        let mut votes = machine.votes();
        let nodes = machine.checking_nodes();
        let sharing =
            CheckSharing { own: nodes[0], nodes: nodes.into(), all_below: self.all_below };
        let zones = machine.checker_zones();
        for (backend, key) in self.backends.iter().enumerate() {
            let node_tracker = &mut self.trackers[node][backend];
            node_tracker.tracker.set_zones(key.id(), zones.as_ref());
            let backend_votes = votes.remove(&key.id()).unwrap_or_default();
            let effect = node_tracker.tracker.apply_votes(key.id(), backend_votes, &sharing, now);
            if effect.check_now {
                node_tracker.next_check = None;
            }
            self.transitions.extend(verdict_change(node, backend, effect.transition));
        }
    }

    /// Simulates one health check from `node` to `backend`, publishes its result, and schedules the
    /// next check.
    fn run_health_check(&mut self, node: usize, backend: usize) {
        let now = self.fabric.now;
        let succeeds = !self.dead_backends.contains(&backend)
            && !self.broken_routes.contains(&(node, backend));
        if !self.broken_routes.contains(&(node, backend)) {
            self.check_counts[backend] += 1;
        }
        let node_tracker = &mut self.trackers[node][backend];
        let effect = node_tracker.tracker.record_check(succeeds, STEP / 10, &self.plan, now);
        if let Some(result) = effect.result {
            self.fabric.hosts[node].verdicts.record(&self.backends[backend], now, result);
        }
        let jitter = self.fabric.rng.random_range(0.9..=1.0);
        node_tracker.next_check = Some(now + self.plan.interval.mul_f64(jitter));
        self.transitions.extend(verdict_change(node, backend, effect.transition));
    }

    /// Simulates a failed connection from `node` to `backend`.
    fn fail_connection(&mut self, node: usize, backend: usize) {
        let node_tracker = &mut self.trackers[node][backend];
        if node_tracker.tracker.connect_failed(&self.plan, self.fabric.now) {
            node_tracker.next_check = None;
        }
    }

    /// Whether `node` considers `backend` healthy enough to receive traffic.
    fn is_in_use(&self, node: usize, backend: usize) -> bool {
        matches!(
            self.trackers[node][backend].tracker.combined(),
            CombinedVerdict::Good | CombinedVerdict::Doubted
        )
    }

    /// The running nodes that check `backend` themselves, instead of relying on their peers.
    fn checkers(&self, backend: usize) -> Vec<usize> {
        let is_checker = |node: &usize| !self.trackers[*node][backend].tracker.delegated();
        self.fabric.running_hosts().into_iter().filter(is_checker).collect()
    }

    /// Runs until `condition` is true, and returns the time taken.
    fn run_until(
        &mut self,
        description: &str,
        timeout: Duration,
        mut condition: impl FnMut(&Simulation) -> bool,
    ) -> Duration {
        let started_at = self.fabric.now;
        while !condition(self) {
            assert!(
                self.fabric.now - started_at < timeout,
                "not within {timeout:?}: {description}"
            );
            self.step();
        }
        self.fabric.now - started_at
    }

    /// Checks per backend and interval, averaged over two minutes.
    fn measure_check_rate(&mut self) -> f64 {
        let before: u64 = self.check_counts.iter().sum();
        self.run(120 * SECOND);
        let checks = self.check_counts.iter().sum::<u64>() - before;
        checks as f64 / self.backends.len() as f64 / (120.0 / self.plan.interval.as_secs_f64())
    }

    /// Kills a backend. Returns the times until half of the nodes, and all of them, stop using it.
    fn measure_detection(&mut self, backend: usize) -> (Duration, Duration) {
        self.dead_backends.insert(backend);
        let majority_detected = |sim: &Simulation| {
            let running = sim.fabric.running_hosts();
            running.iter().filter(|node| !sim.is_in_use(**node, backend)).count() * 2
                > running.len()
        };
        let half = self.run_until("half of the nodes know", 30 * SECOND, majority_detected);
        let all = self.run_until("all know", 30 * SECOND, |sim| {
            sim.fabric.running_hosts().into_iter().all(|node| !sim.is_in_use(node, backend))
        });
        self.dead_backends.remove(&backend);
        self.run_until("it is back everywhere", 60 * SECOND, |sim| {
            sim.fabric.running_hosts().into_iter().all(|node| sim.is_in_use(node, backend))
        });
        let pause = self.fabric.rng.random_range(10.0..14.0);
        self.run(SECOND.mul_f64(pause));
        (half, half + all)
    }
}

/// Converts `change` to (node, backend, new verdict), unless it is the backend's initial verdict.
fn verdict_change(
    node: usize,
    backend: usize,
    change: Option<Transition>,
) -> Option<(usize, usize, Verdict)> {
    change
        .filter(|transition| !transition.first)
        .map(|transition| (node, backend, transition.verdict))
}

fn median(mut durations: Vec<Duration>) -> Duration {
    durations.sort();
    durations[durations.len() / 2]
}

/// Checks per interval, and the median times until half and all of the nodes detect a dead backend.
fn measure_cost_and_detection(
    nodes: usize,
    all_below: usize,
    rounds: usize,
) -> (f64, Duration, Duration) {
    let mut sim = Simulation::new(61, LAN, nodes, 6, all_below);
    let check_rate = sim.measure_check_rate();
    let durations: Vec<_> = (0..rounds).map(|round| sim.measure_detection(round % 6)).collect();
    let halves = durations.iter().map(|(half, _)| *half).collect();
    (check_rate, median(halves), median(durations.into_iter().map(|(_, all)| all).collect()))
}

/// Prints the documented table, and checks that each checker sends about one check per interval and
/// that all nodes detect a failure within `fall` intervals.
#[test]
#[ignore = "release: measures for minutes"]
fn measure_shared_checks() {
    println!(
        "| nodes | | checks of a backend per interval | half know of a death, median | all know, median |"
    );
    println!("| --- | --- | --- | --- | --- |");
    for nodes in [3, 10, 50] {
        for (label, all_below, checkers) in
            [("all check", 4096, nodes), ("shared", ALL_BELOW, CHECKERS)]
        {
            let (check_rate, half, all) = measure_cost_and_detection(nodes, all_below, 40);
            println!("| {nodes} | {label} | {check_rate:.1} | {half:.1?} | {all:.1?} |");
            let per_checker = check_rate / checkers as f64;
            assert!((0.9..1.15).contains(&per_checker), "{nodes} nodes, {label}: {check_rate}");
            assert!(all < 9 * SECOND, "{nodes} nodes, {label}: {all:?}");
        }
    }
}

/// If nodes divide the health checks, a backend gets about `CHECKERS` checks per interval at any
/// cluster size, and its failure is detected less than a second later.
#[test]
#[ignore = "slow without optimization"]
fn sharing_bounds_check_rate_without_slowing_detection() {
    let (unshared_rate, _, unshared_detection) = measure_cost_and_detection(10, 4096, 10);
    let (shared_rate, _, shared_detection) = measure_cost_and_detection(10, ALL_BELOW, 10);
    println!(
        "10 nodes: {unshared_rate:.1} and {shared_rate:.1} checks, {unshared_detection:?} and {shared_detection:?}"
    );
    assert!(unshared_rate > 10.0 && shared_rate < 1.15 * CHECKERS as f64);
    assert!(shared_detection < unshared_detection + SECOND);
    let shared_rate = Simulation::new(62, LAN, 30, 6, ALL_BELOW).measure_check_rate();
    println!("30 nodes: {shared_rate:.1} checks");
    assert!(shared_rate < 1.15 * CHECKERS as f64);
    let (small_cluster_rate, _, _) = measure_cost_and_detection(4, ALL_BELOW, 1);
    assert!(small_cluster_rate > 4.0, "a small cluster does not share: {small_cluster_rate}");
}

#[test]
#[ignore = "slow without optimization"]
fn detects_backend_that_fails_together_with_its_checkers() {
    let mut sim = Simulation::new(63, LAN, 12, 4, ALL_BELOW);
    let checkers = sim.checkers(0);
    assert_eq!(checkers.len(), CHECKERS);
    for node in checkers {
        sim.fabric.kill(node);
    }
    sim.dead_backends.insert(0);
    // Detecting the dead nodes takes 2 to 4 s, and then three checks are needed.
    let elapsed = sim.run_until("all know", 15 * SECOND, |sim| {
        sim.fabric.running_hosts().into_iter().all(|node| !sim.is_in_use(node, 0))
    });
    println!("the backend was out everywhere after {elapsed:?}");
    sim.run(60 * SECOND);
    let unexpected: Vec<_> =
        sim.transitions.iter().filter(|(_, backend, _)| *backend != 0).collect();
    assert!(unexpected.is_empty(), "{unexpected:?}");
    for backend in 0..4 {
        assert_eq!(sim.checkers(backend).len(), CHECKERS);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn node_churn_changes_no_verdict_and_leaves_no_backend_unchecked() {
    let mut sim = Simulation::new(64, LOSSY, 10, 6, ALL_BELOW);
    for round in 0..12 {
        let node = sim.fabric.rng.random_range(1..10);
        sim.fabric.kill(node);
        for _ in 0..200 {
            sim.step();
            for backend in 0..6 {
                // A backend never lacks more than the one checker whose death is not yet detected.
                assert!(sim.checkers(backend).len() >= CHECKERS - 1, "round {round}");
            }
        }
        sim.run(3 * SECOND);
        sim.fabric.start(node);
        for node_tracker in &mut sim.trackers[node] {
            *node_tracker = NodeTracker::default();
        }
        sim.run(5 * SECOND);
    }
    assert_eq!(sim.transitions, [], "all backends stayed healthy");
    sim.run(30 * SECOND);
    let checkers: Vec<usize> = (0..6).map(|backend| sim.checkers(backend).len()).collect();
    assert_eq!(checkers, [CHECKERS; 6]);
}

#[test]
#[ignore = "slow without optimization"]
fn isolated_node_checks_all_backends_itself() {
    let mut sim = Simulation::new(65, LAN, 10, 6, ALL_BELOW);
    let others: Vec<usize> = (1..10).collect();
    sim.fabric.partition(&[0], &others);
    sim.dead_backends.insert(3);
    let elapsed = sim.run_until("the isolated node detects the failure", 25 * SECOND, |sim| {
        !sim.is_in_use(0, 3)
    });
    println!("a node that was cut off knew after {elapsed:?}");
    sim.run(10 * SECOND);
    assert!((0..6).all(|backend| sim.checkers(backend).contains(&0)));
    sim.fabric.heal();
    sim.run(60 * SECOND);
    assert!(sim.transitions.iter().all(|(_, backend, _)| *backend == 3), "{:?}", sim.transitions);
    assert!((0..6).all(|backend| sim.checkers(backend).len() == CHECKERS));
}

/// A node whose checks all fail while its peers' checks pass reports itself as impaired. Its
/// verdicts must not take the backends out of service on other nodes.
#[test]
#[ignore = "slow without optimization"]
fn node_that_cannot_reach_any_backend_becomes_impaired() {
    let mut sim = Simulation::new(66, LAN, 10, 8, ALL_BELOW);
    let impaired_node =
        (0..10).find(|node| (0..8).any(|backend| sim.checkers(backend).contains(node)));
    let impaired_node = impaired_node.unwrap();
    sim.broken_routes.extend((0..8).map(|backend| (impaired_node, backend)));
    let elapsed = sim.run_until("the node is impaired", 60 * SECOND, |sim| {
        sim.fabric.machine(impaired_node).is_impaired()
    });
    println!("the node was impaired after {elapsed:?}");
    assert!((0..8).all(|backend| !sim.is_in_use(impaired_node, backend)));
    for node in sim.fabric.running_hosts().into_iter().filter(|node| *node != impaired_node) {
        assert!(!sim.fabric.machine(node).is_impaired());
        assert!((0..8).all(|backend| sim.is_in_use(node, backend)));
    }
    sim.broken_routes.clear();
    sim.run_until("the node recovers", 60 * SECOND, |sim| {
        !sim.fabric.machine(impaired_node).is_impaired()
            && (0..8).all(|backend| sim.is_in_use(impaired_node, backend))
    });
    sim.run(30 * SECOND);
    assert!((0..8).all(|backend| sim.checkers(backend).len() == CHECKERS));
}

/// Two nodes cannot reach one backend. Only they stop using it, and neither concludes that its own
/// network is impaired.
#[test]
#[ignore = "slow without optimization"]
fn one_broken_route_impairs_no_node() {
    let mut sim = Simulation::new(67, LAN, 10, 8, ALL_BELOW);
    let checker = sim.checkers(0)[0];
    let non_checker = (0..10).find(|node| !sim.checkers(0).contains(node)).unwrap();
    sim.broken_routes.extend([(checker, 0), (non_checker, 0)]);
    sim.fail_connection(non_checker, 0);
    sim.run_until("both have lost the backend", 20 * SECOND, |sim| {
        !sim.is_in_use(checker, 0) && !sim.is_in_use(non_checker, 0)
    });
    for _ in 0..60 {
        sim.run(SECOND);
        assert!(
            sim.fabric.running_hosts().iter().all(|node| !sim.fabric.machine(*node).is_impaired())
        );
        assert!(!sim.is_in_use(checker, 0), "a local check overrides the peers' votes");
        assert!(!sim.is_in_use(non_checker, 0), "a local check overrides the peers' votes");
    }
    let is_unexpected = |transition: &&(usize, usize, Verdict)| {
        transition.1 != 0 || ![checker, non_checker].contains(&transition.0)
    };
    assert_eq!(sim.transitions.iter().find(is_unexpected), None);
}

#[test]
fn each_zone_has_one_checker() {
    let mut fabric = Fabric::cluster(66, LAN, 9);
    (0..9).for_each(|node| fabric.set_zone(node, Some(["a", "b", "c"][node % 3])));
    let mut sim = Simulation::on(fabric, 6, ALL_BELOW);
    let is_spread = |sim: &Simulation| {
        (0..6).all(|backend| {
            let mut zones: Vec<_> = sim.checkers(backend).iter().map(|node| node % 3).collect();
            zones.sort_unstable();
            zones == [0, 1, 2]
        })
    };
    sim.run_until("the checkers are spread", 30 * SECOND, is_spread);
    let zones = sim.fabric.machine(0).checker_zones().unwrap();
    sim.fabric.input(1, Input::ConfigDigest("other".to_owned()));
    sim.run(10 * SECOND);
    assert!(is_spread(&sim));
    let current = sim.fabric.machine(0).checker_zones().unwrap();
    assert!(Arc::ptr_eq(&zones, &current), "the nodes would be sorted again");
    sim.fabric.kill(sim.checkers(0)[0]);
    sim.run_until("the checker is replaced within its zone", 30 * SECOND, is_spread);
    assert_eq!(sim.transitions, []);
}
