//! Nodes of the previous release and of this build in one cluster.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tidegate_cli::setup::keys;

use super::{cli, is_admitted, previous_release, request, wait_for_value};
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::{Requirement, acquire_permit, binary};
use crate::upgrade::UpgradableNode;

const LIMIT: usize = 20;

pub(super) struct Member {
    pub(super) node: UpgradableNode,
    open_port: u16,
    pub(super) limited_port: u16,
}

#[test]
#[ignore = "release: needs the previous release"]
fn both_versions_share_membership_bans_and_a_rate_limit() {
    let requirements = [Requirement::EarlierReleases, Requirement::IdleHost];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (backend, dir) = (Backend::http("b"), temp_dir());
    let open = format!("backends: ['{}']", backend.address());
    let limit = format!("rate_limit: {{ limit: {LIMIT}, window: 1h, consistency: strict }}");
    let members = start_members(dir.path(), &open, &format!("{open}, {limit}"));
    check_membership(&members);
    check_bans(&members);
    check_rate_limit(&members);
    check_membership(&members);
}

#[test]
#[ignore = "release: needs the previous release"]
fn split_reaches_both_versions_but_cannot_wait_for_the_previous_one() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let ([blue, green], dir) = (["blue", "green"].map(Backend::http), temp_dir());
    let (blue_keys, green_keys) =
        (format!("backends: ['{}']", blue.address()), format!("backends: ['{}']", green.address()));
    let groups = format!("[{{ {blue_keys} }}, {{ {green_keys}, weight: 0 }}]");
    let routes = format!("protocol: http, routes: [{{ name: shop, groups: {groups} }}]");
    let members = start_members(dir.path(), &routes, &blue_keys);
    check_membership(&members);
    let expect_responder = |name: &str| {
        for Member { node, open_port, .. } in &members {
            let response = request(node, Ipv4Addr::LOCALHOST, *open_port, "");
            assert!(response.contains(name), "{}: {response}", node.name);
        }
    };
    for (member, expected) in members.iter().zip(["nothing was changed", "old1 runs an older"]) {
        let error = member.node.cli("split open 0 1 --wait").unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    expect_responder("blue");
    let output = members[1].node.cli("split open 0 1").unwrap();
    assert!(output.contains("old2 has not checked the groups"), "{output}");
    expect_responder("green");
}

/// Starts two nodes of each version. `open_keys` and `limited_keys` configure their two rules.
pub(super) fn start_members(dir: &Path, open_keys: &str, limited_keys: &str) -> Vec<Member> {
    let (old, new) = (previous_release(), binary());
    let programs = [("old1", &old), ("new1", &new), ("old2", &old), ("new2", &new)];
    let keys_file = dir.join("cluster.keys");
    keys::generate(&keys_file).unwrap();
    let peers: Vec<_> = programs.iter().map(|_| free_loopback_addr().to_string()).collect();
    let mut members = Vec::new();
    for ((name, program), address) in programs.iter().zip(&peers) {
        let cluster = json!({
            "enabled": true, "node_name": name, "bind_addr": address, "peers": peers,
            "keys_file": keys_file,
        });
        let (open, limited) = (free_loopback_addr(), free_loopback_addr());
        let mut node = UpgradableNode::stopped(Host::local(), name, program);
        node.rewrite_config(&format!(
            "workers: 1
cluster: {cluster}
rules:
  - {{ name: open, listen: '{open}', {open_keys} }}
  - {{ name: limited, listen: '{limited}', {limited_keys} }}
"
        ));
        node.spawn(Command::new);
        members.push(Member { node, open_port: open.port(), limited_port: limited.port() });
    }
    members
}

pub(super) fn check_membership(members: &[Member]) {
    let alive: Value = members.iter().map(|member| (member.node.name.as_str(), "alive")).collect();
    for Member { node, .. } in members {
        node.wait_ready();
        wait_for_value(node, &alive, || json!(node.members()));
    }
}

/// Each node issues a ban and the next node lifts it. All nodes must enforce both changes.
fn check_bans(members: &[Member]) {
    for index in 0..members.len() {
        let client = Ipv4Addr::new(127, 0, 1, index as u8 + 1);
        for (offset, command, admitted) in [(0, "ban", false), (1, "unban", true)] {
            let issuer = &members[(index + offset) % members.len()].node;
            println!("{}: {command} {client}", issuer.name);
            cli(issuer, &format!("{command} {client}"));
            for Member { node, open_port, .. } in members {
                let observe = || json!(is_admitted(node, client, *open_port));
                wait_for_value(node, &json!(admitted), observe);
                assert!(is_admitted(node, Ipv4Addr::LOCALHOST, *open_port), "{}", node.name);
            }
        }
    }
}

/// Each client offers the whole limit to every node, so a node that counted alone would double the
/// total. Several clients are needed because each key has its own owner.
fn check_rate_limit(members: &[Member]) {
    for client in (1..=12).map(|number| Ipv4Addr::new(127, 0, 2, number)) {
        let mut admitted = vec![0_usize; members.len()];
        for _ in 0..LIMIT {
            for (member, count) in members.iter().zip(&mut admitted) {
                *count += usize::from(is_admitted(&member.node, client, member.limited_port));
            }
        }
        assert_eq!(admitted, [LIMIT / 4; 4], "{client}");
    }
}
