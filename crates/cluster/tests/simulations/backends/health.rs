//! Backend health verdicts in virtual time.

use std::time::Duration;

use tidegate_base::common::{BackendKey, RuleName};
use tidegate_base::health::Verdict::{self, Down, Up};

use crate::fabric::{Fabric, LAN, LOSSY};
use crate::support::check_result;

const SECOND: Duration = Duration::from_secs(1);

fn backend(port: u16) -> BackendKey {
    BackendKey { rule: RuleName::from("web"), address: ([10, 9, 9, 9], port).into() }
}

/// Records a health check result on `host` for the test backend on `port`.
fn set_verdict(fabric: &Fabric, host: usize, port: u16, verdict: Verdict) {
    let verdicts = &fabric.hosts[host].verdicts;
    verdicts.record(&backend(port), fabric.now, check_result(verdict, fabric.now));
}

/// The health verdicts for `backend` that `node` has received, as (peer name, verdict) by name.
fn votes(fabric: &Fabric, node: usize, backend: &BackendKey) -> Vec<(String, Verdict)> {
    let votes = fabric.machine(node).votes();
    let votes = votes.get(&backend.id()).cloned().unwrap_or_default();
    let mut votes: Vec<_> =
        votes.into_iter().map(|vote| (vote.observer.to_string(), vote.report.verdict)).collect();
    votes.sort_by(|a, b| a.0.cmp(&b.0));
    votes
}

/// Converts expected (peer name, verdict) pairs to the type that `votes` returns.
fn to_votes(votes: &[(&str, Verdict)]) -> Vec<(String, Verdict)> {
    votes.iter().map(|(name, verdict)| ((*name).to_owned(), *verdict)).collect()
}

#[test]
fn verdict_propagates_quickly_and_expires_with_its_observer() {
    let mut fabric = Fabric::cluster(31, LAN, 3);
    set_verdict(&fabric, 0, 80, Up);
    set_verdict(&fabric, 1, 80, Up);
    fabric.run(SECOND / 2);
    assert_eq!(votes(&fabric, 2, &backend(80)), to_votes(&[("n0", Up), ("n1", Up)]));
    set_verdict(&fabric, 0, 80, Down);
    fabric.run(SECOND / 4);
    assert_eq!(votes(&fabric, 2, &backend(80)), to_votes(&[("n0", Down), ("n1", Up)]));
    // Heartbeats keep unchanged verdicts alive.
    fabric.run(60 * SECOND);
    assert_eq!(votes(&fabric, 2, &backend(80)), to_votes(&[("n0", Down), ("n1", Up)]));
    fabric.hosts[1].verdicts.forget(&backend(80));
    fabric.run(SECOND / 4);
    assert_eq!(votes(&fabric, 2, &backend(80)), to_votes(&[("n0", Down)]));
    fabric.kill(0);
    fabric.run(5 * SECOND);
    assert_eq!(votes(&fabric, 2, &backend(80)), []);
}

#[test]
#[ignore = "slow without optimization"]
fn hundreds_of_verdicts_propagate_despite_loss() {
    let mut fabric = Fabric::cluster(32, LOSSY, 3);
    for port in 1..=500 {
        set_verdict(&fabric, 0, port, if port % 7 == 0 { Down } else { Up });
    }
    fabric.run(5 * SECOND);
    for port in 1..=500 {
        let verdict = if port % 7 == 0 { Down } else { Up };
        assert_eq!(votes(&fabric, 2, &backend(port)), to_votes(&[("n0", verdict)]), "{port}");
    }
    // A node that joins later receives the verdict too.
    let new_node = fabric.add_host();
    fabric.start(new_node);
    fabric.run(10 * SECOND);
    assert_eq!(votes(&fabric, new_node, &backend(7)), to_votes(&[("n0", Down)]));
}

/// A node that alone sees most backends as down assumes that its own network is at fault. It marks
/// itself impaired, and peers ignore its verdicts until they see the same failures.
#[test]
fn only_node_seeing_backends_down_is_impaired_and_stops_voting() {
    let mut fabric = Fabric::cluster(33, LAN, 4);
    for port in [80, 81, 82] {
        for host in 0..4 {
            set_verdict(&fabric, host, port, Up);
        }
    }
    fabric.run(SECOND);
    for port in [80, 81] {
        set_verdict(&fabric, 0, port, Down);
    }
    fabric.run(SECOND);
    // The node may simply be the first to notice a real failure.
    assert!(!fabric.machine(0).is_impaired());
    assert_eq!(votes(&fabric, 1, &backend(80))[0], ("n0".to_owned(), Down));
    fabric.run(3 * SECOND);
    assert!(fabric.machine(0).is_impaired());
    assert!((1..4).all(|other| !fabric.machine(other).is_impaired()));
    assert!(votes(&fabric, 1, &backend(80)).iter().all(|(_, verdict)| *verdict == Up));
    for host in 1..4 {
        for port in [80, 81] {
            set_verdict(&fabric, host, port, Down);
        }
    }
    fabric.run(2 * SECOND);
    assert!(!fabric.machine(0).is_impaired());
    let received = votes(&fabric, 1, &backend(80));
    assert_eq!(received, to_votes(&[("n0", Down), ("n2", Down), ("n3", Down)]));
}

/// A node is impaired only if its health checks disagree with its peers. Here, all nodes agree.
#[test]
fn backend_failure_seen_by_all_impairs_no_node() {
    let mut fabric = Fabric::cluster(34, LAN, 4);
    for verdict in [Up, Down] {
        for host in 0..4 {
            set_verdict(&fabric, host, 80, verdict);
        }
        fabric.run(SECOND);
    }
    for _ in 0..100 {
        fabric.run(SECOND / 10);
        assert!((0..4).all(|host| !fabric.machine(host).is_impaired()));
    }
    let received = votes(&fabric, 1, &backend(80));
    assert_eq!(received, to_votes(&[("n0", Down), ("n2", Down), ("n3", Down)]));
}

/// Three nodes that agree on these verdicts for the backends on port 80 and the following ports.
fn cluster_with_verdicts(verdicts: &[Verdict]) -> Fabric {
    let mut fabric = Fabric::cluster(35, LAN, 3);
    for (port, verdict) in (80..).zip(verdicts) {
        (0..3).for_each(|host| set_verdict(&fabric, host, port, *verdict));
    }
    fabric.run(4 * SECOND);
    fabric
}

#[test]
fn backends_that_are_down_everywhere_do_not_affect_the_diagnosis() {
    for (verdicts, is_impaired) in
        [([Up, Down, Down, Down, Down], true), ([Up, Up, Up, Down, Down], false)]
    {
        let mut fabric = cluster_with_verdicts(&verdicts);
        set_verdict(&fabric, 0, 80, Down);
        fabric.run(4 * SECOND);
        assert_eq!(fabric.machine(0).is_impaired(), is_impaired, "{verdicts:?}");
        fabric.kill(1);
        fabric.kill(2);
        fabric.run(10 * SECOND);
        assert!(!fabric.machine(0).is_impaired(), "the last node must stay ready");
    }
}

#[test]
fn node_has_time_to_notice_a_promoted_replica() {
    let mut fabric = cluster_with_verdicts(&[Down, Down, Down]);
    (1..3).for_each(|host| set_verdict(&fabric, host, 81, Up));
    fabric.run(2 * SECOND);
    assert!(!fabric.machine(0).is_impaired());
    fabric.run(2 * SECOND);
    assert!(fabric.machine(0).is_impaired());
}
