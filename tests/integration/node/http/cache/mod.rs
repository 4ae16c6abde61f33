//! The HTTP cache on the wire. Each test plays the origin itself, one request at a time, so a request
//! that should have been a hit fails the test instead of passing unnoticed.

mod client;
mod cluster;
mod coalescing;
mod credentials;
mod ignored;
mod privacy;
mod serving;
mod signed;
mod slow_clients;
mod stale;

use client::{Pending, Response};
use serde_json::Value;
use tidegate_test_support::origin::ScriptedOrigin;

use crate::node::world::{TestNode, unique_host, wait_until, web_rule};

const FRESH: &str = "Cache-Control: max-age=600";

/// A node with the HTTP rule `web`, and its origin.
struct Site {
    node: TestNode,
    origin: ScriptedOrigin,
}

/// The keys of an HTTP rule with `origin` as its backend, followed by `keys`.
fn rule_keys(origin: &ScriptedOrigin, keys: &str) -> String {
    let keys =
        format!("protocol: http, health_check: {{ type: none }}, backends: [ORIGIN], {keys}");
    let keys = crate::support::http3_gateway::adapt_rule_keys(&keys);
    keys.replace("ORIGIN", &format!("\"{}\"", origin.address()))
}

impl Site {
    /// `keys` are the rule's keys. `ORIGIN` in them stands for the origin's address.
    async fn start(keys: &str) -> Site {
        Site::start_with(keys, "").await
    }

    /// `top_level` is added to the configuration.
    async fn start_with(keys: &str, top_level: &str) -> Site {
        let (host, origin) = (unique_host(), ScriptedOrigin::start().await);
        let config = format!("{top_level}\n{}", web_rule(host, &rule_keys(&origin, keys)));
        Site { node: TestNode::start(host, &config).await, origin }
    }

    async fn reload(&self, keys: &str) {
        let config = web_rule(self.node.host, &rule_keys(&self.origin, keys));
        let outcome = format!("{:?}", self.node.reload(&config).await);
        assert!(outcome.starts_with("Applied"), "{outcome}");
    }

    /// Starts a request such as `GET /a`. `headers` are separated by `|`.
    fn send(&self, request: &str, headers: &str) -> Pending {
        Pending::start(self.node.address(8001), request, headers)
    }

    /// Sends a request that must reach the origin, which responds with 200.
    async fn miss(&self, request: &str, headers: &str, (response, body): (&str, &str)) -> Response {
        let pending = self.send(request, headers);
        self.origin.next().await.respond(200, response, body).await;
        pending.complete().await
    }

    /// Sends a request that must not reach the origin.
    async fn hit(&self, request: &str, headers: &str) -> Response {
        let response = tokio::select! {
            response = self.send(request, headers).complete() => response,
            received = self.origin.next() => panic!("the origin received {}", received.head),
        };
        assert!(response.cache_status().contains("; hit"), "{response:?}");
        response
    }

    /// Runs `future`. Meanwhile, the origin responds to every request with `headers` and `body`.
    async fn serving<T>(
        &self,
        (headers, body): (&str, &str),
        future: impl Future<Output = T>,
    ) -> T {
        let origin = async {
            loop {
                self.origin.next().await.respond(200, headers, body).await;
            }
        };
        tokio::select! {
            output = future => output,
            never = origin => never,
        }
    }

    /// Sends `count` requests, and returns once all of them are waiting for a response.
    async fn send_waiting(&self, count: usize, request: &str, headers: &str) -> Vec<Pending> {
        let before = waiting_requests(&self.node).await;
        let pending = Vec::from_iter((0..count).map(|_| self.send(request, headers)));
        wait_for_waiting_requests(&self.node, before + count).await;
        pending
    }
}

async fn waiting_requests(node: &TestNode) -> usize {
    let listing: Value = node.get_json("/api/v1/connections?limit=1000").await;
    let rows = listing["connections"].as_array().unwrap();
    rows.iter().filter(|row| row["state"] == "answering").count()
}

async fn wait_for_waiting_requests(node: &TestNode, count: usize) {
    let description = format!("{count} requests are waiting");
    wait_until(&description, || async { waiting_requests(node).await == count }).await;
}

async fn wait_for_stored(node: &TestNode, count: u64) {
    let description = format!("{count} responses are stored");
    wait_until(&description, || async { metric(node, &["cache_responses"]).await == count }).await;
}

/// The sum of the series whose name and labels contain all `parts`.
async fn metric(node: &TestNode, parts: &[&str]) -> u64 {
    let text = node.metrics().await;
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let matching = lines.filter(|line| parts.iter().all(|part| line.contains(part)));
    matching.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}
