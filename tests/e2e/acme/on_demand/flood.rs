//! A scanner that sends random server names.

use std::io::Read as _;
use std::time::{Duration, Instant};

use tidegate_base::common::stable_hash;

use super::fixture::{HANG, handshakes, orders, start};
use crate::acme::site::wait_for;
use crate::acme::{Ca, CaOptions, Connection, TIMEOUT, https, scenario, send_client_hello, served};
use crate::harness::{Requirement, report};

const TLS_ALERT: u8 = 21;
/// Keeping 100,000 names would take more than this.
const MAX_GROWTH_BYTES: u64 = 4 << 20;

#[test]
#[ignore = "needs root and Pebble"]
fn denials_are_cached_and_a_scanner_blocks_no_other_client() {
    scenario(&[], || {
        let (site, ca, ask) = start(&CaOptions::default(), ", max_asks_per_second: 50");
        site.wait_for_certificate(&ca, "a.shop.test");
        for _ in 0..3 {
            assert_eq!(served(1, &ca, "other.test"), None);
        }
        assert_eq!((ask.requests("other.test"), handshakes(&site, 1, "denied")), (1, 3));

        let mut scanners = Vec::new();
        for number in 0..50 {
            let name = format!("n{number}.scan.test");
            ask.set_status(&name, HANG);
            scanners.push(send_client_hello(https(2), &name, &ca.trust));
        }
        wait_for("all names are handled", || {
            let rejected = handshakes(&site, 2, "max_asks_per_second");
            (ask.requests(".scan.test") + rejected == scanners.len()).then_some(())
        });
        assert!((1..=5).contains(&ask.requests(".scan.test")));
        assert!(served(2, &ca, "a.shop.test").is_some());
        let trust = &ca.trust;
        assert!(
            site.host(0).run_inside(|| Connection::open(https(2), "b.shop.test", trust).is_ok())
        );
    });
}

#[test]
#[ignore = "release: needs root and Pebble"]
fn a_thousand_random_names_leave_no_trace() {
    scenario(&[], || flood(1000));
}

#[test]
#[ignore = "release: needs root and Pebble"]
fn a_hundred_thousand_random_names_leave_no_trace() {
    scenario(&[Requirement::IdleHost], || flood(100_000));
}

fn flood(count: u64) {
    let (site, ca, ask) = start(&CaOptions::default(), "");
    site.wait_for_certificate(&ca, "a.shop.test");
    let quiet: Vec<_> = (0..50).map(|_| time_known_name(&ca)).collect();
    let (node, mut flooded) = (&site.nodes[0], Vec::new());
    let before = node.anonymous_memory();
    for number in 0..count {
        let name = format!("{:x}.scan.test", stable_hash(1, &number.to_be_bytes()));
        let (mut stream, mut response) =
            (send_client_hello(https(0), &name, &ca.trust), Vec::new());
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        if number % 100 == 0 {
            flooded.push(time_known_name(&ca));
        }
        stream.read_to_end(&mut response).unwrap();
        assert_eq!(response.first(), Some(&TLS_ALERT));
    }
    let growth = wait_for("the memory returns to its earlier size", || {
        let growth = node.anonymous_memory().saturating_sub(before);
        (growth < MAX_GROWTH_BYTES).then_some(growth)
    });
    assert_eq!(orders(&ca, ".scan.test"), 0);
    assert_eq!(node.metric("tidegate_acme_on_demand_names", &["pending"]), Some(0.0));
    report(&format!(
        "{count} names: {} ask requests, {} KiB more memory; a known name took {:.1?} before and {:.1?} meanwhile",
        ask.requests(".scan.test"),
        growth >> 10,
        median(quiet),
        median(flooded)
    ));
}

fn time_known_name(ca: &Ca) -> Duration {
    let started = Instant::now();
    assert!(served(0, ca, "a.shop.test").is_some());
    started.elapsed()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}
