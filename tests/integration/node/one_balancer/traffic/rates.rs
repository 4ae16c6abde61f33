//! Traffic under rate limits that refill, delay or refund.

use std::time::Instant;

use crate::node::one_balancer::counts::Count;
use crate::node::one_balancer::site::{Event, Site};

/// Sends twice the burst concurrently. A slow host only loosens the upper bound.
pub(super) async fn sudden_batch(site: &mut Site<'_>, rate: usize, burst: usize) -> Vec<Count> {
    let start = Instant::now();
    let served = send_concurrently(site, 2 * burst).await;
    let ideal = burst as f64 + rate as f64 * start.elapsed().as_secs_f64();
    vec![
        Count::exactly("rejected within the burst", burst.saturating_sub(served), 0),
        Count::exactly("served above the bound", served.saturating_sub((1.1 * ideal) as usize), 0),
    ]
}

/// Sends requests whose waits all fit in `delay_max`.
pub(super) async fn delayed_batch(site: &mut Site<'_>, requests: usize) -> Vec<Count> {
    vec![Count::exactly("served requests", send_concurrently(site, requests).await, requests)]
}

/// Each response must report one token fewer than the previous one, whichever node sends it.
pub(super) async fn countdown(site: &mut Site<'_>, quota: usize) -> Vec<Count> {
    let mut wrong = 0;
    for used in 1..=12 {
        site.hold(used, 0).await.unwrap().request.respond(200, "", "ok").await;
        let Event::Ended(Some(response)) = site.next_event().await else { panic!("no response") };
        let expected = format!(";r={};", quota - used);
        wrong += usize::from(!response.header("ratelimit").unwrap().contains(&expected));
    }
    vec![Count::exactly("wrong RateLimit headers", wrong, 0)]
}

/// One request occupies the only backend, so a node fails the others by itself.
pub(super) async fn outage(site: &mut Site<'_>, quota: usize) -> Vec<Count> {
    let held = site.hold(0, 1).await.unwrap();
    for _ in 0..2 * quota {
        assert_eq!(site.get(0, 0).await, None);
    }
    site.release(held).await;
    let mut served = 0;
    for node in 0..2 * quota {
        site.wait_until_idle(node).await;
        served += usize::from(site.get(node, 0).await.is_some());
    }
    vec![Count::exactly("served after the outage", served, quota)]
}

/// Spreads the requests of one client over all nodes, and returns how many reach a backend.
async fn send_concurrently(site: &mut Site<'_>, requests: usize) -> usize {
    (0..requests).for_each(|node| site.send(node, 0));
    let mut held = Vec::new();
    for _ in 0..requests {
        held.extend(site.next_admitted().await);
    }
    held.len()
}
