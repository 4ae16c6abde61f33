//! Mixed-version clusters, as during an upgrade: the current code and a simulated future version.
//! All state must propagate in both directions.

use std::time::Duration;

use tidegate_base::common::BackendKey;
use tidegate_base::health::Verdict;
use tidegate_cluster::overrides::{BackendRef, OverrideKey, OverrideValue};
use tidegate_cluster::wire::Kind;

use crate::fabric::{Fabric, LAN, LOSSY};
use crate::limits::counters::usage_at_owner;
use crate::limits::{accuracy, bandwidth, permits};
use crate::malformed::dropped;
use crate::overrides::{BAN, client, is_active_everywhere, is_active_on, issue, overrides_in_sync};
use crate::size::cases;
use crate::support::{check_result, test_keyring};
use crate::tickets;
use crate::versions::{ALL_VERSIONS, NodeVersion, with_mixed_versions};

const SECOND: Duration = Duration::from_secs(1);

/// An encrypted and a plaintext cluster, each with five nodes of mixed versions.
fn mixed_clusters(seed: u64) -> Vec<Fabric> {
    let keys = [Some(test_keyring(&[1])), None];
    let cluster = |keys| {
        let mut fabric = Fabric::new(seed, LOSSY);
        fabric.versions = ALL_VERSIONS;
        fabric.keys = keys;
        fabric.with_nodes(5)
    };
    keys.map(cluster).into()
}

/// Asserts that no datagram was dropped because of its content.
fn assert_no_decode_errors(fabric: &Fabric) {
    for host in fabric.running_hosts() {
        let metrics = fabric.machine(host).metrics();
        for reason in ["undecodable", "unknown_type"] {
            assert_eq!(dropped(&metrics, reason), 0, "host {host}: {reason}");
        }
        assert!(metrics.push_pulls.outgoing_completed > 0, "host {host} calls nobody");
    }
    assert!(fabric.false_failures.is_empty(), "{:?}", fabric.false_failures);
}

#[test]
fn members_limits_votes_and_overrides_reach_every_version() {
    for mut fabric in mixed_clusters(190) {
        let backend = BackendKey { rule: "web".into(), address: ([10, 9, 9, 9], 80).into() };
        let backend_ref =
            BackendRef { rule: "web".into(), backend: "10.9.9.9:80".parse().unwrap() };
        let drain = OverrideKey::Drain(backend_ref);
        for host in 0..5 {
            let verdicts = fabric.hosts[host].verdicts.clone();
            verdicts.record(&backend, fabric.now, check_result(Verdict::Down, fabric.now));
            (1..=20).for_each(|key| fabric.hosts[host].fake_limiter.spend(key, 10));
            issue(&mut fabric, host, &client(host as u32), BAN, None);
        }
        issue(
            &mut fabric,
            0,
            &drain,
            OverrideValue::Drain { fingerprint: 1, close_connections: false },
            None,
        );
        fabric.run_until("all overrides are everywhere", 2 * SECOND, |fabric| {
            overrides_in_sync(fabric)
                && is_active_everywhere(fabric, &drain)
                && is_active_everywhere(fabric, &client(4))
        });
        fabric.run(5 * SECOND);
        assert!((1..=20).all(|key| usage_at_owner(&fabric, key) == Some(50)));
        for host in 0..5 {
            assert_eq!(fabric.machine(host).votes()[&backend.id()].len(), 4, "votes at {host}");
            assert!(fabric.machine(host).has_peer_responded(), "host {host} is not ready");
        }
        assert_no_decode_errors(&fabric);
    }
}

/// A drain with `cut` also closes open connections. It is sent as two rows, and each node must end
/// up with the closing one.
#[test]
fn drain_with_cut_reaches_every_version() {
    for mut fabric in mixed_clusters(194) {
        let backend_ref =
            BackendRef { rule: "web".into(), backend: "10.9.9.9:80".parse().unwrap() };
        let drain = OverrideKey::Drain(backend_ref);
        let drain_with_cut = OverrideValue::Drain { fingerprint: 1, close_connections: true };
        issue(&mut fabric, 0, &drain, drain_with_cut, None);
        fabric.run_until("all nodes drain and cut", 2 * SECOND, |fabric| {
            let has_cut = |host: usize| {
                let active = fabric.hosts[host].overrides.active(fabric.now, &drain);
                active.is_some_and(|entry| entry.value == drain_with_cut)
            };
            overrides_in_sync(fabric)
                && is_active_everywhere(fabric, &drain)
                && fabric.running_hosts().into_iter().all(has_cut)
        });
        fabric.run(5 * SECOND);
        assert_no_decode_errors(&fabric);
    }
}

