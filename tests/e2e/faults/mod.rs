//! One seeded fault test for the whole cluster. `docs/internals/fault-test.md` describes it.

mod check;
mod clients;
mod features;
mod history;
mod inject;
mod kernel_flows;
mod lifecycle;
mod machine;
mod observe;
mod operator;
mod origin;
mod rules;
mod runner;
mod schedule;
mod shortages;
mod step;
mod testbed;
mod timeline;
mod tokens;
mod zone_loss;

use std::thread;
use std::time::Duration;

use self::kernel_flows::Layout;
use self::schedule::Schedule;
use self::shortages::Shortage;
use crate::harness::disk::Disk;
use crate::harness::{Requirement, acquire_permit, report};
use crate::kernel::{self, applications::Applications};
use crate::namespace::isolated;

/// The default schedules of this seed contain every kind of fault and command.
const DEFAULT_SEED: u64 = 36;
const DEFAULT_SECONDS: u64 = 140;
const DEFAULT_SIZES: [usize; 3] = [2, 3, 5];
const REQUIREMENTS: [Requirement; 6] = [
    Requirement::Root,
    Requirement::Tool("ip", "iproute2"),
    Requirement::Tool("iptables", "iptables"),
    Requirement::Tool("pebble", "pebble"),
    Requirement::Tool("faketime", "faketime"),
    // Ten nodes need more than one CPU.
    Requirement::IdleHost,
];
const FEATURE_TOOLS: [Requirement; 2] =
    [Requirement::Tool("consul", "consul"), Requirement::Tool("curl", "curl")];

#[test]
#[ignore = "needs root, Pebble and faketime, and takes two minutes"]
fn cluster_keeps_its_invariants() {
    let has_all_features = setting("FAULT_ALL_FEATURES") == Some(1);
    let tools = if has_all_features { &FEATURE_TOOLS[..] } else { &[] };
    let Some(_permit) = acquire_permit(&[&REQUIREMENTS, tools].concat()) else { return };
    let seed = setting("FAULT_SEED").unwrap_or(DEFAULT_SEED);
    let duration = Duration::from_secs(setting("FAULT_SECONDS").unwrap_or(DEFAULT_SECONDS));
    let sizes = setting("FAULT_NODES").map_or(DEFAULT_SIZES.to_vec(), |size| vec![size as usize]);
    let first_round = setting("FAULT_FIRST_ROUND").unwrap_or(1) as usize;
    thread::scope(|scope| {
        for size in sizes {
            assert!((2..=9).contains(&size), "FAULT_NODES must be between 2 and 9");
            let schedule = Schedule::generate(seed, size, duration, has_all_features);
            let rounds = 1..=schedule.rounds.len();
            assert!(rounds.contains(&first_round), "the schedule has no round {first_round}");
            if setting("FAULT_LIST") == Some(1) {
                report(&timeline::render_schedule(&schedule));
            } else {
                scope.spawn(move || isolated(|| runner::run(&schedule, first_round)));
            }
        }
    });
}

#[test]
#[ignore = "release: needs root, Pebble, Consul and the previous release, and takes three minutes"]
fn every_feature_works_through_an_upgrade_and_the_return() {
    let requirements = [&REQUIREMENTS[..], &FEATURE_TOOLS, &[Requirement::EarlierReleases]];
    let Some(_permit) = acquire_permit(&requirements.concat()) else { return };
    isolated(|| runner::run(&Schedule::upgrade_and_return(), 1));
}

#[test]
#[ignore = "needs root, Pebble and faketime, and takes 90 s"]
fn replacing_a_zone_loses_no_usage() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    isolated(zone_loss::run);
}

#[test]
#[ignore = "release: needs root, nftables, PostgreSQL, Redis and OpenSSH, and takes a minute"]
fn kernel_flows_survive_every_failure() {
    run_kernel_flows(Layout::OneNetwork);
}

#[test]
#[ignore = "release: needs root, nftables, PostgreSQL, Redis and OpenSSH, and takes a minute"]
fn kernel_flows_survive_every_failure_on_two_networks() {
    run_kernel_flows(Layout::TwoNetworks);
}

fn run_kernel_flows(layout: Layout) {
    let requirements = [&kernel::REAL_TIME[..], &Applications::TOOLS];
    let Some(_permit) = acquire_permit(&requirements.concat()) else { return };
    kernel_flows::run(layout);
}

#[test]
#[ignore = "release: needs root and Pebble"]
fn cluster_serves_while_a_node_is_short_of_descriptors() {
    run_shortage(Shortage::Descriptors);
}

#[test]
#[ignore = "release: needs root, Pebble and a loop device"]
fn cluster_serves_while_a_node_has_a_full_disk() {
    run_shortage(Shortage::FullDisk);
}

#[test]
#[ignore = "release: needs root, Pebble and a loop device"]
fn cluster_serves_while_a_node_has_a_stalled_disk() {
    run_shortage(Shortage::StalledDisk);
}

fn run_shortage(shortage: Shortage) {
    let tools = [Requirement::Tool("prlimit", "util-linux")];
    let Some(_permit) = acquire_permit(&[&REQUIREMENTS[..], &Disk::STALLABLE, &tools].concat())
    else {
        return;
    };
    isolated(|| shortages::run(shortage));
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}
