//! An upgrade from the previous release and the return to it, as `docs/upgrades.md` describes them.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;

use super::cluster::Cluster;
use super::state::{ECHO_PORT, HTTP_PORT, State, TCP_PORT};
use super::{cli, cli_json, previous_release, wait_for_value};
use crate::acme::{ip, scenario};
use crate::harness::echo_connection::EchoConnection;
use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::{Requirement, binary, report};

#[test]
#[ignore = "release: needs root, Pebble and the previous release"]
fn upgrade_and_downgrade_keep_all_state_and_fail_no_request() {
    scenario(&[Requirement::EarlierReleases, Requirement::IdleHost], || {
        let previous = previous_release();
        let mut cluster = Cluster::start(&previous);
        let mut state = State::new();
        state.change(&cluster);

        let targets: Vec<_> = (0..cluster.nodes.len())
            .flat_map(|index| [HTTP_PORT, TCP_PORT].map(|port| SocketAddr::new(ip(index), port)))
            .map(|address| (Host::local(), address))
            .collect();
        let start = Instant::now();
        let load = Load::start(&targets, 2, Duration::from_millis(100));
        replace_binaries(&cluster, &mut state, &binary());
        cluster.wait_for_voters();
        state.change(&cluster);
        replace_binaries(&cluster, &mut state, &previous);
        let records = load.stop();
        records.assert_no_failures(start, targets.len());
        report(&format!("upgrade and downgrade: {} requests, none failed", records.len()));

        cluster.stop();
        cluster.start_from_disk(&previous, 0);
        state.check(&cluster);
        state.change(&cluster);

        // An upgrade hands state over in memory, and the new process rewrites the files. Only a cold
        // start shows that each version reads the other's files.
        cluster.stop();
        cluster.start_from_disk(&binary(), 1);
        state.check(&cluster);
        cluster.stop();
        cluster.start_from_disk(&previous, 2);
        state.check(&cluster);
        state.exhaust_quotas(&cluster);
    });
}

/// Runs `tidegate upgrade` on one node at a time, and checks the whole cluster after each.
fn replace_binaries(cluster: &Cluster, state: &mut State, program: &Path) {
    for (index, node) in cluster.nodes.iter().enumerate() {
        println!("{}: upgrade to {}", node.name, program.display());
        let mut held = EchoConnection::open(SocketAddr::new(ip(index), ECHO_PORT)).unwrap();
        node.install(program);
        // As in the manual, `check` gets both files, because ACME rules need the node's `state_dir`.
        let settings = fs::read_to_string(node.config_path()).unwrap();
        let rules = fs::read_to_string(&state.rules_file).unwrap();
        fs::write(node.path("complete.yaml"), settings + &rules).unwrap();
        cli(node, "check complete.yaml");
        cli(node, "upgrade");
        let running = fs::read_link(format!("/proc/{}/exe", cli_json(node, "status")["pid"]));
        assert_eq!(running.unwrap(), program.canonicalize().unwrap());
        held.check_alive().unwrap();
        drop(held);
        wait_for_value(node, &json!(null), || cli_json(node, "status")["old_processes"][0].clone());
        state.check(cluster);
    }
}
