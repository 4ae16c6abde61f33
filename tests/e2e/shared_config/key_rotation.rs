//! `tidegate keys rotate` and `keys export`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde_json::json;
use tidegate_cluster::transport::keyring::rotated::ActiveKeys;
use tidegate_test_support::response::Response;

use super::site::{Member, Output, REQUIREMENTS, Site, TIMEOUT, rules};
use crate::harness::load::Load;
use crate::harness::{Requirement, acquire_permit, wait_until};

#[test]
#[ignore = "needs root"]
fn rotation_fails_no_request_and_keeps_sessions_and_state() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    let settings = "    sticky: cookie\n    \
                    rate_limit: { limit: 1000000, window: 1h, consistency: strict }\n";
    site.write("sticky.yaml", &rules(81, settings));
    site.nodes[0].run("apply sticky.yaml").expect(true, &[]);
    site.wait_for_revision(1, "blue");
    site.nodes[0].run("api-keys add acme --store customers").expect(true, &[]);
    let cookie = new_cookie(&site.nodes[0], "a=b").unwrap();
    let original = export(&site.nodes[0]);

    let targets: Vec<_> =
        site.nodes.iter().map(|node| (node.host(), ([127, 0, 0, 1], 8080).into())).collect();
    let (started, load) = (Instant::now(), Load::start(&targets, 1, Duration::from_millis(20)));
    rotate(&site, 0);
    rotate(&site, 1);
    load.stop().assert_no_failures(started, 3);
    let exported = export(&site.nodes[2]);
    assert!(!exported.contains(original.split_whitespace().last().unwrap()));
    assert_eq!(new_cookie(&site.nodes[2], &cookie), None);

    // The keys persist across a crash and an upgrade, and the export sets up another node.
    site.nodes[0].kill();
    site.nodes[0].start();
    site.nodes[1].upgrade();
    site.write("cluster.keys", &exported);
    site.add_configured_host().start();
    site.wait_for_cluster();
    site.wait_for_revision(1, "blue");
    for node in &site.nodes {
        assert_eq!(new_cookie(node, &cookie), None);
        node.wait_for_output("api-keys list --store customers", "acme");
    }
    site.nodes[2].run("apply green.yaml").expect(true, &["4 of 4"]);
}

