//! The names of upstreams and backends on the dashboard.

use super::browser::{Browser, CHROMIUM};
use crate::harness::acquire_permit;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::free_loopback_addr;

/// Starts a node whose two rules share the upstream `shop`, with the backend `blue`.
pub(crate) fn start_node_with_upstream() -> Node {
    let [first, second, backend] = [(); 3].map(|()| free_loopback_addr());
    let config = format!(
        "upstreams:
  - name: shop
    backends: [{{ name: blue, address: '{backend}' }}]
    health_check: {{ type: none }}
rules:
  - {{ listen: '{first}', upstream: shop }}
  - {{ listen: '{second}', upstream: shop }}
"
    );
    Node::start(Host::local(), "n1", &config)
}

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn backend_table_names_the_upstream_and_the_backend() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (node, browser) = (start_node_with_upstream(), Browser::start());
    browser.open(&format!("http://{}/", node.admin));
    browser
        .wait_until("the page has loaded", "document.querySelector('#backends summary') !== null");
    browser.run_script("document.querySelector('#backends summary').click()");
    for name in ["upstream:shop", "blue"] {
        let condition =
            format!("document.querySelector('#backends').textContent.includes('{name}')");
        browser.wait_until(name, &condition);
    }
}
