//! Downloads by one client under a bandwidth limit.

use std::time::Instant;

use crate::node::one_balancer::counts::Count;
use crate::node::one_balancer::site::{Event, Site};

/// The limit. It is low, so that the limit rather than the host determines the duration.
pub(crate) const BYTES_PER_SECOND: usize = 1 << 20;

/// Downloads of 0.3 s follow each other through alternating nodes.
pub(super) async fn short_transfers(site: &mut Site<'_>) -> Vec<Count> {
    const TRANSFERS: usize = 12;
    let (start, size) = (Instant::now(), BYTES_PER_SECOND * 3 / 10);
    for node in 0..TRANSFERS {
        download(site, &[node], size).await;
    }
    vec![throughput(TRANSFERS * size, start)]
}

/// Three downloads through different nodes share the rate.
pub(super) async fn long_transfers(site: &mut Site<'_>) -> Vec<Count> {
    let start = Instant::now();
    download(site, &[0, 1, 2], BYTES_PER_SECOND).await;
    vec![throughput(3 * BYTES_PER_SECOND, start)]
}

/// Downloads `size` bytes through each of `nodes` concurrently.
async fn download(site: &mut Site<'_>, nodes: &[usize], size: usize) {
    for node in nodes {
        site.send(*node, 0);
    }
    let mut remaining = nodes.len();
    while remaining > 0 {
        match site.next_event().await {
            Event::Arrived(held) => {
                tokio::spawn(async move { held.request.respond(200, "", &"x".repeat(size)).await });
            }
            Event::Ended(response) => {
                assert_eq!(response.expect("a download failed").body.len(), size);
                remaining -= 1;
            }
        }
    }
}

fn throughput(bytes: usize, start: Instant) -> Count {
    let allowed = BYTES_PER_SECOND as f64 * start.elapsed().as_secs_f64();
    Count::within(
        "throughput in percent of the limit",
        (100.0 * bytes as f64 / allowed) as usize,
        25,
    )
}
