//! Mixed-version clusters, as during an upgrade: commit c80ac89, the current code, and a simulated
//! future version. All state must propagate in both directions.

use std::time::Duration;

use tidegate::base::BackendKey;
use tidegate::cluster::overrides::{BackendRef, OverrideKey, OverrideValue};
use tidegate::cluster::wire::Kind;
use tidegate::health::Verdict;

use crate::counters::known;
use crate::fabric::{BAD, Fabric, LAN};
use crate::malformed::dropped;
use crate::overrides::{BAN, client, everywhere, holds, issue, one_mind};
use crate::support::{check_result, ring};
use crate::versions::{NodeVersion, SEVERAL, of_several_versions};
use crate::{bandwidth, bars, permits, tickets};

const SECOND: Duration = Duration::from_secs(1);

/// An encrypted and a plaintext cluster, each with five nodes of mixed versions.
fn clusters(seed: u64) -> Vec<Fabric> {
    let keys = [Some(ring(&[1])), None];
    let cluster = |keys| {
        let mut fabric = Fabric::new(seed, BAD);
        fabric.versions = SEVERAL;
        fabric.keys = keys;
        fabric.grown(5)
    };
    keys.map(cluster).into()
}

/// Asserts that no datagram was dropped because of its content.
fn understood(fabric: &Fabric) {
    for host in fabric.living() {
        let figures = fabric.machine(host).metrics();
        for reason in ["undecodable", "unknown_type"] {
            assert_eq!(dropped(&figures, reason), 0, "host {host}: {reason}");
        }
        assert!(figures.push_pulls.called > 0, "host {host} calls nobody");
    }
    assert!(fabric.false_downs.is_empty(), "{:?}", fabric.false_downs);
}

#[test]
fn members_limits_votes_and_overrides_reach_every_version() {
    for mut fabric in clusters(190) {
        let backend = BackendKey { rule: "web".into(), address: ([10, 9, 9, 9], 80).into() };
        let place = BackendRef { rule: "web".into(), backend: "10.9.9.9:80".parse().unwrap() };
        let drain = OverrideKey::Drain(place);
        for host in 0..5 {
            let verdicts = fabric.hosts[host].verdicts.clone();
            verdicts.record(&backend, fabric.now, check_result(Verdict::Down, fabric.now));
            (1..=20).for_each(|key| fabric.hosts[host].fake_limiter.spend(key, 10));
            issue(&mut fabric, host, &client(host as u32), BAN, None);
        }
        issue(&mut fabric, 0, &drain, OverrideValue::Drain { fingerprint: 1, cut: false }, None);
        fabric.until("all overrides are everywhere", 2 * SECOND, |fabric| {
            one_mind(fabric) && everywhere(fabric, &drain) && everywhere(fabric, &client(4))
        });
        fabric.run(5 * SECOND);
        assert!((1..=20).all(|key| known(&fabric, key) == Some(50)));
        for host in 0..5 {
            assert_eq!(fabric.machine(host).votes()[&backend.id()].len(), 4, "votes at {host}");
            assert!(fabric.machine(host).answered(), "host {host} is not ready");
        }
        understood(&fabric);
    }
}

#[test]
fn a_drain_that_cuts_does_so_on_all_nodes_that_can_and_drains_on_the_others() {
    for mut fabric in clusters(194) {
        let place = BackendRef { rule: "web".into(), backend: "10.9.9.9:80".parse().unwrap() };
        let drain = OverrideKey::Drain(place);
        let today = |fabric: &Fabric| -> Vec<usize> {
            let released = |host: &usize| fabric.hosts[*host].version == NodeVersion::Released;
            fabric.living().into_iter().filter(|host| !released(host)).collect()
        };
        let cutting = OverrideValue::Drain { fingerprint: 1, cut: true };
        let issuer = today(&fabric)[0];
        issue(&mut fabric, issuer, &drain, cutting, None);
        fabric.until("all drain, and those that can cut", 2 * SECOND, |fabric| {
            let cuts = |host: usize| {
                let active = fabric.hosts[host].overrides.active(fabric.now, &drain);
                active.is_some_and(|entry| entry.value == cutting)
            };
            one_mind(fabric) && everywhere(fabric, &drain) && today(fabric).into_iter().all(cuts)
        });
        fabric.run(5 * SECOND);
        understood(&fabric);
    }
}

