//! How a keyless cluster of the previous release gets a key, and how a node returns to that release.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_test_support::cluster::SECRET;

use super::{TIMEOUT, UpgradableNode, get};
use crate::earlier_releases::previous_release;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::Load;
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::test_cluster::NODE_NAMES;
use crate::harness::{Requirement, acquire_permit, binary, report, run, wait_until};

const QUOTA: usize = 9;
/// The time until `accept_plaintext_until`, which must suffice for three upgrades on a busy host.
const ROLLOUT_TIME: Duration = Duration::from_secs(60);
const DROPPED: &str = "tidegate_gossip_dropped_total";
const INSECURE: &str = "  insecure: true\n";

struct Member {
    node: UpgradableNode,
    gossip: SocketAddr,
    web: SocketAddr,
    limited: SocketAddr,
}

impl Member {
    /// Prepares a node of the previous release without a key.
    fn new(name: &str, seeds: &[SocketAddr], backend: &Backend) -> Member {
        let node = UpgradableNode::stopped(Host::local(), name, &previous_release());
        let [gossip, web, limited] = [(); 3].map(|()| free_loopback_addr());
        let seeds: Vec<_> = seeds.iter().map(ToString::to_string).collect();
        let config = format!(
            "admin: {{ listen: '{}' }}
workers: 1
rules:
  - {{ name: web, listen: '{web}', protocol: http, backends: ['{}'] }}
  - name: limited
    listen: '{limited}'
    protocol: http
    routes: [{{ respond: 200 }}]
    rate_limit: {{ type: fixed_window, limit: {QUOTA}, window: 300d, consistency: strict }}
cluster:
  node_name: {name}
  bind_addr: '{gossip}'
  peers: {seeds:?}
  state_dir: state
{INSECURE}",
            node.admin,
            backend.address()
        );
        fs::write(node.config_path(), config).unwrap();
        Member { node, gossip, web, limited }
    }

    /// Starts the installed binary with a last good copy, as the systemd unit does.
    fn spawn(&mut self) {
        self.node.spawn(|program| {
            let mut shell = Command::new("sh");
            shell.args(["-c", r#"exec "$0" "$@" --last-good last-good"#]).arg(program);
            shell
        });
    }

    /// Removes `insecure` from the `cluster` section, and appends `lines` to it.
    fn add_cluster_settings(&self, lines: &str) {
        let config = fs::read_to_string(self.node.config_path()).unwrap();
        fs::write(self.node.path("edited"), config.replace(INSECURE, "") + lines).unwrap();
        fs::rename(self.node.path("edited"), self.node.config_path()).unwrap();
    }

    fn is_encrypted(&self) -> bool {
        !self.node.status()["gossip"]["keys"].as_array().unwrap().is_empty()
    }

    /// Upgrades to the binary under test with the command of the previous release.
    fn upgrade(&self) -> String {
        self.node.install(&binary());
        let mut command = Command::new(previous_release());
        run(command.args(["upgrade", "--admin", &format!("http://{}", self.node.admin)]), TIMEOUT)
    }
}

/// Starts three nodes of the previous release. The first node is the only seed.
fn start_keyless_cluster(backend: &Backend) -> Vec<Member> {
    let mut members: Vec<Member> = Vec::new();
    for name in NODE_NAMES {
        let seeds = Vec::from_iter(members.first().map(|first| first.gossip));
        let mut member = Member::new(name, &seeds, backend);
        member.spawn();
        member.node.wait_ready();
        members.push(member);
    }
    wait_for_convergence(&members);
    members
}

#[track_caller]
fn wait_for_convergence(members: &[Member]) {
    let has_converged = || members.iter().all(|member| member.node.sees_alive(&NODE_NAMES));
    wait_until("all nodes see each other", TIMEOUT, || has_converged().then_some(()));
}

/// Starts a keyless node that lists `seed`, and checks that its requests to join are dropped.
fn assert_stranger_stays_out(members: &[Member], seed: &Member, reason: &str, backend: &Backend) {
    let label = format!("reason=\"{reason}\"");
    let dropped = || seed.node.metric(DROPPED, &[&label]).unwrap();
    let before = dropped();
    let mut stranger = Member::new("stranger", &[seed.gossip], backend);
    stranger.spawn();
    wait_until("the stranger reports that it is alone", TIMEOUT, || {
        stranger.node.status()["gossip"]["alone"].is_string().then_some(())
    });
    assert!(dropped() > before);
    for member in members {
        assert_eq!(Vec::from_iter(member.node.members().into_keys()), NODE_NAMES);
    }
}

fn generate_keys(file: &Path) {
    run(Command::new(binary()).args(["keys", "generate", "--file"]).arg(file), TIMEOUT);
}

#[test]
#[ignore = "release: needs the previous release"]
fn keyless_cluster_gets_a_key_without_a_failed_request() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let (backend, dir) = (Backend::http("b"), temp_dir());
    let members = start_keyless_cluster(&backend);
    let use_quota = |member: &Member| get(member.limited, "/");
    assert_eq!(Vec::from_iter(members.iter().map(use_quota)), [200; 3]);
    let targets: Vec<_> = members.iter().map(|member| (Host::local(), member.web)).collect();
    let (start, load) = (Instant::now(), Load::start(&targets, 2, Duration::from_millis(20)));

    let keys_file = dir.path().join("cluster.keys");
    generate_keys(&keys_file);
    let deadline_ms = time::unix_ms() + ROLLOUT_TIME.as_millis() as u64;
    let until = time::rfc3339(deadline_ms);
    for member in &members {
        member.add_cluster_settings(&format!(
            "  keys_file: {keys_file:?}\n  accept_plaintext_until: '{until}'\n"
        ));
    }
    // The running process reloads the edited file, but leaves the key to its successor.
    for member in &members {
        wait_until("the node reloads its file", TIMEOUT, || {
            member.node.status()["config"].to_string().contains("cluster.keys_file").then_some(())
        });
        assert!(!member.is_encrypted());
    }
    for member in &members {
        member.upgrade();
        assert!(member.is_encrypted());
        wait_for_convergence(&members);
        assert_eq!(use_quota(member), 200);
    }
    assert!(time::unix_ms() < deadline_ms, "the upgrades took longer than {ROLLOUT_TIME:?}");
    wait_until("plaintext ends", ROLLOUT_TIME * 2, || {
        let is_closed = |member: &Member| member.node.status()["gossip"]["authenticated"] == true;
        members.iter().all(is_closed).then_some(())
    });
    assert_stranger_stays_out(&members, &members[0], "plaintext", &backend);
    wait_for_convergence(&members);

    let records = load.stop();
    report(&format!("key rollout: {} requests", records.len()));
    records.assert_no_failures(start, members.len());
    // Three requests were admitted before the rollout, and three during it.
    let statuses = Vec::from_iter(members.iter().cycle().take(6).map(use_quota));
    assert_eq!(statuses, [200, 200, 200, 429, 429, 429]);
}

#[test]
#[ignore = "release: needs the previous release"]
fn upgrade_rejects_a_first_key_that_would_split_the_cluster() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let backend = Backend::http("b");
    let members = start_keyless_cluster(&backend);
    let first = &members[0];
    generate_keys(&first.node.path("cluster.keys"));
    first.add_cluster_settings("  keys_file: cluster.keys\n");
    first.node.install(&binary());
    let error = first.node.command("upgrade").unwrap_err();
    assert!(error.contains("`cluster.accept_plaintext_until`"), "{error}");
    assert!(!first.is_encrypted());
    wait_for_convergence(&members);

