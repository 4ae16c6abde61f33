//! Splits and drains follow their requests to other routes.

use std::net::Ipv4Addr;

use tidegate_admin::api_types::Status;
use tidegate_node::ReloadOutcome;

use super::site::{INLINE, Site, expect_backends};
use super::splits::responder;
use super::wait_for_convergence;
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};

const GROUPS: &str = "groups: [{ upstream: blue, weight: 100 }, { upstream: green, weight: 0 }]";

/// A rule with `routes`, each given by its path prefix and its backends.
fn config(site: &Site, host: Ipv4Addr, routes: &[(&str, &str)]) -> String {
    let routes = routes.iter().map(|(path, keys)| {
        format!("{{ name: {}, match: {{ path_prefix: /{path} }}, {keys} }}", path.replace('/', ""))
    });
    let routes = Vec::from_iter(routes).join(", ");
    let upstreams = format!(
        "upstreams: [{{ name: blue, backends: ['$a'] }}, {{ name: green, backends: ['$b'] }}, \
         {{ name: shop, {GROUPS} }}]\n"
    );
    site.expand(&(upstreams + &web_rule(host, &format!("protocol: http, routes: [{routes}]"))))
}

async fn wait_for_splits(node: &TestNode, names: &[&str]) {
    wait_until(&format!("{names:?} have a split"), async || {
        let status: Status = node.get_json("/api/v1/status").await;
        Vec::from_iter(status.overlay.iter().map(|entry| entry.rule.as_str())) == names
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn split_follows_into_a_new_route_and_into_an_upstream() {
    let (site, host) = (Site::new().await, unique_host());
    let node = TestNode::start(host, &config(&site, host, &[("x", GROUPS)])).await;
    site.run(&node, "split web/x blue=0 green=100", "is split").await;
    let (two, shop) = ([("x", GROUPS), ("x/1", GROUPS)], "upstream: shop");
    // The new route gets the split again after a rollback has ended its copy.
    for (routes, splits) in [
        (&two[..], &["web/x", "web/x1"][..]),
        (&two[..1], &["web/x"]),
        (&two, &["web/x", "web/x1"]),
        (&[("x", shop), ("x/1", GROUPS)], &["upstream:shop", "web/x1"]),
        (&[("x", shop), ("x/1", shop)], &["upstream:shop"]),
    ] {
        assert_eq!(node.reload(&config(&site, host, routes)).await, ReloadOutcome::Applied);
        assert_eq!(responder(&node, 1, "/x/1", &[]).await, "b", "{routes:?}");
        assert_eq!(responder(&node, 1, "/x", &[]).await, "b", "{routes:?}");
        wait_for_splits(&node, splits).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn split_follows_into_a_route_that_a_restart_adds() {
    let (site, host, state) = (Site::new().await, unique_host(), tempfile::tempdir().unwrap());
    let config = |routes| config(&site, host, routes) + &format!("state_dir: {:?}", state.path());
    let node = TestNode::start(host, &config(&[("x", "upstream: shop")])).await;
    wait_until("the layout is saved", async || state.path().join("pools.json").exists()).await;
    site.run(&node, "split shop blue=0 green=100", "is split").await;
    drop(node);
    let node = TestNode::start(host, &config(&[("x", "upstream: shop"), ("x/1", GROUPS)])).await;
    for path in ["/x", "/x/1"] {
        assert_eq!(responder(&node, 1, path, &[]).await, "b", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn split_follows_into_the_upstream_of_a_replacement_node() {
    let (site, hosts) = (Site::new().await, [(); 3].map(|()| unique_host()));
    let start = async |host: Ipv4Addr, keys: &str| {
        let cluster =
            format!("node_name: '{host}', bind_addr: '{host}:9090', peers: ['{}:9090']", hosts[0]);
        let rules = config(&site, host, &[("x", keys)]);
        TestNode::start(host, &format!("{rules}cluster: {{ {cluster} }}")).await
    };
    let old = [start(hosts[0], GROUPS).await, start(hosts[1], GROUPS).await];
    wait_for_convergence(&old).await;
    site.run(&old[0], "split web/x blue=0 green=100", "is split").await;
    let new = start(hosts[2], "upstream: shop").await;
    assert_eq!(responder(&new, 1, "/x", &[]).await, "b");
    wait_for_splits(&old[1], &["upstream:shop", "web/x"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_of_one_route_follows_when_the_route_is_split_in_two() {
    let (site, host) = (Site::new().await, unique_host());
    let mut routes = vec![("x", INLINE), ("y", INLINE)];
    let node = TestNode::start(host, &config(&site, host, &routes)).await;
    site.run(&node, "drain $b --route x", "is drained").await;
    routes.extend([("x/1", INLINE), ("y/1", INLINE), ("x/2", "backends: ['$b']")]);
    assert_eq!(node.reload(&config(&site, host, &routes)).await, ReloadOutcome::Applied);
    for (path, names) in [("x", "a"), ("x/1", "a"), ("y/1", "ab"), ("x/2", "b")] {
        expect_backends(&node, path, names).await;
    }
}
