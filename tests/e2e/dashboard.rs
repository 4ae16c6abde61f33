//! Tests the dashboard in a real browser: what it shows and how quickly it updates.

mod acts;
pub(crate) mod browser;
mod cluster;
mod day;
mod heard;
mod legible;
mod manual;
mod pictures;
mod proxied;
mod traffic;
mod visitor;
mod windows;

use std::time::{Duration, Instant};

use serde_json::Value;

use browser::{Browser, CHROMIUM, Page};
use cluster::cluster;
use legible::{assert_legible, show};

use crate::harness::backend::Backend;
use crate::harness::{Need, free_port, report, turn, until};

/// Maximum time until every other node's dashboard shows a killed node in red.
const RED: Duration = Duration::from_secs(3);
/// Maximum time until all dashboards agree.
const SAME: Duration = Duration::from_secs(2);

/// Tests whether an element has the error color, in either the light or the dark theme.
const IS_RED: &str = "(element => { const [r, g, b] = getComputedStyle(element).color.match(/[\\d.]+/g).map(Number); \
                      return r > g + 60 && r > b + 60; })";

/// An expression for the row that starts with `begin`; `undefined` if there is none.
fn row(section: &str, begin: &str) -> String {
    format!(
        "[...document.querySelectorAll('#{section} tbody tr')].find(row => row.innerText.startsWith('{begin}'))"
    )
}

/// The cluster state that a page shows, regardless of which lists are expanded.
fn said(browser: &Browser, page: &Page) -> Value {
    browser.turn_to(page);
    browser.run(
        "const texts = selector => [...document.querySelectorAll(selector)].map(element => element.textContent); \
         const unwell = [...document.querySelectorAll('#backends .state')].filter(state => state.checkVisibility() && state.textContent !== 'up'); \
         return [texts('#verdict h2'), texts('#verdict li a:first-child'), unwell.map(state => state.textContent), texts('#nodes .state')]",
    )
}

