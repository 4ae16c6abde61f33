//! Traffic per backend and node, and the detail view of rules and routes.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use super::browser::{Browser, CHROMIUM};
use super::cluster::start_cluster;
use super::legibility::{assert_has_tooltips, assert_legible, set_viewport};
use super::row_expression;
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::node::{DEFAULT_TIMEOUT, http_get};
use crate::harness::{acquire_permit, free_port, wait_until};

const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";
const END: &str = "\u{e010}";
const LEFT: &str = "\u{e012}";
const SECRET: &str = "correct-horse-battery";
const MARKUP: &str = "<img src=x onerror=hacked=1>";

/// An expression for the text of a cell; `undefined` while the row is missing.
pub(super) fn cell_expression(section: &str, first_cell: &str, column: &str) -> String {
    format!(
        "({})?.querySelector('[data-name=\"{column}\"]').textContent",
        row_expression(section, first_cell)
    )
}

pub(super) fn inner_text(browser: &Browser, selector: &str) -> String {
    let found =
        browser.run_script(&format!("return document.querySelector({selector:?}).innerText"));
    found.as_str().unwrap().to_owned()
}

/// Counts the elements that match `selector` and whose text contains `needle`.
fn count_containing(browser: &Browser, selector: &str, needle: &str) -> Value {
    browser.run_script(&format!(
        "return [...document.querySelectorAll({selector:?})].filter(one => one.textContent.includes({needle:?})).length"
    ))
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn shows_traffic_breakdown_and_merges_duplicate_failures() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (healthy, mut failing) = (Backend::http("good"), Backend::http("failing"));
    let (healthy_addr, failing_addr) =
        (healthy.address().to_string(), failing.address().to_string());
    let ports = [(); 3].map(|()| free_port([0, 0, 0, 0].into()));
    // Ejection is off, because its event could fall between the events that are to be merged.
    let nodes = start_cluster(2, |ip| {
        let rule = |(name, port): (&str, u16)| {
            format!(
                "  - {{ name: {name}, listen: \"{ip}:{port}\", protocol: http, backends: [\"{healthy_addr}\", \"{failing_addr}\"], \
                 health_check: {{ interval: 500ms, rise: 1, fall: 2 }}, outlier: {{ failures: 0 }} }}\n"
            )
        };
        ["api", "shop", "web"].into_iter().zip(ports).map(rule).collect()
    });
    // Only lb-2 receives traffic, so the page of lb-1 depends on its peer's report.
    let target = SocketAddr::new([127, 0, 0, 2].into(), ports[0]);
    let _load = Load::start(&[(Host::local(), target)], 1, Duration::from_millis(100));
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    browser.wait_until("the page has loaded", "document.querySelector('#backends summary')");
    browser.click("#expand");
    for column in ["Rate", "p50", "p99"] {
        let value = cell_expression("backends", &healthy_addr, column);
        browser.wait_until(
            &format!("the backend has a {column}"),
            &format!("parseFloat({value}) > 0"),
        );
    }
    let requests = |node| cell_expression("nodes", node, "Requests");
    let only_peer =
        format!("{} === '0/s' && parseFloat({}) > 0", requests("lb-1"), requests("lb-2"));
    browser.wait_until("each node has its own rate", &only_peer);
    let scale = format!("({}).querySelector('.scale').innerText", row_expression("rules", "api"));
    browser.wait_until("the sparkline has a scale", &format!("/^\\d+\\/s\\s+0$/.test({scale})"));

    let errors = format!(
        "const classes = ({}).querySelector('.status-bar').ariaLabel; \
         return /2xx.*4xx.*5xx/.test(classes) && parseFloat({}) > 0",
        row_expression("rules", "api"),
        cell_expression("backends", &healthy_addr, "Errors")
    );
    wait_until("errors and status classes are shown", DEFAULT_TIMEOUT, || {
        // An odd number of requests, so that round robin sends each status to both backends.
        for path in ["/status/404", "/status/500", "/"] {
            http_get(target, path);
        }
        (browser.run_script(&errors) == true).then_some(())
    });

    browser.click("#expand");
    failing.kill();
    let reported = format!("Backend {failing_addr} is down in api, shop and web");
    let summary = "document.querySelector('#verdict').innerText";
    browser.wait_until("the failure is reported", &format!("{summary}.includes('{reported}')"));
    let merged =
        "/backend down.*also in \\w+ and \\w+/.test(document.querySelector('#events').innerText)";
    browser.wait_until("the events are merged", merged);
    assert_eq!(count_containing(&browser, "#verdict li", &failing_addr), 1);
    assert_eq!(count_containing(&browser, "#backends tbody tr", &failing_addr), 1);
    assert_eq!(count_containing(&browser, "#events tbody tr", "backend down"), 1);
    assert_eq!(inner_text(&browser, "nav a[href='#backends']"), "Backends 2 ⚠1");
    assert_eq!(browser.log("browser"), [""; 0]);
}

