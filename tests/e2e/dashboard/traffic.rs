//! Traffic per backend and node, and the detail view of rules and routes.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};

use super::browser::{Browser, CHROMIUM};
use super::cluster::cluster;
use super::legible::{assert_explained, assert_legible, show};
use super::row;
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::node::{SOON, get};
use crate::harness::{free_port, turn, until};

const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";
const LEFT: &str = "\u{e012}";
const SECRET: &str = "correct-horse-battery";
const MARKUP: &str = "<img src=x onerror=hacked=1>";

/// An expression for the text of a cell; `undefined` while the row is missing.
fn cell(section: &str, first_cell: &str, column: &str) -> String {
    format!("({})?.querySelector('[data-name=\"{column}\"]').textContent", row(section, first_cell))
}

fn text(browser: &Browser, selector: &str) -> String {
    let found = browser.run(&format!("return document.querySelector({selector:?}).innerText"));
    found.as_str().unwrap().to_owned()
}

fn count(browser: &Browser, selector: &str, containing: &str) -> Value {
    browser.run(&format!(
        "return [...document.querySelectorAll({selector:?})].filter(one => one.textContent.includes({containing:?})).length"
    ))
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn traffic_is_shown_per_backend_node_and_status_class_and_a_failure_once() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let (good, mut failing) = (Backend::http("good"), Backend::http("failing"));
    let (good_at, failing_at) = (good.address().to_string(), failing.address().to_string());
    let ports = [(); 3].map(|()| free_port([0, 0, 0, 0].into()));
    let nodes = cluster(2, |ip| {
        let rule = |(name, port): (&str, u16)| {
            format!(
                "  - {{ name: {name}, listen: \"{ip}:{port}\", protocol: http, backends: [\"{good_at}\", \"{failing_at}\"], \
                 health_check: {{ interval: 500ms, rise: 1, fall: 2 }} }}\n"
            )
        };
        ["api", "shop", "web"].into_iter().zip(ports).map(rule).collect()
    });
    // Only lb-2 receives traffic, so the page of lb-1 depends on its peer's report.
    let target = SocketAddr::new([127, 0, 0, 2].into(), ports[0]);
    let _load = Load::start(&[(Host::here(), target)], 1, Duration::from_millis(100));
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    browser.until("the page has loaded", "document.querySelector('#backends summary')");
    browser.click("#expand");
    for column in ["Rate", "p50", "p99"] {
        let value = cell("backends", &good_at, column);
        browser.until(&format!("the backend has a {column}"), &format!("parseFloat({value}) > 0"));
    }
    let requests = |node| cell("nodes", node, "Requests");
    let only_peer =
        format!("{} === '0/s' && parseFloat({}) > 0", requests("lb-1"), requests("lb-2"));
    browser.until("each node has its own rate", &only_peer);
    let scale = format!("({}).querySelector('.scale').innerText", row("rules", "api"));
    browser.until("the sparkline has a scale", &format!("/^\\d+\\/s\\s+0$/.test({scale})"));

    let errors = format!(
        "const classes = ({}).querySelector('.status-bar').ariaLabel; \
         return /2xx.*4xx.*5xx/.test(classes) && parseFloat({}) > 0",
        row("rules", "api"),
        cell("backends", &good_at, "Errors")
    );
    until("errors and status classes are shown", SOON, || {
        // An odd number of requests, so that round robin sends each status to both backends.
        for path in ["/status/404", "/status/500", "/"] {
            get(target, path);
        }
        (browser.run(&errors) == true).then_some(())
    });

    browser.click("#expand");
    failing.kill();
    let reported = format!("Backend {failing_at} is down in api, shop and web");
    let summary = "document.querySelector('#verdict').innerText";
    browser.until("the failure is reported", &format!("{summary}.includes('{reported}')"));
    let merged =
        "/backend down.*also in \\w+ and \\w+/.test(document.querySelector('#events').innerText)";
    browser.until("the events are merged", merged);
    assert_eq!(count(&browser, "#verdict li", &failing_at), 1);
    assert_eq!(count(&browser, "#backends tbody tr", &failing_at), 1);
    assert_eq!(count(&browser, "#events tbody tr", "backend down"), 1);
    assert_eq!(text(&browser, "nav a[href='#backends']"), "Backends 2 ⚠1");
    assert_eq!(browser.log("browser"), [""; 0]);
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn the_detail_view_shows_settings_and_charts_and_works_with_the_keyboard() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let server = backend.address();
    let certs = Certs::make();
    let pair = certs.pair("server");
    let [web, secure] = [(); 2].map(|()| free_port([0, 0, 0, 0].into()));
    let mut nodes = cluster(1, |ip| {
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
    let _load = Load::start(&[(Host::here(), target)], 1, Duration::from_millis(100));
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    let shows = |expected: &str| {
        let shown = format!("document.querySelector('#detail').innerText.includes({expected:?})");
        browser.until(&format!("the view shows `{expected}`"), &shown);
        let page = text(&browser, "body");
        assert!(!page.contains(SECRET), "{page}");
    };

    browser.click("#rules a[href='#rule=web']");
    shows(MARKUP);
    shows("redirect 30");
    let markup = "return [typeof hacked, document.querySelectorAll('main img').length]";
    assert_eq!(browser.run(markup), json!(["undefined", 0]));
    assert_explained(&browser);
    for (width, scheme) in [(360, "dark"), (1024, "dark"), (1400, "light")] {
        show(&browser, [width, 0], scheme);
        assert_legible(&browser, &format!("{width} pixels, {scheme}"));
    }

    browser.click("#detail a[href='#rule=web&route=api']");
    for expected in ["path_prefix: /", "total: 77", "requests_per_second: 500", "(hidden"] {
        shows(expected);
    }
    shows(&server.to_string());
    assert_eq!(browser.run("return document.activeElement.textContent"), "Route api");
    check_charts(&browser);

    let reloaded = nodes[0].body().replace("total: 77", "total: 78");
    nodes[0].replace(&reloaded);
    shows("total: 78");

    browser.press(ESCAPE);
    let focus_restored = "document.activeElement.matches('#rules a[href$=api]')";
    browser.until("the focus returns to the route's link", focus_restored);
    browser.run("document.querySelector('#rules tbody tr:last-child a').focus()");
    browser.press(ENTER);
    shows("Rule a&route=b");
    shows("min_version: 1.3");

    browser.run("location.hash = 'rule=missing'");
    shows("no rule or route with this name");
    assert_eq!(browser.log("browser"), [""; 0]);
}

fn check_charts(browser: &Browser) {
    for line in ["rate", "status-2xx", "p99"] {
        let data = format!("document.querySelector('#detail path.{line}')?.getAttribute('d')");
        browser.until(&format!("`{line}` is plotted"), &format!("{data}?.split('L').length > 2"));
    }
    assert!(text(browser, ".value-axis").contains("/s"));
    assert!(text(browser, ".time-axis").matches(':').count() >= 4);

    // The node started seconds ago, so the middle of the chart has no value.
    let center = browser.run(
        "const box = document.querySelector('.area').getBoundingClientRect(); \
         return { type: 'mouseMoved', x: box.left + box.width / 2, y: box.top + box.height / 2 }",
    );
    browser.devtools("Input.dispatchMouseEvent", &center);
    browser.until("the pointer selects a point", "!document.querySelector('.cursor').hidden");
    assert_eq!(text(browser, ".legend li"), "Total –");
    browser.devtools("Input.dispatchMouseEvent", &json!({ "type": "mouseMoved", "x": 0, "y": 0 }));
    browser.until("the selection ends", "document.querySelector('.cursor').hidden");

    browser.run("document.querySelector('.area').focus()");
    browser.press(LEFT);
    let announced = "/^\\d\\d:\\d\\d:\\d\\d: Total [\\d.]+\\/s, Errors 0\\/s$/.test(document.activeElement.ariaValueText)";
    browser.until("screen readers get the selected values", announced);
}
