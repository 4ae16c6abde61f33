//! Remote, phone and keyboard access to the dashboard, and escaping of malicious names.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::Command;

use serde_json::json;

use super::browser::{Browser, CHROMIUM, external_address};
use super::row_expression;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::{Requirement, acquire_permit, free_port, run, wait_until};

pub(super) const TOKEN: &str = "correct-horse";
const TAB: &str = "\u{e004}";

/// Starts a node with a malicious rule name and a token-protected, remotely reachable admin
/// listener. Also returns the port of that rule.
pub(super) fn start_node(backend: &Backend) -> (Node, u16) {
    let any_ip = IpAddr::from([0, 0, 0, 0]);
    let [web, malicious_port] = [free_port(any_ip), free_port(any_ip)];
    let backend = backend.address();
    let config_text = format!(
        "rules:\n  - {{ name: web, listen: \"127.0.0.1:{web}\", backends: [\"{backend}\"] }}\n  \
         - name: \"a/<img src=x onerror='hacked=1'>\\u202Eevil\"\n    listen: \"127.0.0.1:{malicious_port}\"\n    protocol: http\n    \
         backends: [\"{backend}\"]\n    \
         rate_limit: {{ type: fixed_window, limit: 1, window: 1m, key: \"header:X-Tenant\" }}\n"
    );
    let mut node = Node::launch_with_admin(
        Host::local(),
        "n1",
        SocketAddr::new(any_ip, free_port(any_ip)),
        &config_text,
    );
    // A non-loopback admin listener requires a token.
    let token = node.config_path().with_file_name("token");
    fs::write(&token, TOKEN).unwrap();
    let config = fs::read_to_string(node.config_path()).unwrap();
    let with_token = format!("admin: {{ token_file: \"{}\",", token.display());
    fs::write(node.config_path(), config.replacen("admin: {", &with_token, 1)).unwrap();
    node.relaunch();
    node.wait_ready();
    (node, malicious_port)
}

/// Opens the dashboard over plain HTTP. From a non-loopback address it must be read-only, and
/// markup in rule and client names must appear as text. From loopback, actions must work.
#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn remote_user_gets_escaped_read_only_page_without_tls() {
    let requirements = [CHROMIUM[0], CHROMIUM[1], Requirement::Tool("curl", "curl")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let backend = Backend::http("b1");
    let (node, malicious_port) = start_node(&backend);
    // Get client-controlled text into the list of rate-limited clients.
    for _ in 0..3 {
        let tenant_header = "X-Tenant: <script>hacked=2</script>";
        let url = format!("http://127.0.0.1:{malicious_port}/");
        run(
            Command::new("curl").args(["--silent", "--header", tenant_header, &url]),
            DEFAULT_TIMEOUT,
        );
    }

    let browser = Browser::start();
    let port = node.admin.port();
    let remote_page =
        browser.open(&format!("http://{}/", SocketAddr::new(external_address(), port)));
    browser.type_into("input[name=token]", "wrong\n");
    let shows_token_hint =
        "document.querySelector('output').textContent.includes('admin.token_file')";
    browser.wait_until("a wrong token is rejected", shows_token_hint);
    let console_lines = browser.log("browser");
    assert!(console_lines.iter().all(|line| line.contains("401")), "{console_lines:?}");
    browser.run_script("document.querySelector('form').reset()");
    browser.type_into("input[name=token]", &format!("{TOKEN}\n"));
    browser.wait_until("the page has loaded", "document.querySelector('#rules tbody tr')");
    let notice = browser.run_script("return document.querySelector('#read-only').innerText");
    assert!(notice.as_str().unwrap().contains("set admin.tls"), "{notice}");
    let buttons =
        "[...document.querySelectorAll('button[data-act]')].filter(b => b.checkVisibility())";
    assert_eq!(browser.run_script(&format!("return {buttons}.length")), 0);
    let visible_actions =
        "['reload', 'ban'].filter(id => document.getElementById(id).checkVisibility())";
    assert_eq!(browser.run_script(&format!("return {visible_actions}")), json!([]));
    assert_eq!(browser.run_script("return document.cookie"), "", "scripts do not see the session");

    // Every help link must lead to an existing section of the manual.
    let broken_links = browser.run_script(
        "const links = [...document.querySelectorAll('th a, .help')].map(link => link.href); \
         if (links.length < 20) return links; \
         return [...new Set(links)].filter(url => { \
             const asked = new XMLHttpRequest(); asked.open('GET', url, false); asked.send(); \
             const heading = url.split('#')[1]; \
             return asked.status !== 200 || heading && !asked.responseText.includes(`id=\"${heading}\"`); })",
    );
    assert_eq!(broken_links, json!([]));

    // The name must be rendered as plain text.
    browser.wait_until(
        "the limited client is shown",
        "document.querySelector('#limits').innerText.includes('<script>hacked=2</script>')",
    );
    let rule = row_expression("rules", "a/<img src=x onerror=\\'hacked=1\\'>\\\\u202eevil");
    browser.wait_until("the rule's name is text", &rule);
    let injected_markup =
        "return [typeof hacked, document.querySelectorAll('main img, main script').length]";
    assert_eq!(browser.run_script(injected_markup), json!(["undefined", 0]));

    // The same listener accepts overrides from the node's host.
    let local_page = browser.open(&format!("http://127.0.0.1:{port}/"));
    browser.type_into("input[name=token]", &format!("{TOKEN}\n"));
    browser.wait_until("there are buttons", "document.querySelector('#backends summary')");
    browser.click("#backends details:last-child summary");
    browser.wait_until("there are buttons", &format!("{buttons}.length > 0"));
    // A name that contains a slash still identifies a rule.
    browser.click("#backends details:last-child button[data-act=weight]");
    browser.run_script("document.querySelector('#ask input').value = ''");
    browser.type_into("#ask input", "7\n");
    let weight_applied = || (weights(&node) == [1, 7]).then_some(());
    wait_until("only the selected rule has the new weight", DEFAULT_TIMEOUT, weight_applied);
    browser.wait_until("the dialog is closed", "!document.querySelector('#ask').open");

    check_keyboard_navigation(&browser);
    // Filtering by a rejected client finds the row of its limit.
    browser.set_filter("hacked=2");
    let limits = "document.querySelector('#limits tbody tr')";
    browser.wait_until(
        "only the limit matches the filter",
        &format!("{limits} && !document.querySelector('#rules tbody tr')"),
    );
    browser.set_filter("");
    browser.switch_to(&remote_page);
    check_phone_layout(&browser);
    browser.switch_to(&local_page);
    check_phone_layout(&browser);
    check_color_schemes(&browser);
    let errors = browser.log("browser");
    let errors: Vec<_> = errors.iter().filter(|line| !line.contains("401")).collect();
    assert!(errors.is_empty(), "console errors: {errors:?}");
}

