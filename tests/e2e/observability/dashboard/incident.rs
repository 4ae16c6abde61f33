//! The dashboard while one quiet site fails and a node is down.

use super::browser::{Browser, CHROMIUM};
use super::cluster::start_cluster;
use crate::harness::node::http_get;
use crate::harness::{acquire_permit, free_port};

const HEADLINE: &str = "document.querySelector('#verdict h2').textContent";
const FIRST_PROBLEM: &str = "document.querySelector('#verdict li a')?.textContent";
const ROUTES: &str =
    "[...document.querySelectorAll('#rules .route a')].map(link => link.textContent).join()";

#[test]
#[ignore = "release: expensive variant; needs chromium"]
fn failing_route_leads_the_problems_and_idle_routes_are_collapsed() {
    let Some(_permit) = acquire_permit(&CHROMIUM) else { return };
    let port = free_port([0, 0, 0, 0].into());
    let mut nodes = start_cluster(3, |ip| {
        format!(
            "  - name: site
    listen: '{ip}:{port}'
    protocol: http
    routes:
      - {{ name: shop, match: {{ path: /shop }}, respond: 200 }}
      - {{ name: blog, match: {{ path: /blog }}, respond: 500 }}
      - {{ name: wiki, match: {{ path: /wiki }}, respond: 200 }}
"
        )
    });
    let browser = Browser::start();
    browser.open(&format!("http://{}/", nodes[0].admin));
    nodes[2].kill();
    browser.wait_until("the node fails", &format!("{FIRST_PROBLEM} === 'Node lb-3 has failed'"));

    for (path, count) in [("/shop", 200), ("/blog", 3)] {
        for _ in 0..count {
            http_get(([127, 0, 0, 1], port).into(), path).unwrap();
        }
    }
    let failure = "Route site/blog has an error rate of 100%";
    let leads = format!("{HEADLINE} === '2 problems' && {FIRST_PROBLEM} === '{failure}'");
    browser.wait_until("the route leads", &leads);
    assert!(nodes[0].cli("status").unwrap().contains(failure));

    browser.wait_until("the idle route is hidden", &format!("{ROUTES} === 'shop,blog'"));
    browser.click("#idle");
    browser.wait_until("the idle route is shown", &format!("{ROUTES}.includes('wiki')"));

    nodes[0].cli("maintenance on lb-2").unwrap();
    let states = "[...document.querySelectorAll('#nodes .state')].map(cell => cell.textContent)";
    browser.wait_until("the maintenance is shown", &format!("{states}.includes('maintenance')"));
    browser.wait_until("it is no problem", &format!("{HEADLINE}.startsWith('2 problems')"));

    browser.click("header #manual");
    browser.wait_until("the manual opens", "location.pathname === '/docs/'");
}
