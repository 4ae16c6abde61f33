//! The history of changes through crashes, upgrades, lost nodes, restores and a full disk.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::time::Instant;

use serde_json::Value;
use tidegate_base::common::{stable_hash, time};

use super::super::site::{Member, REQUIREMENTS, Site, TIMEOUT, rules};
use super::{QUOTA, restore};
use crate::earlier_releases::previous_release;
use crate::harness::disk::Disk;
use crate::harness::{Requirement, acquire_permit, paced, report, wait_until_with_message};

const FILE: &str = "changes.log";

#[test]
#[ignore = "needs root"]
fn three_nodes_keep_every_change_through_restarts_a_lost_node_and_a_restore() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.write("api.yaml", &rules(81, QUOTA));
    let token = secret_of(&site.nodes[0], "tokens create alice --role admin");
    site.write("alice", &token);
    let [lb1, lb2, lb3] = &mut site.nodes[..] else { unreachable!() };
    lb2.run("apply api.yaml --dry-run").expect(true, &[]);
    lb2.run("apply api.yaml --token-file alice").expect(true, &[]);
    let key = secret_of(lb3, "api-keys add bob --store customers");
    lb1.run(&format!("limits reset {key}")).expect(true, &[]);
    lb1.run("limits show bob").expect(true, &[]);
    lb2.run("purge /page?pin=4711").expect(true, &[]);
    lb3.run("ban 203.0.113.1 --token-file alice").expect(true, &[]);
    // Only the peers have the last record, because the disk of lb3 is lost too.
    lb3.kill();
    fs::remove_file(lb3.state_path(FILE)).unwrap();

    let expected = changes(lb1, "");
    assert_eq!(
        kinds(&expected),
        "token_changed config_applied api_key_changed limit_reset cache_purged client_banned"
    );
    assert_eq!(kinds(&changes(lb2, " --author alice")), "config_applied client_banned");
    let stored = fs::read_to_string(lb1.state_path(FILE)).unwrap();
    assert!([&token, &key, "pin=4711"].iter().all(|secret| !stored.contains(secret)), "{stored}");

    lb3.start();
    wait_for_changes(lb3, &expected);
    for node in [lb1, lb2] {
        node.stop();
        node.start();
        wait_for_changes(node, &expected);
    }
    let lb4 = site.add_configured_host();
    lb4.start();
    wait_for_changes(lb4, &expected);
    site.wait_for_cluster();
    site.nodes[3].run("backup backup.tar.gz").expect(true, &[]);
    let expected = changes(&site.nodes[3], "");
    assert!(kinds(&expected).ends_with("client_banned backup_started"), "{expected:#?}");

    site.nodes.iter_mut().for_each(Member::kill);
    let lb5 = site.add_host();
    restore(lb5, "--node-name lb5").expect(true, &[]);
    lb5.start();
    wait_for_changes(lb5, &expected);
}

#[test]
#[ignore = "needs root"]
fn standalone_node_keeps_its_changes_through_a_full_disk_an_upgrade_and_a_crash() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let node = add_standalone_host(&mut site);
    let disk = Disk::mount(node.state_path(""));
    node.start();
    node.wait_for(|status| status["ready"] == true);
    node.edit_config("254:81", "254:82");
    node.wait_for_output("events --changes", "reloaded its configuration: rule web changed");

    disk.fill();
    // These records exceed the rest of the file's last page.
    for _ in 0..12 {
        node.run(&format!("purge --tag {}", "news-".repeat(60))).expect(true, &[]);
    }
    node.wait_for_output("status", "cannot save the history of changes");
    node.upgrade();
    node.wait_for_output("events --changes", "was upgraded");
    let expected = changes(node, "");
    assert_eq!(expected.len(), 14, "{expected:#?}");

    disk.free();
    node.wait_for(|_| fs::read_to_string(node.state_path(FILE)).unwrap().lines().count() == 15);
    node.run("purge --all").expect(true, &[]);
    node.kill();
    // The new process of the upgrade is not a child of the test, so only the lock shows its exit.
    File::open(node.state_path("lock")).unwrap().lock().unwrap();
    node.start();
    node.wait_for(|status| status["ready"] == true);
    let restarted = changes(node, "");
    assert_eq!((&restarted[..14], &*kinds(&restarted[14..])), (&expected[..], "cache_purged"));
    assert!(!node.status().to_string().contains("damaged"));
}

