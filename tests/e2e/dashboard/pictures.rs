//! Dashboard screenshots, for docs/dashboard.md and for reviewing UI changes:
//!
//! ```text
//! PICTURES=docs/pictures cargo test --test e2e -- --ignored of_a_small_cluster_with_trouble
//! ```
//!
//! Without `PICTURES`, the screenshots show freshly started clusters and are discarded. The tests
//! still check that a large cluster stays readable.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use serde_json::json;

use super::browser::{Browser, CHROMIUM};
use super::cluster::cluster;
use super::legible::{assert_explained, assert_legible, show};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::server::directory;
use crate::harness::{free_port, report, turn};

/// How long traffic runs before a screenshot for the docs.
const TRAFFIC: Duration = Duration::from_secs(120);

/// The output directory, or `None` if screenshots are discarded.
fn wanted() -> Option<PathBuf> {
    std::env::var_os("PICTURES").map(PathBuf::from)
}

/// Takes a screenshot at this window size. A height of 0 captures the entire page.
fn take(browser: &Browser, name: &str, size: [u32; 2], scheme: &str) {
    let all = show(browser, size, scheme);
    let format = json!({ "format": "webp", "quality": 82 });
    let taken = browser.devtools("Page.captureScreenshot", &format);
    let picture = Base64::decode_vec(taken["data"].as_str().unwrap()).unwrap();
    let folder = wanted();
    let thrown_away = directory();
    let folder = folder.as_deref().unwrap_or(thrown_away.path());
    fs::create_dir_all(folder).unwrap();
    fs::write(folder.join(name), &picture).unwrap();
    report(&format!("picture: {name}, {} kB, of a page {all} pixels long", picture.len() / 1000));
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn of_a_small_cluster_with_trouble() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let any = IpAddr::from([0, 0, 0, 0]);
    let port = free_port(any);
    let _server = Backend::start(Host::here(), SocketAddr::new(any, port), "b", &["--http"]);
    let mut dying = Backend::start(
        Host::here(),
        SocketAddr::new([127, 0, 4, 3].into(), free_port(any)),
        "b",
        &["--http"],
    );
    let (gone, ports) =
        (dying.address(), [free_port(any), free_port(any), free_port(any), free_port(any)]);
    let at = |net: u8, hosts: u8| -> String {
        let all = (1..=hosts).map(|host| format!("\"127.0.{net}.{host}:{port}\""));
        all.collect::<Vec<_>>().join(", ")
    };
    let mut nodes = cluster(3, |ip| {
        let [shop, site, api, mail] = ports;
        let check = "health_check: { interval: 1s }";
        format!(
            "  - name: shop\n    listen: \"{ip}:{shop}\"\n    protocol: http\n    {check}\n    routes:\n      \
             - {{ name: cart, match: {{ path_prefix: / }}, backends: [{}] }}\n      \
             - {{ name: search, match: {{ path_prefix: /search }}, backends: [{}] }}\n  \
             - {{ name: site, listen: \"{ip}:{site}\", backends: [{}, \"{gone}\"], {check} }}\n  \
             - {{ name: api, listen: \"{ip}:{api}\", protocol: http, backends: [{}], {check}, \
             rate_limit: {{ requests_per_second: 20, burst: 20 }} }}\n  \
             - {{ name: mail, listen: \"{ip}:{mail}\", backends: [{}], {check} }}\n",
            at(2, 3),
            at(3, 3),
            at(4, 2),
            at(5, 4),
            at(6, 2)
        )
    });
    let targets = |port: u16| -> Vec<_> {
        (1..=3).map(|at| (Host::here(), SocketAddr::new([127, 0, 0, at].into(), port))).collect()
    };
    let loads: Vec<Load> = [(ports[0], 70), (ports[1], 40), (ports[2], 30), (ports[3], 300)]
        .map(|(port, pace)| Load::start(&targets(port), 1, Duration::from_millis(pace)))
        .into();
    let browser = Browser::start();
    let page = browser.open(&format!("http://{}/", nodes[0].admin));
    browser.turn_to(&page);
    if wanted().is_some() {
        std::thread::sleep(TRAFFIC);
    }
    browser.until("all is well", "document.querySelector('#verdict').dataset.level === 'good'");
    for line in ["rate", "p50", "p99"] {
        let lines = format!("[...document.querySelectorAll('#rules path.{line}')]");
        let drawn = format!("{lines}.some(line => line.getAttribute('d').includes('L'))");
        browser.until(&format!("`{line}` is plotted"), &drawn);
    }
    dying.kill();
    nodes[2].kill();
    let failed = "document.querySelector('#verdict').innerText.includes('lb-3 has failed')";
    browser.until("the node has failed", failed);
    browser.until(
        "the backend is down",
        &format!("document.querySelector('#verdict').innerText.includes('{gone}')"),
    );
    if wanted().is_some() {
        std::thread::sleep(TRAFFIC / 6);
    }
    take(&browser, "dashboard.webp", [1400, 1000], "light");
    take(&browser, "dashboard-phone.webp", [390, 844], "dark");
    show(&browser, [1400, 1000], "light");
    browser.click("#rules a[href='#rule=shop&route=cart']");
    browser.until("the settings have loaded", "document.querySelector('#detail .card')");
    take(&browser, "dashboard-detail.webp", [1400, 1000], "light");
    loads.into_iter().for_each(|load| drop(load.stop()));
}

#[test]
#[ignore = "needs chromium: run with cargo test --test e2e -- --ignored"]
fn of_ten_nodes_with_two_hundred_backends() {
    let Some(_turn) = turn(&CHROMIUM) else { return };
    let any = IpAddr::from([0, 0, 0, 0]);
    let port = free_port(any);
    let _server = Backend::start(Host::here(), SocketAddr::new(any, port), "b", &["--http"]);
    let nobody = free_port(any);
    let ports: Vec<u16> = (0..50).map(|_| free_port(any)).collect();
    let mut nodes = cluster(10, |ip| {
        let rule = |(at, listen): (usize, &u16)| {
            let backend = |host: usize| {
                let port = if at % 20 == 7 && host == 2 { nobody } else { port };
                format!("\"127.1.{at}.{host}:{port}\"")
            };
            let backends: Vec<String> = (1..=4).map(backend).collect();
            format!(
                "  - {{ name: service-{at}, listen: \"{ip}:{listen}\", backends: [{}], health_check: {{ interval: 2s }} }}\n",
                backends.join(", ")
            )
        };
        ports.iter().enumerate().map(rule).collect()
    });
    let browser = Browser::start();
    let page = browser.open(&format!("http://{}/", nodes[0].admin));
    browser.turn_to(&page);
    nodes[6].kill();
    let failed = "document.querySelector('#verdict').innerText.includes('lb-7 has failed')";
    browser.until("the node has failed", failed);
    browser.until(
        "backends are down",
        "document.querySelectorAll('#backends tr[data-level=bad]').length === 3",
    );
    take(&browser, "large.webp", [1400, 0], "dark");
    assert_explained(&browser);
    for width in [1400, 1024, 390, 360] {
        for scheme in ["light", "dark"] {
            show(&browser, [width, 0], scheme);
            assert_legible(&browser, &format!("{width} pixels, {scheme}"));
        }
    }
    show(&browser, [1400, 900], "light");
    // Problems must be visible without scrolling.
    let seen = "const { bottom } = document.querySelector('#verdict').getBoundingClientRect(); return bottom";
    assert!(browser.run(seen).as_f64().unwrap() < 500.0);
}
