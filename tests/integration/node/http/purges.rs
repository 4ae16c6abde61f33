//! `POST /api/v1/cache/purge` on running nodes.

use tidegate_admin::api::purge::{PurgeRequest, PurgeResult};
use tidegate_admin::api_types::{NodeResponses, Status};
use tidegate_admin::{Client, Target};

use crate::node::overrides::start_three_nodes;
use crate::node::world::{TestNode, backends_yaml, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

pub(crate) async fn purge(node: &TestNode, request: &PurgeRequest) -> NodeResponses<PurgeResult> {
    let target: Target = format!("http://{}:9900", node.host).parse().unwrap();
    Client::new(target, None).purge(request).await.unwrap().1
}

async fn assert_applied(node: &TestNode, kind: &str, origin: &str, count: u64) {
    let series = format!("tidegate_cache_purges_total{{kind=\"{kind}\",origin=\"{origin}\"}}");
    let metrics = node.metrics().await;
    let found = metrics.lines().find(|line| line.starts_with(&series));
    assert_eq!(found, Some(&*format!("{series} {count}")));
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_without_a_cache_confirms_and_says_so() {
    let (backend, host) = (Backend::echo().await, unique_host());
    let node = TestNode::start(host, &web_rule(host, &backends_yaml(&[&backend]))).await;
    let result = purge(&node, &PurgeRequest { all: true, ..Default::default() }).await;
    let answers = Vec::from_iter(result.nodes.iter().map(|node| node.answer));
    assert_eq!(answers, [PurgeResult { removed: 0, has_cache: false }]);
    assert_eq!(result.missing, []);
    assert_applied(&node, "all", "local", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_has_applied_a_purge_when_it_returns_and_failed_nodes_are_listed() {
    let backend = Backend::echo().await;
    let mut nodes = start_three_nodes(&backends_yaml(&[&backend])).await;
    wait_until("all nodes can be queried", || async {
        let all: NodeResponses<Status> = nodes[0].get_json("/api/v1/status?nodes=all").await;
        all.missing.is_empty()
    })
    .await;
    let mut urls = Vec::from_iter((1..500).map(|number| format!("https://example.com/{number}")));
    urls.push(format!("https://example.com/?{}", "q".repeat(16 << 10)));
    let result = purge(&nodes[0], &PurgeRequest { urls, ..Default::default() }).await;
    assert_eq!((result.nodes.len(), result.missing), (3, vec![]));
    assert_applied(&nodes[0], "url", "local", 500).await;
    for peer in &nodes[1..] {
        assert_applied(peer, "url", "peer", 499).await;
        assert_applied(peer, "prefix", "peer", 1).await;
    }

    drop(nodes.pop());
    wait_until("n3 has failed", || async {
        nodes[0].get_json::<Status>("/api/v1/status").await.gossip.unwrap().failed == 1
    })
    .await;
    let request = PurgeRequest { tags: vec!["news".to_owned()], ..Default::default() };
    let result = purge(&nodes[0], &request).await;
    let [missing] = &result.missing[..] else { panic!("{result:?}") };
    assert!(missing.node == "n3" && missing.why.starts_with("has failed"), "{missing:?}");
    assert_applied(&nodes[1], "tag", "peer", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_has_not_joined_lists_its_seeds_as_unconfirmed() {
    let (backend, host, seed) = (Backend::echo().await, unique_host(), unique_host());
    let cluster = format!("cluster: {{ bind_addr: \"{host}:9090\", peers: [\"{seed}:9090\"] }}");
    let node =
        TestNode::start(host, &(web_rule(host, &backends_yaml(&[&backend])) + &cluster)).await;
    wait_until("the seed is listed", || async {
        let result = purge(&node, &PurgeRequest { all: true, ..Default::default() }).await;
        result.missing.iter().any(|missing| missing.node == format!("{seed}:9090"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsaved_purge_log_and_pool_layout_are_reported() {
    let (backend, host, seed) = (Backend::echo().await, unique_host(), unique_host());
    let dir = tempfile::tempdir().unwrap();
    // A directory in place of the temporary file makes every write fail.
    for name in [format!("purges.json.{}.new", std::process::id()), "pools.json.new".to_owned()] {
        std::fs::create_dir(dir.path().join(name)).unwrap();
    }
    let rule = web_rule(host, &backends_yaml(&[&backend]));
    let cluster = format!("cluster: {{ bind_addr: '{host}:9090', peers: ['{seed}:9090'] }}");
    let config = format!("{rule}{cluster}\nstate_dir: {}\n", dir.path().display());
    let node = TestNode::start(host, &config).await;
    wait_until("both failures are reported", || async {
        // The log is saved because the seed cannot confirm the purge.
        purge(&node, &PurgeRequest { all: true, ..Default::default() }).await;
        let status: Status = node.get_json("/api/v1/status").await;
        let text = tidegate_admin::tables::render_status(&status);
        text.contains("cannot save the purge log") && text.contains("cannot save the pool layout")
    })
    .await;
}
