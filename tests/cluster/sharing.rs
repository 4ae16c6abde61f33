//! Shared health checks in virtual time. The gossip machines and `health::HealthTracker` are real,
//! and the backends and their routes are scripted.
//!
//! `cargo test --release --test cluster -- --ignored --nocapture what_sharing_saves` prints the
//! table of `docs/internals/cluster.md`.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use rand::RngExt;
use tidegate::base::{BackendKey, RuleName};
use tidegate::health::{
    ALL_BELOW, CHECKERS, CheckPlan, CheckSharing, CombinedVerdict, HealthTracker, Transition,
    Verdict,
};

use crate::fabric::{BAD, Fabric, LAN, Links};

const SECOND: Duration = Duration::from_secs(1);
/// The interval at which pools read the votes.
const VOTE_INTERVAL: Duration = Duration::from_millis(250);
const STEP: Duration = Duration::from_millis(10);

/// A cluster and the backends that its nodes check.
struct CheckRun {
    fabric: Fabric,
    plan: CheckPlan,
    all_below: usize,
    backends: Vec<BackendKey>,
    /// Backends that do not respond.
    dead: HashSet<usize>,
    /// Node and backend without a route between them.
    no_way: HashSet<(usize, usize)>,
    trackers: Vec<Vec<NodeTracker>>,
    next_votes_at: Instant,
    /// Checks that arrived, by backend.
    checks: Vec<u64>,
    /// Verdict changes as (node, backend, new verdict), excluding the initial verdicts.
    transitions: Vec<(usize, usize, Verdict)>,
}

/// The health of one backend for one node.
#[derive(Default)]
struct NodeTracker {
    tracker: HealthTracker,
    /// When the next check is due. `None` means immediately.
    next: Option<Instant>,
}

impl CheckRun {
    fn new(seed: u64, links: Links, nodes: usize, backends: u16, all_below: usize) -> CheckRun {
        let fabric = Fabric::cluster(seed, links, nodes);
        let key = |number| BackendKey {
            rule: RuleName::from("web"),
            address: ([10, 9, 9, 9], number).into(),
        };
        let backends: Vec<BackendKey> = (1..=backends).map(key).collect();
        for host in &fabric.hosts {
            backends.iter().for_each(|backend| host.verdicts.enroll(backend));
        }
        let node_tracker = |_: &BackendKey| NodeTracker::default();
        let mut run = CheckRun {
            next_votes_at: fabric.now,
            plan: CheckPlan::default(),
            all_below,
            dead: HashSet::new(),
            no_way: HashSet::new(),
            trackers: (0..nodes).map(|_| backends.iter().map(node_tracker).collect()).collect(),
            checks: vec![0; backends.len()],
            transitions: Vec::new(),
            backends,
            fabric,
        };
        // Wait until every node has checked once, and the verdicts of nodes that then stopped
        // checking have expired.
        run.run(20 * SECOND);
        run.transitions.clear();
        run
    }

    fn run(&mut self, time: Duration) {
        let until = self.fabric.now + time;
        while self.fabric.now < until {
            self.step();
        }
    }

    fn step(&mut self) {
        self.fabric.run(STEP);
        let now = self.fabric.now;
        let apply_votes = now >= self.next_votes_at;
        if apply_votes {
            self.next_votes_at = now + VOTE_INTERVAL;
        }
        for node in self.fabric.living() {
            if apply_votes {
                self.apply_votes(node);
            }
            for backend in 0..self.backends.len() {
                let node_tracker = &self.trackers[node][backend];
                if node_tracker.next.is_none_or(|at| at <= now && !node_tracker.tracker.delegated())
                {
                    self.check(node, backend);
                }
            }
        }
    }

    fn apply_votes(&mut self, node: usize) {
        let now = self.fabric.now;
        let machine = self.fabric.machine(node);
        let mut votes = machine.votes();
        let nodes = machine.checking_nodes();
        let sharing =
            CheckSharing { own: nodes[0], nodes: nodes.into(), all_below: self.all_below };
        for (backend, key) in self.backends.iter().enumerate() {
            let node_tracker = &mut self.trackers[node][backend];
            let votes_of_backend = votes.remove(&key.id()).unwrap_or_default();
            let effect =
                node_tracker.tracker.apply_votes(key.id(), votes_of_backend, &sharing, now);
            if effect.check_now {
                node_tracker.next = None;
            }
            self.transitions.extend(transition(node, backend, effect.transition));
        }
    }

    fn check(&mut self, node: usize, backend: usize) {
        let now = self.fabric.now;
        let good = !self.dead.contains(&backend) && !self.no_way.contains(&(node, backend));
        if !self.no_way.contains(&(node, backend)) {
            self.checks[backend] += 1;
        }
        let node_tracker = &mut self.trackers[node][backend];
        let effect = node_tracker.tracker.record_check(good, STEP / 10, &self.plan, now);
        if let Some(result) = effect.result {
            self.fabric.hosts[node].verdicts.record(&self.backends[backend], now, result);
        }
        let share = self.fabric.rng.random_range(0.9..=1.0);
        node_tracker.next = Some(now + self.plan.interval.mul_f64(share));
        self.transitions.extend(transition(node, backend, effect.transition));
    }