#[test]
#[ignore = "release: needs chromium"]
fn detail_view_shows_settings_and_charts_with_keyboard_access() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let server = backend.address();
    let certs = Certs::generate();
    let pair = certs.yaml_pair("server");
    let [web, secure] = [(); 2].map(|()| free_port([0, 0, 0, 0].into()));
    let mut nodes = start_cluster(1, |ip| {
        format!(
            "  - name: web\n    listen: \"{ip}:{web}\"\n    protocol: http\n    rate_limit: {{ requests_per_second: 500 }}\n    routes:\n      \
             - {{ match: {{ path: /old, headers: {{ x-api-key: {SECRET}, x-stage: \"{MARKUP}\" }} }}, redirect: \"https://example.com/\" }}\n      \
             - {{ name: api, match: {{ path_prefix: /, method: GET }}, backends: [\"{server}\"], connection_limit: {{ total: 77 }}, \
             request_headers: {{ set: {{ Authorization: \"Bearer {SECRET}\" }} }} }}\n  \
             - {{ name: \"a&route=b\", listen: \"{ip}:{secure}\", backends: [\"{server}\"], \
             tls: {{ {pair}, min_version: \"1.3\" }} }}\n"
        )
    });
    let target = SocketAddr::new([127, 0, 0, 1].into(), web);
    let _load = Load::start(&[(Host::local(), target)], 1, Duration::from_millis(100));
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    let expect_detail = |expected: &str| {
        let condition =
            format!("document.querySelector('#detail').innerText.includes({expected:?})");
        browser.wait_until(&format!("the view shows `{expected}`"), &condition);
        let page = inner_text(&browser, "body");
        assert!(!page.contains(SECRET), "{page}");
    };

    browser.click("#rules a[href='#rule=web']");
    expect_detail(MARKUP);
    expect_detail("redirect 30");
    let markup = "return [typeof hacked, document.querySelectorAll('main img').length]";
    assert_eq!(browser.run_script(markup), json!(["undefined", 0]));
    assert_has_tooltips(&browser);
    for (width, scheme) in [(360, "dark"), (1024, "dark"), (1400, "light")] {
        set_viewport(&browser, [width, 0], scheme);
        assert_legible(&browser, &format!("{width} pixels, {scheme}"));
    }

    browser.click("#detail a[href='#rule=web&route=api']");
    for expected in ["path_prefix: /", "total: 77", "requests_per_second: 500", "(hidden"] {
        expect_detail(expected);
    }
    expect_detail(&server.to_string());
    assert_eq!(browser.run_script("return document.activeElement.textContent"), "Route api");
    check_charts(&browser);

    let reloaded = nodes[0].config_text().replace("total: 77", "total: 78");
    nodes[0].replace_config(&reloaded);
    expect_detail("total: 78");

    browser.press(ESCAPE);
    let focus_restored = "document.activeElement.matches('#rules a[href$=api]')";
    browser.wait_until("the focus returns to the route's link", focus_restored);
    browser.run_script("document.querySelector('#rules tbody tr:last-child a').focus()");
    browser.press(ENTER);
    expect_detail("Rule a&route=b");
    expect_detail("min_version: 1.3");

    browser.run_script("location.hash = 'rule=missing'");
    expect_detail("no rule or route with this name");
    assert_eq!(browser.log("browser"), [""; 0]);
}

/// Checks that the detail view plots its charts, and that mouse and keyboard can select a point.
fn check_charts(browser: &Browser) {
    for line in ["rate", "status-2xx", "p99"] {
        let data = format!("document.querySelector('#detail path.{line}')?.getAttribute('d')");
        browser
            .wait_until(&format!("`{line}` is plotted"), &format!("{data}?.split('L').length > 2"));
    }
    assert!(inner_text(browser, ".value-axis").contains("/s"));
    assert!(inner_text(browser, ".time-axis").matches(':').count() >= 4);

    // The node started seconds ago, so the middle of the chart has no value.
    let center = browser.run_script(
        "const box = document.querySelector('.area').getBoundingClientRect(); \
         return { type: 'mouseMoved', x: box.left + box.width / 2, y: box.top + box.height / 2 }",
    );
    browser.devtools("Input.dispatchMouseEvent", &center);
    browser.wait_until("the pointer selects a point", "!document.querySelector('.cursor').hidden");
    assert_eq!(inner_text(browser, ".legend li"), "Total –");
    browser.devtools("Input.dispatchMouseEvent", &json!({ "type": "mouseMoved", "x": 0, "y": 0 }));
    browser.wait_until("the selection ends", "document.querySelector('.cursor').hidden");

    browser.run_script("document.querySelector('.area').focus()");
    let announced = "/^\\d\\d:\\d\\d:\\d\\d: Total [\\d.]+\\/s, Errors 0\\/s$/.test(document.activeElement.ariaValueText)";
    // A step that the page missed has no values, and only a key press updates the announcement.
    wait_until("screen readers get the selected values", 3 * DEFAULT_TIMEOUT, || {
        browser.press(END);
        let position = "return Number(document.activeElement.ariaValueNow)";
        let latest = browser.run_script(position).as_u64();
        browser.press(LEFT);
        let has_moved = browser.run_script(position).as_u64() < latest;
        (has_moved && browser.run_script(&format!("return {announced}")) == true).then_some(())
    });
}

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn nested_routes_are_indented_below_their_parent() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let port = free_port([0, 0, 0, 0].into());
    let nodes = start_cluster(1, |ip| {
        format!(
            "  - {{ name: web, listen: \"{ip}:{port}\", protocol: http, routes: [{{ name: shop, \
             respond: 200, routes: [{{ name: cart, match: {{ path: /cart }} }}] }}] }}\n"
        )
    });
    let browser = Browser::start();
    browser.open(&format!("http://{}/#rule=web", nodes[0].admin));
    for (selector, name) in [("td.nested a", "shop/cart"), ("tr:has(+ tr .nested) a", "shop")] {
        let condition = format!("document.querySelector('{selector}')?.textContent === '{name}'");
        browser.wait_until(name, &condition);
    }
}
