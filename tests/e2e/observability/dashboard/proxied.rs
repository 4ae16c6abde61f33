//! The dashboard behind a reverse proxy on the node's host.

use std::fs;

use super::browser::{Browser, CHROMIUM};
use crate::harness::acquire_permit;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, sign_in_link};
use crate::harness::server::{NGINX, Server, free_loopback_addr};

#[test]
#[ignore = "release: expensive variant; needs chromium and nginx"]
fn page_is_read_only_unless_the_proxy_origin_is_trusted() {
    let Some(_permit) = acquire_permit(&[CHROMIUM[0], CHROMIUM[1], NGINX[0], NGINX[1]]) else {
        return;
    };
    let (backend, web, proxy_addr) =
        (Backend::http("b1"), free_loopback_addr(), free_loopback_addr());
    let backend = backend.address();
    let rule = format!("  - {{ name: web, listen: \"{web}\", backends: [\"{backend}\"] }}\n");
    let mut node = Node::start(Host::local(), "n1", &format!("rules:\n{rule}"));
    // The proxy configuration from the dashboard documentation, without TLS.
    let admin = node.admin;
    let location = format!(
        "location / {{ proxy_pass http://{admin}; }} location = /at/lb1 {{ proxy_pass http://{admin}/; }}"
    );
    let blocks = format!("http {{\nserver {{ listen {proxy_addr}; {location} }}\n}}");
    let _nginx = Server::nginx(proxy_addr, &blocks);
    let browser = Browser::start();
    let url = format!("http://{proxy_addr}/");
    browser
        .open(&sign_in_link(admin).unwrap().replace(&admin.to_string(), &proxy_addr.to_string()));
    let shows_read_only_notice =
        "document.querySelector('#read-only').innerText.includes('admin.trusted_origins')";
    browser.wait_until("the page shows the read-only notice", shows_read_only_notice);

    // Without a trailing slash, relative asset URLs resolve against the parent path.
    browser.open(&format!("{url}at/lb1"));
    let shows_slash_hint =
        "document.querySelector('main').innerText.includes('must end with a slash')";
    browser.wait_until("the page explains why it is empty", shows_slash_hint);

    let token = node.config_path().with_file_name("token");
    fs::write(&token, "correct-horse").unwrap();
    let config = fs::read_to_string(node.config_path()).unwrap();
    let token = token.display();
    let trusted =
        format!("admin: {{ token_file: \"{token}\", trusted_origins: [\"http://{proxy_addr}\"],");
    fs::write(node.config_path(), config.replacen("admin: {", &trusted, 1)).unwrap();
    node.relaunch();
    node.wait_ready();
    // Without its script, the page must not sign in or leak the token to a log.
    browser.open(&format!("{url}at/lb1"));
    browser.type_into("input[name=token]", "correct-horse\n");
    browser.wait_until("the form is sent", "!document.querySelector('input[name=token]')");
    let address = browser.run_script("return location.href");
    assert!(!address.as_str().unwrap().contains("correct-horse"), "{address}");

    let other_window = browser.open(&url);
    browser.open(&url);
    browser.type_into("input[name=token]", "correct-horse\n");
    browser.wait_until("the page has loaded", "document.querySelector('#backends summary')");
    browser.switch_to(&other_window);
    browser.wait_until(
        "the other window is signed in too",
        "document.querySelector('#backends summary')",
    );
    browser.click("#ban");
    browser.type_into("#ask input[name=client]", "192.0.2.1\n");
    let listed = "document.querySelector('#bans tbody').innerText.includes('192.0.2.1')";
    browser.wait_until("the client is banned", listed);
}
