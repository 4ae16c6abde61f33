//! A rolling replacement of all instances under load.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::time::{Duration, Instant};

use super::{LISTEN, TIMEOUT, shell, wait_for_backends};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::{Load, send_request};
use crate::harness::node::Node;
use crate::harness::{paced, report, run, wait_until};

/// The states that an orchestrator reports for an instance.
pub(super) enum Phase {
    Starting,
    Ready,
    Terminating,
    Gone,
}

/// Replaces two instances three times, and asserts that no request fails. `announce` reports the
/// phase of the instance at port 80 of 192.0.2.`octet` to the API.
pub(super) fn roll_out(dir: &Path, config: &str, announce: impl Fn(u8, Phase)) {
    run(&mut shell(dir, "ip address add 192.0.2.1/24 dev lo"), TIMEOUT);
    let start_instance = |octet: u8| {
        announce(octet, Phase::Starting);
        let address = ([192, 0, 2, octet], 80).into();
        let backend = Backend::start(Host::local(), address, &octet.to_string(), &["--http"]);
        announce(octet, Phase::Ready);
        backend
    };
    let mut instances = VecDeque::from([1, 2].map(start_instance));
    // Health checks and further connection attempts would hide an outdated list.
    let keys = "protocol: http, health_check: { type: none }, connect_attempts: 1";
    let node = Node::start(Host::local(), "n", &config.replace("protocol: http", keys));
    wait_for_backends(&node, &[(1, "up"), (2, "up")]);
    let (listen, started) = (LISTEN.parse().unwrap(), Instant::now());
    let load = Load::start(&[(Host::local(), listen)], 4, Duration::from_millis(10));
    for old in 1..=6 {
        instances.push_back(start_instance(old + 2));
        announce(old, Phase::Terminating);
        wait_for_backends(&node, &[(old, "drain"), (old + 1, "up"), (old + 2, "up")]);
        let mut responders = BTreeSet::new();
        wait_until("both remaining instances respond", TIMEOUT, || {
            responders.insert(send_request(listen, "/").unwrap());
            (responders.len() == 2).then_some(())
        });
        // The oldest instance has the lowest address, so it is listed first.
        let is_idle = || (node.api_view("backends")["backends"][0]["active"] == 0).then_some(());
        wait_until("the old instance is idle", TIMEOUT, paced(is_idle));
        instances.pop_front().unwrap().kill();
        announce(old, Phase::Gone);
    }
    wait_for_backends(&node, &[(7, "up"), (8, "up")]);
    let records = load.stop();
    records.assert_no_failures(started, 1);
    report(&format!("rollout: none of {} requests failed", records.len()));
}
