//! The read-only token, the session cookie, and the traces that admin clients leave.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use super::dashboard::browser::{Browser, CHROMIUM};
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, paced, wait_until};

const ADMIN: &str = "Authorization: Bearer admin-secret";
const READER: &str = "Authorization: Bearer read-secret";
const ANONYMOUS: &str = "Accept: */*";
const RULES: &str =
    "rules:\n- { name: a, listen: '127.0.0.1:0', protocol: http, routes: [{ respond: 200 }] }\n";

#[test]
fn read_token_and_its_sessions_grant_only_views_until_it_is_replaced() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let node = start();
    assert_eq!(status(node.admin, "GET /docs/", ANONYMOUS), 200);
    let cookie = sign_in(node.admin, READER);
    for credential in [READER, cookie.as_str()] {
        for path in ["/", "/metrics", "/api/v1/status", "/api/v1/backends", "/api/v1/events"] {
            assert_eq!(status(node.admin, &format!("GET {path}"), credential), 200, "{path}");
        }
        for line in [
            "GET /api/v1/config",
            "GET /api/v1/config/history",
            "GET /api/v1/cache/explain",
            "POST /api/v1/config/apply",
            "POST /api/v1/explain",
            "POST /api/v1/tail",
            "POST /api/v1/bans",
            "POST /api/v1/upgrade",
        ] {
            let response = request(node.admin, line, credential, "");
            assert!(
                response.contains(" 403 ") && response.contains("read-only token"),
                "{response}"
            );
        }
    }
    let admin_cookie = sign_in(node.admin, ADMIN);
    fs::write(node.config_path().with_file_name("read-token"), "\u{feff}next\r\n").unwrap();
    let is_accepted =
        || (status(node.admin, "GET /metrics", "Authorization: Bearer next") == 200).then_some(());
    wait_until("the new token is accepted", DEFAULT_TIMEOUT, paced(is_accepted));
    assert_eq!(status(node.admin, "GET /metrics", READER), 401);
    assert_eq!(status(node.admin, "GET /metrics", &cookie), 401);
    assert_eq!(status(node.admin, "GET /api/v1/config", &admin_cookie), 200);
}

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn reader_sees_the_dashboard_and_can_switch_to_the_admin_token() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (node, browser) = (start(), Browser::start());
    browser.open(&format!("http://{}/", node.admin));
    browser.type_into("input[name=token]", "read-secret\n");
    let has_notice = "document.querySelector('#read-only')?.innerText.includes('read-only token')";
    browser.wait_until("the page is read-only", has_notice);
    assert_eq!(browser.run_script("return document.querySelector('#tail').hidden"), true);
    browser.click("header #sign-out");
    browser.wait_until("the session has ended", "document.querySelector('input[name=token]')");
    browser.type_into("input[name=token]", "admin-secret\n");
    browser.wait_until("changes are allowed", "document.querySelector('#ban')?.checkVisibility()");
    assert_eq!(browser.run_script("return document.querySelector('#tail').hidden"), false);
    assert_eq!(browser.run_script("return document.querySelector('#sign-out').hidden"), false);
    browser.run_script("localStorage.clear()");
    browser.open(&format!("http://{}/", node.admin));
    browser.wait_until("the cookie is not enough", "document.querySelector('input[name=token]')");
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn visitor_reads_the_dashboard_and_signs_in_with_a_link_that_works_once() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (node, browser) = (Node::start(Host::local(), "n", RULES), Browser::start());
    let shows = |text: &str| {
        let notice = "document.querySelector('#read-only')";
        browser.wait_until(
            text,
            &format!("{notice}?.checkVisibility() && {notice}.innerText.includes('{text}')"),
        );
    };
    browser.open_as_visitor(&format!("http://{}/", node.admin));
    shows("tidegate dashboard");
    assert_eq!(browser.run_script("return document.querySelector('#tail').hidden"), true);
    let link = node.cli("dashboard").unwrap();
    browser.navigate(link.trim());
    browser.wait_until("changes are allowed", "document.querySelector('#rules tbody tr') && document.querySelector('#ban').checkVisibility()");
    assert_eq!(browser.run_script("return location.hash"), "");
    browser.click("#ban");
    browser.type_into("#ask input[name=client]", "192.0.2.1\n");
    let is_banned = || node.api_view("bans").to_string().find("192.0.2.1");
    wait_until("the client is banned", DEFAULT_TIMEOUT, paced(is_banned));
    browser.wait_until("the dialog is closed", "!document.querySelector('#ask').open");
    browser.click("header #sign-out");
    shows("for a sign-in link");
    browser.open_as_visitor(link.trim());
    shows("has been used");
}

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn dashboard_shows_the_controls_of_the_tokens_role() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let rules =
        "state_dir: state\nrules:\n- { listen: '127.0.0.1:0', backends: ['127.0.0.1:1'] }\n";
    let (node, browser) = (Node::start(Host::local(), "n", rules), Browser::start());
    for (role, expected) in [("deploy", [true, false, false]), ("support", [false, false, true])] {
        let token = node.cli(&format!("tokens create {role} --role {role}")).unwrap();
        let signed_in = format!("Authorization: Bearer {}", token.lines().next().unwrap());
        let response = request(node.admin, "POST /api/v1/session?link=true", &signed_in, "");
        let (_, code) = response.split_once("\"sign_in_code\":\"").unwrap();
        browser.open_as_visitor(&format!("http://{}/#sign-in={}", node.admin, &code[..32]));
        let is_drawn = "document.querySelector('header #sign-out')?.checkVisibility() && \
                        document.querySelector('#backends tbody tr')";
        browser.wait_until("the session is shown", is_drawn);
        let script = "return ['[data-act=drain]', '#ban', '#tail']\
                      .map((part) => document.querySelector(part)?.checkVisibility() ?? false)";
        assert_eq!(browser.run_script(script), serde_json::json!(expected), "{role}");
        browser.click("header #sign-out");
        browser.wait_until(
            "the session has ended",
            "document.querySelector('#read-only')?.innerText.includes('sign-in link')",
        );
    }
}

