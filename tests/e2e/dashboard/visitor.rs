//! Remote, phone and keyboard access to the dashboard, and escaping of malicious names.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use serde_json::json;

use super::browser::{Browser, CHROMIUM, own_address};
use super::row;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{Node, SOON};
use crate::harness::{Need, free_port, run, turn, until};

const TOKEN: &str = "correct-horse";
const TAB: &str = "\u{e004}";

/// Starts a node with malicious rule names and a token-protected, remotely reachable admin
/// listener.
fn node(backend: &Backend) -> (Node, u16) {
    let any = IpAddr::from([0, 0, 0, 0]);
    let [web, evil] = [free_port(any), free_port(any)];
    let backend = backend.address();
    let body = format!(
        "rules:\n  - {{ name: web, listen: \"127.0.0.1:{web}\", backends: [\"{backend}\"] }}\n  \
         - name: \"a/<img src=x onerror='hacked=1'>\\u202Eevil\"\n    listen: \"127.0.0.1:{evil}\"\n    protocol: http\n    \
         backends: [\"{backend}\"]\n    \
         rate_limit: {{ type: fixed_window, limit: 1, window: 1m, key: \"header:X-Tenant\" }}\n"
    );
    let mut node = Node::launch_at(Host::here(), "n1", SocketAddr::new(any, free_port(any)), &body);
    // A non-loopback admin listener requires a token.
    let token = node.config().with_file_name("token");
    fs::write(&token, TOKEN).unwrap();
    let config = fs::read_to_string(node.config()).unwrap();
    let with_token = format!("admin: {{ token_file: \"{}\",", token.display());
    fs::write(node.config(), config.replacen("admin: {", &with_token, 1)).unwrap();
    node.relaunch();
    node.wait_ready();
    (node, evil)
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn a_visitor_signs_in_sees_text_as_text_and_changes_nothing_without_tls() {
    let needs = [CHROMIUM[0], CHROMIUM[1], Need::Tool("curl", "curl")];
    let Some(_turn) = turn(&needs) else { return };
    let backend = Backend::http("b1");
    let (node, evil) = node(&backend);
    // Get client-controlled text into the list of rate-limited clients.
    for _ in 0..3 {
        let who = "X-Tenant: <script>hacked=2</script>";
        let url = format!("http://127.0.0.1:{evil}/");
        run(Command::new("curl").args(["--silent", "--header", who, &url]), SOON);
    }

    let browser = Browser::start();
    let port = node.admin.port();
    let far = browser.open(&format!("http://{}/", SocketAddr::new(own_address(), port)));
    browser.write("input[name=token]", "wrong\n");
    let told = "document.querySelector('output').textContent.includes('admin.token_file')";
    browser.until("a wrong token is refused", told);
    let refused = browser.log("browser");
    assert!(refused.iter().all(|line| line.contains("401")), "{refused:?}");
    browser.run("document.querySelector('form').reset()");
    browser.write("input[name=token]", &format!("{TOKEN}\n"));
    browser.until("the page is there", "document.querySelector('#rules tbody tr')");
    let why = browser.run("return document.querySelector('#read-only').innerText");
    assert!(why.as_str().unwrap().contains("set admin.tls"), "{why}");
    let buttons =
        "[...document.querySelectorAll('button[data-act]')].filter(b => b.checkVisibility())";
    assert_eq!(browser.run(&format!("return {buttons}.length")), 0);
    let others = "['reload', 'ban'].filter(id => document.getElementById(id).checkVisibility())";
    assert_eq!(browser.run(&format!("return {others}")), json!([]));
    assert_eq!(browser.run("return document.cookie"), "", "scripts do not see the session");

    // Every figure is explained, here and in the manual.
    let broken = browser.run(
        "const links = [...document.querySelectorAll('th a, .help')].map(link => link.href); \
         if (links.length < 20) return links; \
         return [...new Set(links)].filter(url => { \
             const asked = new XMLHttpRequest(); asked.open('GET', url, false); asked.send(); \
             const heading = url.split('#')[1]; \
             return asked.status !== 200 || heading && !asked.responseText.includes(`id=\"${heading}\"`); })",
    );
    assert_eq!(broken, json!([]));

    // The name must be rendered as plain text.
    browser.until(
        "the limited client is shown",
        "document.querySelector('#limits').innerText.includes('<script>hacked=2</script>')",
    );
    let rule = row("rules", "a/<img src=x onerror=\\'hacked=1\\'>\\\\u202eevil");
    browser.until("the rule's name is text", &rule);
    let harm = "return [typeof hacked, document.querySelectorAll('main img, main script').length]";
    assert_eq!(browser.run(harm), json!(["undefined", 0]));

    // The same listener accepts overrides from the node's host.
    let near = browser.open(&format!("http://127.0.0.1:{port}/"));
    browser.write("input[name=token]", &format!("{TOKEN}\n"));
    browser.until("there are buttons", "document.querySelector('#backends summary')");
    browser.click("#backends details:last-child summary");
    browser.until("there are buttons", &format!("{buttons}.length > 0"));
    // A name that contains a slash still identifies a rule.
    browser.click("#backends details:last-child button[data-act=weight]");
    browser.run("document.querySelector('#ask input').value = ''");
    browser.write("#ask input", "7\n");
    let weighed = || (weights(&node) == [1, 7]).then_some(());
    until("it has another weight, and the other rule has not", SOON, weighed);
    browser.until("the question is gone", "!document.querySelector('#ask').open");

    keyboard(&browser);
    // Filtering by a rejected client finds the row of its limit.
    browser.filter("hacked=2");
    let limits = "document.querySelector('#limits tbody tr')";
    browser.until(
        "the limit alone is left",
        &format!("{limits} && !document.querySelector('#rules tbody tr')"),
    );
    browser.filter("");
    browser.turn_to(&far);
    phone(&browser);
    browser.turn_to(&near);
    phone(&browser);
    light_and_dark(&browser);
    let errors = browser.log("browser");
    let errors: Vec<_> = errors.iter().filter(|line| !line.contains("401")).collect();
    assert!(errors.is_empty(), "the console says: {errors:?}");
}

/// The weight of the backend in each rule.
fn weights(node: &Node) -> Vec<u64> {
    let url = format!("http://127.0.0.1:{}/api/v1/backends", node.admin.port());
    let token = format!("Authorization: Bearer {TOKEN}");
    let said = run(Command::new("curl").args(["--silent", "--header", &token, &url]), SOON);
    let said: serde_json::Value = serde_json::from_str(&said).unwrap();
    said["backends"].as_array().unwrap().iter().filter_map(|b| b["weight"].as_u64()).collect()
}

fn keyboard(browser: &Browser) {
    browser.run("document.querySelector('#verdict').focus()");
    let reached = (0..60).any(|_| {
        browser.press(TAB);
        browser.run("return document.activeElement.dataset.act === 'drain'") == true
    });
    assert!(reached, "Tab never comes to a button of a row");
    browser.press("/");
    assert_eq!(browser.run("return document.activeElement.id"), "filter");
    browser.press("web");
    let shown = "document.querySelectorAll('#rules tbody tr').length";
    browser.until("only `web` is left", &format!("{shown} === 1"));
    browser.filter("");
    browser.run("document.querySelector('#filter').blur()");
    browser.until("all are back", &format!("{shown} === 2"));
}

fn phone(browser: &Browser) {
    let screen = json!({ "width": 360, "height": 740, "deviceScaleFactor": 2, "mobile": true });
    browser.devtools("Emulation.setDeviceMetricsOverride", &screen);
    let beyond =
        "return document.documentElement.scrollWidth - document.documentElement.clientWidth";
    assert_eq!(browser.run(beyond), 0, "a phone scrolls sideways");
    browser.devtools("Emulation.clearDeviceMetricsOverride", &json!({}));
}

fn light_and_dark(browser: &Browser) {
    let brightness = "const [r, g, b] = getComputedStyle(document.body).backgroundColor.match(/[\\d.]+/g); \
                      return (Number(r) + Number(g) + Number(b)) / 3";
    for (scheme, is) in [("dark", 0.0..60.0), ("light", 200.0..256.0)] {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        browser.devtools("Emulation.setEmulatedMedia", &features);
        let shown = browser.run(brightness).as_f64().unwrap();
        assert!(is.contains(&shown), "{scheme}: {shown}");
    }
}