/// Waits until all pages show the same state and that state contains `expected`.
#[track_caller]
fn until_all_say(browser: &Browser, pages: &[Page], expected: &str) -> Duration {
    let same = || {
        let all: Vec<Value> = pages.iter().map(|page| said(browser, page)).collect();
        let same = all.iter().all(|one| *one == all[0]);
        (same && all[0].to_string().contains(expected)).then_some(())
    };
    until(&format!("all pages say `{expected}`"), SAME, same).1
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn every_page_shows_at_once_what_has_become_of_a_backend_and_a_node() {
    let Some(_turn) = turn(&[CHROMIUM[0], CHROMIUM[1], Need::IdleHost]) else { return };
    let backends = ["b1", "b2", "b3"].map(Backend::http);
    let servers =
        backends.each_ref().map(|backend| format!("\"{}\"", backend.address())).join(", ");
    let web = free_port([0, 0, 0, 0].into());
    let check = "health_check: { interval: 500ms, rise: 1, fall: 2 }";
    let mut nodes = cluster(3, |ip| {
        format!("  - {{ name: web, listen: \"{ip}:{web}\", backends: [{servers}], {check} }}\n")
    });
    let browser = Browser::start();
    let url = |address| format!("http://{address}/");
    let pages: Vec<Page> = nodes.iter().map(|node| browser.open(&url(node.admin))).collect();
    for page in &pages {
        browser.turn_to(page);
        let sentence = "document.querySelector('#verdict h2').textContent";
        let well = "Healthy: 3 nodes, 3 backends, 0 connections/s";
        browser.until("the page says that all is well", &format!("{sentence} === '{well}'"));
        assert_eq!(browser.run("return document.querySelector('#verdict').dataset.level"), "good");
    }

    // Follow the operator's steps: open the list, press the button, then read and confirm the
    // dialog.
    let drained = backends[0].address().to_string();
    browser.turn_to(&pages[0]);
    browser.click("#backends summary");
    browser.click("#backends tbody tr:first-child button[data-act=drain]");
    let question = browser.run("return document.querySelector('#ask').innerText");
    let question = question.as_str().unwrap();
    assert!(question.contains(&format!("Drain {drained}?")), "{question}");
    assert!(question.contains("to this backend in web"), "{question}");
    assert_eq!(nodes[1].view("status")["overlay"], serde_json::json!([]), "nobody has agreed");
    browser.click("#ask .act");
    let took = until_all_say(&browser, &pages, "\"drain\"");
    report(&format!("dashboard: a drained backend is on all pages after {took:.2?}"));
    let why = format!("return ({}).innerText", row("backends", &drained));
    assert!(browser.run(&why).as_str().unwrap().contains("override issued on lb-1"));
    browser.turn_to(&pages[1]);
    browser.click("#backends button[data-act=undrain]:not([hidden])");
    browser.click("#ask .act");
    until_all_say(&browser, &pages, "Healthy: 3 nodes, 3 backends, 0 connections/s");

    let errors = browser.log("browser");
    assert!(errors.is_empty(), "the console says: {errors:?}");
    let killed = Instant::now();
    nodes[2].kill();
    let lost = row("nodes", "lb-3");
    for page in &pages[..2] {
        browser.turn_to(page);
        let level = "document.querySelector('#verdict').dataset.level === 'bad'";
        browser.until(
            "lb-3 is red",
            &format!("{level} && {IS_RED}(({lost}).querySelector('.state'))"),
        );
        assert!(killed.elapsed() <= RED, "red after {:.2?}", killed.elapsed());
    }
    report(&format!("dashboard: a killed node is red after {:.2?}", killed.elapsed()));
    browser.turn_to(&pages[0]);
    // Each event names one node and lists all nodes that observed it.
    browser.filter("lb-1 lb-2 node_failed");
    browser.until("the event is found", "document.querySelector('#events tbody tr')");
    browser.turn_to(&pages[2]);
    let lost = "document.querySelector('#verdict h2').textContent.includes('No updates from')";
    browser.until("the page of the killed node says that it is old", lost);

    let asked = browser.log("performance").into_iter().filter_map(|message| {
        let event: Value = serde_json::from_str(&message).ok()?;
        let event = &event["message"];
        let sends = event["method"] == "Network.requestWillBeSent";
        sends.then(|| event["params"]["request"]["url"].as_str().unwrap_or_default().to_owned())
    });
    let own: Vec<String> = nodes.iter().map(|node| url(node.admin)).collect();
    let (own, foreign): (Vec<_>, Vec<_>) = asked
        .filter(|asked| asked.starts_with("http") || asked.starts_with("ws"))
        .partition(|asked| own.iter().any(|own| asked.starts_with(own)));
    assert!(own.len() > 20, "only {own:?}");
    assert!(foreign.is_empty(), "the page asks others: {foreign:?}");
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn names_are_shown_whole_and_in_their_places() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let backend = backend.address();
    let [web, site, hebrew] = [(); 3].map(|()| free_port([0, 0, 0, 0].into()));
    let (long, words) = ("averylongname".repeat(9), "many words ".repeat(11));
    let many: Vec<String> = (1..=60).map(|host| format!("\"127.0.7.{host}:1\"")).collect();
    let nodes = cluster(1, |ip| {
        let route = format!("{{ name: {long}, match: {{ path: /a }}, backends: [\"{backend}\"] }}");
        format!(
            "  - {{ name: {long}, listen: \"{ip}:{web}\", protocol: http, backends: [\"{backend}\"], routes: [{route}] }}\n  \
             - {{ name: \"{}\", listen: \"{ip}:{site}\", backends: [\"{backend}\"] }}\n  \
             - {{ name: \"שער ראשי\", listen: \"{ip}:{hebrew}\", backends: [{}] }}\n",
            words.trim(),
            many.join(", ")
        )
    });
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    browser.until("the page is there", "document.querySelectorAll('#rules tbody tr').length > 3");
    let one_line = "return [...document.querySelectorAll('summary > strong')] \
         .find(name => name.textContent.startsWith('שער')).getBoundingClientRect().height < 40";
    for width in [1400, 1024, 360] {
        show(&browser, [width, 0], "light");
        assert_eq!(browser.run(one_line), true, "{width} pixels: dots leave a name no room");
    }
    browser.run("document.querySelectorAll('details:not([open]) > summary').forEach(summary => summary.click())");
    for width in [1400, 1024, 360] {
        show(&browser, [width, 0], "light");
        assert_legible(&browser, &format!("{width} pixels"));
        let scrolls = "return document.documentElement.scrollWidth > innerWidth || \
             [...document.querySelectorAll('.scroll')].some(one => one.scrollWidth > one.clientWidth + 1)";
        assert_eq!(browser.run(scrolls), false, "{width} pixels: figures are out of sight");
    }
    // A right-to-left name keeps its direction and does not displace the address after it.
    show(&browser, [1400, 0], "light");
    let places = "const row = [...document.querySelectorAll('#rules .rule')].find(name => name.textContent.startsWith('שער')); \
         const left = (node, from, to) => { const range = document.createRange(); range.setStart(node, from); range.setEnd(node, to); \
             return range.getBoundingClientRect().left; }; \
         const texts = document.createTreeWalker(row, NodeFilter.SHOW_TEXT), name = texts.nextNode(); \
         const address = row.querySelector('small').firstChild; \
         return [left(name, 4, 5) < left(name, 0, 1), left(name, 0, 1) < left(address, 0, 1)]";
    assert_eq!(browser.run(places), serde_json::json!([true, true]));
}