#[test]
#[ignore = "waits 10 s: run with cargo test --test e2e -- --ignored"]
fn tokens_of_deleted_files_are_reported_and_expire() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let node = start();
    let cookie = sign_in(node.admin, ADMIN);
    for (file, name) in [("read-token", "read-only"), ("token", "admin")] {
        fs::remove_file(node.config_path().with_file_name(file)).unwrap();
        node.wait_for_log(&format!("the previous {name} token expires"));
    }
    for credential in [READER, ADMIN, cookie.as_str()] {
        let is_rejected = || (status(node.admin, "GET /metrics", credential) == 401).then_some(());
        wait_until("the token has expired", DEFAULT_TIMEOUT, paced(is_rejected));
    }
    assert_eq!(status(node.admin, "GET /metrics", ANONYMOUS), 401);
    fs::write(node.config_path().with_file_name("token"), "next").unwrap();
    let is_accepted =
        || (status(node.admin, "GET /metrics", "Authorization: Bearer next") == 200).then_some(());
    wait_until("the new token is accepted", DEFAULT_TIMEOUT, paced(is_accepted));
    assert_eq!(status(node.admin, "GET /metrics", ADMIN), 401);
}

#[test]
fn failures_and_changes_name_the_client() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let node = start();
    for _ in 0..3 {
        assert_eq!(status(node.admin, "GET /metrics", "Authorization: Bearer mistyped"), 401);
    }
    let metrics = request(node.admin, "GET /metrics", READER, "");
    assert!(metrics.contains("tidegate_admin_auth_failures_total{reason=\"wrong_token\"} 3\n"));
    node.wait_for_log("wrong admin token client=127.0.0.1");
    assert!(!node.log().contains("mistyped"));

    request(node.admin, "POST /api/v1/bans", ADMIN, r#"{"client": "192.0.2.7"}"#);
    node.wait_for_log("change requested client=127.0.0.1");
    let has_caller =
        || request(node.admin, "GET /api/v1/events", READER, "").find("(requested by 127.0.0.1)");
    wait_until("the event names the caller", DEFAULT_TIMEOUT, paced(has_caller));
}