/// The weight of the backend in each rule.
fn weights(node: &Node) -> Vec<u64> {
    let url = format!("http://127.0.0.1:{}/api/v1/backends", node.admin.port());
    let token = format!("Authorization: Bearer {TOKEN}");
    let response =
        run(Command::new("curl").args(["--silent", "--header", &token, &url]), DEFAULT_TIMEOUT);
    let response: serde_json::Value = serde_json::from_str(&response).unwrap();
    response["backends"].as_array().unwrap().iter().filter_map(|b| b["weight"].as_u64()).collect()
}

fn check_keyboard_navigation(browser: &Browser) {
    browser.run_script("document.querySelector('#verdict').focus()");
    let reached = (0..60).any(|_| {
        browser.press(TAB);
        browser.run_script("return document.activeElement.dataset.act === 'drain'") == true
    });
    assert!(reached, "Tab never reaches a row's button");
    browser.press("/");
    assert_eq!(browser.run_script("return document.activeElement.id"), "filter");
    browser.press("web");
    let row_count = "document.querySelectorAll('#rules tbody tr').length";
    browser.wait_until("only `web` is left", &format!("{row_count} === 1"));
    browser.set_filter("");
    browser.run_script("document.querySelector('#filter').blur()");
    browser.wait_until("all rules are shown again", &format!("{row_count} === 2"));
}

fn check_phone_layout(browser: &Browser) {
    let screen = json!({ "width": 360, "height": 740, "deviceScaleFactor": 2, "mobile": true });
    browser.devtools("Emulation.setDeviceMetricsOverride", &screen);
    let fits = "document.documentElement.scrollWidth === document.documentElement.clientWidth";
    browser.wait_until("a phone does not scroll sideways", fits);
    browser.devtools("Emulation.clearDeviceMetricsOverride", &json!({}));
}

fn check_color_schemes(browser: &Browser) {
    let brightness = "const [r, g, b] = getComputedStyle(document.body).backgroundColor.match(/[\\d.]+/g); \
                      return (Number(r) + Number(g) + Number(b)) / 3";
    for (scheme, expected_range) in [("dark", 0.0..60.0), ("light", 200.0..256.0)] {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        browser.devtools("Emulation.setEmulatedMedia", &features);
        let measured = browser.run_script(brightness).as_f64().unwrap();
        assert!(expected_range.contains(&measured), "{scheme}: {measured}");
    }
}
