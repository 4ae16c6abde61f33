//! `scope: cluster`, and purges of responses that the data plane has stored.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use tidegate::admin::purge::PurgeRequest;
use tidegate::cache::peer::PeerTimeouts;
use tidegate::cache::resource_url;
use tidegate::cli::keys;

use super::*;
use crate::node::purges::purge;

/// Replaces the timeouts that are not under test, so that they do not expire on a stalled host.
const LONG: Duration = Duration::from_secs(15);
const CHUNKED_NO_STORE: &str = "Cache-Control: no-store|Transfer-Encoding: chunked";

struct CacheCluster {
    nodes: Vec<TestNode>,
    origin: Origin,
    _dir: tempfile::TempDir,
}

impl CacheCluster {
    /// Starts one node for each of `rules`, which are the further keys of its rule.
    async fn start(rules: &[&str]) -> CacheCluster {
        CacheCluster::start_with("scope: cluster", rules).await
    }

    /// `cache` has the keys of every rule's cache.
    async fn start_with(cache: &str, rules: &[&str]) -> CacheCluster {
        let (dir, origin) = (tempfile::tempdir().unwrap(), Origin::start().await);
        let keys_file = dir.path().join("keys");
        keys::generate(&keys_file).unwrap();
        let hosts = Vec::from_iter(rules.iter().map(|_| unique_host()));
        let mut nodes = Vec::new();
        for (index, (host, keys)) in hosts.iter().zip(rules).enumerate() {
            let rule = web_rule(*host, &origin.rule_keys(&format!("cache: {{ {cache} }}, {keys}")));
            let cluster = format!(
                "cluster: {{ node_name: n{index}, bind_addr: \"{host}:9090\", cache_addr: \"{host}:0\", \
                 peers: [\"{}:9090\"], keys_file: \"{}\" }}",
                hosts[0],
                keys_file.display()
            );
            nodes.push(TestNode::start(*host, &format!("{rule}{cluster}")).await);
        }
        let cluster = CacheCluster { nodes, origin, _dir: dir };
        cluster.set_timeouts(PeerTimeouts::default().short_body);
        for node in &cluster.nodes {
            let owner_count = || node.node.cache_peers().owners.load().0.len();
            wait_until("the node knows all owners", || async { owner_count() == rules.len() })
                .await;
        }
        cluster
    }

    fn set_timeouts(&self, short_body: Duration) {
        let timeouts = PeerTimeouts { accept: LONG, silence: LONG, reopen: LONG, short_body };
        for node in &self.nodes {
            node.node.cache_peers().timeouts.store(Arc::new(timeouts));
        }
    }

    /// A path that the first node does not own.
    fn remote_path(&self) -> String {
        let owners = self.nodes[0].node.cache_peers().owners.load();
        let mut paths = (0..1000).map(|index| format!("/remote{index}"));
        let owner = |path: &str| *owners.owner_of(&resource_url("site.test", path, None)).unwrap();
        paths.find(|path| !owner(path).is_local).unwrap()
    }

    fn send(&self, node: usize, path: &str) -> Pending {
        Pending::start(self.nodes[node].address(8001), &format!("GET {path}"), "")
    }

    /// Requests `path` from `node`. If the request reaches the origin, it responds with `response`.
    async fn get(&self, node: usize, path: &str, response: (&str, &str)) -> Response {
        self.complete(self.send(node, path), response).await
    }

    /// Waits for `client`. Meanwhile, the origin responds to every request with `headers` and `body`.
    async fn complete(&self, client: Pending, (headers, body): (&str, &str)) -> Response {
        let origin = async {
            loop {
                self.origin.next().await.respond(200, headers, body).await;
            }
        };
        tokio::select! {
            response = client.complete() => response,
            never = origin => never,
        }
    }

    /// Finds a path that `node` fetches through another node. Its response is stored with `headers`.
    async fn fetch_through_owner(&self, node: usize, prefix: &str, headers: &str) -> String {
        let next = AtomicU32::new(0);
        let path = || format!("/{prefix}{}", next.load(Relaxed));
        wait_until("a request goes through an owner", || async {
            next.fetch_add(1, Relaxed);
            self.get(node, &path(), (headers, "old")).await.cache_status().ends_with("detail=peer")
        })
        .await;
        path()
    }

    /// Purges `path` through the first node, and waits until every node has confirmed that.
    async fn purge(&self, path: &str) {
        let request = PurgeRequest { urls: vec![format!("site.test{path}")], ..Default::default() };
        let is_confirmed =
            || async { purge(&self.nodes[0], &request).await.nodes.len() == self.nodes.len() };
        wait_until("all nodes confirm the purge", is_confirmed).await;
    }

    /// The number of fetches through an owner that ended with `result`.
    async fn peer_fetches(&self, result: &str) -> u64 {
        let (label, mut total) = (format!("\"{result}\""), 0);
        for node in &self.nodes {
            total += metric(node, &["peer_fetches_total", label.as_str()]).await;
        }
        total
    }

