//! Certificates for the hosts of routes.

use std::process::Command;

use serde_json::json;

use super::ca::{Ca, CaOptions};
use super::client::Connection;
use super::scenario;
use super::site::{Site, TIMEOUT, https, served, wait_for, wait_ready};
use crate::harness::{Requirement, run};

/// A rule with `from_routes`, and a route for each of `hosts`. `extra` extends the `acme` section.
fn rules(ca: &Ca, hosts: &[&str], extra: &str) -> String {
    let tls = ca.section(&[], extra).replace("domains: []", "from_routes: true");
    let mut text = format!(
        "rules:\n  - name: site\n    listen: \"0.0.0.0:443\"\n    protocol: http\n    \
         tls: {{ {tls} }}\n    routes:\n      - {{ respond: 404 }}\n"
    );
    for host in hosts {
        text += &format!("      - {{ match: {{ host: {host} }}, respond: 200 }}\n");
    }
    text
}

/// The certificate and the status that the first node returns to a client without SNI.
fn default_response() -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--insecure", "--write-out", "%{certs}status %{http_code}"]);
    run(curl.arg(format!("https://{}/", https(0))), TIMEOUT)
}

#[test]
#[ignore = "needs root and Pebble"]
fn hosts_get_certificates_independently_and_never_become_the_default() {
    scenario(&[Requirement::Tool("curl", "curl")], || {
        let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
        site.start(&rules(&ca, &[], ""));
        let default = default_response();
        assert!(
            default.contains("tidegate.invalid") && default.contains("status 404"),
            "{default}"
        );
        assert!(ca.front().calls("/").is_empty());

        // The first name points at a host on which nothing listens.
        site.change_dns("add-a", &json!({ "host": "a.test", "addresses": ["10.0.0.254"] }));
        site.reload(&rules(&ca, &["a.test", "shop.test"], ""));
        let serial = site.wait_for_certificate(&ca, "shop.test");
        site.wait_for_entry(0, "a.test", |entry| entry["error"].is_object());
        site.restart(1, true);
        site.nodes.iter().for_each(wait_ready);
        let mut connection = Connection::open(https(0), "shop.test", &ca.trust).unwrap();

        site.reload(&rules(&ca, &["blog.test", "shop.test"], ""));
        site.wait_for_certificate(&ca, "blog.test");
        site.reload(&rules(&ca, &["shop.test"], ""));
        wait_for("the host is removed", || served(0, &ca, "blog.test").is_none().then_some(()));
        assert_eq!(site.wait_for_certificate(&ca, "shop.test"), serial);
        assert_eq!(connection.get("/").unwrap().0, 200);
        assert_eq!(ca.counts()[2], 2);
        assert_eq!(default_response(), default);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn on_demand_works_before_the_rule_has_a_host() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let ask = "  - { name: ask, listen: \"127.0.0.1:81\", protocol: http, \
                   routes: [{ respond: 200 }] }\n";
        site.start(&(rules(&ca, &[], ", on_demand: { ask: \"http://127.0.0.1:81/\" }") + ask));
        site.wait_for_certificate(&ca, "customer.test");
    });
}
