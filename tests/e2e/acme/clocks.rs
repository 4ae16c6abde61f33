//! Nodes whose clocks are wrong, or were wrong once.

use std::fs;
use std::process::Command;

use super::ca::{Ca, CaOptions};
use super::front::{Action, CERTIFICATE, Extensions, FINALIZE, NEW_ORDER, RENEWAL_INFO};
use super::scenario;
use super::site::{REDIRECT, Site, TIMEOUT, rules, wait_for};
use crate::harness::{Requirement, run};

const FAKETIME: [Requirement; 1] = [Requirement::Tool("faketime", "faketime")];

/// Sets the offset of the first node's clock, and returns the file that holds it.
fn set_clock(site: &Site, offset: &str) -> String {
    let new = site.write("clock.new", offset);
    let file = new.trim_end_matches(".new");
    fs::rename(&new, file).unwrap();
    file.to_owned()
}

/// Starts the nodes, the first with a clock at `offset`, and then adds `names`.
fn start(site: &mut Site, ca: &Ca, names: &[&str], offset: &str) {
    site.start(&format!("rules:\n{REDIRECT}"));
    // The wrapper itself would stay between the test and the node.
    let library =
        run(Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]), TIMEOUT);
    // `TIDEGATE_BIN` may be a static binary, which cannot load the library.
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.env("LD_PRELOAD", library.trim()).env("FAKETIME_TIMESTAMP_FILE", set_clock(site, "+0"));
    command.env("FAKETIME_NO_CACHE", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    site.nodes[0].relaunch_with(command);
    site.wait_for_cluster();
    set_clock(site, offset);
    site.reload(&rules(&ca.section(names, ""), REDIRECT));
}

#[test]
#[ignore = "needs root, Pebble and faketime"]
fn fast_clock_causes_no_second_certificate() {
    scenario(&FAKETIME, || {
        let mut site = Site::new(1);
        let ca = Ca::start(&CaOptions { extensions: Extensions::Mocked, ..CaOptions::default() });
        start(&mut site, &ca, &["a.test"], "+30d");
        site.wait_for_certificate(&ca, "a.test");
        wait_for("the node checks instead of ordering", || ca.front().calls(RENEWAL_INFO).pop());
        assert_eq!(ca.counts(), [1, 1, 1]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root, Pebble and faketime"]
fn failure_under_a_fast_clock_is_retried_after_the_correction() {
    scenario(&FAKETIME, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        ca.front().set_rule(|call| match call.is(NEW_ORDER) {
            true => Action::problem(503, "serverInternal", "Maintenance", None),
            false => Action::Forward,
        });
        start(&mut site, &ca, &["a.test"], "+365d");
        site.wait_for_error(0, "a.test", "Maintenance");
        set_clock(&site, "+0");
        ca.front().forward_all();
        site.wait_for_certificate(&ca, "a.test");
    });
}

#[test]
#[ignore = "release: needs root, Pebble and faketime, and waits for a renewal"]
fn node_with_a_slow_clock_renews_by_the_clock_of_the_ca() {
    scenario(&FAKETIME, || {
        let mut site = Site::new(1);
        let ca = Ca::start(&CaOptions { lifetime: 9, ..CaOptions::default() });
        start(&mut site, &ca, &["a.test"], "-1d");
        wait_for("the renewal", || ca.front().accepted(FINALIZE).get(1).cloned());
    });
}

#[test]
#[ignore = "release: expensive variant; needs root, Pebble and faketime"]
fn postponed_order_is_collected_a_day_later() {
    scenario(&FAKETIME, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        ca.front().set_rule(|call| match call.is(CERTIFICATE) {
            true => Action::problem(503, "serverInternal", "postponed", Some(86_400)),
            false => Action::Forward,
        });
        start(&mut site, &ca, &["a.test"], "+0");
        site.wait_for_error(0, "a.test", "postponed");
        ca.front().forward_all();
        set_clock(&site, "+25h");
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [1, 1, 1]);
    });
}
