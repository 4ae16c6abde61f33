//! Traffic that stays within the limit, which therefore must not affect the choice of a backend.

use std::collections::VecDeque;

use serde_json::json;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api_types::Backends;

use crate::node::one_balancer::counts::Count;
use crate::node::one_balancer::site::Site;
use crate::node::overrides::run_command;
use crate::node::world::wait_until;

const RETURNING_CLIENTS: usize = 12;

/// Many clients send one request each. `tolerance` applies to each backend's number of requests.
pub(super) async fn spread(site: &mut Site<'_>, tolerance: Option<usize>) -> Vec<Count> {
    const REQUESTS: usize = 160;
    const IN_FLIGHT: usize = 12;
    let (mut shares, mut in_flight) = (vec![0; site.backends.len()], VecDeque::new());
    for client in 0..REQUESTS {
        let node = site.random_node();
        if let Some(held) = site.hold(node, client).await {
            shares[held.backend] += 1;
            in_flight.push_back(held);
        }
        if in_flight.len() == IN_FLIGHT {
            site.release(in_flight.pop_front().unwrap()).await;
        }
    }
    for held in in_flight {
        site.release(held).await;
    }
    let mut counts = vec![
        Count::exactly("served requests", shares.iter().sum(), REQUESTS),
        Count::exactly("unused backends", shares.iter().filter(|share| **share == 0).count(), 0),
    ];
    if let Some(tolerance) = tolerance {
        for (backend, share) in shares.into_iter().enumerate() {
            counts.push(Count::within(&format!("requests at backend {backend}"), share, tolerance));
        }
    }
    counts
}

/// Clients return through every node, and must reach the same backend each time.
pub(super) async fn affinity(site: &mut Site<'_>) -> Vec<Count> {
    let assigned = first_visits(site).await;
    vec![return_visits(site, &assigned).await]
}

/// A backend is drained after the first visits. It keeps its clients, but gets no new clients.
pub(super) async fn drained_affinity(site: &mut Site<'_>) -> Vec<Count> {
    let assigned = first_visits(site).await;
    drain(site, assigned[0]).await;
    let moved = return_visits(site, &assigned).await;
    let mut misdirected = 0;
    for client in RETURNING_CLIENTS..3 * RETURNING_CLIENTS {
        let backend = site.get(client, client).await;
        misdirected += usize::from(backend.is_none_or(|backend| backend == assigned[0]));
    }
    vec![moved, Count::exactly("new clients rejected or at the drained backend", misdirected, 0)]
}

/// Returns the backend of each client.
async fn first_visits(site: &mut Site<'_>) -> Vec<usize> {
    let mut assigned = Vec::new();
    for client in 0..RETURNING_CLIENTS {
        let node = site.random_node();
        assigned.push(site.get(node, client).await.expect("a first visit was rejected"));
    }
    assigned
}

async fn return_visits(site: &mut Site<'_>, assigned: &[usize]) -> Count {
    let mut moved = 0;
    for (client, backend) in assigned.iter().enumerate() {
        let first_node = site.random_node();
        for node in first_node..first_node + 3 {
            moved += usize::from(site.get(node, client).await != Some(*backend));
        }
    }
    Count::exactly("requests that missed their client's backend", moved, 0)
}

async fn drain(site: &Site<'_>, backend: usize) {
    let command = json!({ "backend": site.backends[backend].address().to_string() });
    run_command(&site.nodes[0], CommandKind::Drain, command).await.unwrap();
    for node in &site.nodes {
        wait_until("the node knows of the drain", || async {
            let pool: Backends = node.get_json("/api/v1/backends").await;
            pool.backends.iter().any(|backend| backend.state.starts_with("drain"))
        })
        .await;
    }
}
