//! Three nodes of one cluster in one process.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_admin::api_types::{Backends, Limits, Members, PeerLinks};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::node::limits::queuing::{fetch_body, gated_backend};
use crate::node::world::{EchoClient, TestNode, is_served, unique_host, wait_until, web_rule};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

pub(crate) async fn start_three_nodes(rule: &str) -> Vec<TestNode> {
    start_cluster(3, rule).await
}

/// Starts `nodes` clustered nodes whose `web` rule has the YAML keys `rule`, and waits until all
/// are alive and have the same configuration digest.
pub(crate) async fn start_cluster(nodes: usize, rule: &str) -> Vec<TestNode> {
    start_cluster_with(nodes, rule, |_| String::new()).await
}

/// Like [`start_cluster`]. `cluster_keys` returns further keys for the `cluster` section of a host.
pub(crate) async fn start_cluster_with(
    nodes: usize,
    rule: &str,
    cluster_keys: impl Fn(Ipv4Addr) -> String,
) -> Vec<TestNode> {
    let hosts: Vec<Ipv4Addr> = (0..nodes).map(|_| unique_host()).collect();
    let peers: Vec<String> = hosts.iter().map(|host| format!("\"{host}:9090\"")).collect();
    let peers = peers.join(", ");
    let mut nodes = Vec::new();
    for (index, &host) in hosts.iter().enumerate() {
        let text = format!(
            "{}cluster: {{ enabled: true, node_name: n{}, bind_addr: \"{host}:9090\", peers: [{peers}], {} }}\n",
            web_rule(host, rule),
            index + 1,
            cluster_keys(host)
        );
        nodes.push(TestNode::start(host, &text).await);
    }
    for node in &nodes {
        wait_until("everybody is alive and agrees on the configuration", || async {
            let members: Members = node.get_json("/api/v1/members").await;
            let digest = &members.members[0].config_digest;
            members.members.len() == hosts.len()
                && members.members.iter().all(|m| m.state == "alive" && m.config_digest == *digest)
        })
        .await;
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_is_shared_by_all_nodes() {
    let backend = Backend::echo().await;
    let limit = "rate_limit: { type: fixed_window, limit: 30, window: \"1h\" }";
    let nodes = start_three_nodes(&format!("backends: [\"{}\"], {limit}", backend.address)).await;

    // The limit is used up on the first node. The other nodes learn of it and reject clients too.
    let mut admitted = 0;
    for _ in 0..40 {
        admitted += usize::from(is_served(nodes[0].address(8001)).await);
    }
    assert_eq!(admitted, 30);
    for node in &nodes[1..] {
        wait_until("the other nodes know the usage", || async {
            let limits: Limits = node.get_json("/api/v1/limits").await;
            limits.limits[0].spent_elsewhere == 30
        })
        .await;
        assert!(!is_served(node.address(8001)).await, "the limit was not shared");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_limit_is_exact_across_nodes() {
    let backend = Backend::echo().await;
    // The limit is strict automatically, because 5 is less than 4 per node. No token is refilled
    // during the test.
    let limit = "rate_limit: { type: token_bucket, limit: 5, window: \"1h\" }";
    let nodes = start_three_nodes(&format!("backends: [\"{}\"], {limit}", backend.address)).await;
    let mut admitted = 0;
    for attempt in 0..30 {
        admitted += usize::from(is_served(nodes[attempt % 3].address(8001)).await);
    }
    assert_eq!(admitted, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_all_health_votes() {
    let backend = Backend::echo().await;
    let check = "health_check: { interval: 100ms, timeout: 5s, rise: 1, fall: 1 }";
    let nodes = start_three_nodes(&format!("backends: [\"{}\"], {check}", backend.address)).await;
    for node in &nodes {
        wait_until("all three nodes vote up", || all_votes_are(node, "up")).await;
    }
    drop(backend);
    for node in &nodes {
        wait_until("all three nodes vote down", || all_votes_are(node, "down")).await;
        // A node stays ready even if it detects a backend failure before the other nodes do.
        assert_eq!(node.node.check_ready(), Ok(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_of_six_nodes_check_a_backend_and_share_results() {
    let (backend, other) = (Backend::echo().await, Backend::echo().await);
    let (address, survivor) = (backend.address.to_string(), other.address);
    let check = "health_check: { interval: 300ms, timeout: 5s }";
    let rule = format!("backends: [\"{address}\", \"{survivor}\"], {check}");
    let nodes = start_cluster(6, &rule).await;
    wait_until("all nodes agree on three checkers", || async {
        let mut checkers = BTreeSet::new();
        for (index, node) in nodes.iter().enumerate() {
            let backend = backend_status(node, &address).await;
            let local_name = format!("n{}", index + 1);
            if backend.checked_here != backend.votes.contains_key(&local_name)
                || backend.state != "up"
            {
                return false;
            }
            checkers.insert(backend.votes.into_keys().collect::<Vec<_>>());
        }
        checkers.len() == 1 && checkers.iter().all(|checkers| checkers.len() == 3)
    })
    .await;
    for node in &nodes {
        let backend = backend_status(node, &address).await;
        let opinions = backend.opinions.values();
        assert!(opinions.clone().all(|o| o.verdict == "up" && o.seq == 1 && o.streak > 0));
        assert!(opinions.clone().all(|o| o.latency_ms.is_some_and(|ms| ms > 0.0)));
        assert_eq!(backend.last_check.starts_with("by n"), !backend.checked_here);
    }
    drop(backend);
    for node in &nodes {
        wait_until("all know that it is down", || async {
            backend_status(node, &address).await.state == "down"
        })
        .await;
        assert_eq!(backend_status(node, &survivor.to_string()).await.state, "up");
        assert!(is_served(node.address(8001)).await);
        assert_eq!(node.node.check_ready(), Ok(()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn least_connections_uses_cluster_wide_load() {
    let (a, b) = (Backend::echo().await, Backend::echo().await);
    let (a, b) = (a.address.to_string(), b.address.to_string());
    let rule = format!("balance: least_connections, backends: [\"{a}\", \"{b}\"]");
    let nodes = start_three_nodes(&rule).await;
    let mut open_clients = Vec::new();
    // Connect to the nodes in turn. Without shared state, each would start with the same backend.
    for count in 1..=6_u64 {
        let node = &nodes[count as usize % 3];
        let mut client = EchoClient::connect(node.address(8001)).await.unwrap();
        assert!(client.echoes().await);
        open_clients.push(client);
        let expected = [count.div_ceil(2), count / 2];
        for node in &nodes {
            wait_until("the connection is known everywhere", || async {
                let active_a = backend_status(node, &a).await.cluster_active;
                let mut active = [active_a, backend_status(node, &b).await.cluster_active];
                active.sort_by(|a, b| b.cmp(a));
                active == expected
            })
            .await;
        }
    }
    for node in &nodes {
        let local_active =
            backend_status(node, &a).await.active + backend_status(node, &b).await.active;
        assert_eq!(local_active, 2, "`active` is the node's own");
    }
    drop(open_clients);
    for node in &nodes {
        wait_until("they are gone everywhere", || async {
            backend_status(node, &a).await.cluster_active
                + backend_status(node, &b).await.cluster_active
                == 0
        })
        .await;
    }
}

/// Requests that are held at the backends arrive on alternating nodes. They must be spread evenly
/// over both backends, and every node must report the cluster-wide counts.
#[tokio::test(flavor = "multi_thread")]
async fn in_flight_requests_are_counted_across_nodes() {
    let response_permits = Arc::new(Semaphore::new(0));
    let (a, b) =
        (gated_backend("a", &response_permits).await, gated_backend("b", &response_permits).await);
    let (a, b) = (a.address.to_string(), b.address.to_string());
    for policy in ["least_connections", "peak_ewma"] {
        let keys = format!("protocol: http, balance: {policy}, backends: [\"{a}\", \"{b}\"]");
        let nodes = start_three_nodes(&keys).await;
        let mut in_flight = Vec::new();
        for count in 1..=4_u64 {
            in_flight.push(tokio::spawn(fetch_body(nodes[count as usize % 3].address(8001))));
            for node in &nodes {
                wait_until("the request is known everywhere", || async {
                    let active_a = backend_status(node, &a).await.cluster_active;
                    let active_b = backend_status(node, &b).await.cluster_active;
                    (active_a.max(active_b), active_a.min(active_b))
                        == (count.div_ceil(2), count / 2)
                })
                .await;
            }
        }
        response_permits.add_permits(4);
        for request in in_flight {
            request.await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_request_gets_route_permit_released_by_another_node() {
    let response_permits = Arc::new(Semaphore::new(0));
    let backend = gated_backend("a", &response_permits).await;
    let limit = "connection_limit: { total: 1, scope: cluster, queue: { size: 5, timeout: 30s } }";
    let route = format!("{{ name: a, backends: [\"{}\"], {limit} }}", backend.address);
    let nodes = start_three_nodes(&format!("protocol: http, routes: [{route}]")).await;
    let first = tokio::spawn(fetch_body(nodes[0].address(8001)));
    wait_until("it is served", || async {
        let backends: Backends = nodes[0].get_json("/api/v1/backends").await;
        backends.backends.iter().any(|backend| backend.active == 1)
    })
    .await;
    let queued = tokio::spawn(fetch_body(nodes[1].address(8001)));
    wait_until("the other waits", || async {
        nodes[1].metrics().await.contains("\ntidegate_queued_connections{rule=\"web\"} 1\n")
    })
    .await;
    response_permits.add_permits(2);
    assert_eq!((first.await.unwrap(), queued.await.unwrap()), ("a".into(), "a".into()));
}

async fn backend_status(node: &TestNode, address: &str) -> tidegate_admin::api_types::Backend {
    let backends: Backends = node.get_json("/api/v1/backends").await;
    backends.backends.into_iter().find(|backend| backend.address == address).unwrap()
}

/// Whether `node` lists three health votes for its first backend, all equal to `verdict`.
async fn all_votes_are(node: &TestNode, verdict: &str) -> bool {
    let backends: Backends = node.get_json("/api/v1/backends").await;
    let votes = &backends.backends[0].votes;
    votes.len() == 3 && votes.values().all(|vote| vote == verdict)
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_node_is_reported_as_left() {
    let backend = Backend::echo().await;
    let nodes = start_three_nodes(&format!("backends: [\"{}\"]", backend.address)).await;
    nodes[2].node.drain().await;
    for node in &nodes[..2] {
        wait_until("n3 has left", || async {
            let members: Members = node.get_json("/api/v1/members").await;
            members.members.iter().any(|member| member.name == "n3" && member.state == "left")
        })
        .await;
    }
}

/// Makes `attempts` connections to the nodes in turn, and returns the clients that were served.
async fn connect_clients(nodes: &[TestNode], attempts: usize) -> Vec<EchoClient> {
    let mut clients = Vec::new();
    for n in 0..attempts {
        if let Ok(mut client) = EchoClient::connect(nodes[n % nodes.len()].address(8001)).await
            && client.echoes().await
        {
            clients.push(client);
        }
    }
    clients
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_caps_are_shared_and_freed_slots_are_usable_anywhere() {
    let backend = Backend::echo().await;
    for cap in [
        "connection_limit: { per_client: 4, scope: cluster }",
        "connection_limit: { total: 4, scope: cluster }",
        "backend_connection_limit: { limit: 4, scope: cluster }",
    ] {
        let nodes = start_three_nodes(&format!("backends: [\"{}\"], {cap}", backend.address)).await;
        let mut clients = connect_clients(&nodes, 12).await;
        assert_eq!(clients.len(), 4, "{cap}");
        for n in 0..9 {
            drop(clients.remove(0));
            let node = &nodes[n % 3];
            // The proxy detects the disconnect after a short delay.
            let next = tokio::time::timeout(TEST_TIMEOUT, async {
                loop {
                    if let Some(client) = connect_clients(std::slice::from_ref(node), 1).await.pop()
                    {
                        return client;
                    }
                }
            });
            clients.push(next.await.expect("the slot is free again"));
            assert_eq!(connect_clients(&nodes, 3).await.len(), 0, "{cap}: more than the cap");
        }
        let text = nodes[0].metrics().await;
        assert!(text.contains("\ntidegate_permits_unasked_total 0\n"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_connection_gets_backend_slot_freed_by_another_node() {
    let backend = Backend::echo().await;
    let cap = "backend_connection_limit: { limit: 1, scope: cluster }, \
               backend_queue: { size: 5, timeout: 8s }";
    let nodes = start_three_nodes(&format!("backends: [\"{}\"], {cap}", backend.address)).await;
    let open_clients = connect_clients(&nodes[..1], 1).await;
    assert_eq!(open_clients.len(), 1);
    let mut waiting = EchoClient::connect(nodes[1].address(8001)).await.unwrap();
    let (echoes, ()) = tokio::join!(waiting.echoes(), async {
        wait_until("it waits", || async {
            let text = nodes[1].metrics().await;
            text.contains("tidegate_queued_connections{rule=\"web\"} 1")
        })
        .await;
        drop(open_clients);
    });
    assert!(echoes);
}

/// Sends at the maximum allowed rate, and returns the number of bytes echoed within `duration`.
async fn measure_throughput(
    address: std::net::SocketAddr,
    warmup: Duration,
    duration: Duration,
) -> u64 {
    let stream = TcpStream::connect(address).await.unwrap();
    let (mut reader, mut writer) = stream.into_split();
    let sender = tokio::spawn(async move {
        let block = vec![7; 64 * 1024];
        while writer.write_all(&block).await.is_ok() {}
    });
    let (started_at, mut buffer, mut bytes) = (Instant::now(), vec![0; 64 * 1024], 0);
    while started_at.elapsed() < warmup + duration {
        let read =
            tokio::time::timeout(TEST_TIMEOUT, reader.read(&mut buffer)).await.unwrap().unwrap();
        if started_at.elapsed() > warmup {
            bytes += read as u64;
        }
    }
    sender.abort();
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn bandwidth_is_shared_and_single_active_node_gets_all_of_it() {
    let backend = Backend::echo().await;
    let limit = "bandwidth_limit: { scope: cluster, client: { upload_per_sec: 4MiB } }";
    let nodes = start_three_nodes(&format!("backends: [\"{}\"], {limit}", backend.address)).await;
    let (warmup, duration) = (Duration::from_millis(1500), Duration::from_secs(2));
    let allowed_bytes = (4 << 20) as f64 * duration.as_secs_f64();
    let (first, second, third) = tokio::join!(
        measure_throughput(nodes[0].address(8001), warmup, duration),
        measure_throughput(nodes[1].address(8001), warmup, duration),
        measure_throughput(nodes[2].address(8001), warmup, duration)
    );
    let shares = [first, second, third].map(|bytes| bytes as f64 / allowed_bytes);
    let sum: f64 = shares.iter().sum();
    println!("{shares:.3?}, together {sum:.3}");
    assert!((0.85..1.1).contains(&sum) && shares.iter().all(|share| *share > 0.2), "{shares:?}");
    let single_node_share =
        measure_throughput(nodes[1].address(8001), warmup, duration).await as f64 / allowed_bytes;
    println!("alone {single_node_share:.3}");
    assert!((0.9..1.1).contains(&single_node_share), "{single_node_share}");
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_endpoint_reports_connectivity_in_both_directions() {
    let mut nodes =
        start_three_nodes("backends: [\"127.0.0.1:1\"], health_check: { type: none }").await;
    wait_until("each link works in both directions", || async {
        let links: PeerLinks = nodes[0].get_json("/api/v1/peers").await;
        let names: BTreeSet<_> = links.peers.iter().map(|link| &*link.node).collect();
        let all_healthy = links.peers.iter().all(|link| {
            let errors = [&link.fault, &link.fault_back, &link.unasked];
            let has_contact = link.heard_s.is_some() && link.hears_s.is_some();
            let clock_ok = link.clock_ahead_ms.is_some_and(|ahead| ahead.abs() < 60_000);
            link.asked && has_contact && clock_ok && errors.iter().all(|error| error.is_none())
        });
        names == BTreeSet::from(["n2", "n3"]) && all_healthy && links.absent.is_empty()
    })
    .await;
    let third = nodes.pop().unwrap().host;
    wait_until("n3 is reported as refusing connections", || async {
        let links: PeerLinks = nodes[0].get_json("/api/v1/peers").await;
        let [third] = &*links.absent else { return false };
        third.node == "n3" && third.failed && third.refused && third.heard_s.is_none()
    })
    .await;
    // Simulates a hung process: the kernel accepts connections, but nothing serves them.
    let _hung = std::net::TcpListener::bind((third, 9090)).unwrap();
    let links: PeerLinks = nodes[0].get_json("/api/v1/peers").await;
    assert!(links.absent[0].hangs && links.absent[0].fault.is_none(), "{links:?}");
}