#[test]
#[ignore = "release: needs root and the previous release"]
fn previous_release_runs_beside_the_history_and_restores_its_backup() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let mut site = Site::start(1);
    let old = site.add_configured_host();
    old.binary = Some(previous_release());
    old.start();
    site.wait_for_cluster();
    let [new, old] = &mut site.nodes[..] else { unreachable!() };
    let logs = || [&*new, &*old].map(|node| fs::read_to_string(node.dir.path().join("log")));
    let count_warnings = || logs().map(|log| log.unwrap().matches("WARN").count());
    let warnings = count_warnings();
    new.run("purge --all").expect(true, &[]);
    old.run("ban 203.0.113.1").expect(true, &[]);
    for node in [&*new, &*old] {
        let events = node.run("events").expect(true, &["203.0.113.1"]);
        assert_eq!(events.matches("cache_purged").count(), 1, "{events}");
    }
    assert_eq!(count_warnings(), warnings);
    new.run("backup backup.tar.gz").expect(true, &[]);
    let expected = changes(new, "");

    old.stop();
    for binary in [Some(previous_release()), None] {
        new.stop();
        new.binary = binary;
        new.start();
        new.wait_for(Value::is_object);
    }
    wait_for_changes(new, &expected);
    new.stop();
    restore(old, "--force --node-name lb2").expect(true, &[]);
    old.start();
    old.wait_for_output("bans", "203.0.113.1");
}

#[test]
#[ignore = "release: measurement; needs root"]
fn full_history_is_queried_and_copied_to_a_new_node() {
    const RECORDS: usize = 100_000;
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let (mut file, now_ms) = ("tidegate-changes 1\n".to_owned(), time::unix_ms());
    for index in 1..=RECORDS {
        let (unix_ms, ring) = (now_ms - (RECORDS + 1 - index) as u64 * 300_000, index / 1000 + 1);
        let token = if index % 1000 == 0 { "alice" } else { "billing" };
        let body = format!(
            "{unix_ms}\t{ring:x}\t{index:x}\tlb1\tapi_key_changed\t\t{token}\t10.0.0.9\tcustomers\t\
             store customers: key {index:016x} was added for user{index} \
             (requested by 10.0.0.9 with token {token})"
        );
        writeln!(file, "{:016x}\t{body}", stable_hash(0, body.as_bytes())).unwrap();
    }
    let node = site.add_configured_host();
    fs::create_dir(node.state_path("")).unwrap();
    fs::write(node.state_path(FILE), file).unwrap();
    node.start();
    site.add_configured_host().start();
    site.wait_for_cluster();
    let node = &site.nodes[1];
    let count_lines = || fs::read_to_string(node.state_path(FILE)).map(|text| text.lines().count());
    node.wait_for(|_| count_lines().is_ok_and(|lines| lines == RECORDS + 1));
    for (filter, expected) in [("--changes", RECORDS), ("--author alice", RECORDS / 1000)] {
        let started = Instant::now();
        let output = node.run(&format!("events --since 366d {filter}"));
        report(&format!("`events {filter}` lists {expected} changes in {:.2?}", started.elapsed()));
        assert_eq!(output.text.lines().count(), expected);
    }
}

fn add_standalone_host(site: &mut Site) -> &mut Member {
    let token = site.path("token");
    let node = site.add_host();
    let settings = format!("workers: 1\nstate_dir: state\nadmin: {{ token_file: {token:?} }}\n");
    fs::write(node.dir.path().join("lb.yaml"), settings + &rules(81, "")).unwrap();
    node
}

/// Runs a command that prints a new credential, and returns the credential.
fn secret_of(node: &Member, command: &str) -> String {
    let output = node.run(command).expect(true, &[]);
    output.lines().find(|line| !line.is_empty() && !line.contains(' ')).unwrap().to_owned()
}

/// The changes that `node` lists. It is empty if the node does not respond.
fn changes(node: &Member, filter: &str) -> Vec<Value> {
    let output = node.run(&format!("events --changes --json{filter}")).text;
    output.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

fn kinds(changes: &[Value]) -> String {
    Vec::from_iter(changes.iter().map(|change| change["kind"].as_str().unwrap())).join(" ")
}

/// Waits until `node` lists the `expected` changes, and has them in its own file.
#[track_caller]
fn wait_for_changes(node: &Member, expected: &[Value]) {
    let is_complete = || {
        let lines = fs::read_to_string(node.state_path(FILE)).ok()?.lines().count();
        (lines == expected.len() + 1 && changes(node, "") == expected).then_some(())
    };
    let message = || format!("expected {expected:#?}, found {:#?}", changes(node, ""));
    wait_until_with_message(TIMEOUT, paced(is_complete), message);
}
