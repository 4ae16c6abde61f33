//! The built-in manual in a browser: layout, navigation, search and released links.

use serde_json::{Value, json};

use super::browser::{Browser, CHROMIUM};
use super::legibility::set_viewport;
use crate::harness::acquire_permit;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::Node;

const DESKTOP: [u32; 2] = [1440, 900];
const PHONE: [u32; 2] = [375, 900];

/// Returns the number of tables, and the start of the text of each table or page that is too wide.
const FIND_OVERFLOW_SCRIPT: &str = "
    const tables = [...document.querySelectorAll('table')];
    const wide = [document.documentElement, ...tables].filter(one => one.scrollWidth > one.clientWidth + 1);
    return [tables.length, wide.map(one => `${one.localName}, ${one.scrollWidth} px: ${one.innerText.slice(0, 60)}`)]";

/// Starts a node and opens its table of contents in a browser. Also returns that page's URL.
fn open_manual(backend: &Backend) -> (Node, Browser, String) {
    let rules =
        format!("rules: [{{ listen: \"127.0.0.1:0\", backends: [\"{}\"] }}]\n", backend.address());
    let node = Node::start(Host::local(), "lb-1", &rules);
    let (browser, url) = (Browser::start(), format!("http://{}/docs/", node.admin));
    browser.open(&url);
    set_viewport(&browser, DESKTOP, "light");
    (node, browser, url)
}

#[test]
#[ignore = "release: renders every page in Chromium"]
fn no_table_or_page_overflows_on_desktop_or_phone() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let (_node, browser, _) = open_manual(&backend);
    let pages =
        browser.run_script("return [...document.querySelectorAll('nav a')].map(link => link.href)");
    let (mut tables, mut overflowing) = (0, Vec::new());
    for page in pages.as_array().unwrap().iter().filter_map(Value::as_str) {
        browser.navigate(page);
        for size in [DESKTOP, PHONE] {
            set_viewport(&browser, size, "light");
            let found = browser.run_script(FIND_OVERFLOW_SCRIPT);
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
fn navigation_and_search_lead_to_the_right_section() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let (_node, browser, url) = open_manual(&backend);
    let wait_for_location = |location: &str| {
        let loaded =
            format!("location.href === '{url}{location}' && document.readyState === 'complete'");
        browser.wait_until(&format!("the browser shows {location}"), &loaded);
    };

    browser.click("nav a[href=tls]");
    wait_for_location("tls");
    browser.click("nav a[href='#mutual-tls-mtls']");
    wait_for_location("tls#mutual-tls-mtls");
    let top = "document.querySelector(':target').getBoundingClientRect().top";
    let header = "document.querySelector('header').getBoundingClientRect().bottom";
    browser.wait_until(
        "the heading is just below the header",
        &format!("{top} >= {header} && {top} < 200"),
    );

    browser.press("/sticky session\u{e007}");
    wait_for_location("search?q=sticky+session");
    browser.click(".results a[href='load-balancing#sticky-sessions']");
    wait_for_location("load-balancing#sticky-sessions");

    // A phone has no sidebar, so the header leads to the table of contents.
    set_viewport(&browser, PHONE, "dark");
    browser.click("header a[href='./']");
    wait_for_location("");
    browser.click("main a[href=reference-tls]");
    wait_for_location("reference-tls");

    // Violations of the Content-Security-Policy and failed requests would be logged here.
    assert_eq!(browser.log("browser"), Vec::<String>::new());
}