#[test]
#[ignore = "release: needs root, and repeats the rotation for every step"]
fn killing_any_node_at_any_step_leaves_one_cluster() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    rotate(&site, 0);
    for victim in 0..3 {
        for step in 0..3 {
            let old = saved_ids(&site.nodes[victim])[0];
            let ids = &[vec![old, old + 1], vec![old + 1, old], vec![old + 1]][step];
            let command = thread::spawn(site.nodes[0].command("keys rotate"));
            wait_until("the node reaches the step", TIMEOUT, || {
                (saved_ids(&site.nodes[victim]) == *ids || command.is_finished()).then_some(())
            });
            site.nodes[victim].kill();
            println!("node {victim}, step {step}: {}", command.join().unwrap().text);
            site.nodes[victim].start();
            site.wait_for_cluster();
            rotate(&site, step);
        }
    }
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn absent_node_full_disk_and_concurrent_rotations_leave_one_cluster() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    let original = export(&site.nodes[0]);
    site.nodes[2].stop();
    site.nodes[0].wait_for_output("keys rotate", "no key was changed: lb3 would miss");
    assert_eq!(export(&site.nodes[0]), original);
    site.nodes[2].start();
    site.wait_for_cluster();

    let obstacle = site.nodes[1].state_path("rotated.keys.new");
    fs::create_dir(&obstacle).unwrap();
    site.nodes[0].wait_for_output("keys rotate", "lb2 cannot save the keys");
    fs::remove_dir(obstacle).unwrap();

    thread::scope(|scope| {
        for node in &site.nodes {
            scope.spawn(node.command("keys rotate"));
        }
    });
    rotate(&site, 2);
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn different_keys_with_one_id_are_reported_and_a_rotation_replaces_them() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    for node in &site.nodes {
        keys(node, "install --file DIR/cluster.keys").expect(true, &["copy this file"]);
        node.wait_for(|status| status["gossip"]["keys"] == json!([1, 2]));
    }
    site.nodes[0].wait_for_output("members", "differs");
    for command in ["status", "doctor"] {
        site.nodes[0].wait_for_output(command, "key 2 has another fingerprint on lb");
    }
    rotate(&site, 0);
    site.nodes[0].wait_for(|status| !status.to_string().contains("another fingerprint"));
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn key_file_is_outdated_until_it_is_exported_and_a_later_edit_wins() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    let original = export(&site.nodes[0]);
    rotate(&site, 0);
    let node = &mut site.nodes[0];
    let (file, rotated) = (node.dir.path().join("cluster.keys"), export(node));

    // A shell redirection empties the file before the export starts.
    fs::write(&file, "").unwrap();
    assert_eq!(export(node), rotated);
    // Rewriting the same keys is not an edit.
    fs::write(&file, original.replace('\n', "\r\n")).unwrap();
    node.run("reload").expect(true, &[]);
    node.wait_for_output("doctor", "note: the key file is outdated");
    keys(node, "install --file DIR/cluster.keys").expect(false, &["is outdated"]);

    keys(node, "export --config DIR/lb.yaml --output DIR/token").expect(false, &["not a key file"]);
    keys(node, "export --config DIR/lb.yaml --output DIR/cluster.keys").expect(true, &[]);
    keys(node, "install --file DIR/cluster.keys").expect(true, &[]);
    let status = node.wait_for(|status| status["gossip"]["keys"] == json!([2, 3]));
    assert!(status["gossip"]["outdated_keys_file"].is_null());

    node.stop();
    fs::write(&file, &original).unwrap();
    node.start();
    node.wait_for_output("status", "has returned to a retired key");
    assert_eq!(node.status()["gossip"]["keys"], json!([2, 3]));

    // Only explicit commands return to the retired key.
    fs::copy(&file, node.dir.path().join("old.keys")).unwrap();
    keys(node, "export --config DIR/lb.yaml --output DIR/cluster.keys").expect(true, &[]);
    keys(node, "install --file DIR/cluster.keys --from DIR/old.keys").expect(true, &[]);
    keys(node, "use 1 --file DIR/cluster.keys").expect(true, &["key 1 was retired"]);
    node.wait_for(|status| status["gossip"]["keys"] == json!([1, 2, 3]));

    // A backup repairs damaged state.
    node.stop();
    fs::write(&file, original).unwrap();
    fs::write(node.state_path("rotated.keys"), "damaged").unwrap();
    node.start();
    node.wait_for_output("status", "the rotated gossip keys were lost");
    fs::write(&file, &rotated).unwrap();
    node.wait_for_output("reload", "nothing has changed");
    assert_eq!(export(node), rotated);
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn redeployed_key_file_is_reported_and_leaves_one_cluster() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    let original = export(&site.nodes[0]);
    rotate(&site, 0);
    let rotated = export(&site.nodes[0]);
    let deploy = |node: &Member, keys: &str| {
        fs::write(node.dir.path().join("cluster.keys"), keys).unwrap();
    };
    deploy(&site.nodes[0], &rotated);
    site.nodes[0].wait_for(|status| status["gossip"]["outdated_keys_file"].is_null());
    // The third node knows of the rotation only from its key file.
    site.write("cluster.keys", &rotated);
    site.add_configured_host().start();
    site.wait_for_cluster();
    site.nodes[2].stop();

    site.nodes.iter().for_each(|node| deploy(node, &original));
    site.nodes[2].start();
    site.nodes[0].upgrade();
    site.wait_for_cluster();
    for node in [&site.nodes[0], &site.nodes[2]] {
        node.wait_for_output("status", "has returned to a retired key");
        assert_eq!(node.status()["gossip"]["keys"], json!([2]));
        deploy(node, &export(node));
        node.wait_for(|status| status.is_object() && !status.to_string().contains("retired key"));
    }
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn joining_node_gets_the_rotated_key_and_delays_the_next_rotation() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    let invitation = site.nodes[0].run("invite").expect(true, &[]);
    let token = invitation.split_whitespace().max_by_key(|word| word.len()).unwrap();
    rotate(&site, 0);
    let host = site.add_host();
    let dir = host.dir.path().to_owned();
    let options = format!("--no-start --node-name lb2 --config {}/lb.yaml", dir.display());
    host.run(&format!("join 10.0.0.1 {token} {options}")).expect(true, &[]);
    assert_eq!(fs::read_to_string(dir.join("cluster.keys")).unwrap(), export(&site.nodes[0]));
    site.nodes[0].run("keys rotate").expect(false, &["lb2, which has not started yet"]);
    site.nodes[0].upgrade();
    site.nodes[0].run("keys rotate").expect(false, &["lb2, which has not started yet"]);
}

