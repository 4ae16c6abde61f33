//! Automatic certificates, with real nodes against Pebble, Caddy, Knot and BIND.
//!
//! Each test has its own network namespaces without a route to the outside, so it cannot reach a
//! public CA. `PEBBLE_BIN` selects another Pebble binary. The test of Pebble's own renewal
//! information and profiles always uses `pebble-recent`.

mod bind;
mod ca;
mod caddy;
mod certbot;
mod challenges;
mod client;
mod clocks;
mod cluster;
mod dns;
mod failures;
mod from_routes;
mod front;
mod hooks;
mod init;
mod lifecycle;
mod measurements;
mod on_demand;
mod production;
mod renewal;
mod selection;
mod site;
mod site_files;

pub(crate) use self::ca::{Ca, CaOptions};
pub(crate) use self::client::{Connection, send_client_hello, trusting};
pub(crate) use self::site::{GATEWAY, Site, TIMEOUT, https, ip, served};
use crate::harness::{Requirement, acquire_permit};
use crate::namespace::isolated;

const REQUIREMENTS: [Requirement; 4] = [
    Requirement::Root,
    Requirement::Tool("ip", "iproute2"),
    Requirement::Tool("pebble", "pebble"),
    Requirement::Tool("pebble-challtestsrv", "pebble"),
];

/// Tests that mostly wait run one at a time, alongside the others.
const SLOW: Requirement = Requirement::Exclusive("slow ACME tests");

/// Runs `test` in new namespaces, unless a requirement is missing.
pub(crate) fn scenario(extra: &[Requirement], test: impl FnOnce() + Send) {
    let Some(_permit) = acquire_permit(&[&REQUIREMENTS, extra].concat()) else { return };
    isolated(test);
}

#[test]
#[ignore = "release: needs root and Pebble"]
fn benchmark_runs_with_a_few_names() {
    scenario(&[Requirement::IdleHost], || measurements::run(2));
}
