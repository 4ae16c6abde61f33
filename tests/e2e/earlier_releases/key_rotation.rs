//! `tidegate keys rotate` with releases that lack it, or that forget the retired keys.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::mixed::{check_membership, start_members};
use super::{cli, cli_command, cli_json, release_binary, wait_for_value};
use crate::acme::TIMEOUT;
use crate::harness::backend::Backend;
use crate::harness::server::temp_dir;
use crate::harness::{Requirement, acquire_permit, binary, try_run};
use crate::upgrade::UpgradableNode;

const RELEASE_WITHOUT_ROTATION: &str = "91c2266c";
const RELEASE_WITHOUT_RETIREMENTS: &str = "c7d1437b";

#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn rotation_needs_upgraded_members_and_a_downgrade_needs_a_current_key_file() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let (backend, dir) = (Backend::http("b"), temp_dir());
    let rule = format!("backends: ['{}']", backend.address());
    let release = release_binary(RELEASE_WITHOUT_ROTATION);
    let programs = [("lb1", binary()), ("lb2", release.clone())];
    let mut members = start_members(&programs, dir.path(), &rule, &rule);
    check_membership(&members);
    members.iter_mut().for_each(|member| restart_with_state(&mut member.node));
    let (lb1, lb2) = (&members[0].node, &members[1].node);
    wait_for_output(lb1, "keys rotate", "no key was changed: lb2 runs an older version");

    lb2.install(&binary());
    cli(lb2, "upgrade");
    wait_for_output(lb1, "keys rotate", "rotated to gossip key");

    lb2.install(&release);
    wait_for_output(lb2, "upgrade", "the key file is outdated");
    // Both nodes read this file.
    cli(lb1, &format!("keys export --output {}", dir.path().join("cluster.keys").display()));
    cli(lb2, "upgrade");
    wait_for_value(lb2, &json!(2), || cli_json(lb2, "status")["gossip"]["alive"].clone());
    wait_for_output(lb1, "keys rotate", "lb2 runs an older version");
}

#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn key_that_an_older_release_retired_stays_retired_and_prevents_a_downgrade() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let (backend, dir) = (Backend::http("b"), temp_dir());
    let rule = format!("backends: ['{}']", backend.address());
    let release = release_binary(RELEASE_WITHOUT_RETIREMENTS);
    let programs = [("lb1", binary()), ("lb2", release.clone())];
    let mut members = start_members(&programs, dir.path(), &rule, &rule);
    check_membership(&members);
    members.iter_mut().for_each(|member| restart_with_state(&mut member.node));
    let (node, file) = (&members[1].node, dir.path().join("cluster.keys"));
    let original = fs::read(&file).unwrap();
    let export = format!("keys export --output {}", file.display());
    wait_for_output(node, "keys rotate", "rotated to gossip key");
    cli(node, &export);
    node.install(&binary());
    cli(node, "upgrade");

    fs::write(&file, original).unwrap();
    wait_for_output(node, "status", "has returned to a retired key");
    node.install(&release);
    wait_for_output(node, "upgrade", "can return to a retired gossip key");
    cli(node, &export);
    cli(node, "upgrade");
    wait_for_output(&members[0].node, "keys rotate", "rotated to gossip key");
}

/// Adds the settings that a rotation needs.
fn restart_with_state(node: &mut UpgradableNode) {
    cli(node, "leave");
    node.wait_exit(TIMEOUT);
    let admin = format!("admin: {{ listen: '{}', token_file: token }}", node.admin);
    let config = format!("{admin}\nstate_dir: state\n{}", node.config_text());
    fs::write(node.config_path(), config).unwrap();
    fs::write(node.path("token"), "secret\n").unwrap();
    node.spawn(Command::new);
    node.wait_ready();
}

/// Repeats a command until its output or its error contains `expected`.
#[track_caller]
fn wait_for_output(node: &UpgradableNode, arguments: &str, expected: &str) {
    wait_for_value(node, &json!(expected), || {
        let output = try_run(&mut cli_command(node, arguments), TIMEOUT).unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        json!(if text.contains(expected) { expected } else { text.as_str() })
    });
}
