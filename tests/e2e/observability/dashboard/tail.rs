//! The tail section.

use std::io::Write as _;
use std::net::TcpStream;

use super::browser::{Browser, CHROMIUM};
use super::cluster::start_cluster;
use super::legibility::{assert_has_tooltips, assert_legible, set_viewport};
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::{acquire_permit, free_port, wait_until};

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn shows_requests_as_text_between_start_and_stop() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let port = free_port([0, 0, 0, 0].into());
    let nodes = start_cluster(2, |ip| web_rule(ip, port));
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    let expect = |text: &str| {
        browser.wait_until(
            text,
            &format!("document.querySelector('#tail').innerText.includes('{text}')"),
        );
    };
    browser.wait_until("the page is drawn", "!!document.querySelector('nav a[href=\"#tail\"]')");
    for (name, value, expected) in [
        ("status", "6xx", "is not a status"),
        ("rule", "wbe", "did you mean `web`?"),
        ("status", "4xx,5xx", "Following lb-1"),
    ] {
        browser.run_script(&format!(
            "const form = document.querySelector('#tail form');
             form.reset();
             form.elements.{name}.value = '{value}'"
        ));
        browser.click("#tail [type=submit]");
        expect(expected);
    }
    // Leaked sessions would exceed the node's limit.
    browser.run_async_script(
        "for (let count = 0; count < 100; count++) {
             document.querySelector('#tail form').requestSubmit();
             await new Promise((resolve) => setTimeout(resolve, 15));
         }
         return true;",
    );
    expect("lb-2. The table keeps");

    let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
    client.write_all(b"GET /?<b>bold</b> HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    expect("/?<b>bold</b>");
    assert_has_tooltips(&browser);
    for (width, scheme) in [(360, "dark"), (1400, "light")] {
        set_viewport(&browser, [width, 0], scheme);
        assert_legible(&browser, &format!("{width} pixels, {scheme}"));
    }

    browser.click("#tail [type=button]");
    wait_until("the session ends", DEFAULT_TIMEOUT, || {
        nodes[0].metric("tidegate_tail_sessions", &[]).filter(|count| *count == 0.0)
    });
}

/// Mounts a hidden section whose node sends two batches and then stops responding. Returns the text of
/// the section immediately after it is shown.
const SHOW_AFTER_BATCHES: &str = r#"
    const { mountTail } = await import("/dashboard/tail.js");
    const section = document.querySelector('#tail');
    section.replaceChildren(section.querySelector(".help"));
    mountTail(section);
    const empty = { next: { session: 1 }, entries: [], dropped: {}, interrupted: [], nodes: [], missing: [] };
    const entry = { time: "2026-01-01T00:00:00.000Z", status: 200, path: "/unseen", total_ms: 1, bytes_down: 1 };
    const batches = [{ missing: [{ node: "b", why: "has failed" }] }, { nodes: ["b"], entries: [entry] }];
    Object.defineProperty(document, "hidden", { value: true, configurable: true });
    await new Promise((drained) => {
        window.fetch = async () => batches.length ? Response.json({ ...empty, ...batches.shift() }) : new Promise(() => drained());
        section.querySelector("form").requestSubmit();
    });
    delete document.hidden;
    document.dispatchEvent(new Event("visibilitychange"));
    return section.textContent;
"#;

#[test]
#[ignore = "release: needs chromium"]
fn shows_entries_and_gaps_from_while_the_tab_was_hidden() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let port = free_port([0, 0, 0, 0].into());
    let nodes = start_cluster(1, |ip| web_rule(ip, port));
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    browser.wait_until("the form is mounted", "!!document.querySelector('#tail form')");
    let text = browser.run_async_script(SHOW_AFTER_BATCHES).to_string();
    assert!(text.contains("/unseen") && text.contains("entries from b may be missing"), "{text}");
}

fn web_rule(ip: impl std::fmt::Display, port: u16) -> String {
    format!(
        "  - {{ name: web, listen: '{ip}:{port}', protocol: http, routes: [{{ respond: 503 }}] }}\n"
    )
}
