//! Upstreams, their groups and their backends on the dashboard.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use super::browser::{Browser, CHROMIUM};
use super::legibility::assert_legible;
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

#[test]
#[ignore = "needs chromium"]
fn groups_show_their_shares_and_error_rates() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let [web, blue, green, stopped] = [(); 4].map(|()| free_loopback_addr());
    let config = format!(
        "upstreams:
  - {{ name: blue, backends: ['{blue}'], health_check: {{ type: none }} }}
  - {{ name: green, backends: ['{green}'], health_check: {{ type: none }} }}
  - {{ name: old, backends: ['{stopped}'] }}
  - name: shop
    groups: [{{ upstream: blue, weight: 3 }}, {{ upstream: green, weight: 1 }}, {{ upstream: old, weight: 0 }}]
rules:
  - {{ name: web, listen: '{web}', protocol: http, upstream: shop }}
  - {{ name: good, listen: '{blue}', protocol: http, routes: [{{ respond: 204 }}] }}
  - {{ name: bad, listen: '{green}', protocol: http, routes: [{{ respond: 500 }}] }}
"
    );
    let (node, browser) = (Node::start(Host::local(), "n1", &config), Browser::start());
    browser.open(&format!("http://{}/", node.admin));
    let cells = |name: &str| {
        format!(
            "[...document.querySelectorAll('#groups [data-name=\"{name}\"]')]\
             .map(cell => cell.textContent).join('|')"
        )
    };
    browser.wait_until("the shares appear", &format!("{} === '75%|25%|0%'", cells("Share")));
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let deadline = Instant::now() + Duration::from_secs(60);
        let is_done = &is_done;
        scope.spawn(move || {
            while !is_done.load(Relaxed) && Instant::now() < deadline {
                let mut stream = TcpStream::connect(web).unwrap();
                stream
                    .write_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
                    .unwrap();
                stream.read_to_end(&mut Vec::new()).unwrap();
            }
        });
        let has_rates = format!("/^0%.(100|>99|9\\d)%.–$/.test({})", cells("Error rate"));
        browser.wait_until("only green has errors", &has_rates);
        is_done.store(true, Relaxed);
    });
    assert_legible(&browser, "the groups");
    node.cli("split shop blue=100 green=0 old=0").unwrap();
    browser.wait_until("the split appears", &format!("{} === '100%|0%|0%'", cells("Share")));
    browser.wait_until(
        "the stopped group is down",
        &format!("{}.endsWith('0 of 1 up')", cells("Backends")),
    );
    let marked =
        browser.run_script("return document.querySelectorAll('#groups [data-level=bad]').length");
    assert_eq!(marked, 0);
}
