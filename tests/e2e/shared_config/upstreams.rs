//! Upstreams and splits in the shared configuration.

use std::time::{Duration, Instant};

use super::site::{REQUIREMENTS, Site};
use crate::harness::acquire_permit;
use crate::harness::load::Load;

fn web_rule(keys: &str) -> String {
    format!("rules: [{{ name: web, listen: '0.0.0.0:8080', protocol: http, {keys} }}]\n")
}

#[test]
#[ignore = "needs root"]
fn apply_moves_backends_with_their_drains_and_fails_no_request() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    let backends = "backends: [{ name: blue, address: '10.0.0.254:81' }, '10.0.0.254:82']";
    let upstreams = format!("upstreams: [{{ name: app, {backends} }}]\n");
    site.write("inline.yaml", &web_rule(backends));
    site.write("moved.yaml", &(upstreams + &web_rule("upstream: app")));
    site.nodes[0].run("apply inline.yaml").expect(true, &[]);
    site.nodes[0].run("drain blue").expect(true, &[]);
    site.nodes.iter().for_each(|node| node.wait_for_output("backends", "drain"));

    let targets: Vec<_> =
        site.nodes.iter().map(|node| (node.host(), ([127, 0, 0, 1], 8080).into())).collect();
    let (started, load) = (Instant::now(), Load::start(&targets, 1, Duration::from_millis(20)));
    for (command, pool) in [("apply moved.yaml", "upstream:app"), ("config rollback", "web")] {
        site.nodes[1].run(command).expect(true, &["3 of 3"]);
        for node in &site.nodes {
            assert_eq!(node.status()["overlay"][0]["rule"], pool);
            assert_eq!([node.backend().unwrap(), node.backend().unwrap()], ["green"; 2]);
        }
    }
    load.stop().assert_no_failures(started, 3);
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn apply_replaces_all_backends_of_an_active_standby_upstream() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    for (file, port) in [("first.yaml", 81), ("next.yaml", 82), ("dead.yaml", 83)] {
        // With such fast checks, a node without an active backend is cut off within the probation.
        let upstreams = format!(
            "upstreams: [{{ name: app, backends: ['10.0.0.254:{port}'], balance: active_standby, \
             health_check: {{ type: tcp, interval: 100ms, timeout: 700ms }} }}]\n"
        );
        site.write(file, &(upstreams + &web_rule("upstream: app")));
    }
    for (command, succeeds, active) in [
        ("apply first.yaml", true, "10.0.0.254:81"),
        ("apply dead.yaml", false, "10.0.0.254:81"),
        ("apply next.yaml", true, "10.0.0.254:82"),
    ] {
        site.nodes[0].run(command).expect(succeeds, &[]);
        for node in &site.nodes {
            node.wait_for(|status| status["active_backends"]["upstream:app"] == active);
        }
    }
    site.wait_for_revision(2, "green");
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn only_a_committed_change_ends_a_split() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    for (file, port, weight) in [("first.yaml", 81, 1), ("dead.yaml", 83, 2), ("next.yaml", 81, 2)]
    {
        let upstreams = format!(
            "upstreams: [{{ name: a, backends: ['10.0.0.254:{port}'] }}, \
             {{ name: b, backends: ['10.0.0.254:82'] }}]\n"
        );
        let groups = format!("{{ upstream: a, weight: {weight} }}, {{ upstream: b, weight: 0 }}");
        let routes = format!("routes: [{{ name: shop, groups: [{groups}] }}]");
        site.write(file, &(upstreams + &web_rule(&routes)));
    }
    let node = &site.nodes[0];
    node.run("apply first.yaml").expect(true, &[]);
    node.run("split web a=0 b=1").expect(true, &[]);
    node.run("apply dead.yaml").expect(false, &[]);
    site.wait_for_revision(1, "green");

    node.run("apply next.yaml").expect(true, &["ends its split a=0 b=1"]);
    node.run("config rollback").expect(true, &[]);
    site.wait_for_revision(3, "blue");
    node.wait_for_output("events", "the split of web/shop has ended");
}

#[test]
#[ignore = "needs root"]
fn apply_does_not_merge_routes_with_different_drains() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    let backends = "backends: ['10.0.0.254:81', '10.0.0.254:82']";
    let [inline, moved] = [backends, "upstream: app"].map(|keys| {
        web_rule(&format!("{keys}, routes: [{{ name: x, match: {{ path: /x }}, {keys} }}]"))
    });
    site.write("inline.yaml", &inline);
    site.write("moved.yaml", &format!("upstreams: [{{ name: app, {backends} }}]\n{moved}"));
    let node = &site.nodes[0];
    node.run("apply inline.yaml").expect(true, &[]);
    node.run("drain 10.0.0.254:81 --route x").expect(true, &[]);
    let overrides = node.status()["overlay"].clone();
    node.run("apply moved.yaml").expect(false, &["different overrides in web/x and web"]);
    assert_eq!(node.status()["overlay"], overrides);
}
