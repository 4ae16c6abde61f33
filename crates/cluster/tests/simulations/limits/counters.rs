//! Counters in virtual time. After a quiet second, a key's owner has counted the usage of all nodes
//! exactly once, despite link and process failures.

use std::time::Duration;

use rand::RngExt;
use tidegate_base::common::KeyHash;
use tidegate_limits::limiter::meter::Meter;

use crate::fabric::{Fabric, LAN, LOSSY, Links};
use crate::size::cases;
use crate::support::{ALGORITHM, BURST, LIMIT};

const SECOND: Duration = Duration::from_secs(1);
const KEYS: u64 = 20;

/// Consumes tokens for random keys on every host for `seconds`. Returns the tokens consumed,
/// indexed by host and then by key.
fn spend_randomly(fabric: &mut Fabric, seconds: u32) -> Vec<Vec<u64>> {
    let mut spent = vec![vec![0; KEYS as usize + 1]; fabric.hosts.len()];
    for _ in 0..seconds * 100 {
        for host in fabric.running_hosts() {
            let (key, tokens) = (fabric.rng.random_range(1..=KEYS), fabric.rng.random_range(1..5));
            fabric.hosts[host].fake_limiter.spend(key, tokens);
            spent[host][key as usize] += tokens;
        }
        fabric.run(SECOND / 100);
    }
    spent
}

/// Asserts that every key's owner has the total usage of all nodes.
fn assert_owner_totals(fabric: &Fabric, spent: &[Vec<u64>]) {
    for key in 1..=KEYS {
        let expected: u64 = spent.iter().map(|spent| spent[key as usize]).sum();
        assert_eq!(usage_at_owner(fabric, key), Some(expected), "key {key}");
    }
}

/// The cluster-wide tokens consumed for `key`, according to the node that owns the key. Returns
/// `None` if that node has no record of the key.
pub(crate) fn usage_at_owner(fabric: &Fabric, key: u64) -> Option<u64> {
    let owners = fabric.machine(0).limit_sync().tables().owners();
    let owner = owners.for_key(LIMIT, KeyHash(key)).expect("there are members").primary;
    let is_owner = |host: &usize| fabric.machine(*host).identity().actor == owner;
    let owner = fabric.running_hosts().into_iter().find(is_owner).expect("the owner is running");
    let meter = Meter::new(ALGORITHM, 0);
    let limit_sync = fabric.machine(owner).limit_sync();
    let level = limit_sync.tables().level(fabric.now, LIMIT, KeyHash(key), &meter)?;
    Some((BURST as f64 - level).round() as u64)
}

#[test]
fn owner_totals_are_exact_after_idle_second() {
    for (nodes, links) in cases([(3, LAN), (10, LAN), (3, Links { duplication: 0.2, ..LAN })]) {
        let mut fabric = Fabric::cluster(21, links, nodes);
        let spent = spend_randomly(&mut fabric, 5);
        fabric.run(SECOND);
        assert_owner_totals(&fabric, &spent);
    }
}

#[test]
#[ignore = "slow without optimization"]
fn owner_totals_are_exact_despite_loss() {
    let mut fabric = Fabric::cluster(22, LOSSY, 5);
    let spent = spend_randomly(&mut fabric, 20);
    fabric.run(SECOND);
    assert_owner_totals(&fabric, &spent);
}

/// A restart moves keys to other owners. A new owner may miss 0.5% of the burst, or count one
/// node's usage twice, but no more.
#[test]
fn counting_error_after_restart_is_bounded() {
    let mut fabric = Fabric::cluster(23, LAN, 3);
    let mut spent = spend_randomly(&mut fabric, 3);
    fabric.run(SECOND);
    fabric.kill(2);
    fabric.run_until("the failure is detected", 10 * SECOND, Fabric::has_converged);
    fabric.start(2);
    fabric.run_until("the node rejoins", 2 * SECOND, Fabric::has_converged);
    for (before, after) in spent.iter_mut().zip(spend_randomly(&mut fabric, 3)) {
        before.iter_mut().zip(after).for_each(|(before, after)| *before += after);
    }
    fabric.run(SECOND);
    for key in 1..=KEYS {
        // A new owner adopts the level from the reporters, to within 0.5% of the burst.
        let expected: u64 = spent.iter().map(|spent| spent[key as usize]).sum();
        // A node that reports after the adoption is new to the owner, which counts its recent
        // usage. Nothing refills here, so that is all of its usage.
        let max_double_counted = spent.iter().map(|spent| spent[key as usize]).max().unwrap_or(0);
        let counted = usage_at_owner(&fabric, key).expect("a level");
        let bounds = expected.saturating_sub(BURST / 200)..=expected + max_double_counted;
        assert!(bounds.contains(&counted), "{counted} {expected}");
    }
}

/// Usage reports for 5,000 keys exceed a gossip cap of 40 kB/s. The reports are delayed but none
/// is lost, and failure detection is unaffected.
#[test]
#[ignore = "slow without optimization"]
fn traffic_cap_throttles_only_counters() {
    let mut fabric = Fabric::new(24, LAN);
    for _ in 0..5 {
        fabric.add_host();
    }
    fabric.traffic_cap = 40_000;
    for host in 0..5 {
        fabric.start(host);
    }
    fabric.run_until("the views converge", 5 * SECOND, Fabric::has_converged);
    let bytes_sent = |fabric: &Fabric| fabric.machine(0).traffic().bytes_sent();
    let before = bytes_sent(&fabric);
    let mut key = 0;
    for _ in 0..1000 {
        for _ in 0..50 {
            key += 1;
            fabric.hosts[0].fake_limiter.spend(key % 5000 + 1, 1);
        }
        fabric.run(SECOND / 100);
    }
    let rate = (bytes_sent(&fabric) - before) / 10;
    assert!(rate <= 44_000, "{rate} B/s");
    assert!(fabric.machine(0).metrics().throttled > 0);
    assert!(fabric.false_failures.is_empty() && fabric.has_converged());
    fabric.run(120 * SECOND);
    let counted: u64 = (1..=5000).filter_map(|key| usage_at_owner(&fabric, key)).sum();
    assert_eq!(counted, 50_000);
}
