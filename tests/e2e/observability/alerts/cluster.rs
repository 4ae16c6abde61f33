//! Scenarios in which cluster members fail or are misconfigured.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::LazyLock;

use tempfile::TempDir;

use super::replay::{Replay, Timeline};
use super::wait_for_metric;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::{binary, run, wait_until};

pub(super) fn only_peer_dies() -> Replay {
    let (a, mut b) = start_pair();
    let timeline = Timeline::from_healthy(&[&a.node, &b.node]);
    b.node.kill();
    wait_for_metric(&a.node, "tidegate_gossip_alone", &[], |alone| alone == 1.0);
    timeline.finish_steady(&[&a.node])
}

pub(super) fn listed_peer_shuts_down() -> Replay {
    let (a, b) = start_pair();
    let timeline = Timeline::from_healthy(&[&a.node, &b.node]);
    a.node.signal(libc::SIGTERM);
    wait_for_metric(&b.node, "tidegate_peers_missing", &[], |missing| missing == 1.0);
    timeline.finish_steady(&[&b.node])
}

pub(super) fn running_peer_is_not_scraped() -> Replay {
    let (a, b) = start_pair();
    Timeline::from_healthy(&[&a.node, &b.node]).finish_steady(&[&a.node])
}

/// A node in maintenance gets a different configuration, then an invalid one, and finally dies.
pub(super) fn peer_in_maintenance_breaks() -> Replay {
    const PEERS: &str = "tidegate_peers_in_maintenance";
    let (mut a, b) = start_pair();
    a.node.cli("maintenance on").unwrap();
    wait_for_metric(&b.node, PEERS, &[], |peers| peers == 1.0);
    let mut timeline = Timeline::from_healthy(&[&a.node, &b.node]);
    a.node.replace_config(&a.node.config_text().replace("respond: 200", "respond: 204"));
    a.node.cli("reload").unwrap();
    wait_for_metric(&b.node, "tidegate_config_drift", &[], |drifted| drifted > 0.0);
    a.node.replace_config("rules: 1\n");
    a.node.cli("reload").unwrap_err();
    timeline.record(&[&a.node, &b.node]);
    a.node.kill();
    wait_for_metric(&b.node, "tidegate_gossip_alone", &[], |alone| alone == 1.0);
    timeline.finish_steady(&[&b.node])
}

pub(super) fn one_node_gets_another_configuration() -> Replay {
    let (a, mut b) = start_pair();
    let timeline = Timeline::from_healthy(&[&a.node, &b.node]);
    b.node.replace_config(&b.node.config_text().replace("respond: 200", "respond: 204"));
    b.node.signal(libc::SIGHUP);
    wait_for_metric(&a.node, "tidegate_config_drift", &[], |drifted| drifted > 0.0);
    timeline.finish_steady(&[&a.node, &b.node])
}

pub(super) fn two_nodes_share_a_name() -> Replay {
    let a = Member::start("a", &[], "");
    let timeline = Timeline::from_healthy(&[&a.node]);
    let mut duplicate = Member::start("a", &[a.gossip], "");
    duplicate.node.name = "namesake".to_owned();
    wait_for_metric(&a.node, "tidegate_gossip_duplicates", &[], |duplicates| duplicates > 0.0);
    timeline.finish_steady(&[&a.node, &duplicate.node])
}

