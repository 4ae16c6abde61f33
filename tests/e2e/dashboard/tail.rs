//! The tail section.

use std::io::Write as _;
use std::net::TcpStream;

use super::browser::{Browser, CHROMIUM};
use super::cluster::start_cluster;
use super::legibility::{assert_has_tooltips, assert_legible, set_viewport};
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::{acquire_permit, free_port, wait_until};

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn shows_requests_as_text_between_start_and_stop() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let port = free_port([0, 0, 0, 0].into());
    let nodes = start_cluster(2, |ip| {
        format!(
            "  - {{ name: web, listen: '{ip}:{port}', protocol: http, routes: [{{ respond: 503 }}] }}\n"
        )
    });
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    let expect = |text: &str| {
        browser.wait_until(
            text,
            &format!("document.querySelector('#tail').innerText.includes('{text}')"),
        );
    };
    browser.wait_until("the page is drawn", "!!document.querySelector('nav a[href=\"#tail\"]')");
    for (status, expected) in [("6xx", "is not a status"), ("4xx,5xx", "Following lb-1")] {
        browser.run_script(&format!(
            "document.querySelector('#tail [name=status]').value = '{status}'"
        ));
        browser.click("#tail [type=submit]");
        expect(expected);
    }
    expect("Entries from lb-2 are missing");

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
