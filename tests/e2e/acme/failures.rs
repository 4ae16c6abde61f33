//! A CA that is down, limits the rate, or has forgotten an order or the account.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::ca::{Ca, CaOptions};
use super::front::{Action, CERTIFICATE, CHALLENGE, FINALIZE, NEW_ACCOUNT, NEW_ORDER, ORDER};
use super::site::{REDIRECT, Site, TIMEOUT, rules, served, wait_for};
use super::{SLOW, scenario};
use crate::harness::certs::Certs;

/// Responds to the request to `endpoint` with this zero-based index, and forwards all others.
fn intercept(ca: &Ca, index: usize, endpoint: &'static str, action: fn() -> Action) {
    let seen = AtomicUsize::new(0);
    ca.front().set_rule(move |call| {
        match call.is(endpoint) && seen.fetch_add(1, Ordering::Relaxed) == index {
            true => action(),
            false => Action::Forward,
        }
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn unreachable_ca_is_retried_and_a_failed_renewal_keeps_the_certificate() {
    scenario(&[], || {
        let (mut site, mut ca) = (Site::new(1), Ca::start_unreachable(&CaOptions::default()));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_error(0, "a.test", "Connection refused");
        assert!(site.run(0, "status").contains("self-signed"));
        assert_eq!(site.nodes[0].metric("tidegate_acme_placeholder", &[]), Some(1.0));
        ca.set_reachable(true);
        let serial = site.wait_for_certificate(&ca, "a.test");

        ca.front()
            .set_rule(|_| Action::problem(503, "serverInternal", "Planned maintenance", None));
        site.run(0, "certificates renew a.test");
        site.wait_for_error(0, "a.test", "Planned maintenance");
        assert_eq!(served(0, &ca, "a.test").as_ref(), Some(&serial));
        assert!(site.run(0, "certificates").contains("Planned maintenance"));
        assert!(site.nodes[0].metric("tidegate_acme_consecutive_failures", &[]) >= Some(1.0));
        wait_for("the log has the error", || site.nodes[0].log().find("Planned maintenance"));
        ca.front().forward_all();
        site.wait_for_renewal(&ca, "a.test", &serial);
        site.wait_for_entry(0, "a.test", |entry| entry["error"].is_null());
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn retry_after_applies_per_name_across_nodes_and_restarts() {
    scenario(&[SLOW], || {
        let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
        let limited =
            |seconds| Action::problem(429, "rateLimited", "Too many certificates", seconds);
        ca.front().set_rule(move |call| match call.name() {
            "short.test" => limited(Some(15)),
            "long.test" => limited(Some(86_400)),
            _ => Action::Forward,
        });
        site.start(&rules(&ca.section(&["short.test", "long.test", "ok.test"], ""), REDIRECT));
        site.wait_for_certificate(&ca, "ok.test");
        for index in 0..3 {
            site.wait_for_error(index, "short.test", "Too many certificates");
            site.wait_for_error(index, "long.test", "Too many certificates");
        }
        ca.front().forward_all();
        let retry_at = site.entry(0, "long.test")["next_renewal"].clone();
        // All nodes stop before any starts, so the backoff must come from a disk.
        site.nodes.iter().for_each(|node| node.signal(libc::SIGTERM));
        site.nodes.iter_mut().for_each(|node| _ = node.wait_exit(TIMEOUT));
        site.nodes.iter_mut().for_each(|node| node.relaunch());

        site.wait_for_certificate(&ca, "short.test");
        let times = |name: &str| -> Vec<_> {
            let calls = ca.front().calls(NEW_ORDER).into_iter();
            calls.filter(|call| call.name() == name).map(|call| call.at).collect()
        };
        let short = times("short.test");
        assert!(short[1] - short[0] >= Duration::from_secs(15), "{short:?}");
        assert_eq!(times("long.test").len(), 1);
        assert_eq!(site.entry(2, "long.test")["next_renewal"], retry_at);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn temporary_failures_do_not_create_another_order() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (nonces, outages) = (AtomicUsize::new(0), AtomicUsize::new(0));
        ca.front().set_rule(move |call| {
            if call.is(CHALLENGE) && nonces.fetch_add(1, Ordering::Relaxed) < 4 {
                Action::problem(400, "badNonce", "Stale nonce", None)
            } else if call.is(FINALIZE) && outages.fetch_add(1, Ordering::Relaxed) < 1 {
                Action::Respond { status: 502, retry_after: None, body: "<html>".repeat(100_000) }
            } else {
                Action::Forward
            }
        });
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [1, 1, 1]);
        assert!(site.nodes[0].log().contains("502 Bad Gateway"));
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn failed_download_does_not_discard_the_certificate() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        intercept(&ca, 0, CERTIFICATE, || Action::problem(404, "malformed", "Not found", None));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [1, 1, 1]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn renew_command_replaces_an_order_that_keeps_failing() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let stuck = std::sync::OnceLock::new();
        ca.front().set_rule(move |call| {
            match call.is(FINALIZE) && *stuck.get_or_init(|| call.path.clone()) == call.path {
                true => Action::problem(500, "serverInternal", "Stuck order", None),
                false => Action::Forward,
            }
        });
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_error(0, "a.test", "Stuck order");
        site.run(0, "certificates renew a.test");
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [1, 2, 1]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn expired_order_is_replaced_after_a_restart() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        ca.front().hold(FINALIZE);
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        wait_for("the order is ready", || ca.front().calls(FINALIZE).pop());
        // The held request must never reach the CA.
        let restarted = Instant::now();
        site.nodes[0].kill();
        let url = ca.front().calls(FINALIZE)[0].path.replace(FINALIZE, ORDER);
        ca.front().set_rule(move |call| match call.path == url {
            _ if call.at < restarted => Action::Hold,
            true => Action::problem(404, "malformed", "Expired order", None),
            false => Action::Forward,
        });
        site.nodes[0].relaunch();
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [1, 2, 1]);
        assert!(!site.nodes[0].log().contains("certificate order failed"));
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn invalid_order_is_replaced_and_polling_follows_retry_after() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let acme = ca.section(&["a.test"], ", challenges: [http-01]");
        // The node reads the authorization once before the challenge, and then polls it.
        let is_started = AtomicBool::new(false);
        ca.front().set_rule(move |call| {
            match is_started.fetch_or(call.is(CHALLENGE), Ordering::Relaxed) {
                true => Action::Hold,
                false => Action::Forward,
            }
        });
        site.start(&rules(&acme, &REDIRECT.replace(":80", ":8080")));
        wait_for("the validation fails", || ca.log().find("set INVALID"));
        site.nodes[0].kill();

        // The first request is for the failed order, and the second polls the new one.
        intercept(&ca, 1, ORDER, || {
            let body = r#"{"status": "pending", "authorizations": [], "finalize": ""}"#.to_owned();
            Action::Respond { status: 200, retry_after: Some(2), body }
        });
        let config = site.config(0, &rules(&acme, REDIRECT));
        site.nodes[0].rewrite_config(&config);
        site.nodes[0].relaunch();
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [1, 2, 1]);
        let polls = ca.front().calls(ORDER);
        assert!(polls[2].at - polls[1].at >= Duration::from_secs(2), "{polls:?}");
        assert!(!site.nodes[0].log().contains("certificate order failed"));
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn unknown_account_is_replaced_together_with_its_order() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        intercept(&ca, 0, FINALIZE, || Action::problem(400, "accountDoesNotExist", "Gone", None));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [2, 2, 1]);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn untrusted_directory_and_oversized_response_are_reported() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (acme, certs) = (ca.section(&["a.test"], ""), Certs::generate());
        let (start, _) = acme.split_once("ca: ").unwrap();
        site.start(&rules(&format!("{start}ca: {:?} }}", certs.path("ca.crt")), REDIRECT));
        site.wait_for_error(0, "a.test", "the certificate is not trusted");
        site.wait_for_error(0, "a.test", "set `acme.ca`");
        let event = wait_for("the event", || {
            let events = site.nodes[0].api_view("events").to_string();
            events.split('"').find(|text| text.contains("not trusted")).map(str::to_owned)
        });
        assert_eq!(event.matches("cannot register an account").count(), 1, "{event}");
        assert!(ca.front().calls("/").is_empty());

        let huge = || Action::Respond { status: 201, retry_after: None, body: " ".repeat(1 << 20) };
        ca.front()
            .set_rule(move |call| if call.is(NEW_ACCOUNT) { huge() } else { Action::Forward });
        site.reload(&rules(&acme, REDIRECT));
        site.wait_for_error(0, "a.test", "exceeds 256 KiB");
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn pages_of_a_proxy_do_not_discard_the_order() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let polls = AtomicUsize::new(0);
        let page = |status| Action::Respond { status, retry_after: None, body: "<html>".into() };
        // The first page interrupts the order, and the second arrives when it is resumed.
        ca.front().set_rule(move |call| {
            match call.is(ORDER).then(|| polls.fetch_add(1, Ordering::Relaxed)) {
                Some(0) => page(200),
                Some(1) => page(403),
                _ => Action::Forward,
            }
        });
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [1, 1, 1]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn account_is_replaced_only_if_the_ca_rejects_the_account_itself() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        intercept(&ca, 0, NEW_ORDER, || {
            Action::problem(403, "unauthorized", "deactivated-account.test is blocked", None)
        });
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.wait_for_error(0, "a.test", "is blocked");
        assert_eq!(site.entry(0, "a.test")["error"]["reason"], "rejected");

        let is_replaced = AtomicBool::new(false);
        ca.front().set_rule(move |call| {
            let is_old = !is_replaced.fetch_or(call.is(NEW_ACCOUNT), Ordering::Relaxed);
            match is_old && (call.is(NEW_ORDER) || call.is("/my-account/")) {
                true => Action::problem(403, "unauthorized", "Konto gesperrt", None),
                false => Action::Forward,
            }
        });
        site.run(0, "certificates renew a.test");
        site.wait_for_certificate(&ca, "a.test");
        assert_eq!(ca.counts(), [2, 1, 1]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn rate_limited_new_names_do_not_delay_a_renewal() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let serial = site.wait_for_certificate(&ca, "a.test");
        ca.front().set_rule(|call| match call.name().starts_with("new") {
            true => Action::problem(429, "rateLimited", "Too many", Some(10_800)),
            false => Action::Forward,
        });
        let names: Vec<_> = (0..200).map(|number| format!("new{number}.test")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).chain(["a.test"]).collect();
        site.reload(&rules(&ca.section(&names, ""), REDIRECT));
        wait_for("a new name is rejected", || site.nodes[0].log().find("Too many"));
        site.run(0, "certificates renew a.test");
        site.wait_for_renewal(&ca, "a.test", &serial);
    });
}
