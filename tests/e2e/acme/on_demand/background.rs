//! Takeovers and `tidegate certificates order`.

use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, KeyPair};

use super::fixture::{Ask, is_stored, orders, show, start};
use crate::acme::site::{TIMEOUT, wait_for};
use crate::acme::{Ca, CaOptions, Site, scenario, served};

/// A certificate and its key, with `days_left` of 90 days.
fn certificate(names: &[&str], days_left: u32) -> String {
    let day = Duration::from_secs(86_400);
    let (expiry, key) = (SystemTime::now() + day * days_left, KeyPair::generate().unwrap());
    let mut params =
        CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string))).unwrap();
    (params.not_before, params.not_after) = ((expiry - day * 90).into(), expiry.into());
    params.self_signed(&key).unwrap().pem() + &key.serialize_pem()
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn approved_exact_names_of_a_due_file_are_ordered_once_without_visitors() {
    for size in [1, 3] {
        scenario(&[], || {
            let (mut site, ca, ask) =
                (Site::new(size), Ca::start(&CaOptions::default()), Ask::start());
            let names = ["a.shop.test", "b.shop.test", "c.shop.test", "*.w.shop.test", "gone.test"];
            let due = site.write("due.pem", &certificate(&names, 20));
            let fresh = site.write("fresh.pem", &certificate(&["fresh.shop.test"], 80));
            let rules = ask.rules(&ca, ", max_orders_per_hour: 1");
            let files =
                format!("certificates: [{{ cert: {due:?} }}, {{ cert: {fresh:?} }}], acme:");
            site.start(&rules.replace("acme:", &files));
            for name in &names[..3] {
                wait_for("the takeover", || is_stored(&site, size - 1, name).then_some(()));
            }
            assert_eq!((orders(&ca, ".shop.test"), orders(&ca, "gone.test")), (3, 0));
            site.wait_for_certificate(&ca, "visitor.shop.test");

            site.reload(&rules);
            site.wait_for_certificate(&ca, "a.shop.test");
            site.wait_for_entry(0, "fresh.shop.test", |entry| entry["ordered_by"].is_string());
            assert_eq!(orders(&ca, ".shop.test"), 5);
        });
    }
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn name_whose_file_was_removed_during_a_restart_is_ordered_without_visitors() {
    scenario(&[], || {
        let (mut site, ca, ask) = (Site::new(1), Ca::start(&CaOptions::default()), Ask::start());
        let [kept, removed] = ["kept.shop.test", "removed.shop.test"]
            .map(|name| format!("{{ cert: {:?} }}", site.write(name, &certificate(&[name], 80))));
        let rules = |files: &str| {
            ask.rules(&ca, "").replace("acme:", &format!("certificates: [{files}], acme:"))
        };
        site.start(&rules(&format!("{kept}, {removed}")));
        let config = site.config(0, &rules(&kept));
        let node = &mut site.nodes[0];
        node.signal(libc::SIGTERM);
        node.wait_exit(TIMEOUT);
        node.replace_config(&config);
        node.relaunch();
        wait_for("the takeover", || is_stored(&site, 0, "removed.shop.test").then_some(()));
        assert_eq!(orders(&ca, ".shop.test"), 1);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn name_that_left_domains_is_renewed_without_visitors() {
    scenario(&[], || {
        let options = CaOptions { lifetime: 15, ..CaOptions::default() };
        let (mut site, ca, ask) = (Site::new(1), Ca::start(&options), Ask::start());
        let rules = ask.rules(&ca, "");
        site.start(&rules.replace("\"app.test\"", "app.test, old.shop.test"));
        let first = site.wait_for_certificate(&ca, "old.shop.test");
        wait_for("the name is stored", || is_stored(&site, 0, "old.shop.test").then_some(()));
        site.reload(&rules);
        site.restart(0, true);
        site.wait_for_entry(0, "old.shop.test", |entry| {
            entry["on_demand"].is_object() && entry["serial"] != first.as_str()
        });
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn queued_name_waits_for_its_budget_until_a_visitor_arrives() {
    scenario(&[], || {
        let (site, ca, _ask) = start(&CaOptions::default(), ", max_background_orders: 1");
        assert_eq!(site.run(0, "certificates order A.shop.test."), "a.shop.test: queued\n");
        site.wait_for_entry(1, "a.shop.test", |entry| entry["state"] == "valid");
        let output = site.run(1, "certificates order a.shop.test b.shop.test");
        assert_eq!(output, "a.shop.test: already has a certificate\nb.shop.test: queued\n");
        site.wait_for_entry(2, "b.shop.test", |entry| entry.is_object());
        let report = show(&site, 2, "b.shop.test").to_string();
        assert!(report.contains("waits for `max_background_orders` (1)"), "{report}");
        assert_eq!(orders(&ca, "b.shop.test"), 0);
        assert!(served(2, &ca, "b.shop.test").is_some());
        assert_eq!(site.nodes[2].metric("tidegate_acme_on_demand_recent_orders", &[]), Some(1.0));
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn renew_and_a_raised_limit_release_queued_names() {
    scenario(&[], || {
        let (mut site, ca, ask) = start(&CaOptions::default(), ", max_background_orders: 1");
        let names = ["a.shop.test", "b.shop.test", "c.shop.test", "d.shop.test"];
        site.run(0, &format!("certificates order {}", names.join(" ")));
        wait_for("the first order", || (orders(&ca, ".shop.test") > 0).then_some(()));
        site.run(0, "certificates order urgent.shop.test");
        site.run(0, "certificates renew urgent.shop.test");
        site.wait_for_entry(0, "urgent.shop.test", |entry| entry["state"] == "valid");
        site.reload(&ask.rules(&ca, ""));
        for name in names {
            site.wait_for_entry(0, name, |entry| entry["state"] == "valid");
        }
    });
}

#[test]
#[ignore = "release: needs root and Pebble"]
fn name_that_left_domains_reaches_a_new_node_without_an_order() {
    scenario(&[], || {
        let (mut site, ca, ask) = (Site::new(3), Ca::start(&CaOptions::default()), Ask::start());
        let rules = ask.rules(&ca, "");
        site.start(&rules.replace("\"app.test\"", "app.test, old.shop.test"));
        let serial = site.wait_for_certificate(&ca, "old.shop.test");
        site.reload(&rules);
        site.restart(2, false);
        wait_for("the new node stores it", || is_stored(&site, 2, "old.shop.test").then_some(()));
        assert_eq!(served(2, &ca, "old.shop.test"), Some(serial));
        assert_eq!(orders(&ca, "old.shop.test"), 1);
    });
}
