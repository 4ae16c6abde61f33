//! A reload, an apply and an upgrade accept and reject the same edits.

use std::fs;

use super::site::{Output, REQUIREMENTS, Site};
use crate::harness::acquire_permit;

/// No Consul agent runs in the node's namespace, so every service is empty.
const NODE_SETTINGS: &str = "admin: { token_file: token }
discovery: { consul: { address: 'http://127.0.0.1:8500' } }";

/// The route `app` receives the test's requests.
const RULES: &str = "
upstreams: [{ name: canary, backends: [GREEN] }, { name: both, backends: [BLUE, GREEN] }]
rules:
  - name: web
    listen: 0.0.0.0:8080
    protocol: http
    routes:
      - { name: app, match: { path: / }, groups: [{ backends: [BLUE] }, { backends: [GREEN] }] }
      - { name: twin, groups: [{ backends: [BLUE] }, { backends: [GREEN] }], match: { path: /t } }
      - { name: drained, match: { path: /d }, backends: [BLUE, GREEN] }
      - { name: plain, match: { path: /p }, backends: [GREEN, BLUE] }
";

const ENDS_SPLIT: Option<&str> = Some("would end its split 1=1 2=0");

struct Edit {
    name: &'static str,
    /// Each pair replaces the first occurrence of a text.
    replacements: &'static [(&'static str, &'static str)],
    /// Part of the error. An edit without an error stays in effect for the later edits.
    error: Option<&'static str>,
}

const EDITS: &[Edit] = &[
    Edit { name: "rename the route", replacements: &[("app", "shop")], error: None },
    Edit { name: "rename the rule", replacements: &[("web", "www")], error: None },
    Edit {
        name: "change the name and the match",
        replacements: &[("shop", "app"), ("path: / ", "path: [/, /v2] ")],
        error: None,
    },
    Edit {
        name: "give the name to another route",
        replacements: &[("app", "shop"), ("twin", "app")],
        error: ENDS_SPLIT,
    },
    Edit {
        name: "move a group to an upstream",
        replacements: &[("{ backends: [GREEN] }", "{ upstream: canary }")],
        error: ENDS_SPLIT,
    },
    Edit {
        name: "reorder inline groups",
        replacements: &[("[BLUE] }, { backends: [GREEN]", "[GREEN] }, { backends: [BLUE]")],
        error: Some("would swap the weights"),
    },
    Edit {
        name: "merge pools with different drains",
        replacements: &[
            ("/d }, backends: [BLUE, GREEN]", "/d }, upstream: both"),
            ("backends: [GREEN, BLUE]", "upstream: both"),
        ],
        error: Some("merges into one pool"),
    },
    Edit {
        name: "rename a route and replace its backends with an empty service",
        replacements: &[("plain", "found"), ("[GREEN, BLUE]", "[{ consul: absent }]")],
        error: Some("cannot replace running backends"),
    },
    Edit {
        name: "rename a route without a split",
        replacements: &[("twin", "other")],
        error: None,
    },
    Edit {
        name: "change the match",
        replacements: &[("path: [/, /v2] ", "path_prefix: / ")],
        error: None,
    },
    Edit {
        name: "move a drained backend to an upstream",
        replacements: &[("/d }, backends: [BLUE, GREEN]", "/d }, upstream: both")],
        error: None,
    },
    Edit {
        name: "rename the route and configure the weights of its split",
        replacements: &[("app", "shop"), ("{ backends: [GREEN]", "{ weight: 0, backends: [GREEN]")],
        error: None,
    },
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Method {
    Reload,
    Apply,
    Upgrade,
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn reload_apply_and_upgrade_agree_on_every_edit() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for method in [Method::Reload, Method::Apply, Method::Upgrade] {
        let mut site = start_with_overrides(method);
        let mut running = RULES.to_owned();
        for edit in EDITS {
            let mut edited = running.clone();
            for (from, to) in edit.replacements {
                assert!(edited.contains(from), "{}: {from}", edit.name);
                edited = edited.replacen(from, to, 1);
            }
            let output = submit(&mut site, method, &edited);
            let context = format!("{method:?}, {}: {}", edit.name, output.text);
            assert_eq!(output.succeeded, edit.error.is_none(), "{context}");
            match edit.error {
                Some(error) => assert!(output.text.contains(error), "{context}"),
                None => running = edited,
            }
            for _ in 0..10 {
                assert_eq!(site.nodes[0].backend().as_deref(), Ok("blue"), "{context}");
            }
        }
    }
}

/// Starts a node that runs [`RULES`] with a stopped canary and a drain.
fn start_with_overrides(method: Method) -> Site {
    let mut site = Site::start(1);
    if method == Method::Apply {
        site.nodes[0].edit_config("admin: { token_file: token }", NODE_SETTINGS);
        site.nodes[0].run("reload").expect(true, &[]);
        submit(&mut site, method, RULES).expect(true, &[]);
    } else {
        // With shared configuration, the rules do not come from the node's file.
        site.nodes[0].kill();
        write_node_file(&site, RULES);
        site.nodes[0].start();
    }
    let node = &site.nodes[0];
    node.wait_for(|status| status["ready"] == true);
    node.run("split web/app 1=1 2=0").expect(true, &[]);
    node.run("drain 10.0.0.254:82 --route drained").expect(true, &[]);
    site
}

fn submit(site: &mut Site, method: Method, rules: &str) -> Output {
    match method {
        Method::Reload => {
            write_node_file(site, rules);
            site.nodes[0].run("reload")
        }
        Method::Apply => {
            site.write("edit.yaml", &with_addresses(rules));
            site.nodes[0].run("apply edit.yaml")
        }
        Method::Upgrade => {
            write_node_file(site, rules);
            match site.nodes[0].try_upgrade() {
                Ok(status) => Output { succeeded: true, text: status.to_string() },
                Err(output) => output,
            }
        }
    }
}

/// Replaces the file atomically, because the node watches it.
fn write_node_file(site: &Site, rules: &str) {
    let dir = site.nodes[0].dir.path();
    let text = format!("workers: 1\n{NODE_SETTINGS}{}", with_addresses(rules));
    fs::write(dir.join("lb.new"), text).unwrap();
    fs::rename(dir.join("lb.new"), dir.join("lb.yaml")).unwrap();
}

fn with_addresses(rules: &str) -> String {
    rules.replace("BLUE", "'10.0.0.254:81'").replace("GREEN", "'10.0.0.254:82'")
}
