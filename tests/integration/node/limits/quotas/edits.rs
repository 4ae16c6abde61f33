//! Edits that change neither a quota nor its key.

use super::*;
use crate::node::cluster::start_three_nodes;
use crate::node::world::is_served;

/// An unnamed route with a quota of 10, and 14 for the key `gold`.
const RULE: &str = "protocol: http, routes: [{ match: { path_prefix: /v1 }, respond: 200, rate_limit: \
    { key: 'header:X-Api-Key', type: fixed_window, limit: 10, window: 300d, overrides: { gold: 14 } } }]";
const EDITS: [(&str, &str); 3] = [
    ("/v1 }", "/v1, method: [GET, POST] }"),
    ("name: web", "name: public"),
    ("{ match:", "{ name: api, match:"),
];

async fn edit(node: &TestNode, (from, to): (&str, &str)) {
    let text = std::fs::read_to_string(&node.file).unwrap();
    assert!(text.contains(from), "{text}");
    std::fs::write(&node.file, text.replace(from, to)).unwrap();
    assert_eq!(Box::pin(node.node.reload(&node.file)).await, ReloadOutcome::Applied);
}

/// Waits until every node knows that `key` has used `used` tokens.
async fn wait_for_usage(nodes: &[TestNode], key: &str, used: u64) {
    for node in nodes {
        wait_until(&format!("{key} has used {used} tokens"), || async {
            key_usage(node, KeyAction::Show, key, None).await.limits[0].used == used
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_follows_renames_while_nodes_reload_in_turn() {
    for nodes in [vec![start(RULE).await], start_three_nodes(RULE).await] {
        assert_eq!(admitted(&nodes, "/v1", "gold", 16).await, 14);
        for (round, change) in EDITS.into_iter().enumerate() {
            for (index, node) in nodes.iter().enumerate() {
                let key = format!("key-{round}-{index}");
                assert_eq!(admitted(&nodes, "/v1", &key, 4).await, 4);
                edit(node, change).await;
                assert_eq!(admitted(&nodes, "/v1", &key, 12).await, 6, "{change:?} on {index}");
                assert_eq!(admitted(&nodes, "/v1", "gold", 3).await, 0, "{change:?} on {index}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_of_a_tcp_rule_follows_its_new_name() {
    let backend = Backend::echo().await;
    let rule = format!("{}, rate_limit: {{ limit: 1, window: 30d }}", backends_yaml(&[&backend]));
    let node = start(&rule).await;
    assert!(is_served(node.address(8001)).await);
    edit(&node, EDITS[1]).await;
    assert!(!is_served(node.address(8001)).await);
    let limits: Value = node.get_json("/api/v1/limits").await;
    assert_eq!(limits["limits"][0]["rate_text"], "1 per 30 days");
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_follows_renames_across_restarts() {
    let dir = tempfile::tempdir().unwrap();
    for count in 0..=EDITS.len() {
        let host = unique_host();
        let edits = EDITS[..count].iter();
        let config = edits.fold(web_rule(host, RULE), |text, (from, to)| text.replace(from, to));
        let nodes = [start_in(dir.path(), host, &config).await];
        assert_eq!(admitted(&nodes, "/v1", "basic", 3).await, 3.min(10 - 3 * count), "{config}");
        nodes[0].node.drain().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_of_a_standalone_node_holds_on_all_nodes_of_its_new_cluster() {
    let (dir, host) = (tempfile::tempdir().unwrap(), unique_host());
    let standalone = [start_in(dir.path(), host, &web_rule(host, RULE)).await];
    for (key, count) in [("basic", 7), ("gold", 12)] {
        assert_eq!(admitted(&standalone, "/v1", key, count).await, count);
    }
    standalone[0].node.drain().await;

    // One new node is already running when the former standalone node joins, and one starts later.
    let hosts = [(); 3].map(|()| unique_host());
    let config =
        |host| web_rule(host, RULE).replace("web", "api") + &cluster_section(host, hosts[0]);
    let nodes = [
        TestNode::start(hosts[0], &config(hosts[0])).await,
        start_in(dir.path(), hosts[1], &config(hosts[1])).await,
        TestNode::start(hosts[2], &config(hosts[2])).await,
    ];
    for (key, used, remaining) in [("basic", 7, 3), ("gold", 12, 2)] {
        wait_for_usage(&nodes, key, used).await;
        assert_eq!(admitted(&nodes, "/v1", key, 9).await, remaining, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_that_joins_does_not_reset_the_quotas_of_a_cluster() {
    let (dir, host) = (tempfile::tempdir().unwrap(), unique_host());
    let standalone = [start_in(dir.path(), host, &web_rule(host, RULE)).await];
    assert_eq!(admitted(&standalone, "/v1", "gold", 14).await, 14);
    standalone[0].node.drain().await;

    let mut nodes = start_three_nodes(RULE).await;
    assert_eq!(admitted(&nodes, "/v1", "basic", 6).await, 6);
    let host = unique_host();
    let config = web_rule(host, RULE) + &cluster_section(host, nodes[0].host);
    nodes.insert(0, start_in(dir.path(), host, &config).await);
    assert_eq!(admitted(&nodes, "/v1", "basic", 12).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn unnamed_rules_on_the_addresses_of_their_nodes_share_one_quota() {
    let hosts = [(); 3].map(|()| unique_host());
    let mut nodes = Vec::new();
    for host in hosts {
        let rule = web_rule(host, RULE).replace("name: web, ", "");
        nodes.push(TestNode::start(host, &(rule + &cluster_section(host, hosts[0]))).await);
    }
    assert_eq!(admitted(&nodes, "/v1", "basic", 30).await, 10);
}