pub(super) fn two_nodes_advertise_one_address() -> Replay {
    let (a, b) = start_pair();
    let timeline = Timeline::from_healthy(&[&a.node, &b.node]);
    let duplicate = Member::launch("c", &[a.gossip], &format!(r#"advertise_addr: "{}""#, b.gossip));
    wait_for_metric(&b.node, "tidegate_gossip_duplicates", &[], |duplicates| duplicates > 0.0);
    timeline.finish_steady(&[&a.node, &b.node, &duplicate.node])
}

/// Alert scenario: a node starts from a copy of another node's state file, in a cluster with keys.
pub(super) fn state_is_copied_with_encrypted_gossip() -> Replay {
    let (_keys, setting) = generate_keys();
    start_clone_from_copied_state(&setting)
}

/// Alert scenario: a node starts from a copy of another node's state file, with plaintext gossip.
pub(super) fn state_is_copied_with_plaintext_gossip() -> Replay {
    start_clone_from_copied_state("insecure: true")
}

/// Starts a second node from a copy of the first node's state file, and records the metrics once
/// the first node detects the clone. `settings` are added to both nodes' `cluster` sections.
fn start_clone_from_copied_state(settings: &str) -> Replay {
    let states = [temp_dir(), temp_dir()];
    let [original, copy] = states.each_ref().map(|dir| dir.path());
    let a = Member::start("a", &[], &format!("state_dir: {}, {settings}", original.display()));
    let timeline = Timeline::from_healthy(&[&a.node]);
    let try_copy = || fs::copy(original.join("state.json"), copy.join("state.json")).ok();
    wait_until("the state is saved", DEFAULT_TIMEOUT, try_copy);
    let b = Member::launch("b", &[a.gossip], &format!("state_dir: {}, {settings}", copy.display()));
    wait_for_metric(&a.node, "tidegate_gossip_clones", &[], |clones| clones > 0.0);
    timeline.finish_steady(&[&a.node, &b.node])
}

/// A node of another cluster lists this node as a peer, and its join attempts are dropped. The
/// replay repeats one attempt per minute, the rate to which a node with other peers backs off.
pub(super) fn another_cluster_lists_this_node() -> Replay {
    const DROPPED: &str = "tidegate_gossip_dropped_total";
    let a = Member::start("a", &[], "");
    let timeline = Timeline::from_healthy(&[&a.node]);
    let seed = Member::start("x", &[], "label: other");
    let foreign = Member::start("y", &[seed.gossip, a.gossip], "label: other");
    wait_until("the other cluster forms", DEFAULT_TIMEOUT, || {
        foreign.node.sees_alive(&["x", "y"]).then_some(())
    });
    timeline.finish_repeating(&[&a.node], || {
        let before = a.node.metric(DROPPED, &[]).unwrap();
        wait_for_metric(&a.node, DROPPED, &[], |dropped| dropped > before);
    })
}

/// Restarts a node that has gossip keys with a setting that still accepts plaintext gossip.
pub(super) fn migration_to_keys_is_not_finished() -> Replay {
    let (_keys, setting) = generate_keys();
    let mut node = Member::start("a", &[], &setting).node;
    let timeline = Timeline::from_healthy(&[&node]);
    node.kill();
    let migrating = "accept_plaintext_until: 2999-01-01T00:00:00Z, keys_file:";
    node.replace_config(&node.config_text().replace("keys_file:", migrating));
    node.relaunch();
    node.wait_ready();
    timeline.finish_steady(&[&node])
}

/// Replaces the state directory with a file, so that saving a ban fails. The replay repeats the
/// failure every minute, because a node retries a failed write at least that often.
pub(super) fn state_directory_breaks() -> Replay {
    const WRITES: &str = "tidegate_state_writes_total";
    let parent = temp_dir();
    let state = parent.path().join("state");
    let node = Member::start("a", &[], &format!("state_dir: {}", state.display())).node;
    wait_for_metric(&node, WRITES, &[r#"result="written""#], |writes| writes > 0.0);
    let timeline = Timeline::from_healthy(&[&node]);
    timeline.finish_repeating(&[&node], || {
        fs::rename(&state, parent.path().join("moved")).unwrap();
        fs::write(&state, "not a directory").unwrap();
        let admin = format!("http://{}", node.admin);
        run(
            Command::new(binary()).args(["ban", "203.0.113.7", "--for", "1h", "--admin", &admin]),
            DEFAULT_TIMEOUT,
        );
        wait_for_metric(&node, WRITES, &[r#"result="failed""#], |writes| writes > 0.0);
    })
}

pub(super) fn floating_ip_lists_no_node() -> Replay {
    let (_dir, keys) = generate_keys();
    let mut node = Member::start("a", &[], &keys).node;
    let timeline = Timeline::from_healthy(&[&node]);
    let section = "floating_ips: [{ address: 192.0.2.1, nodes: b }]";
    node.replace_config(&format!("{section}\n{}", node.config_text()));
    node.signal(libc::SIGHUP);
    wait_for_metric(&node, "tidegate_floating_ip_ok", &[], |is_ok| is_ok == 0.0);
    timeline.finish_steady(&[&node])
}

struct Member {
    node: Node,
    gossip: SocketAddr,
}

impl Member {
    /// Starts a node without waiting. `settings` are further entries of its `cluster` flow mapping.
    fn launch(name: &str, peers: &[SocketAddr], settings: &str) -> Member {
        // Listeners on different ports would count as configuration drift, so only the address varies.
        static PORT: LazyLock<u16> = LazyLock::new(|| free_loopback_addr().port());
        let gossip = free_loopback_addr();
        let [high, low] = gossip.port().to_be_bytes();
        let listen = SocketAddr::from(([127, 1, high, low], *PORT));
        let peers: Vec<String> = peers.iter().map(ToString::to_string).collect();
        let config = format!(
            r#"workers: 1
rules: [{{ name: web, listen: "{listen}", protocol: http, routes: [{{ respond: 200 }}] }}]
cluster: {{ node_name: {name}, bind_addr: "{gossip}", peers: {peers:?}, {settings} }}
"#
        );
        Member { node: Node::launch(Host::local(), name, &config), gossip }
    }

    /// Like `launch`, but waits until the node is ready.
    fn start(name: &str, peers: &[SocketAddr], settings: &str) -> Member {
        let member = Member::launch(name, peers, settings);
        member.node.wait_ready();
        member
    }
}

/// Starts a cluster of the nodes `a` and `b`.
fn start_pair() -> (Member, Member) {
    let a = Member::start("a", &[], "");
    let b = Member::start("b", &[a.gossip], "");
    let joined = || [&a, &b].iter().all(|member| member.node.sees_alive(&["a", "b"])).then_some(());
    wait_until("the cluster forms", DEFAULT_TIMEOUT, joined);
    wait_for_metric(&b.node, "tidegate_peers_missing", &[], |missing| missing == 0.0);
    (a, b)
}

/// Generates a key file, and returns its directory and the setting that names it.
fn generate_keys() -> (TempDir, String) {
    let dir = temp_dir();
    let file = dir.path().join("cluster.keys");
    tidegate_cli::setup::keys::generate(&file).unwrap();
    (dir, format!("keys_file: {}", file.display()))
}
