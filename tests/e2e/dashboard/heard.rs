//! Screen reader support, checked through the browser's accessibility tree.

use serde_json::{Value, json};

use super::browser::{Browser, CHROMIUM};
use super::legible::show;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::{free_port, turn, until};

/// Roles that require an accessible name.
const NAMED: [&str; 9] = [
    "region",
    "table",
    "heading",
    "link",
    "button",
    "image",
    "searchbox",
    "navigation",
    "columnheader",
];

/// The accessibility tree, without nodes that screen readers ignore.
struct Heard(Vec<Value>);

impl Heard {
    fn of(browser: &Browser) -> Heard {
        let tree = browser.devtools("Accessibility.getFullAXTree", &json!({}));
        let nodes = tree["nodes"].as_array().expect("a tree").iter();
        Heard(nodes.filter(|node| node["ignored"] == false).cloned().collect())
    }

    fn role(node: &Value) -> &str {
        node["role"]["value"].as_str().unwrap_or_default()
    }

    fn name(node: &Value) -> &str {
        node["name"]["value"].as_str().unwrap_or_default()
    }

    fn has(&self, role: &str, name: &str) -> bool {
        self.0.iter().any(|node| Heard::role(node) == role && Heard::name(node) == name)
    }

    /// The text that is announced when it changes.
    fn told(&self) -> String {
        let live = |node: &&Value| {
            let properties = node["properties"].as_array().into_iter().flatten();
            let polite = |one: &Value| one["name"] == "live" && one["value"]["value"] == "polite";
            Heard::role(node) == "status" && properties.into_iter().any(polite)
        };
        let status = self.0.iter().find(live).expect("a live region");
        let inside = |node: &&Value| node["parentId"] == status["nodeId"];
        self.0.iter().filter(inside).map(Heard::name).collect()
    }
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn a_screen_reader_gets_names_tables_and_each_change_of_the_verdict() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let mut backend = Backend::http("b1");
    let (server, web) = (backend.address(), free_port([127, 0, 0, 1].into()));
    let check = "health_check: { interval: 500ms, rise: 1, fall: 2 }";
    let body = format!(
        "rules:\n  - {{ name: web, listen: \"127.0.0.1:{web}\", backends: [\"{server}\"], {check} }}\n"
    );
    let node = Node::start(Host::here(), "n1", &body);
    let browser = Browser::start();
    let page = browser.open(&format!("http://{}/", node.admin));
    browser.turn_to(&page);
    browser.until("all is well", "document.querySelector('#verdict').dataset.level === 'good'");
    browser.click("#backends summary");
    browser.until("the list is open", "document.querySelector('#backends tbody tr')");

    let well = "Healthy: 1 node, 1 backend, 0 connections/s";
    let drain = format!("drain {server}");
    for (size, seen) in [([1400, 900], "a screen"), ([390, 844], "a phone")] {
        show(&browser, size, "light");
        let heard = Heard::of(&browser);
        for (role, name) in [
            ("region", "Health summary"),
            ("heading", well),
            ("table", "Rules and routes on all nodes"),
            ("table", "Backends of web"),
            ("table", "Cluster nodes"),
            ("button", &drain),
            ("button", "Reload"),
            ("button", "Ban a client…"),
            ("searchbox", "Filter all tables"),
        ] {
            assert!(heard.has(role, name), "{seen} has no {role} `{name}`");
        }
        let named = heard.0.iter().filter(|node| NAMED.contains(&Heard::role(node)));
        let nameless: Vec<_> = named.filter(|node| Heard::name(node).is_empty()).collect();
        assert!(nameless.is_empty(), "{seen}: {nameless:?}");
        assert_eq!(heard.told(), "Healthy");
    }

    backend.kill();
    until("the change is told", SOON, || {
        Heard::of(&browser).told().starts_with("No backend available for web").then_some(())
    });
    backend.restart();
    until("its end is told", SOON, || (Heard::of(&browser).told() == "Healthy").then_some(()));
}
