//! The placement of rate limit keys in a cluster with zones.

use std::net::Ipv4Addr;

use tidegate_admin::api_types::Members;

use crate::node::world::{TestNode, is_served, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

async fn stored_keys(node: &TestNode) -> u64 {
    let metrics = node.metrics().await;
    let value = metrics.lines().find_map(|line| line.strip_prefix("tidegate_limit_books_keys "));
    value.unwrap().parse().unwrap()
}

/// A node that is alone in one of two zones must store a copy of the only key. The window is
/// shorter than an hour, because every node would otherwise have a spare copy.
#[tokio::test(flavor = "multi_thread")]
async fn reload_of_a_zone_moves_the_backup() {
    let backend = Backend::echo().await;
    let hosts: [Ipv4Addr; 3] = std::array::from_fn(|_| unique_host());
    let config = |index: usize, zone: &str| {
        let addresses = format!("bind_addr: '{}:9090', peers: ['{}:9090']", hosts[index], hosts[0]);
        let limit = "rate_limit: { limit: 5, window: 30m, consistency: strict }";
        let rule = web_rule(hosts[index], &format!("backends: ['{}'], {limit}", backend.address));
        format!("cluster: {{ node_name: n{index}, zone: {zone}, {addresses} }}\n{rule}")
    };
    let mut nodes = Vec::new();
    for (index, host) in hosts.iter().enumerate() {
        nodes.push(TestNode::start(*host, &config(index, "a")).await);
    }
    for node in &nodes {
        wait_until("the node knows all zones", async || {
            let Members { members, .. } = node.get_json("/api/v1/members").await;
            members.iter().filter(|member| member.zone.as_deref() == Some("a")).count() == 3
        })
        .await;
    }
    for _ in 0..3 {
        assert!(is_served(nodes[0].address(8001)).await);
    }
    for (index, node) in nodes.iter().enumerate() {
        node.reload(&config(index, "b")).await;
        wait_until("the other zone has a copy", async || stored_keys(node).await == 1).await;
        node.reload(&config(index, "a")).await;
    }
    let mut admitted = 0;
    for node in nodes.iter().cycle().take(6) {
        admitted += usize::from(is_served(node.address(8001)).await);
    }
    assert_eq!(admitted, 2);
}
