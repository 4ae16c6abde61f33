//! How long a draining backend keeps the clients that have a sticky cookie.

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_cluster::transport::keyring::Keyring;
use tidegate_http::balancing::sticky_cookie::{CookieKeys, Placement};
use tidegate_test_support::cluster::SECRET;

use super::*;
use crate::node::overrides::run_command;

const HOUR: u32 = 3600;

impl Site {
    async fn with_sticky(node_count: usize, sticky: &str) -> Site {
        let keys = format!("protocol: http, sticky: {sticky}");
        let site = Site::with_keys(node_count, &keys, false).await;
        assert!(site.set_cookie.is_some(), "the rule set no cookie");
        site
    }

    /// The user's `Cookie` header, as if the cookie had been issued `age` seconds earlier.
    fn aged_cookie(&self, age: u32) -> String {
        let (name, value) = self.cookie.strip_prefix("Cookie: ").unwrap().split_once('=').unwrap();
        let keys = CookieKeys::default();
        if self.nodes.len() > 1 {
            keys.publish(Keyring::from_secret(SECRET).unwrap().roots());
        }
        let placement = keys.read(name.as_bytes(), value.as_bytes(), 0).unwrap();
        let placement = Placement { issued_at: placement.issued_at - age, ..placement };
        let mut value = Vec::new();
        keys.write(&mut value, name.as_bytes(), placement, [0; 12], 0);
        format!("Cookie: {name}={}", String::from_utf8(value).unwrap())
    }

    /// Asserts the status that every node returns for a cookie of this `age`.
    async fn assert_status(&self, age: u32, expected: u16) {
        // Two requests, so that round robin cannot pass by chance.
        for node in self.nodes.iter().chain(&self.nodes) {
            let response = send(node, 1, "GET /", &[&self.aged_cookie(age)]).await;
            assert_eq!(status(&response), expected, "age {age}: {response}");
        }
    }

    async fn drain(&self) -> String {
        let body = json!({ "backend": self.home.address.to_string() });
        let message = run_command(&self.nodes[0], CommandKind::Drain, body).await.unwrap();
        for node in &self.nodes {
            wait_for_state(node, &self.home, "drain").await;
        }
        message
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_default_cookie_stays_valid_on_all_nodes_when_a_drain_starts() {
    let site = Site::with_sticky(3, "cookie").await;
    let set_cookie = site.set_cookie.as_deref().unwrap();
    assert!(!set_cookie.contains("Max-Age"), "{set_cookie}");
    site.assert_status(100 * HOUR, 200).await;
    let message = site.drain().await;
    assert!(message.contains("stay on it for up to 1h; to move them now"), "{message}");
    site.assert_status(100 * HOUR, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_default_cookie_stays_valid_when_a_command_sets_weight_0() {
    let site = Site::with_sticky(1, "cookie").await;
    let body = json!({ "backend": site.home.address.to_string(), "weight": 0 });
    let message = run_command(&site.nodes[0], CommandKind::SetWeight, body).await.unwrap();
    assert!(message.contains("`--cut`"), "{message}");
    assert_eq!(get(&site.nodes[0]).await, MOVED);
    site.assert_status(100 * HOUR, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn configured_weight_0_releases_old_cookies_unless_ttl_is_0() {
    for (sticky, old_status) in [("cookie", MOVED), ("{ ttl: 0 }", 200)] {
        let site = Site::with_sticky(1, sticky).await;
        let keys = format!(
            "backends: [{{ address: '{}', weight: 0 }}, '{}'], protocol: http, sticky: {sticky}",
            site.home.address, site.other.address
        );
        site.nodes[0].reload(&web_rule(site.nodes[0].host, &keys)).await;
        site.assert_status(HOUR / 2, 200).await;
        site.assert_status(HOUR, old_status).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_reports_how_long_sticky_clients_stay() {
    for (sticky, expected) in
        [("{ ttl: 5m }", "for up to 5m;"), ("{ ttl: 0 }", "until their browser session ends;")]
    {
        let message = Site::with_sticky(1, sticky).await.drain().await;
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_of_the_last_backend_of_a_group_reports_that_sticky_clients_leave() {
    let apps = [App::running().await, App::running().await, App::running().await];
    let [first, second, other] = apps.each_ref().map(|app| app.address.to_string());
    let keys = format!(
        "protocol: http, sticky: cookie, routes: [{{ name: app, groups: [\
         {{ weight: 1, backends: ['{first}', '{second}'] }}, {{ weight: 1, backends: ['{other}'] }}] }}]"
    );
    let nodes = start_nodes(1, &keys).await;
    for app in &apps {
        wait_for_state(&nodes[0], app, "up").await;
    }
    for (app, clients_stay) in [(&apps[0], true), (&apps[1], false)] {
        let body = json!({ "backend": app.address.to_string() });
        let message = run_command(&nodes[0], CommandKind::Drain, body).await.unwrap();
        assert_eq!(message.contains("stay on it"), clients_stay, "{message}");
        assert_eq!(message.contains("leave it now"), !clients_stay, "{message}");
        wait_for_state(&nodes[0], app, "drain").await;
    }
}
