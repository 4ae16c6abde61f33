//! Nodes whose key comes from `TIDEGATE_CLUSTER_SECRET`, across restarts and upgrades.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use tidegate_cluster::transport::keyring::{Keyring, file as keys_file};
use tidegate_test_support::cluster::SECRET;

use super::{TIMEOUT, UpgradableNode};
use crate::harness::host::Host;
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::{acquire_permit, binary, run, try_run, wait_until};

const VARIABLE: &str = "TIDEGATE_CLUSTER_SECRET";
const OTHER_SECRET: &str = "another-secret-another-secret-another";
const TOKEN: &str = "token-of-the-test-nodes";

/// Starts a node whose file has only addresses in its `cluster` section.
fn start(name: &str, gossip: SocketAddr, seed: SocketAddr, secret: &str) -> UpgradableNode {
    let mut node = UpgradableNode::stopped(Host::local(), name, &binary());
    let config = format!(
        "admin: {{ listen: '{}', token_file: token }}
workers: 1
state_dir: state
rules: [{{ listen: '127.0.0.1:0', protocol: http, routes: [{{ respond: 200 }}] }}]
cluster:
  node_name: {name}
  bind_addr: '{gossip}'
  peers: ['{seed}']
",
        node.admin
    );
    // `rewrite_config` would add a key.
    fs::write(node.config_path(), config).unwrap();
    fs::write(node.path("token"), TOKEN).unwrap();
    restart(&mut node, secret);
    node
}

fn restart(node: &mut UpgradableNode, secret: &str) {
    node.spawn(|program| {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"exec "$0" "$@" --last-good last-good"#]).arg(program);
        shell.env(VARIABLE, secret);
        shell
    });
    wait_until("the node runs", TIMEOUT, || node.get("/livez"));
}

/// Runs a command in `dir`, with the variable set to `secret`. Returns all of its output.
fn cli(dir: &Path, secret: &str, line: &str) -> Result<String, String> {
    let mut command = Command::new(binary());
    command.args(line.split(' ')).current_dir(dir).env(VARIABLE, secret);
    let output = try_run(&mut command, TIMEOUT).expect("the command finishes");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Runs a command against `node`, without the variable.
fn admin(node: &UpgradableNode, line: &str) -> Result<String, String> {
    cli(&node.path(""), "", &format!("{line} --admin http://{} --token-file token", node.admin))
}

#[track_caller]
fn wait_for_output(node: &UpgradableNode, line: &str, expected: &str, count: usize) {
    wait_until(&format!("`{line}` shows `{expected}`"), TIMEOUT, || {
        let (Ok(output) | Err(output)) = admin(node, line);
        (output.matches(expected).count() >= count).then_some(())
    });
}

fn start_pair() -> [UpgradableNode; 2] {
    let seed = free_loopback_addr();
    let nodes = [("a", seed), ("b", free_loopback_addr())]
        .map(|(name, gossip)| start(name, gossip, seed, SECRET));
    for node in &nodes {
        wait_for_output(node, "members", " alive ", 2);
        node.wait_ready();
    }
    nodes
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn rotation_starts_with_an_export_of_the_secret() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let nodes = start_pair();
    let export = "keys export --output cluster.keys";
    for (index, node) in nodes.iter().enumerate() {
        let error = admin(&nodes[0], "keys rotate").unwrap_err();
        // Nodes are checked in the order of their random IDs.
        let is_named = |node: &UpgradableNode| {
            error.contains(&format!("{} derives its key from a secret", node.name))
        };
        assert!(nodes[index..].iter().any(is_named), "{error}");
        assert!(error.contains("no key was changed") && error.contains("keys export"), "{error}");

        let error = cli(&node.path(""), "", export).unwrap_err();
        assert!(error.contains(VARIABLE) && !node.path("cluster.keys").exists(), "{error}");
        cli(&node.path(""), SECRET, export).unwrap();
        let config = fs::read_to_string(node.config_path()).unwrap();
        fs::write(node.config_path(), config + "  keys_file: cluster.keys\n").unwrap();
        admin(node, "upgrade").unwrap();
        nodes.iter().for_each(|node| wait_for_output(node, "members", " alive ", 2));
    }
    wait_for_output(&nodes[0], "keys rotate", "rotated to gossip key", 1);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn last_good_copy_keeps_a_lost_secret_but_not_a_replaced_one() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let [a, mut b] = start_pair();
    let copy = b.path("last-good/last-good.json");
    wait_until("the configuration is saved", TIMEOUT, || copy.exists().then_some(()));
    restart(&mut b, "");
    wait_for_output(&b, "status", "LAST GOOD CONFIGURATION", 1);
    wait_for_output(&b, "members", " alive ", 2);

    fs::write(b.config_path(), "rules: none").unwrap();
    restart(&mut b, OTHER_SECRET);
    wait_for_output(&a, "members", " failed ", 1);
    assert!(!(a.log() + &b.log()).contains(SECRET));
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn mistyped_secret_fails_readiness_until_it_is_corrected() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let [a, mut b] = start_pair();
    restart(&mut b, OTHER_SECRET);
    wait_for_output(&b, "status", "no: locked out", 1);
    wait_for_output(&b, "status", &format!("restart it with the same `{VARIABLE}`"), 1);
    wait_for_output(&b, "status --json", "join_rejected", 1);
    assert!(a.get("/readyz").is_some());

    restart(&mut b, SECRET);
    b.wait_ready();
    wait_for_output(&b, "status", "current: overrides", 1);
    // The new process of an upgrade inherits the states, although no peer is left to confirm them.
    drop(a);
    admin(&b, "upgrade").unwrap();
    wait_for_output(&b, "status", "current: overrides", 1);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn doctor_and_config_export_do_not_blame_the_file_for_an_unset_secret() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let gossip = free_loopback_addr();
    let node = start("a", gossip, gossip, SECRET);
    node.wait_ready();
    let (Ok(output) | Err(output)) = admin(&node, "doctor");
    assert!(output.contains("/etc/default/tidegate"), "{output}");
    assert!(!output.contains("cannot start"), "{output}");

    let config = fs::read_to_string(node.config_path()).unwrap();
    fs::write(node.path("shared.yaml"), config + "  shared_config: true\n").unwrap();
    let error = cli(&node.path(""), "", "config export out --config shared.yaml").unwrap_err();
    assert!(error.contains("has no revision"), "{error}");
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn backup_and_init_write_the_derived_key() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (gossip, dirs) = (free_loopback_addr(), [temp_dir(), temp_dir()]);
    let mut node = start("a", gossip, gossip, SECRET);
    node.wait_ready();
    admin(&node, "backup archive").unwrap();
    node.kill();
    let mut restore = Command::new(binary());
    restore.args(["restore", "--config", "lb.yaml"]).arg(node.path("archive"));
    run(restore.current_dir(&dirs[0]), TIMEOUT);
    let output = cli(dirs[1].path(), SECRET, "init --cluster").unwrap();
    assert!(output.contains(&format!("wrote the key of {VARIABLE}")), "{output}");
    for dir in &dirs {
        let keyring = keys_file::read(&dir.path().join("cluster.keys")).unwrap();
        assert_eq!(keyring, Keyring::from_secret(SECRET).unwrap());
        cli(dir.path(), "", "check").unwrap();
    }
}
