//! A successful write invalidates its URLs on all nodes before its client gets the response.

use tidegate_base::common::time;

use super::*;

impl CacheCluster {
    fn request(&self, node: usize, request: &str, headers: &str) -> Pending {
        Pending::start(self.nodes[node].address(8001), request, headers)
    }

    /// Sends `request` through `node`. The origin responds with `status` and `headers`.
    async fn write(&self, node: usize, request: &str, (status, headers): (u16, &str)) {
        let client = self.request(node, request, "");
        self.origin.next().await.respond(status, headers, "done").await;
        let response = client.complete().await;
        assert_eq!((response.status, response.text()), (status, "done"));
    }

    /// Waits until `node` has a copy of `path` with the body `old`.
    async fn store(&self, node: usize, path: &str) {
        wait_until("the node has a copy", || async {
            self.get(node, path, (FRESH, "old")).await.cache_status().contains("; hit")
        })
        .await;
    }

    /// The body that `node` serves for `path` while the origin serves `new`.
    async fn read(&self, node: usize, path: &str) -> String {
        self.get(node, path, (FRESH, "new")).await.text().to_owned()
    }

    async fn batches(&self, result: &str) -> u64 {
        metric(&self.nodes[0], &["cache_invalidation_batches_total", result]).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_variant_on_every_node_is_new_after_a_write() {
    let cluster = CacheCluster::start(&["", "", ""]).await;
    let headers = format!("{FRESH}|Vary: X-Language");
    for (round, method) in ["PUT", "POST", "DELETE", "PATCH"].into_iter().enumerate() {
        cluster.write(round % 3, &format!("{method} /page"), (200, "")).await;
        for node in 0..3 {
            for language in ["X-Language: en", "X-Language: de"] {
                let client = cluster.request(node, "GET /page", language);
                assert_eq!(cluster.complete(client, (&headers, method)).await.text(), method);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_invalidate_the_same_urls_as_the_writer() {
    let cluster = CacheCluster::start_with("scope: cluster, ignore_query: [ref]", &[""; 3]).await;
    for (path, request, response, expected) in [
        ("/a", "POST /new", (201, "Location: /a"), "new"),
        ("/b", "POST /new", (200, "Content-Location: b"), "new"),
        ("/c", "PUT /c?ref=1", (200, ""), "new"),
        ("/d", "POST /d", (303, "Location: /"), "new"),
        ("/e", "POST /new", (303, "Location: /e"), "old"),
        ("/f", "POST /new", (201, "Location: http://other.test/f"), "old"),
        ("/g", "PUT /g", (403, ""), "old"),
    ] {
        cluster.store(1, path).await;
        cluster.store(2, path).await;
        cluster.write(0, request, response).await;
        for node in 1..3 {
            assert_eq!(cluster.read(node, path).await, expected, "{path}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fetch_in_flight_during_a_write_is_stored_on_no_node() {
    let cluster = CacheCluster::start(&["", "", ""]).await;
    for reader in 0..3 {
        let path = format!("/page{reader}");
        let client = cluster.send(reader, &path);
        let slow_fetch = cluster.origin.next().await;
        cluster.write((reader + 1) % 3, &format!("PUT {path}"), (200, "")).await;
        slow_fetch.respond(200, FRESH, "old").await;
        client.complete().await;
        cluster.get_everywhere(&path, "new").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_node_fails_no_write_and_catches_up() {
    let cluster = CacheCluster::start(&["", "", ""]).await;
    cluster.store(2, "/page").await;
    let keys = &cluster.nodes[2].node.cache_peers().keys;
    let valid_keys = keys.swap(None);
    cluster.write(0, "PUT /page", (200, "")).await;
    assert!(cluster.batches("failed").await > 0);
    keys.store(valid_keys);
    wait_until("the node has caught up", || async { cluster.read(2, "/page").await == "new" })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_to_uncached_urls_are_batched_and_are_not_purges() {
    let cluster = CacheCluster::start(&["", "", ""]).await;
    let (path, started_at) = (cluster.remote_path(), time::now());
    cluster.store(1, &path).await;
    for index in 0..200 {
        cluster.write(0, &format!("POST /{index}"), (200, "")).await;
    }
    let batches_per_peer = cluster.batches("ok").await / 2;
    let seconds = (time::now() - started_at).as_secs() + 1;
    assert!(batches_per_peer <= 8 + 5 * seconds, "{batches_per_peer} in {seconds} s");
    assert_eq!(metric(&cluster.nodes[1], &["cache_purges_total"]).await, 0);
    assert_eq!(cluster.read(1, &path).await, "old");
    cluster.write(0, &format!("POST {path}"), (200, "")).await;
    wait_until("the batch has arrived", || async { cluster.read(1, &path).await == "new" }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scope_decides_even_if_the_route_does_not_fetch_through_owners() {
    for (scope, expected) in [("scope: cluster", "new"), ("scope: node", "old")] {
        let cluster = CacheCluster::start_with(scope, &["sticky: { by: client }"; 2]).await;
        cluster.store(1, "/page").await;
        cluster.write(0, "PUT /page", (200, "")).await;
        assert_eq!(cluster.read(1, "/page").await, expected);
    }
}