    /// Simulates a failed connection from `node` to `backend`.
    fn connect_fails(&mut self, node: usize, backend: usize) {
        let node_tracker = &mut self.trackers[node][backend];
        if node_tracker.tracker.connect_failed(&self.plan, self.fabric.now) {
            node_tracker.next = None;
        }
    }

    fn used(&self, node: usize, backend: usize) -> bool {
        matches!(
            self.trackers[node][backend].tracker.combined(),
            CombinedVerdict::Good | CombinedVerdict::Doubted
        )
    }

    fn checkers(&self, backend: usize) -> Vec<usize> {
        let checks = |node: &usize| !self.trackers[*node][backend].tracker.delegated();
        self.fabric.living().into_iter().filter(checks).collect()
    }

    /// Runs until `holds` is true, and returns the time taken.
    fn until(
        &mut self,
        what: &str,
        within: Duration,
        mut holds: impl FnMut(&CheckRun) -> bool,
    ) -> Duration {
        let from = self.fabric.now;
        while !holds(self) {
            assert!(self.fabric.now - from < within, "not within {within:?}: {what}");
            self.step();
        }
        self.fabric.now - from
    }

    /// Checks per backend and interval, averaged over two minutes.
    fn cost(&mut self) -> f64 {
        let before: u64 = self.checks.iter().sum();
        self.run(120 * SECOND);
        let checks = self.checks.iter().sum::<u64>() - before;
        checks as f64 / self.backends.len() as f64 / (120.0 / self.plan.interval.as_secs_f64())
    }

    /// Kills a backend. Returns the times until half of the nodes, and all of them, stop using it.
    fn death(&mut self, backend: usize) -> (Duration, Duration) {
        self.dead.insert(backend);
        let out = |run: &CheckRun| {
            let living = run.fabric.living();
            living.iter().filter(|node| !run.used(**node, backend)).count() * 2 > living.len()
        };
        let half = self.until("half of the nodes know", 30 * SECOND, out);
        let all = self.until("all know", 30 * SECOND, |run| {
            run.fabric.living().into_iter().all(|node| !run.used(node, backend))
        });
        self.dead.remove(&backend);
        self.until("it is back everywhere", 60 * SECOND, |run| {
            run.fabric.living().into_iter().all(|node| run.used(node, backend))
        });
        let pause = self.fabric.rng.random_range(10.0..14.0);
        self.run(SECOND.mul_f64(pause));
        (half, half + all)
    }
}

fn transition(
    node: usize,
    backend: usize,
    turned: Option<Transition>,
) -> Option<(usize, usize, Verdict)> {
    turned
        .filter(|transition| !transition.first)
        .map(|transition| (node, backend, transition.verdict))
}

fn median(mut took: Vec<Duration>) -> Duration {
    took.sort();
    took[took.len() / 2]
}

/// Checks per interval, and the median times until half and all of the nodes detect a dead backend.
fn figures(nodes: usize, all_below: usize, deaths: usize) -> (f64, Duration, Duration) {
    let mut run = CheckRun::new(61, LAN, nodes, 6, all_below);
    let cost = run.cost();
    let took: Vec<_> = (0..deaths).map(|death| run.death(death % 6)).collect();
    let halves = took.iter().map(|(half, _)| *half).collect();
    (cost, median(halves), median(took.into_iter().map(|(_, all)| all).collect()))
}

#[test]
#[ignore = "measures for a minute; run it by name, in release"]
fn what_sharing_saves() {
    println!(
        "| nodes | | checks of a backend per interval | half know of a death, median | all know, median |"
    );
    println!("| --- | --- | --- | --- | --- |");
    for nodes in [3, 10, 50] {
        for (word, all_below) in [("all check", 4096), ("shared", ALL_BELOW)] {
            let (cost, half, all) = figures(nodes, all_below, 40);
            println!("| {nodes} | {word} | {cost:.1} | {half:.1?} | {all:.1?} |");
        }
    }
}

#[test]
fn sharing_makes_the_cost_of_checks_independent_of_the_size_and_finds_deaths_as_soon() {
    let (dear, _, all_checking) = figures(10, 4096, 10);
    let (cheap, _, sharing) = figures(10, ALL_BELOW, 10);
    println!("10 nodes: {dear:.1} and {cheap:.1} checks, {all_checking:?} and {sharing:?}");
    assert!(dear > 10.0 && cheap < 1.15 * CHECKERS as f64);
    assert!(sharing < all_checking + SECOND);
    let cheap = CheckRun::new(62, LAN, 30, 6, ALL_BELOW).cost();
    println!("30 nodes: {cheap:.1} checks");
    assert!(cheap < 1.15 * CHECKERS as f64);
    let (few, _, _) = figures(4, ALL_BELOW, 1);
    assert!(few > 4.0, "a small cluster does not share: {few}");
}

