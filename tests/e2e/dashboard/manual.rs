//! The built-in manual in a browser: layout, navigation, search and released links.

use serde_json::{Value, json};

use super::browser::{Browser, CHROMIUM};
use super::legible::show;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::turn;

const DESKTOP: [u32; 2] = [1440, 900];
const PHONE: [u32; 2] = [375, 900];

/// The number of tables, and the start of the text of each table or page that is too wide.
const OVERFLOWING: &str = "
    const tables = [...document.querySelectorAll('table')];
    const wide = [document.documentElement, ...tables].filter(one => one.scrollWidth > one.clientWidth + 1);
    return [tables.length, wide.map(one => `${one.localName}, ${one.scrollWidth} px: ${one.innerText.slice(0, 60)}`)]";

/// A node, a browser that shows the table of contents, and the URL of that page.
fn open_manual(backend: &Backend) -> (Node, Browser, String) {
    let rules =
        format!("rules: [{{ listen: \"127.0.0.1:0\", backends: [\"{}\"] }}]\n", backend.address());
    let node = Node::start(Host::here(), "lb-1", &rules);
    let (browser, url) = (Browser::start(), format!("http://{}/docs/", node.admin));
    browser.open(&url);
    show(&browser, DESKTOP, "light");
    (node, browser, url)
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn no_table_or_page_overflows_on_a_desktop_or_a_phone() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let (_node, browser, _) = open_manual(&backend);
    let pages =
        browser.run("return [...document.querySelectorAll('nav a')].map(link => link.href)");
    let (mut tables, mut overflowing) = (0, Vec::new());
    for page in pages.as_array().unwrap().iter().filter_map(Value::as_str) {
        browser.go(page);
        for size in [DESKTOP, PHONE] {
            show(&browser, size, "light");
            let found = browser.run(OVERFLOWING);
            tables += found[0].as_u64().unwrap();
            if found[1] != json!([]) {
                overflowing.push(format!("{page} at {} px: {}", size[0], found[1]));
            }
        }
    }
    assert!(overflowing.is_empty(), "{}", overflowing.join("\n"));
    assert!(tables > 2 * 100, "only {tables} tables were measured");
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn navigation_search_and_released_links_lead_to_the_right_section() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let (_node, browser, url) = open_manual(&backend);
    let arrives_at = |place: &str| {
        let loaded =
            format!("location.href === '{url}{place}' && document.readyState === 'complete'");
        browser.until(&format!("the browser shows {place}"), &loaded);
    };

    browser.click("nav a[href=tls]");
    arrives_at("tls");
    browser.click("nav a[href='#session-resumption']");
    arrives_at("tls#session-resumption");
    let top = "document.querySelector(':target').getBoundingClientRect().top";
    let header = "document.querySelector('header').getBoundingClientRect().bottom";
    browser.until(
        "the heading is just below the header",
        &format!("{top} >= {header} && {top} < 200"),
    );

    browser.press("/sticky session\u{e007}");
    arrives_at("search?q=sticky+session");
    browser.click(".results a[href='load-balancing#sticky-sessions']");
    arrives_at("load-balancing#sticky-sessions");

    // One section moved to another page, and one was renamed on its page.
    browser.go(&format!("{url}http#circuit-breakers"));
    arrives_at("retries#circuit-breakers");
    browser.go(&format!("{url}operations#what-happened"));
    arrives_at("operations#events");

    // A phone has no sidebar, so the header leads to the table of contents.
    show(&browser, PHONE, "dark");
    browser.click("header a[href='./']");
    arrives_at("");
    browser.click("main a[href=timeouts]");
    arrives_at("timeouts");

    // Violations of the Content-Security-Policy and failed requests would be logged here.
    assert_eq!(browser.log("browser"), Vec::<String>::new());
}