#[test]
fn session_cookie_reaches_a_published_dashboard_but_no_other_backend() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (node, backend) = (start(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (site, dashboard) = (free_loopback_addr(), free_loopback_addr());
    let mut rules = "rules:\n".to_owned();
    let copy = "request_headers: { set: { X-Copy: '{header:Cookie}' } }";
    for (listen, target) in [(site, backend.local_addr().unwrap()), (dashboard, node.admin)] {
        rules += &format!(
            "- {{ listen: '{listen}', protocol: http, backends: ['{target}'], {copy} }}\n"
        );
    }
    let _proxy = Node::start(Host::local(), "proxy", &rules);
    for address in [node.admin, dashboard] {
        let cookie = sign_in(address, ADMIN);
        assert_eq!(status(address, "GET /api/v1/status", &cookie), 200);
        let _client = send(site, "POST /", &format!("{cookie}; site=a~b"), "");
        let head = next_request(&backend);
        assert_eq!(head.matches(": site=a~b\r\n").count(), 2, "{head}");
        assert!(!head.contains("tidegate_session"), "{head}");
    }
    let response = request(dashboard, "POST /api/v1/session?path=%2Flb%2F", ADMIN, "");
    assert!(response.contains("; Path=/lb/;"), "{response}");

    // The page's cookie needs its token.
    let response = request(dashboard, "POST /api/v1/session?path=%2F", ADMIN, "");
    let (_, rest) = response.split_once("\"page_token\":\"").unwrap();
    let line = format!("GET /api/v1/status?page_token={}", rest.split_once('"').unwrap().0);
    assert_eq!(status(dashboard, &line, &cookie_header(&response)), 200);
    assert_eq!(status(dashboard, "GET /api/v1/status", &cookie_header(&response)), 401);
}

/// Starts a node with both tokens.
fn start() -> Node {
    let mut node = Node::start(Host::local(), "n", RULES);
    let path = node.config_path();
    fs::write(path.with_file_name("token"), "admin-secret").unwrap();
    fs::write(path.with_file_name("read-token"), "read-secret").unwrap();
    let tokens = "admin: { token_file: token, read_token_file: read-token,";
    fs::write(&path, fs::read_to_string(&path).unwrap().replacen("admin: {", tokens, 1)).unwrap();
    node.relaunch();
    node.wait_ready();
    node
}

/// Returns the `Cookie` header of a new session.
fn sign_in(address: SocketAddr, credential: &str) -> String {
    cookie_header(&request(address, "POST /api/v1/session", credential, ""))
}

fn cookie_header(response: &str) -> String {
    let (_, cookie) = response.split_once("set-cookie: ").unwrap();
    format!("Cookie: {}", cookie.split_once(';').unwrap().0)
}

fn status(address: SocketAddr, line: &str, header: &str) -> u16 {
    request(address, line, header, "")[9..12].parse().unwrap()
}

fn request(address: SocketAddr, line: &str, header: &str, body: &str) -> String {
    std::io::read_to_string(send(address, line, header, body)).unwrap()
}

fn send(address: SocketAddr, line: &str, header: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    let request = format!(
        "{line} HTTP/1.1\r\nHost: {address}\r\n{header}\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// Responds to the next request and returns it. Health checks connect without sending one.
fn next_request(backend: &TcpListener) -> String {
    wait_until("the backend receives a request", DEFAULT_TIMEOUT, || {
        let (mut stream, mut bytes) = (backend.accept().unwrap().0, [0; 4096]);
        let length = stream.read(&mut bytes).ok().filter(|length| *length > 0)?;
        stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").unwrap();
        Some(String::from_utf8_lossy(&bytes[..length]).into_owned())
    })
    .0
}