    /// Requests `path` ten times from each of three nodes, and checks that all clients receive `body`.
    /// Returns the number of origin requests.
    async fn get_everywhere(&self, path: &str, body: &str) -> u64 {
        let clients = (0..30).map(|index| self.send(index % 3, path).complete());
        let (mut responses, mut requests) = (pin!(join_all(clients)), 0);
        let responses = loop {
            tokio::select! {
                responses = &mut responses => break responses,
                request = self.origin.next() => {
                    requests += 1;
                    request.respond(200, FRESH, body).await;
                }
            }
        };
        assert!(responses.iter().all(|response| response.text() == body), "{responses:?}");
        requests
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_fetches_a_response_once_and_purges_it_everywhere() {
    let cluster = CacheCluster::start(&["", "", ""]).await;
    let path = cluster.remote_path();
    let requests = cluster.get_everywhere(&path, "old").await;
    // A node skips an owner that gossip suspects, which can happen on a stalled host.
    assert_eq!(requests, 1 + cluster.peer_fetches("skipped").await);
    cluster.purge(&path).await;
    cluster.get_everywhere(&path, "new").await;
    for node in 0..3 {
        let is_hit = || async {
            cluster.get(node, &path, (FRESH, "")).await.cache_status().contains("; hit")
        };
        wait_until("the node has its own copy", is_hit).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_from_the_owner_keeps_its_age() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.fetch_through_owner(0, "a", &format!("{FRESH}|Age: 500")).await;
    let age: u32 = cluster.get(0, &path, ("", "")).await.header("age").parse().unwrap();
    assert!((500..600).contains(&age), "{age}");
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_does_not_undo_an_invalidation() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.fetch_through_owner(0, "a", FRESH).await;
    let write = Pending::start(cluster.nodes[0].address(8001), &format!("PUT {path}"), "");
    cluster.complete(write, (FRESH, "old")).await;
    assert_eq!(cluster.get(0, &path, (FRESH, "new")).await.text(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn private_response_passes_through_the_owner_without_being_stored() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.fetch_through_owner(0, "a", FRESH).await;
    cluster.purge(&path).await;
    let private = cluster.get(0, &path, (&format!("{FRESH}|Set-Cookie: id=1"), "mine")).await;
    assert_eq!((private.text(), &*private.header("set-cookie")), ("mine", "id=1"));
    for node in 0..2 {
        assert_eq!(cluster.get(node, &path, ("", "other")).await.text(), "other");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn losing_the_owner_before_the_body_fails_no_request() {
    let mut cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.fetch_through_owner(0, "a", FRESH).await;
    cluster.purge(&path).await;
    let client = cluster.send(0, &path);
    let mut from_owner = cluster.origin.next().await;
    from_owner.send_head(200, &format!("{FRESH}|Content-Length: 5")).await;
    drop(cluster.nodes.pop());
    // If the first node had already given up on the owner, this is its own request.
    from_owner.send("hello").await;
    let response = cluster.complete(client, (FRESH, "hello")).await;
    assert_eq!((response.status, response.text()), (200, "hello"));
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_with_other_settings_declines() {
    let cluster = CacheCluster::start(&["", "request_headers: { set: { X-Version: 2 } }"]).await;
    let next = AtomicU32::new(0);
    wait_until("an owner has declined", || async {
        let response =
            cluster.get(0, &format!("/{}", next.fetch_add(1, Relaxed)), (FRESH, "a")).await;
        assert!(response.cache_status().ends_with("stored"), "{response:?}");
        metric(&cluster.nodes[0], &["peer_fetches_total", "\"declined\""]).await > 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_the_owner_cuts_no_stream_of_another_node() {
    let page = "Content-Type: text/html; charset=utf-8";
    for headers in ["Content-Type: text/event-stream", "Cache-Control: no-store", page, FRESH] {
        let mut cluster = CacheCluster::start(&["", ""]).await;
        let path = cluster.remote_path();
        let (client, owner) = (cluster.send(0, &path), cluster.nodes.pop().unwrap());
        let (stopped, has_stopped) = tokio::sync::watch::channel(false);
        let origin = async {
            loop {
                let (mut request, mut has_stopped) =
                    (cluster.origin.next().await, has_stopped.clone());
                tokio::spawn(async move {
                    request.send_head(200, &format!("{headers}|Transfer-Encoding: chunked")).await;
                    request.send_chunk("first").await;
                    let _ = has_stopped.wait_for(|has_stopped| *has_stopped).await;
                    request.send_chunk("-last").await;
                    request.send_chunk("").await;
                });
            }
        };
        let download = async {
            let mut response = client.head().await;
            assert!(response.read_to(5).await);
            if headers == page {
                // A page is not requested again, so the owner must finish it.
                let address = owner.address(8001);
                tokio::spawn(async move {
                    owner.node.drain().await;
                    drop(owner);
                });
                let is_closed = || async { tokio::net::TcpStream::connect(address).await.is_err() };
                wait_until("the owner is shutting down", is_closed).await;
            } else {
                if headers != FRESH {
                    owner.node.drain().await;
                }
                drop(owner);
            }
            stopped.send_replace(true);
            assert_eq!(
                (response.read_to_end().await, response.text()),
                (true, "first-last"),
                "{headers}"
            );
        };
        tokio::select! {
            () = download => {}
            never = origin => never,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_uncacheable_response_is_relayed_by_the_owner() {
    let (cluster, body) = (CacheCluster::start(&["", ""]).await, "x".repeat(1_100_000));
    let client = cluster.send(0, &cluster.remote_path());
    // The origin responds only once, so a second request would fail the test.
    let origin = cluster.origin.next().await.respond(200, "Cache-Control: no-store", &body);
    let (response, ()) = tokio::join!(client.complete(), origin);
    assert!(response.text() == body);
}

#[tokio::test(flavor = "multi_thread")]
async fn short_uncacheable_response_of_unknown_length_is_requested_once() {
    let cluster = CacheCluster::start(&["", ""]).await;
    cluster.set_timeouts(LONG);
    let client = cluster.send(0, &cluster.remote_path());
    let mut request = cluster.origin.next().await;
    request.send_head(200, CHUNKED_NO_STORE).await;
    for chunk in ["first", "-last", ""] {
        request.send_chunk(chunk).await;
    }
    assert_eq!(client.complete().await.text(), "first-last");
    assert!(cluster.origin.is_idle().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_with_a_single_use_url_is_relayed_by_the_owner() {
    assert_stream_is_relayed(410, "already used").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_that_delivers_each_event_once_is_relayed_by_the_owner() {
    for second_body in ["", "fir", "other"] {
        assert_stream_is_relayed(200, second_body).await;
    }
}

/// Checks that the client receives the first response if the second request gets this one.
async fn assert_stream_is_relayed(second_status: u16, second_body: &str) {
    let cluster = CacheCluster::start(&["", ""]).await;
    let client = cluster.send(0, &cluster.remote_path());
    let mut first = cluster.origin.next().await;
    first.send_head(200, CHUNKED_NO_STORE).await;
    first.send_chunk("first").await;
    let origin = async {
        loop {
            cluster.origin.next().await.respond(second_status, "", second_body).await;
        }
    };
    let mut response: Response = tokio::select! {
        response = client.head() => response,
        never = origin => never,
    };
    first.send_chunk("-last").await;
    first.send_chunk("").await;
    assert!(response.read_to_end().await);
    assert_eq!((response.status, response.text()), (200, "first-last"));
}

#[tokio::test(flavor = "multi_thread")]
async fn request_for_an_event_stream_bypasses_the_owner() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.fetch_through_owner(0, "a", FRESH).await;
    cluster.purge(&path).await;
    let (address, accept) = (cluster.nodes[0].address(8001), "Accept: a/b, Text/Event-Stream;q=1");
    let client = Pending::start(address, &format!("GET {path}"), accept);
    // Only the status of a cacheable response shows where it came from.
    let response = cluster.complete(client, (FRESH, "a")).await;
    assert!(response.cache_status().ends_with("stored"), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn download_above_max_object_continues_without_its_owner() {
    let mut cluster =
        CacheCluster::start_with("scope: cluster, max_object: 128KiB", &["", ""]).await;
    let path = cluster.fetch_through_owner(0, "a", FRESH).await;
    cluster.purge(&path).await;
    let (client, owner) = (cluster.send(0, &path), cluster.nodes.pop().unwrap());
    let (stopped, has_stopped) = tokio::sync::watch::channel(false);
    let origin = async {
        loop {
            let (mut request, mut has_stopped) = (cluster.origin.next().await, has_stopped.clone());
            tokio::spawn(async move {
                request.send_head(200, &format!("{FRESH}|Content-Length: 200000")).await;
                request.send(&"a".repeat(100_000)).await;
                let _ = has_stopped.wait_for(|has_stopped| *has_stopped).await;
                request.send(&"b".repeat(100_000)).await;
            });
        }
    };
    let download = async {
        let mut response = client.head().await;
        assert!(response.read_to(100_000).await);
        drop(owner);
        stopped.send_replace(true);
        assert!(response.read_to_end().await);
        assert!(response.text() == "a".repeat(100_000) + &"b".repeat(100_000));
    };
    tokio::select! {
        () = download => {}
        never = origin => never,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn personal_stream_is_requested_once() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let request = format!("GET {}", cluster.remote_path());
    let client = Pending::start(cluster.nodes[0].address(8001), &request, "Cookie: session=1");
    let mut stream = cluster.origin.next().await;
    stream.send_head(200, CHUNKED_NO_STORE).await;
    stream.send_chunk("first").await;
    assert!(client.head().await.read_to(5).await);
    assert!(cluster.origin.is_idle().await);
}