#[test]
#[ignore = "release: expensive variant; needs root and strace"]
fn reload_works_while_a_rotation_waits_for_the_disk() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::Tool("strace", "strace")]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let site = Site::start(1);
    rotate(&site, 0);
    let node = &site.nodes[0];
    let (pid, temp_file) = (node.status()["pid"].to_string(), node.state_path("rotated.keys.new"));
    let mut strace = Command::new("strace");
    strace.args(["-f", "-o", "/dev/null", "-e", "inject=fsync:delay_enter=100s", "-p", &pid, "-P"]);
    let mut strace = strace.arg(&temp_file).stderr(Stdio::piped()).spawn().unwrap();
    let mut messages = BufReader::new(strace.stderr.take().unwrap()).lines();
    assert!(messages.any(|line| line.unwrap().contains("attached")));

    let rotation = thread::spawn(node.command("keys rotate"));
    wait_until("the write starts", TIMEOUT, || temp_file.exists().then_some(()));
    let reload = node.run("reload");
    let is_still_writing = temp_file.exists();
    strace.kill().unwrap();
    strace.wait().unwrap();
    reload.expect(true, &[]);
    assert!(is_still_writing);
    rotation.join().unwrap();
    rotate(&site, 0);
}

/// Rotates the key, and checks that all nodes have only the new one. The command is repeated,
/// because a node rejects it while the members have different views of the cluster.
fn rotate(site: &Site, coordinator: usize) {
    let coordinator = &site.nodes[coordinator];
    let previous = export(coordinator);
    coordinator.wait_for_output("keys rotate", "rotated to gossip key");
    let (current, ids) = (export(coordinator), saved_ids(coordinator));
    assert!(current != previous && ids.len() == 1, "{ids:?}");
    for node in &site.nodes {
        assert_eq!(export(node), current);
        assert_eq!(node.status()["gossip"]["keys"], json!(ids));
    }
}

/// Runs `tidegate keys`. In the `arguments`, `DIR` stands for the node's directory.
fn keys(node: &Member, arguments: &str) -> Output {
    node.run(&format!("keys {}", arguments.replace("DIR", node.dir.path().to_str().unwrap())))
}

fn export(node: &Member) -> String {
    keys(node, "export --config DIR/lb.yaml").expect(true, &[])
}

fn saved_ids(node: &Member) -> Vec<u8> {
    ActiveKeys::read(&node.state_path("")).unwrap().unwrap().keyring.ids()
}

/// Sends `cookie`, and returns the sticky cookie that the node sets if it cannot decrypt that one.
fn new_cookie(node: &Member, cookie: &str) -> Option<String> {
    let mut stream = node.host().run_inside(|| TcpStream::connect("127.0.0.1:8080")).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET / HTTP/1.1\r\nHost: a.test\r\nCookie: {cookie}\r\n\r\n").unwrap();
    let response = Response::read(&mut BufReader::new(stream)).unwrap();
    assert_eq!(response.status, 200);
    response.header("set-cookie")?.split(';').next().map(str::to_owned)
}
