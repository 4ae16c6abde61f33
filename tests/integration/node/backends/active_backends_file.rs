//! The import of `active-backends.json`, which releases up to 0.8.0 write.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde_json::json;
use tempfile::TempDir;
use tidegate_admin::api_types::Status;

use super::active_standby::{
    Server, connect_all, fail_over, rule, saved_choice, status, wait_for_saved_failover,
};
use crate::node::world::{TestNode, unique_host, wait_until, wait_until_released};

const FILE_NAME: &str = "active-backends.json";

#[tokio::test(flavor = "multi_thread")]
async fn file_is_imported_and_then_deleted() {
    for is_clustered in [false, true] {
        let servers = [Server::start().await, Server::start().await];
        let (dir, file) = directory_with_file(&servers).await;
        let host = unique_host();
        let mut config = config(dir.path(), host, &servers);
        if is_clustered {
            config.insert_str(0, &format!("cluster: {{ bind_addr: '{host}:9090' }}\n"));
        }
        let nodes = [TestNode::start(host, &config).await];
        connect_all(&nodes, &servers[1]).await;
        wait_until("the file is deleted", || async { !file.exists() }).await;
        assert!(saved_choice(dir.path(), "db").is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_member_deletes_an_outdated_file_without_importing_it() {
    let servers = [Server::start().await, Server::start().await];
    let (_source, outdated) = directory_with_file(&servers).await;
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    let rules = config(dir.path(), host, &servers);
    let config = format!("cluster: {{ bind_addr: '{host}:9090' }}\n{rules}");
    let nodes = [TestNode::start(host, &config).await];
    connect_all(&nodes, &servers[0]).await;
    drop(nodes);
    wait_until_released(host, dir.path()).await;

    let file = dir.path().join(FILE_NAME);
    fs::copy(outdated, &file).unwrap();
    let nodes = [TestNode::start(host, &config).await];
    wait_until("the file is deleted", || async { !file.exists() }).await;
    connect_all(&nodes, &servers[0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_stays_until_its_choices_are_saved() {
    let servers = [Server::start().await, Server::start().await];
    let (dir, file) = directory_with_file(&servers).await;
    // A directory in the place of the temporary file makes every write of `state.json` fail.
    let obstacle = dir.path().join("state.json.new");
    fs::create_dir(&obstacle).unwrap();
    let host = unique_host();
    let nodes = [TestNode::start(host, &config(dir.path(), host, &servers)).await];
    wait_until("a write fails", || async {
        has_problem(&status(&nodes[0]).await, "cannot save bans and other overrides")
    })
    .await;
    connect_all(&nodes, &servers[1]).await;
    assert!(file.exists());

    fs::remove_dir(&obstacle).unwrap();
    wait_until("the file is deleted", || async { !file.exists() }).await;
    assert!(saved_choice(dir.path(), "db").is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_file_is_set_aside() {
    let servers = [Server::start().await, Server::start().await];
    let (host, dir) = (unique_host(), tempfile::tempdir().unwrap());
    fs::write(dir.path().join(FILE_NAME), "garbage").unwrap();
    let node = TestNode::start(host, &config(dir.path(), host, &servers)).await;
    assert!(has_problem(&status(&node).await, "active-backends.json.damaged-"));
}

fn config(state_dir: &Path, host: Ipv4Addr, servers: &[Server; 2]) -> String {
    format!("state_dir: {state_dir:?}\n{}", rule("db", host, &servers.each_ref()))
}

fn has_problem(status: &Status, text: &str) -> bool {
    status.problems.iter().any(|problem| problem.text.contains(text))
}

/// Creates a state directory that has only the file, in which the second server is active.
async fn directory_with_file(servers: &[Server; 2]) -> (TempDir, PathBuf) {
    // A choice names its backend by a hash, so a node has to make it.
    let (host, source) = (unique_host(), tempfile::tempdir().unwrap());
    let nodes = [TestNode::start(host, &config(source.path(), host, servers)).await];
    fail_over(&nodes, &servers[0], &servers[1]).await;
    wait_for_saved_failover(source.path()).await;
    assert!(!source.path().join(FILE_NAME).exists());
    let row = saved_choice(source.path(), "db").unwrap();
    let choice = json!({ "version": 2, "backend": row["stamp"]["writer"]["node"] });

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(FILE_NAME);
    fs::write(&file, json!([["db", choice]]).to_string()).unwrap();
    (dir, file)
}
