//! Rate limits, validation through a CDN, and the reports on names without a certificate.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread;

use serde_json::{Value, json};

use super::fixture::{handshakes, orders, show, start};
use crate::acme::front::{Action, NEW_ORDER};
use crate::acme::{CaOptions, GATEWAY, https, scenario, served};

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn rate_limited_name_uses_no_budget_and_reports_agree_on_each_cause() {
    scenario(&[], || {
        let (site, ca, ask) = start(&CaOptions::default(), ", max_orders_per_hour: 1");
        ca.front().set_rule(|call| match call.is(NEW_ORDER) && call.name() == "busy.shop.test" {
            true => Action::problem(429, "rateLimited", "too many certificates", Some(10_000)),
            false => Action::Forward,
        });
        assert_eq!(served(0, &ca, "busy.shop.test"), None);
        site.wait_for_error(1, "busy.shop.test", "too many certificates");
        assert_eq!(show(&site, 1, "a.shop.test")["state"], "approved");
        site.wait_for_certificate(&ca, "a.shop.test");
        assert_eq!(show(&site, 1, "a.shop.test")["state"], "valid");

        ask.set_status("broken.test", 502);
        for (name, state) in [
            ("busy.shop.test", "order_failed"),
            ("b.shop.test", "order_limit"),
            ("stranger.test", "denied"),
            ("broken.test", "ask_failed"),
        ] {
            let report = show(&site, 1, name);
            let explained = site.run(1, &format!("explain https://{name}/ --json"));
            let explained: Value = serde_json::from_str(&explained).unwrap();
            assert_eq!(report["state"], state, "{report}");
            assert_eq!(explained["tls"], report["summary"]);
            assert_eq!(explained["action"], "reject");
        }
        for result in ["issued", "order_failed"] {
            assert_eq!(
                site.nodes[1].metric("tidegate_acme_on_demand_new_names", &[result]),
                Some(1.0)
            );
        }
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn validation_that_is_redirected_to_https_succeeds_with_the_first_order() {
    scenario(&[], || {
        let (site, ca, _ask) = start(&CaOptions::default(), "");
        site.change_dns("add-a", &json!({"host": "cdn.shop.test", "addresses": [GATEWAY]}));
        let [plain, secure] = [80, 443].map(|port| TcpListener::bind((GATEWAY, port)).unwrap());
        thread::spawn(move || redirect_to_https(&plain));
        thread::spawn(move || relay_to_last_node(&secure));
        site.run(0, "certificates order cdn.shop.test");
        site.wait_for_entry(0, "cdn.shop.test", |entry| entry["state"] == "valid");
        assert_eq!(orders(&ca, "cdn.shop.test"), 1);
        assert!(handshakes(&site, 2, "not_ready") > 0, "the CA used HTTPS");
    });
}

fn redirect_to_https(listener: &TcpListener) {
    for mut stream in listener.incoming().map_while(Result::ok) {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: String = lines.take_while(|line| !line.is_empty()).collect();
        let location = format!("https://cdn.shop.test{}", head.split(' ').nth(1).unwrap_or("/"));
        let _ = write!(stream, "HTTP/1.0 301 Moved\r\nLocation: {location}\r\n\r\n");
    }
}

fn relay_to_last_node(listener: &TcpListener) {
    for client in listener.incoming().map_while(Result::ok) {
        let node = TcpStream::connect(https(2)).unwrap();
        let upstream = (client.try_clone().unwrap(), node.try_clone().unwrap());
        for (mut from, mut to) in [upstream, (node, client)] {
            thread::spawn(move || io::copy(&mut from, &mut to));
        }
    }
}
