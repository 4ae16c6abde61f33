//! Backend overrides during applies and rollbacks.

use super::site::{REQUIREMENTS, Site, failing_rules};
use crate::harness::acquire_permit;

const BLUE: &str = "'10.0.0.254:81'";
const BOTH: &str = "'10.0.0.254:81', '10.0.0.254:82'";

/// A rule with these `keys`, in which `LIST` stands for the `backends`.
fn web_rule(keys: &str, backends: &str) -> String {
    format!("rules: [{{ name: web, listen: '0.0.0.0:8080', {keys} }}]\n").replace("LIST", backends)
}

#[test]
#[ignore = "needs root"]
fn only_a_committed_change_ends_a_removal() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    site.write("both.yaml", &web_rule("protocol: http, backends: [LIST]", BOTH));
    site.write("dead.yaml", &failing_rules(82, ""));
    let node = &site.nodes[0];
    node.run("apply both.yaml").expect(true, &[]);
    node.run("backend remove 10.0.0.254:81").expect(true, &[]);
    node.run("apply dead.yaml").expect(false, &["failed its probation"]);
    node.run("apply blue.yaml").expect(false, &["from web still applies", "failed its probation"]);
    site.wait_for_revision(1, "green");

    node.run("apply green.yaml").expect(true, &["ends the override that removes 10.0.0.254:81"]);
    site.nodes[1].run("apply blue.yaml").expect(true, &[]);
    site.wait_for_revision(3, "blue");
}

#[test]
#[ignore = "release: variants of a test in CI"]
fn emptied_pool_of_any_kind_fails_probation_unless_forced() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for keys in [
        "backends: [LIST]",
        "protocol: http, backends: [LIST]",
        "protocol: http, routes: [{ name: x, match: { path: /x }, backends: [LIST] }]",
        "backends: [], tls: { mode: passthrough, routes: [{ server_name: a.b, backends: [LIST] }] }",
    ] {
        let site = Site::start(1);
        site.write("both.yaml", &web_rule(keys, BOTH));
        site.write("blue.yaml", &web_rule(keys, BLUE));
        let node = &site.nodes[0];
        node.run("apply both.yaml").expect(true, &[]);
        node.run("backend remove 10.0.0.254:81").expect(true, &[]);
        node.run("apply blue.yaml").expect(false, &["backend 10.0.0.254:81 was removed with"]);
        node.run("apply blue.yaml --force").expect(true, &[]);
        assert!(node.status()["unserved"].to_string().contains("all removed"), "{keys}");
    }
}

#[test]
#[ignore = "needs root"]
fn apply_during_maintenance_succeeds_and_keeps_the_drain() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    let keys = "protocol: http, backends: [{ address: LIST, weight: 2 }]";
    site.write("edited.yaml", &web_rule(keys, BLUE).replace("web", "www"));
    let node = &site.nodes[0];
    node.run("apply blue.yaml").expect(true, &[]);
    node.run("drain 10.0.0.254:81 --force").expect(true, &[]);
    for command in ["apply edited.yaml", "config rollback"] {
        node.run(command).expect(true, &["the drain of 10.0.0.254:81", "still applies"]);
        assert!(node.backend().is_err());
    }
}

#[test]
#[ignore = "needs root"]
fn apply_of_unchanged_rules_names_the_overrides_that_contradict_them() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    let groups = "[{ backends: [LIST] }, { backends: ['10.0.0.254:82'], weight: 0 }]";
    let keys = format!("protocol: http, routes: [{{ name: shop, groups: {groups} }}]");
    site.write("shop.yaml", &web_rule(&keys, BOTH));
    let node = &site.nodes[0];
    for command in ["apply shop.yaml", "split web 1 3", "drain 10.0.0.254:81"] {
        node.run(command).expect(true, &[]);
    }
    let split = "the split 1=1 2=3 of web/shop still applies instead of the configured 1=1 2=0";
    for command in ["apply shop.yaml", "apply shop.yaml --dry-run"] {
        node.run(command).expect(true, &[split, "the drain of 10.0.0.254:81 in web/shop"]);
    }
    for command in ["split web --reset", "undrain 10.0.0.254:81"] {
        node.run(command).expect(true, &[]);
    }
    let text = node.run("apply shop.yaml").expect(true, &["nothing has changed"]);
    assert!(!text.contains("still applies"), "{text}");
}
