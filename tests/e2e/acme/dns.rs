//! dns-01 with Knot as the primary server.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::ca::{Ca, CaOptions};
use super::cluster::kill_ordering_node;
use super::front::CHALLENGE;
use super::scenario;
use super::site::{GATEWAY, Site, TIMEOUT, rules, served, wait_for};
use crate::harness::server::{Server, temp_dir};
use crate::harness::{Requirement, run};

const KNOT: [Requirement; 2] =
    [Requirement::Tool("knotd", "knot"), Requirement::Tool("kdig", "knot-dnsutils")];
pub(super) const PORT: u16 = 5353;
pub(super) const KEY: &str = "c2VjcmV0IGtleSBmb3IgdGhlIHRlc3RzIG9mIGRucy0wMQ==";
pub(super) const ZONE: &str = "\
@ 60 SOA ns hostmaster 1 60 60 60 1
@ 60 NS ns
@ 60 A 10.0.0.1
ns 60 A 10.0.0.254
_acme-challenge 1 TXT unrelated
_acme-challenge.alias 60 CNAME step
step 60 CNAME target.validation
*.apps 60 CNAME lb.elsewhere.test.
";

/// Serves `example.test`, which the key `acme` may update, and `locked.test`, which it may not.
fn start_knot() -> Server {
    let dir = temp_dir();
    let path = dir.path().display();
    let config = format!(
        "server:\n  listen: {GATEWAY}@{PORT}\n  rundir: {path}\n  udp-workers: 1\n  tcp-workers: 2\n\
         database:\n  storage: {path}\n\
         key:\n  - id: acme\n    algorithm: hmac-sha256\n    secret: {KEY}\n\
         acl:\n  - id: update\n    key: acme\n    action: update\n\
         template:\n  - id: default\n    storage: {path}\n    file: zone\n    zonefile-sync: -1\n    \
         journal-content: none\n\
         zone:\n  - domain: example.test\n    acl: update\n  - domain: locked.test\n"
    );
    fs::write(dir.path().join("knot.conf"), config).unwrap();
    fs::write(dir.path().join("zone"), ZONE).unwrap();
    let mut command = Command::new("knotd");
    command.arg("-c").arg(dir.path().join("knot.conf"));
    let server = Server::launch(command, (GATEWAY, PORT).into(), dir);
    wait_for("the zone is loaded", || txt("_acme-challenge").pop());
    server
}

/// The TXT values of a name in `example.test`.
pub(super) fn txt(name: &str) -> Vec<String> {
    let query = format!("@{GATEWAY} -p {PORT} +tcp +short TXT {name}.example.test");
    let output = run(Command::new("kdig").args(query.split(' ')), TIMEOUT);
    let values = output.lines().filter_map(|line| line.strip_prefix('"')?.strip_suffix('"'));
    values.map(str::to_owned).collect()
}

pub(super) fn dns_settings(key_name: &str, key: &str) -> String {
    format!(
        ", dns: {{ server: \"{GATEWAY}:{PORT}\", key_name: {key_name}, key: \"{key}\", \
         propagation_delay: 0s }}"
    )
}

fn ca_using_knot() -> Ca {
    Ca::start(&CaOptions { dns_port: PORT, ..CaOptions::default() })
}

#[test]
#[ignore = "needs root, Pebble and Knot"]
fn wildcard_base_name_and_alias_are_validated_together_and_cleaned_up() {
    scenario(&KNOT, || {
        let (mut site, _knot, ca) = (Site::new(1), start_knot(), ca_using_knot());
        ca.front().hold(CHALLENGE);
        let names = ["example.test", "*.example.test", "alias.example.test", "*.apps.example.test"];
        site.start(&rules(&ca.section(&names, &dns_settings("acme", KEY)), ""));
        wait_for("all records are published", || ca.front().calls(CHALLENGE).get(3).cloned());
        let counts = || {
            ["_acme-challenge", "target.validation", "_acme-challenge.apps"]
                .map(|name| txt(name).len())
        };
        assert_eq!(counts(), [3, 1, 1]);

        ca.front().forward_all();
        for name in names {
            site.wait_for_entry(0, name, |entry| entry["state"] == "valid");
            site.wait_for_certificate(&ca, &name.replace('*', "any"));
        }
        wait_for("all records are removed", || (counts() == [1, 0, 0]).then_some(()));
        assert_eq!(txt("_acme-challenge"), ["unrelated"]);
        assert_eq!(ca.counts(), [1, 4, 4]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root, Pebble and Knot"]
fn alias_in_a_zone_of_another_provider_is_followed() {
    scenario(&KNOT, || {
        let (mut site, _knot, ca) = (Site::new(1), start_knot(), Ca::start(&CaOptions::default()));
        let target = "customer.example.test.";
        site.change_dns(
            "set-cname",
            &json!({"host": "_acme-challenge.shop.test.", "target": target}),
        );
        ca.front().hold(CHALLENGE);
        site.start(&rules(&ca.section(&["*.shop.test"], &dns_settings("acme", KEY)), ""));
        let value = wait_for("the record is published", || txt("customer").pop());
        // The CA's DNS server does not recurse, so it needs a copy.
        site.change_dns("set-txt", &json!({"host": target, "value": value}));
        ca.front().forward_all();
        site.wait_for_certificate(&ca, "www.shop.test");
        wait_for("the record is removed", || txt("customer").is_empty().then_some(()));
    });
}

#[test]
#[ignore = "needs root, Pebble and Knot"]
fn rejected_updates_are_explained_and_fall_back_within_the_same_order() {
    scenario(&KNOT, || {
        let (mut site, _knot, ca) = (Site::new(1), start_knot(), ca_using_knot());
        let names = ["*.example.test", "example.test", "*.locked.test", "*.unknown.test"];
        let config =
            |name: &str, key: &str| rules(&ca.section(&names, &dns_settings(name, key)), "");
        let wrong_key = KEY.replace('c', "d");
        site.start(&config("acme", &wrong_key));
        site.wait_for_error(0, "*.example.test", "BADSIG; `dns.key` differs");
        site.wait_for_error(0, "*.unknown.test", "does not serve the zone");
        site.wait_for_certificate(&ca, "example.test");

        site.reload(&config("other", KEY));
        site.wait_for_error(0, "*.example.test", "BADKEY; check `dns.key_name`");
        site.reload(&config("acme", KEY));
        site.wait_for_certificate(&ca, "www.example.test");
        site.wait_for_error(0, "*.locked.test", "the key `acme`");
        assert_eq!(ca.counts(), [1, 4, 2]);
        assert!(!site.nodes[0].log().contains(KEY));
    });
}

#[test]
#[ignore = "release: expensive variant; needs root, Pebble and Knot"]
fn successor_removes_the_record_of_a_killed_node() {
    scenario(&KNOT, || {
        let (mut site, _knot, ca) = (Site::new(3), start_knot(), ca_using_knot());
        ca.front().hold(CHALLENGE);
        site.start(&rules(&ca.section(&["*.example.test"], &dns_settings("acme", KEY)), ""));
        let survivors = kill_ordering_node(&mut site, &ca, CHALLENGE);
        assert_eq!(txt("_acme-challenge").len(), 2);
        ca.front().forward_all();
        for index in survivors {
            wait_for("the certificate is served", || served(index, &ca, "www.example.test"));
        }
        wait_for("the record is removed", || {
            (txt("_acme-challenge") == ["unrelated"]).then_some(())
        });
        assert_eq!(ca.counts(), [1, 1, 1]);
    });
}