    // The rejected attempt must not tie the node's state to the first key file.
    fs::remove_file(first.node.path("cluster.keys")).unwrap();
    generate_keys(&first.node.path("cluster.keys"));
    first.add_cluster_settings("  accept_plaintext_until: '2126-01-01T00:00:00Z'\n");
    first.upgrade();
    assert!(first.is_encrypted());
    wait_for_convergence(&members);
}

#[test]
#[ignore = "release: needs the previous release"]
fn keyless_node_refuses_the_upgrade_and_restarts_with_only_its_known_peers() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let backend = Backend::http("b");
    let mut members = start_keyless_cluster(&backend);
    let first = &mut members[0];
    wait_until("the node saves its peers and its configuration", TIMEOUT, || {
        let state = fs::read_to_string(first.node.path("state/state.json")).ok()?;
        let has_copy = first.node.path("last-good/last-good.json").exists();
        (has_copy && state.matches("127.0.0.1").count() >= 2).then_some(())
    });
    first.add_cluster_settings("");
    first.node.install(&binary());
    let error = first.node.command("upgrade").unwrap_err();
    assert!(error.contains("cluster: has no key"), "{error}");
    assert_eq!(get(first.web, "/"), 200);

    // A last good copy of 0.7.0 or earlier can have neither a key nor `insecure`.
    first.node.kill_process_group();
    let copy = first.node.path("last-good/last-good.json");
    let text = fs::read_to_string(&copy).unwrap();
    fs::write(&copy, text.replace(r"  insecure: true\n", "")).unwrap();

    // This node has no seeds, so it recognizes its peers only from its saved state.
    first.spawn();
    first.node.wait_ready();
    assert_eq!(get(first.web, "/"), 200);
    assert!(first.node.status()["problems"].to_string().contains("has no key"));
    wait_for_convergence(&members);
    assert_stranger_stays_out(&members, &members[0], "unknown_sender", &backend);
}

#[test]
#[ignore = "release: needs the previous release"]
fn return_to_the_previous_release_keeps_the_key_from_a_secret() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let backend = Backend::http("b");
    let mut member = Member::new("n1", &[], &backend);
    member.add_cluster_settings("");
    let with_secret = |program: &Path| {
        let mut command = Command::new(program);
        command.env("TIDEGATE_CLUSTER_SECRET", SECRET);
        command
    };
    member.node.install(&binary());
    member.node.spawn(|program| with_secret(&program));
    member.node.wait_ready();

    member.node.install(&previous_release());
    member.node.command("upgrade").unwrap();
    assert!(member.is_encrypted());
}
