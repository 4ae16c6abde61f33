//! Tests the dashboard in a real browser: what it shows and how quickly it updates.

mod actions;
pub(crate) mod browser;
mod cache;
mod certificates;
mod cluster;
mod history;
mod incident;
mod legibility;
mod manual;
mod memory_leaks;
mod presentation;
mod proxied;
mod recovery;
mod remote_access;
mod screen_reader;
mod screenshots;
mod tail;
mod traffic;
pub(crate) mod upstreams;
mod windows;

use std::time::{Duration, Instant};

use browser::{Browser, CHROMIUM, Page};
use cluster::start_cluster;
use legibility::{assert_legible, set_viewport};
use serde_json::Value;

use crate::harness::backend::Backend;
use crate::harness::{Requirement, acquire_permit, free_port, report, wait_until};

/// Maximum time until every other node's dashboard shows a killed node in red.
const MAX_FAILURE_DISPLAY_TIME: Duration = Duration::from_secs(3);
/// Maximum time until all dashboards agree.
const MAX_AGREEMENT_TIME: Duration = Duration::from_secs(2);

/// Tests whether an element has the error color, in either the light or the dark theme.
const IS_RED: &str = "(element => { const [r, g, b] = getComputedStyle(element).color.match(/[\\d.]+/g).map(Number); \
                      return r > g + 60 && r > b + 60; })";

/// Returns a JavaScript expression for the row that starts with `prefix`, or `undefined`.
fn row_expression(section: &str, prefix: &str) -> String {
    format!(
        "[...document.querySelectorAll('#{section} tbody tr')].find(row => row.innerText.startsWith('{prefix}'))"
    )
}

/// The cluster state that a page shows, regardless of which lists are expanded.
fn displayed_state(browser: &Browser, page: &Page) -> Value {
    browser.switch_to(page);
    browser.run_script(
        "const texts = selector => [...document.querySelectorAll(selector)].map(element => element.textContent); \
         const unwell = [...document.querySelectorAll('#backends .state')].filter(state => state.checkVisibility() && state.textContent !== 'up'); \
         return [texts('#verdict h2'), texts('#verdict li a:first-child'), unwell.map(state => state.textContent), texts('#nodes .state')]",
    )
}

/// Waits until all pages show the same state and that state contains `expected`.
#[track_caller]
fn wait_until_all_show(browser: &Browser, pages: &[Page], expected: &str) -> Duration {
    let poll = || {
        let states: Vec<Value> = pages.iter().map(|page| displayed_state(browser, page)).collect();
        let all_equal = states.iter().all(|state| *state == states[0]);
        (all_equal && states[0].to_string().contains(expected)).then_some(())
    };
    wait_until(&format!("all pages show `{expected}`"), MAX_AGREEMENT_TIME, poll).1
}

#[test]
#[ignore = "release: variant that runs alone; needs chromium"]
fn all_pages_promptly_show_drained_backend_and_failed_node() {
    let Some(_permit) = acquire_permit(&[CHROMIUM[0], CHROMIUM[1], Requirement::IdleHost]) else {
        return;
    };
    let backends = ["b1", "b2", "b3"].map(Backend::http);
    let servers =
        backends.each_ref().map(|backend| format!("\"{}\"", backend.address())).join(", ");
    let web = free_port([0, 0, 0, 0].into());
    let check = "health_check: { interval: 500ms, rise: 1, fall: 2 }";
    let mut nodes = start_cluster(3, |ip| {
        format!("  - {{ name: web, listen: \"{ip}:{web}\", backends: [{servers}], {check} }}\n")
    });
    let browser = Browser::start();
    let url = |address| format!("http://{address}/");
    let pages: Vec<Page> = nodes.iter().map(|node| browser.open(&url(node.admin))).collect();
    for page in &pages {
        browser.switch_to(page);
        let headline = "document.querySelector('#verdict h2').textContent";
        let healthy_text = "Healthy: 3 nodes, 3 backends";
        browser.wait_until(
            "the page shows a healthy cluster",
            &format!("{headline} === '{healthy_text}'"),
        );
        assert_eq!(
            browser.run_script("return document.querySelector('#verdict').dataset.level"),
            "good"
        );
    }

    // Follow the operator's steps: open the list, press the button, then read and confirm the
    // dialog.
    let drained = backends[0].address().to_string();
    browser.switch_to(&pages[0]);
    browser.click("#backends summary");
    browser.click("#backends tbody tr:first-child button[data-act=drain]");
    let dialog_text = browser.run_script("return document.querySelector('#ask').innerText");
    let dialog_text = dialog_text.as_str().unwrap();
    assert!(dialog_text.contains(&format!("Drain {drained}?")), "{dialog_text}");
    assert!(dialog_text.contains("to this backend in web"), "{dialog_text}");
    assert_eq!(
        nodes[1].api_view("status")["overlay"],
        serde_json::json!([]),
        "the drain is not confirmed yet"
    );
    browser.click("#ask .act");
    let took = wait_until_all_show(&browser, &pages, "\"drain\"");
    report(&format!("dashboard: a drained backend is on all pages after {took:.2?}"));
    let row_text_script = format!("return ({}).innerText", row_expression("backends", &drained));
    assert!(
        browser.run_script(&row_text_script).as_str().unwrap().contains("override issued on lb-1")
    );
    browser.switch_to(&pages[1]);
    browser.click("#backends button[data-act=undrain]:not([hidden])");
    browser.click("#ask .act");
    wait_until_all_show(&browser, &pages, "Healthy: 3 nodes, 3 backends");

    let errors = browser.log("browser");
    assert!(errors.is_empty(), "console errors: {errors:?}");
    let killed_at = Instant::now();
    nodes[2].kill();
    let failed_row = row_expression("nodes", "lb-3");
    for page in &pages[..2] {
        browser.switch_to(page);
        let level = "document.querySelector('#verdict').dataset.level === 'bad'";
        browser.wait_until(
            "lb-3 is red",
            &format!("{level} && {IS_RED}(({failed_row}).querySelector('.state'))"),
        );
        assert!(
            killed_at.elapsed() <= MAX_FAILURE_DISPLAY_TIME,
            "red after {:.2?}",
            killed_at.elapsed()
        );
    }
    report(&format!("dashboard: a killed node is red after {:.2?}", killed_at.elapsed()));
    browser.switch_to(&pages[0]);
    // Each event names one node and lists all nodes that observed it.
    browser.set_filter("lb-1 lb-2 node_failed");
    browser.wait_until("the event is found", "document.querySelector('#events tbody tr')");
    browser.switch_to(&pages[2]);
    let is_stale = "document.querySelector('#verdict h2').textContent.includes('No updates from')";
    browser.wait_until("the page of the killed node is marked stale", is_stale);

    let requested_urls = browser.log("performance").into_iter().filter_map(|message| {
        let event: Value = serde_json::from_str(&message).ok()?;
        let event = &event["message"];
        let is_request = event["method"] == "Network.requestWillBeSent";
        is_request
            .then(|| event["params"]["request"]["url"].as_str().unwrap_or_default().to_owned())
    });
    let node_urls: Vec<String> = nodes.iter().map(|node| url(node.admin)).collect();
    let (same_origin, cross_origin): (Vec<_>, Vec<_>) = requested_urls
        .filter(|requested| requested.starts_with("http") || requested.starts_with("ws"))
        .partition(|requested| node_urls.iter().any(|node_url| requested.starts_with(node_url)));
    assert!(same_origin.len() > 20, "only {same_origin:?}");
    assert!(cross_origin.is_empty(), "cross-origin requests: {cross_origin:?}");
}

