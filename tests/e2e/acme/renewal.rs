//! Renewal by lifetime and by the CA's renewal information, and profiles.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use base64ct::{Base64UrlUnpadded, Encoding as _};
use serde_json::json;
use tidegate_base::common::{hex, time};

use super::ca::{Ca, CaOptions};
use super::client::Connection;
use super::front::{Action, Extensions, NEW_ORDER, RENEWAL_INFO};
use super::scenario;
use super::site::{REDIRECT, Site, TIMEOUT, https, rules, served, wait_for};
use crate::harness::Requirement;

/// Renewal information with a one-second window, and without `Retry-After`.
fn window(start_ms: u64) -> Action {
    let (start, end) = (time::rfc3339(start_ms), time::rfc3339(start_ms + 1000));
    let body = json!({"suggestedWindow": {"start": start, "end": end}}).to_string();
    Action::Respond { status: 200, retry_after: None, body }
}

/// The serial number in a certificate identifier (RFC 9773, section 4.1).
fn serial_of(id: &str) -> String {
    hex(&Base64UrlUnpadded::decode_vec(id.rsplit_once('.').unwrap().1).unwrap())
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble, and takes 45 s"]
fn sixty_second_certificates_are_renewed_under_load_and_a_removed_name_is_not() {
    scenario(&[Requirement::Exclusive("acme renewal")], || {
        let mut site = Site::new(3);
        let ca = Ca::start(&CaOptions { lifetime: 60, ..CaOptions::default() });
        site.start(&rules(&ca.section(&["removed.test"], ""), REDIRECT));
        site.wait_for_certificate(&ca, "removed.test");
        // The removed name would be due first.
        site.reload(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let first = site.wait_for_certificate(&ca, "a.test");

        let (trust, is_done) = (&ca.trust, &AtomicBool::new(false));
        let open = |index| Connection::open(https(index), "a.test", trust).unwrap();
        let old = open(0).certificate();
        thread::scope(|scope| {
            for index in 0..3 {
                scope.spawn(move || {
                    let (mut kept, started) = (open(index), time::now());
                    while !is_done.load(Ordering::Relaxed) && started.elapsed() < TIMEOUT {
                        assert_eq!(open(index).get("/").unwrap().0, 200);
                        assert_eq!(kept.get("/").unwrap().0, 200);
                        thread::sleep(Duration::from_millis(25));
                    }
                    assert_eq!(kept.get("/").unwrap().0, 200);
                });
            }
            site.wait_for_renewal(&ca, "a.test", &first);
            is_done.store(true, Ordering::Relaxed);
        });
        let age_ms = open(0).certificate().not_before_ms - old.not_before_ms;
        assert!(age_ms >= 39_000, "renewed after {age_ms} ms");
        assert_eq!(ca.counts(), [1, 3, 3]);
        assert!(ca.front().calls(NEW_ORDER).iter().all(|call| call.payload["replaces"].is_null()));
        assert!(site.entry(0, "removed.test").is_null());
        assert_eq!(served(0, &ca, "removed.test"), None);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn renewal_follows_the_window_of_the_ca_and_recovers_from_already_replaced() {
    scenario(&[], || {
        let mut site = Site::new(1);
        let options =
            CaOptions { lifetime: 600, extensions: Extensions::Mocked, ..CaOptions::default() };
        let ca = Ca::start(&options);
        // The first certificate is due immediately, and its successor after 5 minutes.
        let (later_ms, first_path) = (time::unix_ms() + 300_000, OnceLock::new());
        ca.front().set_rule(move |call| {
            if call.is(RENEWAL_INFO) {
                let is_first = *first_path.get_or_init(|| call.path.clone()) == call.path;
                window(if is_first { time::unix_ms() - 5000 } else { later_ms })
            } else if call.payload["replaces"].is_string() {
                Action::problem(409, "alreadyReplaced", "Already replaced", None)
            } else {
                Action::Forward
            }
        });
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let request = wait_for("a request for the window", || {
            ca.front().calls(RENEWAL_INFO).first().cloned()
        });
        let id = request.path.strip_prefix(RENEWAL_INFO).unwrap();
        let second = site.wait_for_renewal(&ca, "a.test", &serial_of(id));
        let entry = site.wait_for_entry(0, "a.test", |entry| {
            entry["serial"] == second && entry["renewal_source"] == "ca"
        });
        let renew_at_ms = entry["next_renewal_s"].as_f64().unwrap() * 1000.0;
        assert!((renew_at_ms - later_ms as f64).abs() <= 1001.0, "{entry:#}");
        let replaces = || -> Vec<_> {
            let orders = ca.front().calls(NEW_ORDER).into_iter();
            orders.map(|call| call.payload["replaces"].as_str().map(str::to_owned)).collect()
        };
        assert_eq!(replaces(), [None, Some(id.to_owned()), None]);
        assert!(!site.nodes[0].log().contains("certificate order failed"));

        ca.front().set_rule(move |call| match call.is(RENEWAL_INFO) {
            true => window(later_ms),
            false => Action::Forward,
        });
        site.run(0, "certificates renew a.test");
        site.wait_for_renewal(&ca, "a.test", &second);
        assert_eq!(replaces()[3].as_deref().map(serial_of), Some(second));
        assert_eq!(ca.counts(), [1, 3, 3]);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn profile_is_requested_only_if_the_ca_offers_it() {
    scenario(&[], || {
        let mut site = Site::new(1);
        let ca = Ca::start(&CaOptions { extensions: Extensions::Mocked, ..CaOptions::default() });
        site.start(&rules(&ca.section(&["a.test"], ", profile: tset"), REDIRECT));
        site.wait_for_error(0, "a.test", "does not offer the profile `tset`; use one of: test");
        site.reload(&rules(&ca.section(&["a.test"], ", profile: test"), REDIRECT));
        site.wait_for_certificate(&ca, "a.test");
        let orders = ca.front().calls(NEW_ORDER);
        assert!(orders.len() == 1 && orders[0].payload["profile"] == "test", "{orders:?}");
        // Pebble returns 404 for the mocked renewal information.
        wait_for("a request for the window", || ca.front().calls(RENEWAL_INFO).pop());
        let entry = site.entry(0, "a.test");
        assert!(entry["renewal_source"] == "lifetime" && entry["error"].is_null(), "{entry:#}");
    });
}

#[test]
#[ignore = "needs root and Pebble 2.10"]
fn renewal_information_and_profiles_of_a_recent_pebble() {
    scenario(&[Requirement::RecentPebble], || {
        let mut site = Site::new(1);
        let ca = Ca::start(&CaOptions { extensions: Extensions::Native, ..CaOptions::default() });
        assert!(ca.has_renewal_info(), "this Pebble is too old");
        site.start(&rules(&ca.section(&["a.test"], ", profile: test"), REDIRECT));
        let first = site.wait_for_certificate(&ca, "a.test");
        site.wait_for_entry(0, "a.test", |entry| entry["renewal_source"] == "ca");
        site.run(0, "certificates renew a.test");
        site.wait_for_renewal(&ca, "a.test", &first);
        let renewal = ca.front().accepted(NEW_ORDER).pop().unwrap().payload;
        assert_eq!(renewal["replaces"].as_str().map(serial_of), Some(first));
        assert_eq!(renewal["profile"], "test");
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn node_that_cannot_reach_the_ca_blocks_no_renewal_information() {
    scenario(&[], || {
        let mut site = Site::new(2);
        let ca = Ca::start(&CaOptions { extensions: Extensions::Mocked, ..CaOptions::default() });
        let blocked = OnceLock::new();
        ca.front().set_rule(move |call| match call.is(RENEWAL_INFO) {
            true if *blocked.get_or_init(|| call.client) == call.client => {
                Action::Respond { status: 403, retry_after: None, body: String::new() }
            }
            true => window(time::unix_ms() + 86_400_000),
            false => Action::Forward,
        });
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_entry(0, "a.test", |entry| entry["renewal_source"] == "ca");
    });
}
