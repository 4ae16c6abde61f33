//! Traffic for a fair queue. The `X-Priority` header selects a route with that priority.

use tokio::time::sleep;

use super::queues::{ARRIVAL_GAP, next_from_queue};
use crate::node::one_balancer::counts::Count;
use crate::node::one_balancer::site::Site;

/// A greedy client holds both slots. The waiters arrive in the reverse of the order of service.
pub(super) async fn fair_order(site: &mut Site<'_>) -> Vec<Count> {
    let kept = site.hold(0, 0).await.expect("rejected although a slot was free");
    let mut held = site.hold(0, 0).await.expect("rejected although a slot was free");
    let waiters = [(1, 1, "low"), (0, 0, "normal"), (2, 2, "normal"), (1, 3, "high")];
    for (index, (node, client, priority)) in waiters.into_iter().enumerate() {
        send(site, node, client, priority);
        site.wait_for_queued(index + 1).await;
    }
    let mut out_of_order = 0;
    for index in (0..waiters.len()).rev() {
        sleep(ARRIVAL_GAP).await;
        site.release(held).await;
        held = next_from_queue(site).await;
        out_of_order += usize::from(held.id != 2 + index);
    }
    site.release(held).await;
    site.release(kept).await;
    vec![Count::exactly("requests served out of order", out_of_order, 0)]
}

/// Low priority gets all six slots while it is alone, and five once other requests arrive.
pub(super) async fn reserve(site: &mut Site<'_>) -> Vec<Count> {
    let mut in_flight = Vec::new();
    for client in 0..6 {
        send(site, client % 3, client, "low");
        in_flight.push(next_from_queue(site).await);
    }
    site.release(in_flight.remove(0)).await;
    for node in 0..3 {
        site.get(node, 9).await.expect("rejected although a slot was free");
    }
    // The node that has released a slot may keep a spare permit, so the request goes to another.
    send(site, 1, 6, "low");
    site.wait_for_queued(1).await;
    sleep(ARRIVAL_GAP).await;
    let user = site.hold(2, 9).await.expect("rejected although a slot was reserved");
    let taken = usize::from(user.request.head.contains("x-priority"));
    site.release(user).await;
    site.release(in_flight.remove(1)).await;
    in_flight.push(next_from_queue(site).await);
    for held in in_flight {
        site.release(held).await;
    }
    vec![Count::exactly("reserved slots that low priority took", taken, 0)]
}

fn send(site: &mut Site<'_>, node: usize, client: usize, priority: &str) {
    let header = format!("X-User: {client}\r\nX-Priority: {priority}\r\n");
    site.send_with(node, client, "GET", &header);
}
