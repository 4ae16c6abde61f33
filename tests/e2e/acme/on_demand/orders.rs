//! First handshakes, the limits on orders, and outages.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::thread;

use serde_json::json;

use super::fixture::{handshakes, is_stored, orders, start};
use crate::acme::cluster::kill_ordering_node;
use crate::acme::front::FINALIZE;
use crate::acme::lifecycle::ProcessGroup;
use crate::acme::site::{wait_for, wait_ready};
use crate::acme::{
    Ca, CaOptions, Connection, SLOW, TIMEOUT, https, scenario, send_client_hello, served,
};
use crate::harness::binary;
use crate::protocols::http3::verified_status;

/// Sends a request for each name to the node with its index, all concurrently. Returns the serial
/// numbers.
fn request_concurrently(ca: &Ca, names: [&str; 3]) -> [Option<String>; 3] {
    let trust = &ca.trust;
    let request = move |index: usize| {
        let mut connection = Connection::open(https(index), names[index], trust).ok()?;
        assert_eq!(connection.get("/").unwrap().0, 200);
        Some(connection.certificate().serial)
    };
    thread::scope(|scope| {
        let clients = [0, 1, 2].map(|index| scope.spawn(move || request(index)));
        clients.map(|client| client.join().unwrap())
    })
}

#[test]
#[ignore = "needs root and Pebble"]
fn first_requests_on_all_nodes_succeed_with_one_order() {
    scenario(&[], || {
        let (site, ca, ask) = start(&CaOptions::default(), ", max_names: 3");
        for (index, name) in ["a.shop.test", "b.shop.test", "c.shop.test"].into_iter().enumerate() {
            site.point_dns_at(index);
            let [first, second, third] = request_concurrently(&ca, [name; 3]);
            assert!(first.is_some() && first == second && first == third, "{name}");
            assert_eq!(orders(&ca, name), 1);
        }
        let asked = ask.requests("");
        let last_use = || site.entry(0, "a.shop.test")["on_demand"]["last_used_s"].as_f64();
        let before = last_use();
        assert_eq!(verified_status(https(2), "a.shop.test", &ca.trust, TIMEOUT), Some(200));
        wait_for("the use on another node is listed", || (last_use() > before).then_some(()));
        assert_eq!(ask.requests(""), asked);

        assert_eq!(served(0, &ca, "d.shop.test"), None);
        assert_eq!(handshakes(&site, 0, "max_names"), 1);
        let (node, table) = (&site.nodes[0], site.run(0, "certificates"));
        assert!(table.contains("LAST USE") && table.contains("c.shop.test"), "{table}");
        assert_eq!(node.metric("tidegate_acme_on_demand_names", &["valid"]), Some(3.0));
        assert!(!node.get("/metrics").unwrap().1.contains("shop.test"));
        let overview = node.api_view("overview");
        assert_eq!(overview["acme"]["on_demand"]["valid"], 3);
        assert_eq!(overview["acme_certificates"].as_array().unwrap().len(), 1);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn failed_name_backs_off_and_the_order_limit_spares_renewals_and_configured_names() {
    scenario(&[], || {
        let limit = ", max_orders_per_hour: 3";
        let (mut site, ca, ask) = start(&CaOptions::default(), limit);
        site.change_dns("add-a", &json!({"host": "wrong.shop.test", "addresses": ["10.0.0.254"]}));
        for index in 0..3 {
            assert_eq!(served(index, &ca, "wrong.shop.test"), None);
            site.wait_for_error(index, "wrong.shop.test", "http-01");
        }
        assert_eq!(orders(&ca, "wrong.shop.test"), 2, "one order per challenge type");

        let names = ["a.shop.test", "b.shop.test", "c.shop.test"];
        let serials = request_concurrently(&ca, names);
        assert_eq!((serials.iter().flatten().count(), orders(&ca, ".shop.test")), (1, 3));
        assert_eq!(served(0, &ca, "d.shop.test"), None);
        assert!(handshakes(&site, 0, "max_orders_per_hour") > 0);
        assert_eq!(served(0, &ca, "e.shop.test"), None);
        site.nodes[0].wait_for_log("max_orders_per_hour reached");
        assert_eq!(site.nodes[0].log().matches("max_orders_per_hour reached").count(), 1);

        let issued = serials.iter().position(Option::is_some).unwrap();
        site.run(issued, &format!("certificates renew {}", names[issued]));
        site.wait_for_renewal(&ca, names[issued], serials[issued].as_ref().unwrap());
        site.reload(&ask.rules(&ca, limit).replace("\"app.test\"", "app.test, new.test"));
        site.wait_for_certificate(&ca, "new.test");
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn order_survives_its_client_and_its_node() {
    scenario(&[], || {
        let (mut site, ca, _ask) = start(&CaOptions::default(), "");
        let existing = site.wait_for_certificate(&ca, "a.shop.test");
        let finalized = ca.front().calls(FINALIZE).len();
        ca.front().hold(FINALIZE);
        drop(send_client_hello(https(0), "b.shop.test", &ca.trust));
        wait_for("the order is held", || ca.front().calls(FINALIZE).get(finalized).cloned());
        let survivors = kill_ordering_node(&mut site, &ca, FINALIZE);
        ca.front().forward_all();
        for index in survivors {
            assert_eq!(served(index, &ca, "a.shop.test").as_ref(), Some(&existing));
            site.wait_for_entry(index, "b.shop.test", |entry| entry["state"] == "valid");
        }
        assert_eq!(orders(&ca, "b.shop.test"), 1);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn names_survive_outages_restarts_and_upgrades_and_reach_a_new_node() {
    scenario(&[SLOW], || {
        let (mut site, mut ca, ask) = start(&CaOptions::default(), "");
        let first = site.wait_for_certificate(&ca, "a.shop.test");
        drop(ask);
        assert_eq!(served(0, &ca, "b.shop.test"), None);
        assert_eq!((handshakes(&site, 0, "ask_failed"), orders(&ca, "b.shop.test")), (1, 0));
        assert!(site.nodes[0].api_view("status")["acme"]["on_demand"]["ask_error"].is_string());
        site.run(0, "certificates renew a.shop.test");
        let serial = site.wait_for_renewal(&ca, "a.shop.test", &first);

        ca.set_reachable(false);
        site.run(0, "certificates renew a.shop.test");
        site.wait_for_error(0, "a.shop.test", "connect");
        site.restart(2, false);
        wait_for("the new node stores it", || is_stored(&site, 2, "a.shop.test").then_some(()));
        site.nodes.iter_mut().for_each(|node| node.kill());
        let mut command = Command::new(binary());
        command.process_group(0);
        let _group = ProcessGroup(site.nodes[2].relaunch_with(command));
        wait_ready(&site.nodes[2]);
        assert_eq!(served(2, &ca, "a.shop.test").as_ref(), Some(&serial));
        site.run(2, "upgrade");
        assert_eq!(served(2, &ca, "a.shop.test"), Some(serial));
    });
}

#[test]
#[ignore = "release: needs root and Pebble, and waits for a renewal"]
fn name_moves_to_a_new_ca_with_its_next_renewal() {
    scenario(&[], || {
        let (mut site, ca, ask) = start(&CaOptions::default(), "");
        let serial = site.wait_for_certificate(&ca, "a.shop.test");
        let next = Ca::start(&CaOptions::default());
        site.reload(&ask.rules(&next, ""));
        site.wait_for_certificate(&next, "app.test");
        assert_eq!(site.wait_for_certificate(&ca, "a.shop.test"), serial);
        site.run(0, "certificates renew a.shop.test");
        site.wait_for_certificate(&next, "a.shop.test");
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn waiting_handshake_gets_its_certificate_after_an_upgrade() {
    scenario(&[], || {
        let (mut site, ca, _ask) = start(&CaOptions::default(), "");
        site.nodes[2].kill();
        let mut command = Command::new(binary());
        command.process_group(0);
        let _group = ProcessGroup(site.nodes[2].relaunch_with(command));
        wait_ready(&site.nodes[2]);
        site.wait_for_cluster();
        let finalized = ca.front().calls(FINALIZE).len();
        ca.front().hold(FINALIZE);
        let trust = &ca.trust;
        thread::scope(|scope| {
            let client =
                scope.spawn(move || Connection::open(https(2), "a.shop.test", trust).is_ok());
            wait_for("the order is held", || ca.front().calls(FINALIZE).get(finalized).cloned());
            site.run(2, "upgrade");
            ca.front().forward_all();
            assert!(client.join().unwrap());
        });
    });
}
