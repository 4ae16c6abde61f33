//! Traffic at a limit: nothing is rejected below the limit, and nothing is admitted above it.

use std::collections::BTreeSet;

use crate::node::one_balancer::counts::Count;
use crate::node::one_balancer::row::Level;
use crate::node::one_balancer::site::Site;

const REQUESTS: usize = 24;

/// Long requests occupy all but three one-slot backends. Short requests then arrive one at a time.
pub(super) async fn three_free_backends(site: &mut Site<'_>) -> Vec<Count> {
    let (wanted, mut long_requests) = (site.backends.len() - 3, Vec::new());
    for client in REQUESTS..REQUESTS + wanted {
        long_requests.extend(site.hold(0, client).await);
    }
    let busy = BTreeSet::from_iter(long_requests.iter().map(|held| held.backend));
    let (mut served, mut excess) = (0, 0);
    for client in 0..REQUESTS {
        let node = site.random_node();
        let Some(backend) = site.get(node, client).await else { continue };
        served += 1;
        excess += usize::from(busy.contains(&backend));
    }
    for held in long_requests {
        site.release(held).await;
    }
    vec![
        Count::exactly("backends with a long request", busy.len(), wanted),
        Count::exactly("served short requests", served, REQUESTS),
        Count::exactly("short requests at a full backend", excess, 0),
    ]
}

/// Each request needs the only slot, which the previous request has just released on another node.
pub(super) async fn back_to_back(site: &mut Site<'_>) -> Vec<Count> {
    let mut rejected = 0;
    for node in 0..2 * REQUESTS {
        rejected += usize::from(site.get(node, 0).await.is_none());
        if site.level == Level::TcpRule {
            site.wait_until_idle(node).await;
        }
    }
    vec![Count::exactly("rejected requests", rejected, 0)]
}

/// Two clients send more concurrent requests than there are slots. The second burst finds the
/// permits wherever the first burst has left them.
pub(super) async fn burst(site: &mut Site<'_>, per_backend: usize) -> Vec<Count> {
    let mut counts = Vec::new();
    for round in 1..=2 {
        for index in 0..REQUESTS {
            let node = site.random_node();
            site.send(node, index % 2);
        }
        let mut admitted = Vec::new();
        for _ in 0..REQUESTS {
            admitted.extend(site.next_admitted().await);
        }
        for backend in 0..site.backends.len() {
            let name = format!("concurrent requests at backend {backend} in burst {round}");
            let load = admitted.iter().filter(|held| held.backend == backend).count();
            counts.push(Count::exactly(&name, load, per_backend));
        }
        for held in admitted {
            site.release(held).await;
        }
        for node in 0..site.nodes.len() {
            site.wait_until_idle(node).await;
        }
    }
    counts
}

/// Two clients take turns until both are well over a rate limit.
pub(super) async fn quota(site: &mut Site<'_>, admitted: usize) -> Vec<Count> {
    let mut served = 0;
    for index in 0..REQUESTS {
        let node = site.random_node();
        served += usize::from(site.get(node, index % 2).await.is_some());
    }
    vec![Count::exactly("served requests", served, admitted)]
}
