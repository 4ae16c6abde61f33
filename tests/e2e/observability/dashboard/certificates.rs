//! Failed ACME orders in the health summary and the certificate section.

use super::browser::{Browser, CHROMIUM};
use super::legibility::{assert_has_tooltips, assert_legible, set_viewport};
use super::screenshots::take_screenshot;
use crate::harness::acquire_permit;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::Node;
use crate::harness::server::free_loopback_addr;

const DETAIL: &str = "<img src=x id=injected> is not allowed";

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn shows_the_error_of_the_ca_as_text_and_groups_the_names() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let (certs, ca) = (Certs::generate(), free_loopback_addr());
    let (pair, root) = (certs.yaml_pair("server"), certs.path("ca.crt"));
    let problem =
        format!(r#"{{"type":"urn:ietf:params:acme:error:unauthorized","detail":"{DETAIL}"}}"#);
    let mock = format!(
        "rules: [{{ listen: \"{ca}\", protocol: http, tls: {{ {pair} }}, \
         routes: [{{ respond: {{ status: 403, body: '{problem}' }} }}] }}]\n"
    );
    let _ca = Node::start(Host::local(), "ca", &mock);
    let names: Vec<String> = (0..30).map(|index| format!("n{index:02}.test")).collect();
    let (names, directory) = (names.join(", "), format!("https://localhost:{}/dir", ca.port()));
    let config = format!(
        "state_dir: state\nrules: [{{ name: site, listen: \"127.0.0.1:0\", protocol: http, routes: [{{ respond: 200 }}], \
         tls: {{ {pair}, acme: {{ domains: [{names}], directory: \"{directory}\", ca: \"{root}\" }} }} }}]\n"
    );
    let node = Node::start(Host::local(), "lb", &config);

    let browser = Browser::start();
    browser.open(&format!("http://{}/", node.admin));
    let shows = |id: &str, text: &str| {
        format!("document.querySelector('#{id}').textContent.includes('{text}')")
    };
    browser.wait_until("all orders have failed", &shows("verdict", "and 27 more failed"));
    browser.wait_until("the summary has the error", &shows("verdict", DETAIL));
    browser.wait_until("the table has the error", &shows("certificates", DETAIL));
    let count = |selector: &str| {
        browser.run_script(&format!("return document.querySelectorAll('{selector}').length"))
    };
    assert_eq!(count("#injected"), 0);
    assert_eq!(count("#verdict li"), 2, "the placeholders and the failed orders");
    assert_eq!(count("#certificates tbody tr"), 12);
    assert_has_tooltips(&browser);
    for (width, scheme) in [(360, "dark"), (1400, "light")] {
        set_viewport(&browser, [width, 0], scheme);
        assert_legible(&browser, &format!("{width} pixels, {scheme}"));
    }
    take_screenshot(&browser, "dashboard-acme.webp", [1400, 0], "light");
    browser.click("#certificates .more");
    browser.wait_until(
        "the files are listed too",
        "document.querySelectorAll('#certificates tbody tr').length === 32",
    );
    assert_eq!(browser.log("browser"), [""; 0]);
}