#[test]
fn a_node_of_any_version_learns_everything_by_push_pull() {
    for mut fabric in clusters(191) {
        issue(&mut fabric, 0, &client(1), BAN, None);
        issue(&mut fabric, 1, &client(2), BAN, None);
        fabric.until("all know", 2 * SECOND, one_mind);
        fabric.mute = vec![Kind::Overrides, Kind::View, Kind::Health];
        for _ in 0..3 {
            let newcomer = fabric.host();
            fabric.start(newcomer);
            fabric.until("the newcomer knows", 5 * SECOND, |fabric| {
                holds(fabric, newcomer, &client(1)) && holds(fabric, newcomer, &client(2))
            });
        }
        fabric.until("one view", 5 * SECOND, Fabric::one_view);
        understood(&fabric);
    }
}

#[test]
fn an_upgrade_node_by_node_loses_nothing() {
    for mut fabric in clusters(192) {
        fabric.hosts.iter_mut().for_each(|host| host.version = NodeVersion::Released);
        issue(&mut fabric, 0, &client(1), BAN, None);
        for host in 0..5 {
            fabric.run(SECOND);
            fabric.kill(host);
            fabric.run(SECOND);
            fabric.hosts[host].version = NodeVersion::Tomorrow;
            fabric.start(host);
            fabric.until("it is back, and knows", 5 * SECOND, |fabric| {
                fabric.one_view() && holds(fabric, host, &client(1))
            });
        }
        fabric.run(SECOND);
        understood(&fabric);
    }
}

/// Nodes must not mistake differences in record encoding for differences in state.
#[test]
fn versions_of_one_mind_are_as_quiet_as_one_version() {
    let sent = |versions: &'static [NodeVersion]| {
        let mut fabric = Fabric::new(193, LAN);
        fabric.versions = versions;
        let mut fabric = fabric.grown(4);
        issue(&mut fabric, 0, &client(1), BAN, None);
        fabric.run(20 * SECOND);
        let datagrams = |fabric: &Fabric| -> u64 {
            let of = |host: usize| {
                let traffic = fabric.machine(host).traffic();
                [Kind::Overrides, Kind::View, Kind::Meta].map(|kind| traffic.sent_of(kind).0)
            };
            (0..4).flat_map(of).sum()
        };
        let before = datagrams(&fabric);
        fabric.run(60 * SECOND);
        datagrams(&fabric) - before
    };
    let (one, several) = (sent(&[NodeVersion::Today]), sent(SEVERAL));
    println!("datagrams in a minute: {one} of one version, {several} of three");
    assert!(several <= one + one / 5);
}

/// Runs single-version tests on mixed clusters. `SIM_VERSIONS=1` does this for the whole suite.
#[test]
fn limits_permits_bandwidth_and_tickets_are_shared_by_all_versions() {
    let tests = [
        bars::a_fixed_window_is_one_window_over_the_cluster,
        bars::an_owner_that_leaves_neither_opens_nor_closes_the_limit,
        permits::a_joining_owner_takes_over_permit_records_without_a_gap,
        permits::an_owner_that_dies_is_followed_within_a_second_and_nobody_is_cut,
        bandwidth::a_node_that_transfers_little_gets_it_and_the_others_share_the_rest,
        bandwidth::a_dead_nodes_part_returns_and_a_silent_owner_leaves_nobody_less_than_its_even_share,
        tickets::a_secret_outlives_the_node_that_made_it,
    ];
    tests.into_iter().for_each(|test: fn()| of_several_versions(test));
}
