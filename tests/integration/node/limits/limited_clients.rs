//! How nodes report rate-limited clients.

use std::net::SocketAddr;

use tidegate_admin::api::limited_clients::{LimitedClient, LimitedClients};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::node::cluster::start_three_nodes;
use crate::node::overrides::is_served_from;
use crate::node::world::{EchoClient, TestNode, unique_host, wait_until};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;

const CLIENTS_PATH: &str = "/api/v1/limits/clients";

#[tokio::test(flavor = "multi_thread")]
async fn client_rejected_by_two_nodes_is_listed_once_on_every_node() {
    let backend = Backend::echo().await;
    // All nodes share one bucket, and no token is refilled during the test.
    let limit = "rate_limit: { limit: 3, window: \"1h\" }";
    let mut nodes =
        start_three_nodes(&format!("backends: [\"{}\"], {limit}", backend.address)).await;
    let (frequent_client, occasional_client) = ("127.0.0.2", "127.0.0.3");
    let mut admitted = 0;
    for attempt in 0..13 {
        admitted +=
            usize::from(is_served_from(frequent_client, nodes[attempt % 2].address(8001)).await);
    }
    assert_eq!(admitted, 3);
    assert!(is_served_from(occasional_client, nodes[2].address(8001)).await);

    for node in &nodes {
        let all: LimitedClients = node.get_json(&format!("{CLIENTS_PATH}?nodes=all")).await;
        assert!(all.missing.is_empty(), "{:?}", all.missing);
        let [client] = &*all.clients else { panic!("{:?}", all.clients) };
        assert_eq!(
            (&*client.client, &*client.by, &*client.limit),
            (frequent_client, "address", "web")
        );
        assert_eq!((client.refused_5m, &*client.scope), (10, "cluster"));
        let rejecting_nodes: Vec<&str> = client.nodes.keys().map(String::as_str).collect();
        assert_eq!(rejecting_nodes, ["n1", "n2"], "it was never refused at the third");
        assert_eq!(client.nodes.values().sum::<u64>(), 10);
        assert_eq!(all.limits[0].unnamed_5m, 0);
    }
    let local: LimitedClients = nodes[2].get_json(CLIENTS_PATH).await;
    assert_eq!(local.clients, []);
    let other: LimitedClients =
        nodes[0].get_json(&format!("{CLIENTS_PATH}?client={occasional_client}")).await;
    assert_eq!(other.clients, []);
    let network: LimitedClients =
        nodes[0].get_json(&format!("{CLIENTS_PATH}?client=127.0.0.0/8")).await;
    assert_eq!(network.clients.len(), 1);

    // The rejections of a crashed or partitioned node are unknown, and the response reports this.
    drop(nodes.pop());
    wait_until("n3 is reported as missing", || async {
        let all: LimitedClients = nodes[0].get_json(&format!("{CLIENTS_PATH}?nodes=all")).await;
        all.missing.get("n3").is_some_and(|reason| reason == "has failed")
    })
    .await;
}

/// Sends a request with `header`; returns the status.
async fn request_status(to: SocketAddr, header: &str) -> String {
    let mut client = TcpStream::connect(to).await.unwrap();
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\n{header}\r\nConnection: close\r\n\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    timeout(TEST_TIMEOUT, client.read_to_string(&mut response)).await.unwrap().unwrap();
    response.split(' ').nth(1).unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_key_is_shown_and_credentials_are_masked() {
    let backend = Backend::start(|mut stream| async move {
        let _ = stream.read(&mut [0; 1024]).await;
        let _ = stream.write_all(OK_RESPONSE).await;
    });
    let (backend, host) = (backend.await, unique_host());
    let limits = "[{ requests_per_second: 0.001, burst: 1, key: \"header:x-api-key\" }, \
                  { requests_per_second: 0.001, burst: 1, key: \"header:x-tenant\", shadow: true }]";
    let text = format!(
        "rules: [{{ name: web, listen: \"{host}:8001\", protocol: http, backends: [\"{}\"], rate_limit: {limits} }}]\n",
        backend.address
    );
    let node = TestNode::start(host, &text).await;
    let key = "X-Api-Key: sk_live_4eC39HqLyjWDarjtT1zdp7dc";
    assert_eq!(request_status(node.address(8001), key).await, "200");
    assert_eq!(request_status(node.address(8001), key).await, "429");
    // The shadow limit would reject the second request, but admits it.
    for key in ["a", "b"] {
        let headers = format!("X-Tenant: acme\r\nX-Api-Key: {key}");
        assert_eq!(request_status(node.address(8001), &headers).await, "200");
    }

    let limited: LimitedClients = node.get_json(CLIENTS_PATH).await;
    let find_by_key = |kind: &str| -> LimitedClient {
        let mut clients = limited.clients.iter().filter(|client| client.by == kind);
        clients.next().unwrap_or_else(|| panic!("{:?}", limited.clients)).clone()
    };
    let (keyed, tenant) = (find_by_key("x-api-key"), find_by_key("x-tenant"));
    assert!(keyed.client.starts_with("sk_l…#") && keyed.client.len() < 20, "{}", keyed.client);
    assert_eq!((&*keyed.limit, keyed.refused_5m, keyed.shadow), ("web", 1, false));
    assert_eq!((&*tenant.client, &*tenant.limit), ("acme", "web#2"));
    assert_eq!((tenant.refused_5m, tenant.shadow), (1, true));

    // A client can be looked up by its key.
    let path = format!("{CLIENTS_PATH}?client={}", key.split(' ').nth(1).unwrap());
    let [found] = &node.get_json::<LimitedClients>(&path).await.clients[..] else {
        panic!("{path}")
    };
    assert_eq!((&found.client, found.refused_5m), (&keyed.client, 1));
}

const OK_RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn lists_clients_at_connection_cap_or_bandwidth_limit() {
    let (backend, host) = (Backend::echo().await, unique_host());
    let text = format!(
        "rules: [{{ name: web, listen: \"{host}:8001\", backends: [\"{}\"], \
         connection_limit: {{ per_client: 1 }}, bandwidth_limit: {{ client: {{ upload_per_sec: 1KiB }} }} }}]\n",
        backend.address
    );
    let node = TestNode::start(host, &text).await;
    let mut first = EchoClient::connect(node.address(8001)).await.unwrap();
    assert!(first.echoes().await);
    let mut second = EchoClient::connect(node.address(8001)).await.unwrap();
    second.wait_for_close().await;
    let limited: LimitedClients = node.get_json(CLIENTS_PATH).await;
    let capped = |client: &&LimitedClient| client.counts == "connections at once";
    let capped = limited.clients.iter().find(capped).unwrap();
    assert_eq!((capped.refused_5m, capped.allowed), (1, 1.0));

    first.send(&[0; 8192]).await;
    wait_until("the sender is throttled", || async {
        let limited: LimitedClients = node.get_json(CLIENTS_PATH).await;
        let throttled = limited.clients.iter().find(|client| client.counts == "upload");
        throttled
            .is_some_and(|throttled| throttled.client == "127.0.0.1" && throttled.allowed == 1024.0)
    })
    .await;
}
