//! `scope: cluster`, and purges of responses that the data plane has stored.

mod leases;
mod writes;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_admin::api::purge::PurgeRequest;
use tidegate_cli::setup::keys;
use tidegate_http::cache::peer::PeerTimeouts;
use tidegate_http::cache::resource_url;

use super::*;
use crate::node::http::purges::purge;

/// Replaces the timeouts that are not under test, so that they do not expire on a stalled host.
const LONG: Duration = Duration::from_secs(15);
/// The headers of a response that must be revalidated after a second.
const SHORT_LIVED: &str = "Cache-Control: max-age=1, stale-if-error=600|ETag: \"1\"";

struct CacheCluster {
    nodes: Vec<TestNode>,
    origin: ScriptedOrigin,
    _dir: tempfile::TempDir,
}

impl CacheCluster {
    /// Starts one node for each of `rules`, which are the further keys of its rule.
    async fn start(rules: &[&str]) -> CacheCluster {
        CacheCluster::start_with("scope: cluster", rules).await
    }

    /// `cache` has the keys of every rule's cache.
    async fn start_with(cache: &str, rules: &[&str]) -> CacheCluster {
        let (dir, origin) = (tempfile::tempdir().unwrap(), ScriptedOrigin::start().await);
        let keys_file = dir.path().join("keys");
        keys::generate(&keys_file).unwrap();
        let hosts = Vec::from_iter(rules.iter().map(|_| unique_host()));
        let mut nodes = Vec::new();
        for (index, (host, keys)) in hosts.iter().zip(rules).enumerate() {
            let rule =
                web_rule(*host, &rule_keys(&origin, &format!("cache: {{ {cache} }}, {keys}")));
            let cluster = format!(
                "cluster: {{ node_name: n{index}, bind_addr: \"{host}:9090\", cache_addr: \"{host}:0\", \
                 peers: [\"{}:9090\"], keys_file: \"{}\" }}",
                hosts[0],
                keys_file.display()
            );
            nodes.push(TestNode::start(*host, &format!("{rule}{cluster}")).await);
        }
        let cluster = CacheCluster { nodes, origin, _dir: dir };
        let timeouts = PeerTimeouts { accept: LONG, silence: LONG, hold: LONG };
        for node in &cluster.nodes {
            node.node.cache_peers().timeouts.store(Arc::new(timeouts));
            let owner_count = || node.node.cache_peers().owners.load().0.len();
            wait_until("the node knows all owners", || async { owner_count() == rules.len() })
                .await;
        }
        cluster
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

    /// Finds a path that the first node copies from the second. Its response is stored with `headers`.
    async fn fetch_through_owner(&self, headers: &str) -> String {
        let next = AtomicU32::new(0);
        let path = || format!("/a{}", next.load(Relaxed));
        wait_until("a request goes through an owner", || async {
            next.fetch_add(1, Relaxed);
            self.get(1, &path(), (headers, "old")).await;
            self.get(0, &path(), (headers, "old")).await.cache_status().ends_with("detail=peer")
        })
        .await;
        // The client can receive the response before it is stored, and a purge would then discard it.
        self.wait_for_cached_status(0, &path(), 200).await;
        path()
    }

    /// Returns a path whose response only the second node has. That node revalidates it without a lease.
    async fn store_stale_on_owner(&self) -> String {
        let path = self.remote_path();
        self.get(1, &path, (SHORT_LIVED, "old")).await;
        self.wait_until_owner_has_stored().await;
        self.wait_for_cached_status(1, &path, 504).await;
        path
    }

    /// Waits until `node` returns `status` for `path` without a fetch. The status is 504 if the
    /// response is missing or has expired.
    async fn wait_for_cached_status(&self, node: usize, path: &str, status: u16) {
        let (address, request) = (self.nodes[node].address(8001), format!("GET {path}"));
        wait_until(&format!("the cache returns {status}"), || async {
            let client = Pending::start(address, &request, "Cache-Control: only-if-cached");
            client.complete().await.status == status
        })
        .await;
    }

    async fn wait_until_owner_has_stored(&self) {
        let has_stored = || async { metric(&self.nodes[1], &["cache_responses"]).await > 0 };
        wait_until("the owner has stored the response", has_stored).await;
    }

    /// Purges `path` through the first node, and waits until every node has confirmed that.
    async fn purge(&self, path: &str) {
        let request = PurgeRequest { urls: vec![format!("site.test{path}")], ..Default::default() };
        let is_confirmed =
            || async { purge(&self.nodes[0], &request).await.nodes.len() == self.nodes.len() };
        wait_until("all nodes confirm the purge", is_confirmed).await;
    }

    /// Marks the `copies` of `url` as stale, and waits until every node has confirmed that.
    async fn soft_purge(&self, url: &str, copies: u64) {
        let request = PurgeRequest { urls: vec![url.to_owned()], soft: true, ..Default::default() };
        wait_until("all copies are stale", || async {
            let nodes = purge(&self.nodes[0], &request).await.nodes;
            nodes.iter().map(|node| node.answer.removed).sum::<u64>() == copies
        })
        .await;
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
async fn owner_does_not_give_an_anonymous_response_to_a_request_with_credentials() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.fetch_through_owner(FRESH).await;
    for credentials in ["Cookie: id=ann", "X-Api-Key: ann"] {
        let client =
            Pending::start(cluster.nodes[0].address(8001), &format!("GET {path}"), credentials);
        assert_eq!(cluster.complete(client, (FRESH, "Ann")).await.text(), "Ann");
        for node in [0, 1] {
            assert_eq!(cluster.get(node, &path, (FRESH, "new")).await.text(), "old");
        }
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
    let path = cluster.fetch_through_owner(&format!("{FRESH}|Age: 500")).await;
    let age: u32 = cluster.get(0, &path, ("", "")).await.header("age").parse().unwrap();
    assert!((500..600).contains(&age), "{age}");
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_does_not_undo_an_invalidation() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.fetch_through_owner(FRESH).await;
    let write = Pending::start(cluster.nodes[0].address(8001), &format!("PUT {path}"), "");
    cluster.complete(write, (FRESH, "old")).await;
    assert_eq!(cluster.get(0, &path, (FRESH, "new")).await.text(), "new");
}

#[tokio::test(flavor = "multi_thread")]
async fn private_response_is_stored_on_no_node() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.fetch_through_owner(FRESH).await;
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
    let path = cluster.store_stale_on_owner().await;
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
async fn stale_response_of_the_owner_is_revalidated_or_covers_an_error() {
    for status in [304, 503] {
        let cluster = CacheCluster::start(&["", ""]).await;
        let client = cluster.send(0, &cluster.store_stale_on_owner().await);
        cluster.origin.next().await.respond(status, "", "").await;
        let response = client.complete().await;
        assert!(response.text() == "old" || cluster.peer_fetches("skipped").await > 0, "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uncacheable_response_to_a_revalidation_is_relayed_by_the_owner() {
    let (cluster, body) = (CacheCluster::start(&["", ""]).await, "x".repeat(1_100_000));
    let client = cluster.send(0, &cluster.store_stale_on_owner().await);
    // The origin responds only once, so a second request would fail the test.
    let origin = cluster.origin.next().await.respond(200, "Cache-Control: no-store", &body);
    let (response, ()) = tokio::join!(client.complete(), origin);
    assert!(response.text() == body);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_for_an_event_stream_bypasses_the_owner() {
    let cluster = CacheCluster::start(&["", ""]).await;
    let path = cluster.remote_path();
    let (address, accept) = (cluster.nodes[0].address(8001), "Accept: a/b, Text/Event-Stream;q=1");
    let client = Pending::start(address, &format!("GET {path}"), accept);
    cluster.complete(client, (FRESH, "a")).await;
    assert_eq!(cluster.peer_fetches("ok").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn download_above_max_object_continues_without_its_owner() {
    let mut cluster =
        CacheCluster::start_with("scope: cluster, max_object: 128KiB", &["", ""]).await;
    let path = cluster.store_stale_on_owner().await;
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
async fn soft_purge_of_a_filtered_url_is_revalidated_once_for_all_nodes() {
    let cluster = CacheCluster::start_with("scope: cluster, ignore_query: [ref]", &["", ""]).await;
    let path = cluster.fetch_through_owner(&format!("{FRESH}|ETag: \"v1\"")).await;
    cluster.soft_purge(&format!("{path}?ref=1"), 2).await;
    let client = cluster.send(0, &format!("{path}?ref=2"));
    cluster.origin.next().await.respond(304, FRESH, "").await;
    assert_eq!(client.complete().await.text(), "old");
    let on_owner = cluster.get(1, &path, (FRESH, "new")).await;
    assert!(on_owner.text() == "old" || cluster.peer_fetches("skipped").await > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn soft_purged_response_of_the_owner_covers_an_error_and_stays_stale() {
    let cluster = CacheCluster::start_with("scope: cluster, stale_if_error: 1h", &["", ""]).await;
    let path = cluster.remote_path();
    cluster.get(1, &path, (FRESH, "old")).await;
    cluster.wait_until_owner_has_stored().await;
    cluster.soft_purge(&path, 1).await;
    let client = cluster.send(0, &path);
    cluster.origin.next().await.respond(503, "", "").await;
    assert!(client.complete().await.text() == "old" || cluster.peer_fetches("skipped").await > 0);
    let next = cluster.get(0, &path, (FRESH, "new")).await;
    assert!(next.text() == "new" || next.cache_status().contains("ttl=-"), "{next:?}");
}
