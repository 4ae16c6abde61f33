//! The admin token in a return to the previous release, and in a backup.

use std::fs;
use std::process::Command;

use super::{TIMEOUT, UpgradableNode};
use crate::earlier_releases::previous_release;
use crate::harness::server::temp_dir;
use crate::harness::{Requirement, acquire_permit, binary, run, wait_until};

const RULES: &str = "workers: 1
rules: [{ listen: '127.0.0.1:0', protocol: http, routes: [{ respond: 200 }] }]
";

#[test]
#[ignore = "release: needs the previous release"]
fn command_of_the_previous_release_finds_the_generated_token() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let dir = temp_dir();
    let admin_file = dir.path().join("admin.json");
    let node = UpgradableNode::start_with("n", RULES, |program| {
        let mut command = Command::new(program);
        command.env("TIDEGATE_ADMIN_FILE", &admin_file);
        command
    });
    let runs_previous_release =
        || fs::read_link(format!("/proc/{}/exe", node.pid())).unwrap() == previous_release();
    let previous_upgrade = || {
        let mut command = Command::new(previous_release());
        command.arg("upgrade");
        command
    };

    node.install(&previous_release());
    run(previous_upgrade().args(["--admin", &format!("http://{}", node.admin)]), TIMEOUT);
    assert!(runs_previous_release());

    // The package's scripts use the file in both directions.
    node.install(&binary());
    run(previous_upgrade().env("TIDEGATE_ADMIN_FILE", &admin_file), TIMEOUT);
    assert!(!runs_previous_release());
    wait_until("the file has the generated token", TIMEOUT, || {
        fs::read_to_string(&admin_file).ok()?.find(r#""token":""#)
    });
    node.install(&previous_release());
    run(previous_upgrade().env("TIDEGATE_ADMIN_FILE", &admin_file), TIMEOUT);
    assert!(runs_previous_release());
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn backup_replaces_the_token_of_an_unusable_file() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut node = UpgradableNode::start("n", &format!("state_dir: state\n{RULES}"));
    let cli = |node: &UpgradableNode, line: &str| {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).args(["--admin", &format!("http://{}", node.admin)]);
        run(command.current_dir(node.path("")), TIMEOUT)
    };
    // A stored token still works after the token of the file has expired.
    fs::write(node.path("stored"), cli(&node, "tokens create backups --role admin")).unwrap();
    fs::write(node.path("token"), "leaked").unwrap();
    let config = fs::read_to_string(node.config_path()).unwrap();
    fs::write(node.config_path(), config.replacen("admin: {", "admin: { token_file: token,", 1))
        .unwrap();
    cli(&node, "upgrade");
    fs::remove_file(node.path("token")).unwrap();
    node.wait_for_log("the previous admin token expires");
    cli(&node, "backup archive --token-file stored");
    node.kill_process_group();

    let dir = temp_dir();
    let mut restore = Command::new(binary());
    restore.args(["restore", "--config", "lb.yaml"]).arg(node.path("archive"));
    run(restore.current_dir(&dir), TIMEOUT);
    let admin = tidegate_config::load(&dir.path().join("lb.yaml")).unwrap().plan.node.admin;
    assert!(admin.token.is_some_and(|token| token.len() == 32));
}
