//! Encrypted gossip: keys can be rotated at run time, and an invalid key file has no effect.

use std::fs;
use std::path::{Path, PathBuf};

use tidegate_admin::api_types::{Limits, Members, Status};
use tidegate_cli::setup::keys;
use tidegate_cluster::transport::keyring::KeyId;

use crate::node::world::{TestNode, backends_yaml, is_served, unique_host, wait_until, web_rule};
use crate::support::backend::Backend;

struct EncryptedCluster {
    nodes: Vec<TestNode>,
    files: Vec<PathBuf>,
    _dir: tempfile::TempDir,
}

impl EncryptedCluster {
    /// Starts three nodes that share a limit of 30 per hour. Each has its own copy of the key file.
    async fn start(backend: &Backend) -> EncryptedCluster {
        let dir = tempfile::tempdir().unwrap();
        let files: Vec<PathBuf> =
            (0..3).map(|index| dir.path().join(format!("k{index}"))).collect();
        keys::generate(&files[0]).unwrap();
        for other in &files[1..] {
            fs::copy(&files[0], other).unwrap();
        }
        let hosts = [unique_host(), unique_host(), unique_host()];
        let peers = hosts.map(|host| format!("\"{host}:9090\"")).join(", ");
        let mut nodes = Vec::new();
        for (index, host) in hosts.into_iter().enumerate() {
            let text = format!(
                "rules:\n  - {{ name: web, listen: \"{host}:8001\", backends: [\"{}\"], \
                 rate_limit: {{ type: fixed_window, limit: 30, window: \"1h\" }} }}\n\
                 cluster: {{ node_name: n{index}, bind_addr: \"{host}:9090\", peers: [{peers}], keys_file: \"{}\" }}\n",
                backend.address,
                files[index].display()
            );
            nodes.push(TestNode::start(host, &text).await);
        }
        let cluster = EncryptedCluster { nodes, files, _dir: dir };
        cluster.wait_for_keys(&[1]).await;
        cluster
    }

    /// Waits until every node sees all nodes alive, with the keys `ids` and the same configuration.
    async fn wait_for_keys(&self, ids: &[u8]) {
        for node in &self.nodes {
            wait_until(&format!("all have {ids:?}"), || async {
                let members: Members = node.get_json("/api/v1/members").await;
                let digest = &members.members[0].config_digest;
                members.members.len() == 3
                    && members.members.iter().all(|member| {
                        member.state == "alive"
                            && member.keys == ids
                            && member.config_digest == *digest
                    })
            })
            .await;
        }
    }

    /// Applies `change` to the first node's key file, copies the file to the other nodes, reloads
    /// it everywhere, and waits until all nodes report the key IDs `ids`.
    async fn rotate(&self, ids: &[u8], change: impl Fn(&Path) -> String) {
        change(&self.files[0]);
        let _ = self.nodes[0].node.reload_keys();
        for (node, file) in self.nodes.iter().zip(&self.files).skip(1) {
            let temp_file = file.with_extension("new");
            fs::copy(&self.files[0], &temp_file).unwrap();
            fs::rename(&temp_file, file).unwrap();
            let _ = node.node.reload_keys();
        }
        self.wait_for_keys(ids).await;
    }

    /// Reports the datagrams that any node dropped because it could not decrypt them.
    async fn decryption_drops(&self) -> Vec<String> {
        let mut dropped = Vec::new();
        for node in &self.nodes {
            let metrics = node.metrics().await;
            dropped.extend(metrics.lines().filter_map(|line| {
                let rest = line.strip_prefix("tidegate_gossip_dropped_total{reason=\"")?;
                let (reason, count) = rest.split_once("\"} ")?;
                let is_crypto_error =
                    ["unknown_key", "bad_seal", "replay", "plaintext"].contains(&reason);
                (is_crypto_error && count != "0").then(|| line.to_owned())
            }));
        }
        dropped
    }
}

