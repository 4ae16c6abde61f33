//! How nodes report rate-limited clients.

use std::net::SocketAddr;

use tidegate::admin::limited_clients::{LimitedClient, LimitedClients};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::three;
use crate::overrides::served_from;
use crate::support::SOON;
use crate::support::backend::Backend;
use crate::world::{Caller, World, host, until};

const CLIENTS: &str = "/api/v1/limits/clients";

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_two_nodes_refuse_is_one_client_at_whichever_node_is_asked() {
    let backend = Backend::echo().await;
    // All nodes share one bucket, and no token is refilled during the test.
    let limit = "rate_limit: { limit: 3, window: \"1h\" }";
    let mut nodes = three(&format!("backends: [\"{}\"], {limit}", backend.address)).await;
    let (often, once) = ("127.0.0.2", "127.0.0.3");
    let mut admitted = 0;
    for turn in 0..13 {
        admitted += usize::from(served_from(often, nodes[turn % 2].at(8001)).await);
    }
    assert_eq!(admitted, 3);
    assert!(served_from(once, nodes[2].at(8001)).await);

    for node in &nodes {
        let all: LimitedClients = node.view(&format!("{CLIENTS}?nodes=all")).await;
        assert!(all.missing.is_empty(), "{:?}", all.missing);
        let [client] = &*all.clients else { panic!("{:?}", all.clients) };
        assert_eq!((&*client.client, &*client.by, &*client.limit), (often, "address", "web"));
        assert_eq!((client.refused_5m, &*client.scope), (10, "cluster"));
        let at: Vec<&str> = client.nodes.keys().map(String::as_str).collect();
        assert_eq!(at, ["n1", "n2"], "it was never refused at the third");
        assert_eq!(client.nodes.values().sum::<u64>(), 10);
        assert_eq!(all.limits[0].unnamed_5m, 0);
    }
    let own: LimitedClients = nodes[2].view(CLIENTS).await;
    assert_eq!(own.clients, []);
    let other: LimitedClients = nodes[0].view(&format!("{CLIENTS}?client={once}")).await;
    assert_eq!(other.clients, []);
    let network: LimitedClients = nodes[0].view(&format!("{CLIENTS}?client=127.0.0.0/8")).await;
    assert_eq!(network.clients.len(), 1);

    // The rejections of a crashed or partitioned node are unknown, and the response reports this.
    drop(nodes.pop());
    until("the third is named", || async {
        let all: LimitedClients = nodes[0].view(&format!("{CLIENTS}?nodes=all")).await;
        all.missing.get("n3").is_some_and(|why| why == "has failed")
    })
    .await;
}

/// Sends a request with `field`; returns the status.
async fn request(to: SocketAddr, field: &str) -> String {
    let mut client = TcpStream::connect(to).await.unwrap();
    let head = format!("GET / HTTP/1.1\r\nHost: a\r\n{field}\r\nConnection: close\r\n\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    let mut answer = String::new();
    timeout(SOON, client.read_to_string(&mut answer)).await.unwrap().unwrap();
    answer.split(' ').nth(1).unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_requests_count_by_is_shown_unless_it_is_a_credential() {
    let backend = Backend::start(|mut stream| async move {
        let _ = stream.read(&mut [0; 1024]).await;
        let _ = stream.write_all(ANSWER).await;
    });
    let (backend, host) = (backend.await, host());
    let limits = "[{ requests_per_second: 0.001, burst: 1, key: \"header:x-api-key\" }, \
                  { requests_per_second: 0.001, burst: 1, key: \"header:x-tenant\", shadow: true }]";
    let text = format!(
        "rules: [{{ name: web, listen: \"{host}:8001\", protocol: http, backends: [\"{}\"], rate_limit: {limits} }}]\n",
        backend.address
    );
    let world = World::start(host, &text).await;
    let key = "X-Api-Key: sk_live_4eC39HqLyjWDarjtT1zdp7dc";
    assert_eq!(request(world.at(8001), key).await, "200");
    assert_eq!(request(world.at(8001), key).await, "429");
    // The shadow limit would reject the second request, but admits it.
    for key in ["a", "b"] {
        let fields = format!("X-Tenant: acme\r\nX-Api-Key: {key}");
        assert_eq!(request(world.at(8001), &fields).await, "200");
    }

    let shown: LimitedClients = world.view(CLIENTS).await;
    let by = |kind: &str| -> LimitedClient {
        let mut clients = shown.clients.iter().filter(|client| client.by == kind);
        clients.next().unwrap_or_else(|| panic!("{:?}", shown.clients)).clone()
    };
    let (keyed, tenant) = (by("x-api-key"), by("x-tenant"));
    assert!(keyed.client.starts_with("sk_l…#") && keyed.client.len() < 20, "{}", keyed.client);
    assert_eq!((&*keyed.limit, keyed.refused_5m, keyed.shadow), ("web", 1, false));
    assert_eq!((&*tenant.client, &*tenant.limit), ("acme", "web#2"));
    assert_eq!((tenant.refused_5m, tenant.shadow), (1, true));

    // A client can be looked up by its key.
    let found = format!("{CLIENTS}?client={}", key.split(' ').nth(1).unwrap());
    let [found] = &world.view::<LimitedClients>(&found).await.clients[..] else {
        panic!("{found}")
    };
    assert_eq!((&found.client, found.refused_5m), (&keyed.client, 1));
}

const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

#[tokio::test(flavor = "multi_thread")]
async fn who_finds_a_cap_reached_and_who_is_slowed_down_is_shown_as_well() {
    let (backend, host) = (Backend::echo().await, host());
    let text = format!(
        "rules: [{{ name: web, listen: \"{host}:8001\", backends: [\"{}\"], \
         connection_limit: {{ per_client: 1 }}, bandwidth_limit: {{ client: {{ upload_per_sec: 1KiB }} }} }}]\n",
        backend.address
    );
    let world = World::start(host, &text).await;
    let mut first = Caller::connect(world.at(8001)).await.unwrap();
    assert!(first.echoes().await);
    let mut second = Caller::connect(world.at(8001)).await.unwrap();
    second.ended().await;
    let shown: LimitedClients = world.view(CLIENTS).await;
    let capped = |client: &&LimitedClient| client.counts == "connections at once";
    let capped = shown.clients.iter().find(capped).unwrap();
    assert_eq!((capped.refused_5m, capped.allowed), (1, 1.0));

    first.send(&[0; 8192]).await;
    until("the sender is held back", || async {
        let shown: LimitedClients = world.view(CLIENTS).await;
        let held = shown.clients.iter().find(|client| client.counts == "upload");
        held.is_some_and(|held| held.client == "127.0.0.1" && held.allowed == 1024.0)
    })
    .await;
}
