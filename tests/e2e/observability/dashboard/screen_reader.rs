//! Screen reader support, checked through the browser's accessibility tree.

use serde_json::{Value, json};

use super::browser::{Browser, CHROMIUM};
use super::legibility::set_viewport;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{acquire_permit, free_port, wait_until};

/// Roles that require an accessible name.
const NAMED_ROLES: [&str; 9] = [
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
struct AccessibilityTree(Vec<Value>);

impl AccessibilityTree {
    fn from_browser(browser: &Browser) -> AccessibilityTree {
        let tree = browser.devtools("Accessibility.getFullAXTree", &json!({}));
        let nodes = tree["nodes"].as_array().expect("a tree").iter();
        AccessibilityTree(nodes.filter(|node| node["ignored"] == false).cloned().collect())
    }

    fn role(node: &Value) -> &str {
        node["role"]["value"].as_str().unwrap_or_default()
    }

    fn name(node: &Value) -> &str {
        node["name"]["value"].as_str().unwrap_or_default()
    }

    fn has_node(&self, role: &str, name: &str) -> bool {
        self.0.iter().any(|node| {
            AccessibilityTree::role(node) == role && AccessibilityTree::name(node) == name
        })
    }

    /// The text that is announced when it changes.
    fn live_region_text(&self) -> String {
        let is_live_region = |node: &&Value| {
            let properties = node["properties"].as_array().into_iter().flatten();
            let is_polite = |property: &Value| {
                property["name"] == "live" && property["value"]["value"] == "polite"
            };
            AccessibilityTree::role(node) == "status" && properties.into_iter().any(is_polite)
        };
        let status = self.0.iter().find(is_live_region).expect("a live region");
        let is_child = |node: &&Value| node["parentId"] == status["nodeId"];
        self.0.iter().filter(is_child).map(AccessibilityTree::name).collect()
    }
}

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn screen_reader_gets_names_tables_and_health_changes() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let mut backend = Backend::http("b1");
    let (server, web) = (backend.address(), free_port([127, 0, 0, 1].into()));
    let check = "health_check: { interval: 500ms, rise: 1, fall: 2 }";
    let config = format!(
        "rules:\n  - {{ name: web, listen: \"127.0.0.1:{web}\", backends: [\"{server}\"], {check} }}\n"
    );
    let node = Node::start(Host::local(), "n1", &config);
    let browser = Browser::start();
    let page = browser.open(&format!("http://{}/", node.admin));
    browser.switch_to(&page);
    browser.wait_until(
        "the page shows a healthy state",
        "document.querySelector('#verdict').dataset.level === 'good'",
    );
    browser.click("#backends summary");
    browser.wait_until("the list is open", "document.querySelector('#backends tbody tr')");

    let healthy_text = "Healthy: 1 node, 1 backend";
    let drain = format!("drain {server}");
    for (size, device) in [([1400, 900], "a screen"), ([390, 844], "a phone")] {
        set_viewport(&browser, size, "light");
        let tree = AccessibilityTree::from_browser(&browser);
        for (role, name) in [
            ("region", "Health summary"),
            ("heading", healthy_text),
            ("table", "Rules and routes on all nodes"),
            ("table", "Backends of web"),
            ("table", "Cluster nodes"),
            ("button", &drain),
            ("button", "Reload config…"),
            ("button", "Ban a client…"),
            ("searchbox", "Filter all tables"),
        ] {
            assert!(tree.has_node(role, name), "{device} has no {role} `{name}`");
        }
        let named =
            tree.0.iter().filter(|node| NAMED_ROLES.contains(&AccessibilityTree::role(node)));
        let nameless: Vec<_> =
            named.filter(|node| AccessibilityTree::name(node).is_empty()).collect();
        assert!(nameless.is_empty(), "{device}: {nameless:?}");
        assert_eq!(tree.live_region_text(), "Healthy");
    }

    backend.kill();
    wait_until("the failure is announced", DEFAULT_TIMEOUT, || {
        AccessibilityTree::from_browser(&browser)
            .live_region_text()
            .starts_with("No backend available for web")
            .then_some(())
    });
    backend.restart();
    wait_until("the recovery is announced", DEFAULT_TIMEOUT, || {
        (AccessibilityTree::from_browser(&browser).live_region_text() == "Healthy").then_some(())
    });
}