#[test]
fn when_all_checkers_die_with_their_backend_it_is_found_and_no_live_one_is_dropped() {
    let mut run = CheckRun::new(63, LAN, 12, 4, ALL_BELOW);
    let checkers = run.checkers(0);
    assert_eq!(checkers.len(), CHECKERS);
    for node in checkers {
        run.fabric.kill(node);
    }
    run.dead.insert(0);
    // Detecting the dead nodes takes 2 to 4 s, and then three checks are needed.
    let took = run.until("all know", 15 * SECOND, |run| {
        run.fabric.living().into_iter().all(|node| !run.used(node, 0))
    });
    println!("the backend was out everywhere after {took:?}");
    run.run(60 * SECOND);
    let wrong: Vec<_> = run.transitions.iter().filter(|(_, backend, _)| *backend != 0).collect();
    assert!(wrong.is_empty(), "{wrong:?}");
    for backend in 0..4 {
        assert_eq!(run.checkers(backend).len(), CHECKERS);
    }
}

#[test]
fn nodes_that_come_and_go_under_loss_turn_no_verdict_and_leave_no_backend_unchecked() {
    let mut run = CheckRun::new(64, BAD, 10, 6, ALL_BELOW);
    for round in 0..12 {
        let node = run.fabric.rng.random_range(1..10);
        run.fabric.kill(node);
        for _ in 0..200 {
            run.step();
            for backend in 0..6 {
                // A backend never lacks more than the one checker whose death is not yet detected.
                assert!(run.checkers(backend).len() >= CHECKERS - 1, "round {round}");
            }
        }
        run.run(3 * SECOND);
        run.fabric.start(node);
        for node_tracker in &mut run.trackers[node] {
            *node_tracker = NodeTracker::default();
        }
        run.run(5 * SECOND);
    }
    assert_eq!(run.transitions, [], "all backends were well all the time");
    run.run(30 * SECOND);
    let checkers: Vec<usize> = (0..6).map(|backend| run.checkers(backend).len()).collect();
    assert_eq!(checkers, [CHECKERS; 6]);
}

#[test]
fn a_node_that_is_cut_off_checks_for_itself() {
    let mut run = CheckRun::new(65, LAN, 10, 6, ALL_BELOW);
    let others: Vec<usize> = (1..10).collect();
    run.fabric.split(&[0], &others);
    run.dead.insert(3);
    let took = run.until("it knows by itself", 25 * SECOND, |run| !run.used(0, 3));
    println!("a node that was cut off knew after {took:?}");
    run.run(10 * SECOND);
    assert!((0..6).all(|backend| run.checkers(backend).contains(&0)));
    run.fabric.heal();
    run.run(60 * SECOND);
    assert!(run.transitions.iter().all(|(_, backend, _)| *backend == 3), "{:?}", run.transitions);
    assert!((0..6).all(|backend| run.checkers(backend).len() == CHECKERS));
}

#[test]
fn a_node_without_a_way_to_its_backends_finds_out_although_it_checks_only_some() {
    let mut run = CheckRun::new(66, LAN, 10, 8, ALL_BELOW);
    let ill = (0..10).find(|node| (0..8).any(|backend| run.checkers(backend).contains(node)));
    let ill = ill.unwrap();
    run.no_way.extend((0..8).map(|backend| (ill, backend)));
    let took =
        run.until("it knows that it is ill", 60 * SECOND, |run| run.fabric.machine(ill).impaired());
    println!("it took itself for ill after {took:?}");
    assert!((0..8).all(|backend| !run.used(ill, backend)));
    for node in run.fabric.living().into_iter().filter(|node| *node != ill) {
        assert!(!run.fabric.machine(node).impaired());
        assert!((0..8).all(|backend| run.used(node, backend)));
    }
    run.no_way.clear();
    run.until("it is well again", 60 * SECOND, |run| {
        !run.fabric.machine(ill).impaired() && (0..8).all(|backend| run.used(ill, backend))
    });
    run.run(30 * SECOND);
    assert!((0..8).all(|backend| run.checkers(backend).len() == CHECKERS));
}

#[test]
fn one_bad_path_makes_no_node_ill() {
    let mut run = CheckRun::new(67, LAN, 10, 8, ALL_BELOW);
    let near = run.checkers(0)[0];
    let far = (0..10).find(|node| !run.checkers(0).contains(node)).unwrap();
    run.no_way.extend([(near, 0), (far, 0)]);
    run.connect_fails(far, 0);
    run.until("both have lost the backend", 20 * SECOND, |run| {
        !run.used(near, 0) && !run.used(far, 0)
    });
    for _ in 0..60 {
        run.run(SECOND);
        assert!(run.fabric.living().iter().all(|node| !run.fabric.machine(*node).impaired()));
        assert!(!run.used(near, 0), "its own eyes are final");
        assert!(!run.used(far, 0), "its own eyes are final");
    }
    let wrong = |transition: &&(usize, usize, Verdict)| {
        transition.1 != 0 || ![near, far].contains(&transition.0)
    };
    assert_eq!(run.transitions.iter().find(wrong), None);
}