fn key_id(key_id: u8) -> KeyId {
    KeyId::new(key_id).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn key_rotation_drops_no_datagrams() {
    let backend = Backend::echo().await;
    let cluster = EncryptedCluster::start(&backend).await;
    cluster.rotate(&[1, 2], |file| keys::install(file, None).unwrap()).await;
    cluster.rotate(&[2, 1], |file| keys::make_primary(file, key_id(2)).unwrap()).await;
    cluster.rotate(&[2], |file| keys::remove(file, key_id(1)).unwrap()).await;
    assert_eq!(cluster.decryption_drops().await, Vec::<String>::new());
    for node in &cluster.nodes {
        wait_until("session tickets use a shared key", || async {
            let status: Status = node.get_json("/api/v1/status").await;
            status.tickets.shared && status.tickets.sealing_s.is_some()
        })
        .await;
    }

    // The salt is unchanged, so all nodes still hash client keys the same way.
    for _ in 0..30 {
        assert!(is_served(cluster.nodes[0].address(8001)).await);
    }
    for node in &cluster.nodes[1..] {
        wait_until("the other nodes know the usage", || async {
            let limits: Limits = node.get_json("/api/v1/limits").await;
            limits.limits[0].spent_elsewhere == 30
        })
        .await;
        assert!(!is_served(node.address(8001)).await);
    }
    wait_until("the status shows the new key", || async {
        let status: Status = cluster.nodes[0].get_json("/api/v1/status").await;
        let gossip = status.gossip.unwrap();
        gossip.authenticated && gossip.keys == [2] && gossip.cloned.is_none()
    })
    .await;
    let metrics = cluster.nodes[0].metrics().await;
    assert!(metrics.contains("\ntidegate_gossip_authenticated 1\n"));
    assert!(metrics.contains("\ntidegate_gossip_sealing_key 2\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_key_file_is_ignored_and_reported() {
    let backend = Backend::echo().await;
    let cluster = EncryptedCluster::start(&backend).await;
    let (node, file) = (&cluster.nodes[0], &cluster.files[0]);
    let valid = fs::read(file).unwrap();
    let foreign = file.with_extension("foreign");
    keys::generate(&foreign).unwrap();
    for (invalid, expected) in [
        (b"key 1 00\n".to_vec(), "line 1: malformed key"),
        (fs::read(&foreign).unwrap(), "another cluster"),
        (Vec::new(), "no key"),
    ] {
        fs::write(file, invalid).unwrap();
        let _ = node.node.reload_keys();
        let gossip = node.get_json::<Status>("/api/v1/status").await.gossip.unwrap();
        assert!(gossip.keys_fault.unwrap().contains(expected), "{expected}");
        assert_eq!(gossip.keys, [1]);
        // A full reload rereads the key file, so it reports the error too.
        let text = fs::read_to_string(&node.file).unwrap();
        assert_eq!(
            node.node.reload(&node.file).await,
            tidegate_node::ReloadOutcome::Rejected,
            "{text}"
        );
    }
    cluster.wait_for_keys(&[1]).await;
    fs::write(file, valid).unwrap();
    let _ = node.node.reload_keys();
    let status: Status = node.get_json("/api/v1/status").await;
    assert_eq!(status.gossip.unwrap().keys_fault, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_gossip_status_explains_how_to_enable_encryption() {
    let backend = Backend::echo().await;
    let host = unique_host();
    let rules = web_rule(host, &backends_yaml(&[&backend]));
    let text = format!("{rules}cluster: {{ bind_addr: \"{host}:9090\", insecure: true }}\n");
    let server = TestNode::start(host, &text).await;
    let gossip = server.get_json::<Status>("/api/v1/status").await.gossip.unwrap();
    assert!(!gossip.authenticated && gossip.keys.is_empty());
    assert!(gossip.advice.contains("`tidegate keys generate --file cluster.keys`"));
    assert!(gossip.advice.contains("--keep-usage"));
    assert!(gossip.advice.contains("accept_plaintext_until"));
    assert!(server.metrics().await.contains("\ntidegate_gossip_authenticated 0\n"));
}
