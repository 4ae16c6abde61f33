//! Traffic that waits in a queue.

use std::time::Duration;

use tokio::time::sleep;

use crate::node::one_balancer::counts::Count;
use crate::node::one_balancer::site::{Held, Site};

/// Requests that reach different nodes within a round trip have no defined order. On a busy host, a
/// round trip includes the scheduling delays of several threads.
pub(super) const ARRIVAL_GAP: Duration = Duration::from_millis(150);
const QUEUE_LENGTH: usize = 6;

/// Requests join the queue through random nodes.
pub(super) async fn arrival_order(site: &mut Site<'_>) -> Vec<Count> {
    let nodes = Vec::from_iter((0..12).map(|_| site.random_node()));
    serve_queue(site, &nodes).await
}

/// The node that has all slots keeps its own queue filled, while two other nodes have a request each.
pub(super) async fn busy_node(site: &mut Site<'_>) -> Vec<Count> {
    serve_queue(site, &[0, 0, 1, 0, 2, 0, 0, 0, 0, 0]).await
}

/// Many requests arrive concurrently. Every freed slot must admit exactly one of them.
pub(super) async fn backlog(site: &mut Site<'_>, per_backend: usize) -> Vec<Count> {
    const REQUESTS: usize = 16;
    for client in 0..REQUESTS {
        let node = site.random_node();
        site.send(node, client);
    }
    let (mut in_flight, mut peak) = (Vec::new(), 0);
    for waiting in (0..REQUESTS).rev() {
        let held = next_from_queue(site).await;
        let backend = held.backend;
        in_flight.push(held);
        peak = peak.max(in_flight.iter().filter(|held| held.backend == backend).count());
        if in_flight.len() == per_backend * site.backends.len() {
            // A request that was admitted above the limit would be missing from the queues.
            site.wait_for_queued(waiting).await;
            release_any(site, &mut in_flight).await;
        }
    }
    for held in in_flight {
        site.release(held).await;
    }
    vec![Count::exactly("peak of concurrent requests at a backend", peak, per_backend)]
}

/// A sticky client waits for its full backend, although the other backends are free.
pub(super) async fn sticky_queue(site: &mut Site<'_>) -> Vec<Count> {
    let assigned = site.get(0, 0).await.expect("the first visit was rejected");
    let mut held = site.hold(0, 0).await.expect("the second visit was rejected");
    let mut moved = 0;
    for node in 1..=4 {
        site.send(node, 0);
        site.wait_for_queued(1).await;
        site.release(held).await;
        held = next_from_queue(site).await;
        moved += usize::from(held.backend != assigned);
    }
    site.release(held).await;
    vec![Count::exactly("requests that missed their client's backend", moved, 0)]
}

/// Fills one slot per backend, and sends a request through each of `nodes`. Slots are freed one at a
/// time, so the backends see the order in which the requests leave the queue.
async fn serve_queue(site: &mut Site<'_>, nodes: &[usize]) -> Vec<Count> {
    let (slots, mut in_flight) = (site.backends.len(), Vec::new());
    for client in 0..slots {
        in_flight.push(site.hold(0, client).await.expect("rejected although a slot was free"));
    }
    let (mut sent, mut out_of_order) = (0, 0);
    for served in 0..nodes.len() {
        while sent < nodes.len().min(served + QUEUE_LENGTH) {
            site.send(nodes[sent], slots + sent);
            sent += 1;
            site.wait_for_queued(sent - served).await;
            sleep(ARRIVAL_GAP).await;
        }
        release_any(site, &mut in_flight).await;
        let held = next_from_queue(site).await;
        out_of_order += usize::from(held.id != slots + served);
        in_flight.push(held);
    }
    for held in in_flight {
        site.release(held).await;
    }
    vec![Count::exactly("requests served out of order", out_of_order, 0)]
}

pub(super) async fn next_from_queue(site: &mut Site<'_>) -> Held {
    site.next_admitted().await.expect("a queued request was rejected although a slot was free")
}

async fn release_any(site: &mut Site<'_>, in_flight: &mut Vec<Held>) {
    let index = site.random_below(in_flight.len());
    site.release(in_flight.remove(index)).await;
}
