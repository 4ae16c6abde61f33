//! Edits that move requests from one quota to another.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use futures_util::future::join_all;
use tokio::sync::RwLock;

use super::*;
use crate::node::cluster::start_three_nodes;

const QUOTA: usize = 24;
const PATHS: [&str; 2] = ["/orders", "/search"];
const WHOLE: &[(&str, &str)] = &[("orders", "[/orders, /search]")];
const PARTS: &[(&str, &str)] = &[("orders", "/orders"), ("search", "/search")];

/// Each route has a name, path prefixes and its own quota. The key `gold` has a larger quota.
fn rule(routes: &[(&str, &str)]) -> String {
    let routes = routes.iter().map(|(name, paths)| {
        format!(
            "{{ name: {name}, match: {{ path_prefix: {paths} }}, respond: 200, rate_limit: {{ key: 'header:X-Api-Key', \
             type: fixed_window, limit: {QUOTA}, window: 300d, overrides: {{ gold: 40 }} }} }}, "
        )
    });
    format!(
        "protocol: http, routes: [{}{{ name: closed, respond: 503 }}]",
        String::from_iter(routes)
    )
}

async fn reload(node: &TestNode, from: &[(&str, &str)], to: &[(&str, &str)]) {
    let text = std::fs::read_to_string(&node.file).unwrap();
    std::fs::write(&node.file, text.replace(&rule(from), &rule(to))).unwrap();
    assert_eq!(Box::pin(node.node.reload(&node.file)).await, ReloadOutcome::Applied);
}

/// Customers that use up their quotas one after another, through all nodes in turn.
#[derive(Default)]
struct Load {
    addresses: RwLock<Vec<SocketAddr>>,
    started: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Load {
    /// Runs `edit` under load, and asserts that every customer gets exactly the quota.
    async fn during(&self, edit: impl Future<Output = ()>) {
        self.is_stopped.store(false, Relaxed);
        let edit = async {
            edit.await;
            self.is_stopped.store(true, Relaxed);
        };
        tokio::join!(edit, join_all(PATHS.map(|path| self.run_customers(path))));
    }

    async fn run_customers(&self, path: &str) {
        while !self.is_stopped.load(Relaxed) {
            let header = format!("X-Api-Key: customer-{}", self.started.fetch_add(1, Relaxed));
            let mut admitted = 0;
            for turn in 0..QUOTA + 3 {
                let addresses = self.addresses.read().await;
                let response = send_to(addresses[turn % addresses.len()], path, &header).await;
                drop(addresses);
                admitted += usize::from(response.starts_with("HTTP/1.1 200"));
                // The pause limits the load, so that the test needs little CPU.
                tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            }
            assert_eq!(admitted, QUOTA, "{path} {header}");
        }
    }

    /// Directs the load to `nodes`, and waits until some customers have used them.
    async fn use_nodes(&self, nodes: &[TestNode]) {
        *self.addresses.write().await = nodes.iter().map(|node| node.address(8001)).collect();
        let target = self.started.load(Relaxed) + PATHS.len() + 1;
        wait_until("new customers start", || async { self.started.load(Relaxed) >= target }).await;
    }
}

/// Runs `split` and `merge` under load, and checks the usage of idle customers after each of them.
async fn split_and_merge(edit: impl AsyncFn(&mut Vec<TestNode>, &Load, [&[(&str, &str)]; 2])) {
    let (mut nodes, load) = (start_three_nodes(&rule(WHOLE)).await, Load::default());
    *load.addresses.write().await = nodes.iter().map(|node| node.address(8001)).collect();
    assert_eq!(admitted(&nodes, "/search", "basic", 20).await, 20);
    assert_eq!(admitted(&nodes, "/orders", "gold", 33).await, 33);
    load.during(edit(&mut nodes, &load, [WHOLE, PARTS])).await;
    for path in PATHS {
        assert_eq!(admitted(&nodes, path, "basic", 6).await, 4, "{path}");
        assert_eq!(admitted(&nodes, path, "gold", 9).await, 7, "{path}");
    }

    for (key, counts) in [("more-orders", [21, 9]), ("more-searches", [9, 21])] {
        for (path, count) in PATHS.into_iter().zip(counts) {
            assert_eq!(admitted(&nodes, path, key, count).await, count, "{key} {path}");
        }
    }
    load.during(edit(&mut nodes, &load, [PARTS, WHOLE])).await;
    for key in ["more-orders", "more-searches"] {
        assert_eq!(admitted(&nodes, "/search", key, 6).await, 3, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_stay_exact_while_nodes_reload_a_split_and_a_merge_in_turn() {
    split_and_merge(async |nodes, load, [from, to]| {
        for node in nodes.iter() {
            load.use_nodes(nodes).await;
            reload(node, from, to).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_stay_exact_while_new_nodes_bring_a_split_and_a_merge() {
    split_and_merge(async |nodes, load, [_, to]| {
        for _ in 0..nodes.len() {
            let old = nodes.remove(0);
            load.use_nodes(nodes).await;
            old.node.drain().await;
            nodes.push(Box::pin(join(nodes[0].host, to)).await);
            load.use_nodes(nodes).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_count_separately_once_an_unfinished_rollout_is_undone() {
    let before = &[("orders", "[/orders, /moved]"), ("search", "/search")];
    let after = &[("orders", "/orders"), ("search", "[/search, /moved]")];
    let nodes = start_three_nodes(&rule(before)).await;
    reload(&nodes[0], before, after).await;
    reload(&nodes[0], after, before).await;
    for path in PATHS {
        assert_eq!(admitted(&nodes, path, "basic", QUOTA + 1).await, QUOTA, "{path}");
    }
}

async fn join(seed: Ipv4Addr, routes: &[(&str, &str)]) -> TestNode {
    let host = unique_host();
    TestNode::start(host, &(web_rule(host, &rule(routes)) + &cluster_section(host, seed))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_of_a_closed_site_persists_across_restarts_and_a_new_spelling() {
    let dir = tempfile::tempdir().unwrap();
    let start = async |routes| {
        let host = unique_host();
        [start_in(dir.path(), host, &web_rule(host, &rule(routes))).await]
    };
    let nodes = start(WHOLE).await;
    assert_eq!(admitted(&nodes, "/search", "gold", 35).await, 35);
    reload(&nodes[0], WHOLE, &[]).await;
    nodes[0].node.drain().await;
    start(&[]).await[0].node.drain().await;

    let nodes = start(&[]).await;
    reload(&nodes[0], &[], PARTS).await;
    for path in PATHS {
        assert_eq!(admitted(&nodes, path, "gold", 7).await, 5, "{path}");
    }
}
