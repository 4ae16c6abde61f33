//! Rate limit overrides in a bundle, and the commands that show and reset a key.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::{fs, thread};

use super::site::{Member, REQUIREMENTS, Site, rules};
use crate::harness::acquire_permit;

const KEY: &str = "customer-99999";

/// Sends four requests to each node, and counts the admissions.
fn admitted(nodes: &[Member]) -> usize {
    admitted_of(nodes, "/", KEY, 4 * nodes.len())
}

/// Sends `count` requests to the nodes in turn, and counts the admissions.
fn admitted_of(nodes: &[Member], path: &str, key: &str, count: usize) -> usize {
    let is_admitted = |node: &&Member| {
        let mut stream = node.host().run_inside(|| TcpStream::connect("127.0.0.1:8080")).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: a\r\nK: {key}\r\nConnection: close\r\n\r\n")
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response.starts_with("HTTP/1.1 200")
    };
    nodes.iter().cycle().take(count).filter(is_admitted).count()
}

#[test]
#[ignore = "needs root"]
fn bundled_overrides_apply_on_every_node_and_stay_secret() {
    check_bundled_overrides(1000);
}

#[test]
#[ignore = "release: needs root, and loads 100,000 overrides on three nodes"]
fn a_hundred_thousand_bundled_overrides_apply_on_every_node() {
    check_bundled_overrides(100_000);
}

/// Applies a file of `count` overrides, of which the last is for [`KEY`].
fn check_bundled_overrides(count: u32) {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    let apply = |quota: u32| {
        let file: String =
            (100_000 - count..100_000).map(|n| format!("customer-{n} {quota}\n")).collect();
        site.write("plans.txt", &file);
        let limit = format!(
            "    rate_limit: {{ key: \"header:K\", limit: 1, window: 30d, overrides_file: plans.txt, \
             overrides: {{ inline-secret-{quota}: {quota} }} }}\n"
        );
        site.write("quotas.yaml", &rules(81, &limit));
        site.nodes[0].run("apply quotas.yaml").expect(true, &["active on 3 of 3 nodes"])
    };
    let mut shown = apply(5);
    assert_eq!(admitted(&site.nodes), 5);
    shown += &apply(8);
    assert_eq!(admitted(&site.nodes), 3);
    shown += &site.nodes[1]
        .run(&format!("limits show {KEY}"))
        .expect(true, &["8 per 30 days (override)"]);
    shown +=
        &site.nodes[2].run(&format!("limits reset {KEY} --rule web")).expect(true, &["CLEARED"]);
    assert_eq!(admitted(&site.nodes), 8);
    for node in &site.nodes {
        for command in ["config show", "config history", "events", "limits --clients"] {
            shown += &node.run(command).expect(true, &[]);
        }
        shown += &fs::read_to_string(node.dir.path().join("log")).unwrap();
    }
    assert!(!shown.contains(KEY) && !shown.contains("inline-secret"), "{shown}");
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn apply_and_its_dry_run_warn_about_a_new_window() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    site.write("hourly.yaml", &rules(81, "    rate_limit: { limit: 100, window: 1h }\n"));
    site.write("edited.yaml", &rules(81, "    rate_limit: { limit: 100, window: 2h }\n"));
    site.nodes[0].run("apply hourly.yaml").expect(true, &["active on 3 of 3 nodes"]);
    for command in ["apply edited.yaml --dry-run", "apply edited.yaml"] {
        site.nodes[0].run(command).expect(true, &["usage counts may be lost", "from 1h to 2h"]);
    }
}

#[test]
#[ignore = "needs root"]
fn quotas_stay_exact_while_a_split_and_a_merge_are_applied_under_load() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    let apply = |routes: &[(&str, &str)]| {
        let routes = routes.iter().map(|(name, paths)| {
            format!(
                "      - {{ name: {name}, match: {{ path_prefix: {paths} }}, respond: 200, \
                 rate_limit: {{ key: 'header:K', type: fixed_window, limit: 24, window: 300d }} }}\n"
            )
        });
        site.write(
            "quotas.yaml",
            &rules(81, &format!("    routes:\n{}", String::from_iter(routes))),
        );
        site.nodes[0].command("apply quotas.yaml")
    };
    let whole = &[("orders", "[/orders, /search]")][..];
    apply(whole)().expect(true, &["active on 3 of 3 nodes"]);
    for (name, routes) in
        [("split", &[("orders", "/orders"), ("search", "/search")][..]), ("merge", whole)]
    {
        assert_eq!(admitted_of(&site.nodes, "/search", name, 20), 20);
        let applying = thread::spawn(apply(routes));
        for (customer, path) in (0..).zip(["/search", "/orders"].into_iter().cycle()) {
            let key = format!("{name}-{customer}");
            assert_eq!(admitted_of(&site.nodes, path, &key, 27), 24, "{key}");
            if applying.is_finished() {
                break;
            }
        }
        applying.join().unwrap().expect(true, &["active on 3 of 3 nodes"]);
        assert_eq!(admitted_of(&site.nodes, "/search", name, 6), 4, "{name}");
    }
}
