//! Replication between nodes, some of which are away.

use std::fs;

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::site::{ADD, ADMIN_TOKEN, KEY_RULE, LIST, REVOKE, SET, Site};
use crate::node::world::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_sign_ups_work_everywhere_when_their_calls_return() {
    check_concurrent_sign_ups(12).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: on a busy host, unoptimized nodes miss each other's timeouts"]
async fn hundred_concurrent_sign_ups_work_everywhere() {
    check_concurrent_sign_ups(100).await;
}

async fn check_concurrent_sign_ups(count: usize) {
    let site = Site::start(3, "auth: { api_keys: { store: customers } }").await;
    let sign_up = async |index: usize| {
        let added = site.ok(index % 3, ADD, json!({ "user": format!("user{index}") })).await;
        assert_eq!((&added["copies"], &added["missing"]), (&json!(3), &json!([])));
        assert_eq!(site.statuses(added["key"].as_str().unwrap()).await, [200; 3]);
    };
    join_all((0..count).map(sign_up)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_changes_lists_and_revokes_a_key() {
    let site = Site::start(3, KEY_RULE).await;
    let key = site.sign_up(0, "acme").await;
    site.ok(1, SET, json!({ "user": "acme", "claims": { "plan": "pro" } })).await;
    assert_eq!(site.statuses(&key).await, [200; 3]);
    site.wait_for(2, &format!("{LIST}&usage=true"), "\"remaining\":497").await;
    site.ok(2, REVOKE, json!({ "user": "acme" })).await;
    assert_eq!(site.statuses(&key).await, [401; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn sign_ups_continue_without_a_node_which_catches_up_before_it_is_ready() {
    let mut site = Site::start(3, KEY_RULE).await;
    let file = site.path("state2/credentials.redb");
    let leaked = site.sign_up(2, "leaked").await;
    let backup = fs::read(&file).unwrap();
    let after_backup = site.sign_up(2, "acme").await;
    site.stop_node(2).await;
    let while_away = site.sign_up(0, "globex").await;
    let receipt = site.ok(1, REVOKE, json!({ "user": "leaked" })).await;
    assert_eq!((&receipt["copies"], &receipt["missing"][0]["node"]), (&json!(2), &json!("n2")));

    for content in [&backup[..], b"damaged"] {
        fs::remove_file(&file).unwrap();
        fs::write(&file, content).unwrap();
        site.start_node(2).await;
        for (key, expected) in [(&leaked, 401), (&after_backup, 200), (&while_away, 200)] {
            assert_eq!(site.statuses(key).await, [expected; 3]);
        }
        site.stop_node(2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a node searches for its peers"]
async fn isolated_node_reports_its_state_and_still_revokes() {
    let mut site = Site::start(3, KEY_RULE).await;
    let key = site.sign_up(0, "acme").await;
    for node in 0..3 {
        site.stop_node(node).await;
    }
    site.start_node(2).await;
    site.wait_for(2, "GET status", "may be outdated").await;
    assert_eq!(site.statuses(&key).await, [200]);

    let user = || json!({ "user": "acme" });
    assert_eq!(site.call(2, ADMIN_TOKEN, ADD, user()).await.0, 503);
    assert_eq!(site.call(2, ADMIN_TOKEN, REVOKE, user()).await.0, 503);
    assert_eq!(site.call(2, ADMIN_TOKEN, REVOKE, json!({ "user": "unknown" })).await.0, 503);
    assert_eq!(site.statuses(&key).await, [401]);
    let added = site.ok(2, &format!("{ADD}&min_copies=1"), user()).await;

    site.start_node(0).await;
    wait_until("both nodes are current", async || {
        site.statuses(&key).await == [401; 2]
            && site.statuses(added["key"].as_str().unwrap()).await == [200; 2]
            && !site.ok(2, "GET status", Value::Null).await.to_string().contains("may be outdated")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a node searches for its peers"]
async fn empty_node_responds_to_keys_with_503_until_it_reaches_a_peer() {
    let mut site = Site::start(3, KEY_RULE).await;
    wait_until("a new cluster needs no keys", async || site.statuses("unknown").await == [401; 3])
        .await;
    let key = site.sign_up(0, "acme").await;
    for node in 0..3 {
        site.stop_node(node).await;
    }
    fs::remove_dir_all(site.path("state2")).unwrap();
    site.launch_node(2).await;
    site.wait_for(2, "GET status", "no API keys: waiting for a response").await;
    assert_eq!(site.statuses(&key).await, [503]);

    // The other seed stays silent.
    site.start_node(0).await;
    site.wait_until_ready(2).await;
    wait_until("both nodes have the keys", async || {
        site.statuses("unknown").await == [401; 2] && site.statuses(&key).await == [200; 2]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release: starts eleven nodes"]
async fn large_cluster_converges_without_contacting_every_peer() {
    const SIZE: usize = 11;
    let mut site = Site::start_with(SIZE, KEY_RULE, "shared_config: true").await;
    for node in 0..SIZE {
        wait_until("all nodes vote and are registered", async || {
            let status = site.ok(node, "GET status", Value::Null).await;
            let file = fs::read(site.path(&format!("state{node}/members.json")));
            let records: Vec<Value> =
                serde_json::from_slice(&file.unwrap_or_default()).unwrap_or_default();
            let voters = status["shared_config"]["voters"].as_array().map_or(0, Vec::len);
            (voters, records.len()) == (SIZE, SIZE)
        })
        .await;
    }
    wait_until("all stores are confirmed", async || site.statuses("unknown").await == [401; SIZE])
        .await;
    site.stop_node(SIZE - 1).await;
    let key = site.sign_up(0, "acme").await;
    site.start_node(SIZE - 1).await;
    assert_eq!(site.statuses(&key).await, [200; SIZE]);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_cannot_save_is_not_a_copy() {
    let site = Site::start(2, KEY_RULE).await;
    let obstacle = site.path("state1/credentials.redb");
    fs::create_dir(&obstacle).unwrap();
    let (status, response) = site.call(0, ADMIN_TOKEN, ADD, json!({ "user": "acme" })).await;
    assert!(status == 503 && response.to_string().contains("n1 cannot use"), "{response}");
    assert_eq!(site.ok(0, LIST, Value::Null).await["keys"], json!([]));
    site.wait_for(1, "GET status", "are not saved").await;
    fs::remove_dir(&obstacle).unwrap();
    assert_eq!(site.statuses(&site.sign_up(0, "acme").await).await, [200; 2]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a node waits for its disk"]
async fn hanging_disk_blocks_no_revocation() {
    let mut site = Site::start(3, KEY_RULE).await;
    let mut keys = Vec::new();
    for user in ["a", "b", "c"] {
        keys.push(site.sign_up(0, user).await);
    }
    // While this transaction is open, every write of the node hangs.
    let database = redb::Builder::new()
        .set_concurrency_mode(redb::ConcurrencyMode::MultiWriter)
        .open(site.path("state2/credentials.redb"))
        .unwrap();
    let transaction = database.begin_write().unwrap();
    for (node, user) in ["a", "b", "c"].into_iter().enumerate() {
        let receipt = site.ok(node, REVOKE, json!({ "user": user })).await;
        assert_eq!((&receipt["copies"], &receipt["missing"][0]["node"]), (&json!(2), &json!("n2")));
        assert_eq!(site.statuses(&keys[node]).await, [401; 3]);
    }
    assert_eq!(site.ok(2, LIST, Value::Null).await["keys"], json!([]));
    site.wait_for(2, "GET status", "the disk does not respond").await;

    drop(transaction);
    drop(database);
    site.wait_until_resolved(2, "are not saved").await;
    let valid = site.sign_up(2, "d").await;
    for node in 0..3 {
        site.stop_node(node).await;
    }
    site.start_node(2).await;
    assert_eq!(site.statuses(&keys[2]).await, [401]);
    assert_eq!(site.statuses(&valid).await, [200]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: nodes search for their peers"]
async fn empty_replacements_do_not_confirm_each_other() {
    let mut site = Site::start(3, KEY_RULE).await;
    let key = site.sign_up(0, "acme").await;
    for node in 0..3 {
        site.stop_node(node).await;
    }
    for node in [1, 2] {
        fs::remove_dir_all(site.path(&format!("state{node}"))).unwrap();
        site.launch_node(node).await;
    }
    for node in [1, 2] {
        site.wait_for(node, "GET status", "may be outdated").await;
        site.wait_for(node, "GET status", "no API keys: waiting for a response").await;
    }
    assert_eq!(site.statuses(&key).await, [503; 2]);
    let new_key = force_first_key(&site, 2, "globex").await;
    for node in [1, 2] {
        site.wait_until_ready(node).await;
        site.wait_for(node, "GET status", "may be outdated").await;
    }
    assert_eq!(site.statuses(&new_key).await, [200; 2]);

    site.start_node(0).await;
    for node in 0..3 {
        site.wait_until_resolved(node, "may be outdated").await;
    }
    assert_eq!(site.statuses(&key).await, [200; 3]);
    assert_eq!(site.statuses("unknown").await, [401; 3]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: nodes search for their peers"]
async fn outdated_node_and_its_empty_peer_are_no_majority() {
    let mut site = Site::start(3, KEY_RULE).await;
    let key = site.sign_up(0, "acme").await;
    site.stop_node(2).await;
    site.ok(0, REVOKE, json!({ "user": "acme" })).await;
    site.stop_node(0).await;
    site.stop_node(1).await;
    fs::remove_file(site.path("state1/credentials.redb")).unwrap();
    site.start_node(2).await;
    site.start_node(1).await;
    wait_until("both nodes serve the copy", async || site.statuses(&key).await == [200; 2]).await;
    for node in [1, 2] {
        site.wait_for(node, "GET status", "may be outdated").await;
    }

    site.start_node(0).await;
    for node in 0..3 {
        site.wait_until_resolved(node, "may be outdated").await;
    }
    assert_eq!(site.statuses(&key).await, [401; 3]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a node searches for its peers"]
async fn node_that_has_found_no_keys_does_not_wait_again() {
    let mut site = Site::start(3, KEY_RULE).await;
    for node in 0..3 {
        site.stop_node(node).await;
    }
    site.start_node(2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: a node searches for its peers"]
async fn forced_first_key_ends_the_wait_of_a_lone_node_for_good() {
    let mut site = Site::start(2, KEY_RULE).await;
    site.stop_node(0).await;
    site.stop_node(1).await;
    fs::remove_dir_all(site.path("state1")).unwrap();
    site.launch_node(1).await;
    site.wait_for(1, "GET status", "no API keys: waiting for a response").await;
    let key = force_first_key(&site, 1, "acme").await;
    site.wait_until_ready(1).await;

    site.stop_node(1).await;
    site.start_node(1).await;
    assert_eq!(site.statuses(&key).await, [200]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: nodes search for their peers"]
async fn unfinished_transfer_ends_no_wait() {
    let mut site = Site::start(3, KEY_RULE).await;
    let key = site.sign_up(0, "acme").await;
    for node in 0..3 {
        site.stop_node(node).await;
    }
    // A crash during the first transfer leaves entries and the marker, and so can a rollback.
    fs::write(site.path("state1/awaiting-state"), "").unwrap();
    fs::remove_dir_all(site.path("state2")).unwrap();
    site.launch_node(1).await;
    site.launch_node(2).await;
    wait_until("both nodes have the entry", async || site.statuses(&key).await == [200; 2]).await;
    for node in [1, 2] {
        site.wait_for(node, "GET status", "may be outdated").await;
        site.wait_for(node, "GET status", "no API keys: waiting").await;
    }
    assert_eq!(site.statuses("unknown").await, [503; 2]);

    site.start_node(0).await;
    for node in [1, 2] {
        site.wait_until_ready(node).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: nodes search for their peers"]
async fn admin_token_does_not_end_the_wait_for_keys() {
    let mut site = Site::start(2, KEY_RULE).await;
    site.stop_node(0).await;
    site.stop_node(1).await;
    fs::remove_dir_all(site.path("state1")).unwrap();
    site.launch_node(1).await;
    site.wait_for(1, "GET status", "no API keys: waiting for a response").await;
    site.ok(1, "POST tokens?min_copies=1", json!({ "name": "ci", "role": "admin" })).await;
    force_first_key(&site, 1, "acme").await;
    site.wait_until_ready(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: nodes search for their peers"]
async fn new_nodes_with_a_rejected_key_need_an_override_for_a_first_key() {
    let mut site = Site::start(3, KEY_RULE).await;
    site.sign_up(0, "acme").await;
    tidegate_cli::setup::keys::generate(&site.path("other")).unwrap();
    for node in [1, 2] {
        site.stop_node(node).await;
        fs::remove_dir_all(site.path(&format!("state{node}"))).unwrap();
        let file = site.path(&format!("n{node}.yaml"));
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace("keys_file: keys", "keys_file: other")).unwrap();
    }
    site.launch_node(1).await;
    site.launch_node(2).await;
    site.wait_for(2, "GET members", "\"n1\"").await;
    site.wait_for(2, "GET status", "locked out: this node has no API keys").await;

    let user = || json!({ "user": "globex" });
    let (status, response) = site.call(2, ADMIN_TOKEN, ADD, user()).await;
    assert!(status == 503 && response.to_string().contains("locked out"), "{response}");
    site.ok(2, &format!("{ADD}&min_copies=1"), user()).await;
    site.wait_until_ready(2).await;
}

/// Checks that a silent seed blocks the first key on `node`, and then forces that key.
async fn force_first_key(site: &Site, node: usize, user: &str) -> String {
    let (status, response) = site.call(node, ADMIN_TOKEN, ADD, json!({ "user": user })).await;
    let error = response.to_string();
    assert!(status == 503 && error.contains("no response from 127."), "{error}");
    assert!(error.contains("--min-copies 1"), "{error}");
    let added = site.ok(node, &format!("{ADD}&min_copies=1"), json!({ "user": user })).await;
    added["key"].as_str().unwrap().to_owned()
}
