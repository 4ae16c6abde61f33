//! Nodes with HTTP routes whose backends identify themselves.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use tidegate_node::ReloadOutcome;

use crate::node::http::raw_http::{header, http_backend, send};
use crate::node::overrides::splits::expect_output;
use crate::node::overrides::wait_for_convergence;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

pub(super) const INLINE: &str = "backends: ['$a', '$b']";
pub(super) const UPSTREAM: &str = "upstream: app";

/// Three backends. In configurations and commands, `$a`, `$b` and `$c` stand for their addresses.
pub(super) struct Site(pub(super) [Backend; 3]);

impl Site {
    pub(super) async fn new() -> Site {
        let named = |name: &'static str| {
            http_backend(move |_| {
                format!("HTTP/1.1 200 OK\r\nX-Name: {name}\r\nContent-Length: 0\r\n\r\n")
            })
        };
        Site([named("a").await, named("b").await, named("c").await])
    }

    pub(super) fn expand(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, backend) in ["$a", "$b", "$c"].into_iter().zip(&self.0) {
            text = text.replace(name, &backend.address.to_string());
        }
        text
    }

    /// A configuration with the keys of the upstream `app`, and of the routes `x` and `y`.
    pub(super) fn config(&self, host: Ipv4Addr, app: &str, routes: &[&str]) -> String {
        let mut list = Vec::new();
        for (name, keys) in ["x", "y"].into_iter().zip(routes) {
            list.push(format!("{{ name: {name}, match: {{ path: /{name} }}, {keys} }}"));
        }
        let rule = web_rule(host, &format!("protocol: http, routes: [{}]", list.join(", ")));
        self.expand(&format!("upstreams: [{{ name: app, {app} }}]\n{rule}"))
    }

    pub(super) async fn start(&self, routes: &[&str]) -> TestNode {
        let host = unique_host();
        TestNode::start(host, &self.config(host, INLINE, routes)).await
    }

    /// Starts a cluster of two nodes with different routes.
    pub(super) async fn start_pair(&self, first: &[&str], second: &[&str]) -> Vec<TestNode> {
        let (seed, mut nodes) = (unique_host(), Vec::new());
        for (host, routes) in [(seed, first), (unique_host(), second)] {
            let keys =
                format!("node_name: '{host}', bind_addr: '{host}:9090', peers: ['{seed}:9090']");
            let config = self.config(host, INLINE, routes) + &format!("cluster: {{ {keys} }}\n");
            nodes.push(TestNode::start(host, &config).await);
        }
        wait_for_convergence(&nodes).await;
        nodes
    }

    /// Returns whether the node accepts the configuration.
    pub(super) async fn reload(&self, node: &TestNode, app: &str, routes: &[&str]) -> bool {
        node.reload(&self.config(node.host, app, routes)).await == ReloadOutcome::Applied
    }

    pub(super) async fn run(&self, node: &TestNode, command: &str, expected: &str) {
        expect_output(node, &self.expand(command), expected).await;
    }
}

/// Waits until exactly the backends in `names` respond for `route`.
pub(super) async fn expect_backends(node: &TestNode, route: &str, names: &str) {
    wait_until(&format!("{route} uses {names}"), || async {
        let mut seen = BTreeSet::new();
        for _ in 0..40 {
            let response = send(node, 1, &format!("GET /{route}"), &[]).await;
            seen.insert(header(&response, "x-name").unwrap_or("error").to_owned());
        }
        String::from_iter(seen) == names
    })
    .await;
}
