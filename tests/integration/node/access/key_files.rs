//! Keys files on one node and on three: old copies, drift, and routes without a user.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tidegate_base::auth::api_keys::{KeyHash, edit};
use tidegate_cli::setup::keys;

use crate::node::cluster::{start_cluster, start_cluster_with};
use crate::node::http::raw_http::{send, status};
use crate::node::world::{TestNode, unique_host, wait_until, web_rule};

fn keys_text() -> String {
    format!("user,sha256\nacme,{}\nglobex,{}\n", KeyHash::of(b"a"), KeyHash::of(b"g"))
}

fn revoked_text() -> String {
    edit::revoke(&keys_text(), Some("acme"), None, 1).unwrap().0
}

/// Writes a keys file to `dir`, and returns the settings of a rule that uses it.
fn protected_rule(dir: &Path, settings: &str) -> String {
    let file = dir.join("keys.csv");
    fs::write(&file, keys_text()).unwrap();
    format!("protocol: http, auth: {{ api_keys: {{ file: {} }} }}, {settings}", file.display())
}

async fn get(node: &TestNode, path: &str, key: &str) -> u16 {
    status(&send(node, 1, &format!("GET {path}"), &[&format!("Authorization: Bearer {key}")]).await)
}

/// Makes only `node` load `text`. The nodes of these tests do not watch their files.
async fn load_keys(node: &TestNode, dir: &Path, text: &str) {
    fs::write(dir.join("keys.csv"), text).unwrap();
    node.node.refresh_files().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_copy_restores_a_deleted_key_but_not_a_revoked_one() {
    let (dir, host) = (tempfile::tempdir().unwrap(), unique_host());
    let rule = protected_rule(dir.path(), "routes: [{ respond: 200 }]");
    let node = TestNode::start(host, &web_rule(host, &rule)).await;
    for (text, expected) in
        [(revoked_text(), [401, 200]), (String::new(), [401, 401]), (keys_text(), [401, 200])]
    {
        load_keys(&node, dir.path(), &text).await;
        assert_eq!([get(&node, "/", "a").await, get(&node, "/", "g").await], expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn standalone_node_keeps_its_revocations_if_one_copy_is_damaged() {
    let copies = ["revoked-keys.json", "revoked-keys.spare.json"];
    let start = async |dir: &Path| {
        let (host, rule) = (unique_host(), protected_rule(dir, "routes: [{ respond: 200 }]"));
        TestNode::start(host, &format!("state_dir: {dir:?}\n{}", web_rule(host, &rule))).await
    };
    let original = tempfile::tempdir().unwrap();
    let first = start(original.path()).await;
    load_keys(&first, original.path(), &revoked_text()).await;
    wait_until("both copies are saved", || async { original.path().join(copies[1]).exists() })
        .await;
    for damaged in copies {
        let dir = tempfile::tempdir().unwrap();
        for name in copies {
            fs::copy(original.path().join(name), dir.path().join(name)).unwrap();
        }
        fs::write(dir.path().join(damaged), "[{").unwrap();
        let node = start(dir.path()).await;
        assert_eq!([get(&node, "/", "a").await, get(&node, "/", "g").await], [401, 200]);
        let status: Value = node.get_json("/api/v1/status").await;
        assert!(status["problems"].to_string().contains(damaged), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for several polls"]
async fn node_with_a_stale_file_is_reported_and_receives_the_revocation() {
    let dir = tempfile::tempdir().unwrap();
    let gossip_keys = dir.path().join("cluster.keys");
    keys::generate(&gossip_keys).unwrap();
    let rule = protected_rule(dir.path(), "routes: [{ respond: 200 }]");
    let nodes =
        start_cluster_with(3, &rule, |_| format!("keys_file: {}", gossip_keys.display())).await;
    for node in &nodes[..2] {
        load_keys(node, dir.path(), &revoked_text()).await;
    }
    wait_until("n3 rejects the key", || async { get(&nodes[2], "/", "a").await == 401 }).await;
    wait_until("n1 reports the drift", || async {
        let status = nodes[0].get_json::<Value>("/api/v1/status").await;
        status["config"]["differs_from"] == json!(["n3"])
            && status["problems"].to_string().contains("keys.csv differs on n3")
    })
    .await;
    assert!(nodes[0].metrics().await.contains("tidegate_config_drift 1\n"));

    let same_keys = format!("SHA256;User;plan\r\n{};globex;\r\n", KeyHash::of(b"g"));
    load_keys(&nodes[2], dir.path(), &same_keys).await;
    let has_ended = || async { nodes[0].metrics().await.contains("tidegate_config_drift 0\n") };
    wait_until("the drift has ended", has_ended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn public_route_skips_only_the_limits_by_user() {
    let settings = "rate_limit: [{ key: user, limit: 2, window: 1d }, { limit: 6, window: 1d }], \
        routes: [{ respond: 200, rate_limit: { key: 'claim:sub', limit: 1, window: 1d }, routes: \
        [{ match: { path: /healthz }, auth: { enabled: false }, skip_user_limits: true }] }]";
    for size in [1, 3] {
        let dir = tempfile::tempdir().unwrap();
        let nodes = start_cluster(size, &protected_rule(dir.path(), settings)).await;
        for (path, admitted) in [("/", 1), ("/healthz", 5)] {
            for index in 0..=admitted {
                let expected = if index < admitted { 200 } else { 429 };
                assert_eq!(get(&nodes[0], path, "a").await, expected, "{path} {index}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_commands_say_when_a_key_has_no_usage() {
    let (dir, host) = (tempfile::tempdir().unwrap(), unique_host());
    let settings = "rate_limit: { key: user, limit: 2, window: 1d }, routes: [{ respond: 200 }]";
    let node = TestNode::start(host, &web_rule(host, &protected_rule(dir.path(), settings))).await;
    assert_eq!(get(&node, "/", "a").await, 200);
    for action in ["show", "reset"] {
        for (key, has_note) in [("a", true), ("acme", false)] {
            let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
            command.args(["limits", action, key, "--admin", &format!("http://{host}:9900")]);
            let output = command.output().unwrap();
            assert!(output.status.success(), "{output:?}");
            assert_eq!(String::from_utf8_lossy(&output.stderr).contains("no usage"), has_note);
        }
    }
}