/// Gossip of overrides is dropped, so new nodes can learn the bans only from the TCP state sync.
#[test]
fn new_node_of_any_version_syncs_by_push_pull() {
    for mut fabric in mixed_clusters(191) {
        issue(&mut fabric, 0, &client(1), BAN, None);
        issue(&mut fabric, 1, &client(2), BAN, None);
        fabric.run_until("all know", 2 * SECOND, overrides_in_sync);
        fabric.dropped_kinds = vec![Kind::Overrides, Kind::View, Kind::Health];
        for _ in 0..3 {
            let newcomer = fabric.add_host();
            fabric.start(newcomer);
            fabric.run_until("the new node has the bans", 5 * SECOND, |fabric| {
                is_active_on(fabric, newcomer, &client(1))
                    && is_active_on(fabric, newcomer, &client(2))
            });
        }
        fabric.run_until("the views converge", 5 * SECOND, Fabric::has_converged);
        assert_no_decode_errors(&fabric);
    }
}

#[test]
fn rolling_upgrade_preserves_overrides() {
    for mut fabric in cases(mixed_clusters(192)) {
        fabric.hosts.iter_mut().for_each(|host| host.version = NodeVersion::Current);
        issue(&mut fabric, 0, &client(1), BAN, None);
        for host in 0..5 {
            fabric.run(SECOND);
            fabric.kill(host);
            fabric.run(SECOND);
            fabric.hosts[host].version = NodeVersion::Future;
            fabric.start(host);
            fabric.run_until("the node rejoins and has the ban", 5 * SECOND, |fabric| {
                fabric.has_converged() && is_active_on(fabric, host, &client(1))
            });
        }
        fabric.run(SECOND);
        assert_no_decode_errors(&fabric);
    }
}

/// Nodes must not mistake differences in record encoding for differences in state.
#[test]
#[ignore = "slow without optimization"]
fn mixed_versions_in_sync_cause_no_extra_gossip() {
    let datagrams_per_minute = |versions: &'static [NodeVersion]| {
        let mut fabric = Fabric::new(193, LAN);
        fabric.versions = versions;
        let mut fabric = fabric.with_nodes(4);
        issue(&mut fabric, 0, &client(1), BAN, None);
        fabric.run(20 * SECOND);
        let datagrams = |fabric: &Fabric| -> u64 {
            let sent_by = |host: usize| {
                let traffic = fabric.machine(host).traffic();
                [Kind::Overrides, Kind::View, Kind::Meta].map(|kind| traffic.sent_by_kind(kind).0)
            };
            (0..4).flat_map(sent_by).sum()
        };
        let before = datagrams(&fabric);
        fabric.run(60 * SECOND);
        datagrams(&fabric) - before
    };
    let (single_version, mixed_versions) =
        (datagrams_per_minute(&[NodeVersion::Current]), datagrams_per_minute(ALL_VERSIONS));
    println!("datagrams in a minute: {single_version} of one version, {mixed_versions} of two");
    assert!(mixed_versions <= single_version + single_version / 5);
}

/// Runs single-version tests on mixed clusters. `SIM_VERSIONS=1` does this for the whole suite.
#[test]
#[ignore = "slow without optimization"]
fn limits_permits_bandwidth_and_tickets_are_shared_by_all_versions() {
    let tests = [
        accuracy::fixed_window_is_shared_by_all_nodes,
        accuracy::limit_stays_accurate_when_owner_leaves,
        permits::joining_owner_takes_over_without_rejections,
        permits::owner_failover_is_fast_and_keeps_connections,
        bandwidth::low_demand_is_met_and_other_nodes_share_the_rest,
        bandwidth::nodes_keep_their_shares_when_peer_or_owner_fails,
        tickets::key_survives_failure_of_its_generator,
    ];
    tests.into_iter().for_each(|test: fn()| with_mixed_versions(test));
}