#[test]
#[ignore = "release: needs chromium"]
fn long_and_rtl_names_do_not_break_the_layout() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let backend = backend.address();
    let [web, site, hebrew] = [(); 3].map(|()| free_port([0, 0, 0, 0].into()));
    let (long_name, spaced_name) = ("averylongname".repeat(9), "many words ".repeat(11));
    let many_backends: Vec<String> = (1..=60).map(|host| format!("\"127.0.7.{host}:1\"")).collect();
    let nodes = start_cluster(1, |ip| {
        let route =
            format!("{{ name: {long_name}, match: {{ path: /a }}, backends: [\"{backend}\"] }}");
        format!(
            "  - {{ name: {long_name}, listen: \"{ip}:{web}\", protocol: http, backends: [\"{backend}\"], routes: [{route}] }}\n  \
             - {{ name: \"{}\", listen: \"{ip}:{site}\", backends: [\"{backend}\"] }}\n  \
             - {{ name: \"שער ראשי\", listen: \"{ip}:{hebrew}\", backends: [{}] }}\n",
            spaced_name.trim(),
            many_backends.join(", ")
        )
    });
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    browser.wait_until(
        "the page has loaded",
        "document.querySelectorAll('#rules tbody tr').length >= 3",
    );
    browser.click("#idle");
    let fits_one_line = "return [...document.querySelectorAll('summary > strong')] \
         .find(name => name.textContent.startsWith('שער')).getBoundingClientRect().height < 40";
    for width in [1400, 1024, 360] {
        set_viewport(&browser, [width, 0], "light");
        assert_eq!(
            browser.run_script(fits_one_line),
            true,
            "{width} pixels: the status dots force the name to wrap"
        );
    }
    browser.run_script("document.querySelectorAll('details:not([open]) > summary').forEach(summary => summary.click())");
    for width in [1400, 1024, 360] {
        set_viewport(&browser, [width, 0], "light");
        let fits = "document.documentElement.scrollWidth <= innerWidth && \
             [...document.querySelectorAll('.scroll')].every(one => one.scrollWidth <= one.clientWidth + 1)";
        browser.wait_until(&format!("the content fits in {width} pixels"), fits);
        assert_legible(&browser, &format!("{width} pixels"));
    }
    // A right-to-left name keeps its direction and does not displace the address after it.
    set_viewport(&browser, [1400, 0], "light");
    let positions = "const row = [...document.querySelectorAll('#rules .rule')].find(name => name.textContent.startsWith('שער')); \
         const left = (node, from, to) => { const range = document.createRange(); range.setStart(node, from); range.setEnd(node, to); \
             return range.getBoundingClientRect().left; }; \
         const texts = document.createTreeWalker(row, NodeFilter.SHOW_TEXT), name = texts.nextNode(); \
         const address = row.querySelector('small').firstChild; \
         return [left(name, 4, 5) < left(name, 0, 1), left(name, 0, 1) < left(address, 0, 1)]";
    assert_eq!(browser.run_script(positions), serde_json::json!([true, true]));
}
