//! Reads and writes of cacheable pages.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::node::one_balancer::counts::Count;
use crate::node::one_balancer::site::{Event, Site};
use crate::support::TEST_TIMEOUT;

/// Pages are read through random nodes, and each page is fetched once.
pub(super) async fn reads(site: &mut Site<'_>) -> Vec<Count> {
    const PAGES: usize = 8;
    let mut fetches = 0;
    for index in 0..6 * PAGES {
        let (node, version) = (site.random_node(), index.to_string());
        fetches += usize::from(read(site, node, index % PAGES, &version).await == version);
    }
    vec![Count::exactly("fetches", fetches, PAGES)]
}

/// Every node has served a page. A failed write keeps the page, and a successful write removes it.
pub(super) async fn writes(site: &mut Site<'_>) -> Vec<Count> {
    let (mut lost, mut outdated) = (0, 0);
    let deadline = Instant::now() + TEST_TIMEOUT;
    for (page, method) in ["PUT", "POST", "DELETE"].into_iter().enumerate() {
        for node in 0..site.nodes.len() {
            read(site, node, page, "old").await;
        }
        write(site, page, method, 403).await;
        for node in 0..site.nodes.len() {
            lost += usize::from(read(site, node, page, "refetched").await != "old");
        }
        write(site, page, method, 200).await;
        for node in 0..site.nodes.len() {
            // The response to a write can overtake the invalidation.
            while read(site, node, page, "new").await != "new" && Instant::now() < deadline {
                sleep(Duration::from_millis(20)).await;
            }
            outdated += usize::from(read(site, node, page, "new").await != "new");
        }
    }
    vec![
        Count::exactly("copies lost after a failed write", lost, 0),
        Count::exactly("outdated copies after a successful write", outdated, 0),
    ]
}

/// Returns the body that the client receives while the backend serves `version`.
async fn read(site: &mut Site<'_>, node: usize, page: usize, version: &str) -> String {
    site.send_with(node, page, "GET", "");
    complete(site, 200, "Cache-Control: public, max-age=600", version).await
}

async fn write(site: &mut Site<'_>, page: usize, method: &str, status: u16) {
    let node = site.random_node();
    site.send_with(node, page, method, "Content-Length: 0\r\n");
    complete(site, status, "", "").await;
}

/// Responds at the backend until the client has a response, and returns its body.
async fn complete(site: &mut Site<'_>, status: u16, headers: &str, body: &str) -> String {
    loop {
        match site.next_event().await {
            Event::Arrived(held) => held.request.respond(status, headers, body).await,
            Event::Ended(response) => {
                let response = response.expect("the client was disconnected");
                assert_eq!(response.status, status, "{}", response.head);
                return String::from_utf8(response.body).unwrap();
            }
        }
    }
}
