//! The cache section, and the hit ratio in the detail view.

use std::net::SocketAddr;
use std::time::Duration;

use super::browser::{Browser, CHROMIUM};
use super::cluster::start_cluster;
use super::legibility::{assert_has_tooltips, assert_legible, set_viewport};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::{acquire_permit, free_port};

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn shows_the_cache_only_while_a_rule_has_one() {
    const CACHE: &str = "cache: { max_size: 8MiB, default_ttl: 1h }";
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let backend = Backend::http("b1");
    let server = backend.address();
    let [port, plain] = [(); 2].map(|()| free_port([0, 0, 0, 0].into()));
    let mut nodes = start_cluster(2, |ip| {
        format!(
            "  - {{ name: web, listen: \"{ip}:{port}\", protocol: http, backends: [\"{server}\"], {CACHE} }}\n  \
             - {{ name: plain, listen: \"{ip}:{plain}\", protocol: http, backends: [\"{server}\"] }}\n"
        )
    });
    // Only lb-2 receives traffic, so the page of lb-1 depends on its peer's report.
    let target = SocketAddr::new([127, 0, 0, 2].into(), port);
    let _load = Load::start(&[(Host::local(), target)], 1, Duration::from_millis(100));
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    let totals =
        "/Hit ratio\\s+100%\\s+Cache memory\\s+[\\d.]+ K?i?B of 16 MiB\\s+Evictions\\s+0\\/s/";
    let shows_totals =
        |id: &str| format!("{totals}.test(document.querySelector('{id}').innerText)");
    browser.wait_until("the totals cover both nodes", &shows_totals("#cache"));
    let stored = "document.querySelector('#cache [data-name=Stored]').textContent === '1'";
    browser.wait_until("the rule has one stored response", stored);
    let rows = browser.run_script("return document.querySelectorAll('#cache tbody tr').length");
    assert_eq!(rows, 1, "the rule without a cache is not listed");
    assert_has_tooltips(&browser);
    for (width, scheme) in [(360, "dark"), (1024, "dark"), (1400, "light")] {
        set_viewport(&browser, [width, 0], scheme);
        assert_legible(&browser, &format!("{width} pixels, {scheme}"));
    }

    browser.click("#cache a[href='#rule=web']");
    browser.wait_until("the detail view has the totals", &shows_totals("#detail"));
    let line = "document.querySelector('#detail path.hit-ratio')";
    let is_plotted = format!("{line}?.getAttribute('d').split('L').length > 2");
    browser.wait_until("the hit ratio is plotted", &is_plotted);

    for node in &mut nodes {
        let config = node.config_text().replace(CACHE, "cache: false");
        node.replace_config(&config);
    }
    browser.wait_until("the chart is removed", &format!("{line} === null"));
    browser.run_script("location.hash = 'rules'");
    let is_hidden = "document.querySelector('#cache').hidden && !document.querySelector('nav a[href=\"#cache\"]')";
    browser.wait_until("the section is hidden", is_hidden);
    assert_eq!(browser.log("browser"), [""; 0]);
}
