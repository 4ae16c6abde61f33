//! The dashboard behind a reverse proxy on the node's host.

use std::fs;

use super::browser::{Browser, CHROMIUM};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::{NGINX, Server, loopback};
use crate::harness::turn;

#[test]
#[ignore = "needs chromium and nginx: run with cargo test --test e2e -- --ignored"]
fn behind_a_trusted_proxy_the_page_acts_and_behind_another_it_says_that_it_only_reads() {
    let Some(_turn) = turn(&[CHROMIUM[0], CHROMIUM[1], NGINX[0], NGINX[1]]) else { return };
    let (backend, web, front) = (Backend::http("b1"), loopback(), loopback());
    let backend = backend.address();
    let rule = format!("  - {{ name: web, listen: \"{web}\", backends: [\"{backend}\"] }}\n");
    let mut node = Node::start(Host::here(), "n1", &format!("rules:\n{rule}"));
    // The proxy configuration from the dashboard documentation, without TLS.
    let admin = node.admin;
    let location = format!(
        "location / {{ proxy_pass http://{admin}; }} location = /at/lb1 {{ proxy_pass http://{admin}/; }}"
    );
    let blocks = format!("http {{\nserver {{ listen {front}; {location} }}\n}}");
    let _nginx = Server::nginx(front, &blocks);
    let browser = Browser::start();
    let url = format!("http://{front}/");
    browser.open(&url);
    let told = "document.querySelector('#read-only').innerText.includes('admin.trusted_origins')";
    browser.until("the page says that it only reads", told);

    // Without a trailing slash, relative asset URLs resolve against the parent path.
    browser.open(&format!("{url}at/lb1"));
    let told = "document.querySelector('main').innerText.includes('must end with a slash')";
    browser.until("the page says why it is empty", told);

    let token = node.config().with_file_name("token");
    fs::write(&token, "correct-horse").unwrap();
    let config = fs::read_to_string(node.config()).unwrap();
    let token = token.display();
    let trusted =
        format!("admin: {{ token_file: \"{token}\", trusted_origins: [\"http://{front}\"],");
    fs::write(node.config(), config.replacen("admin: {", &trusted, 1)).unwrap();
    node.relaunch();
    node.wait_ready();
    // Without its script, the page must not sign in or leak the token to a log.
    browser.open(&format!("{url}at/lb1"));
    browser.write("input[name=token]", "correct-horse\n");
    browser.until("the form is sent", "!document.querySelector('input[name=token]')");
    let address = browser.run("return location.href");
    assert!(!address.as_str().unwrap().contains("correct-horse"), "{address}");

    let other = browser.open(&url);
    browser.open(&url);
    browser.write("input[name=token]", "correct-horse\n");
    browser.until("the page is there", "document.querySelector('#backends summary')");
    browser.turn_to(&other);
    browser.until("so it is in the other window", "document.querySelector('#backends summary')");
    browser.click("#ban");
    browser.write("#ask input[name=client]", "192.0.2.1\n");
    let listed = "document.querySelector('#bans tbody').innerText.includes('192.0.2.1')";
    browser.until("the client is banned", listed);
}
