//! A restored cluster is a new cluster: it shares no state with former members or with drills.

use std::fs;
use std::process::Command;

use super::{metric, restore};
use crate::earlier_releases::previous_release;
use crate::harness::{Requirement, acquire_permit, paced, run, wait_until_with_message};
use crate::shared_config::joining::{invite, join};
use crate::shared_config::site::{Member, REQUIREMENTS, Site, TIMEOUT, rules, runs};

const BANNED: &str = "203.0.113.1";
const FLOATING_IP: &str = "10.0.0.100";
const REJECTS_FORMER_MEMBER: &str = "has state from before this cluster was restored";
const IS_REJECTED: &str = "rejects this node's state";
const IGNORE_MEMBERS: &str =
    "--ignore-member 10.0.0.1:9090 --ignore-member 10.0.0.2:9090 --ignore-member 10.0.0.3:9090";

#[test]
#[ignore = "needs root"]
fn former_members_change_nothing_and_stay_out_of_service() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_three(|node| {
        node.edit_config("cluster:\n", &format!("floating_ips: [{FLOATING_IP}]\ncluster:\n"));
    });
    back_up_and_make_mistakes(&site);
    replace_cluster(&mut site);
    site.nodes[1..].iter_mut().for_each(Member::start);
    wait_for_conflict(&site.nodes[0], REJECTS_FORMER_MEMBER);
    for node in &site.nodes[1..] {
        node.wait_for(|status| status["gossip"]["alive"] == 2);
        wait_past_startup(node);
        node.run("health").expect(false, &["replaced: the node at 10.0.0.1:9090", "join --force"]);
        assert!(!holds_floating_ip(node));
    }
    assert!(holds_floating_ip(&site.nodes[0]));
    assert_restored(&site.nodes[0]);

    let [lb1, lb2, lb3] = &mut site.nodes[..] else { unreachable!() };
    lb3.stop();
    join(lb3, &format!("{} --force", invite(lb1)), "lb3").expect(true, &[]);
    lb3.start();
    assert_restored(lb3);
    assert_eq!(lb2.upgrade()["ready"], false);
    lb2.edit_config("cluster:\n", "cluster:\n  ready_when_locked_out: true\n");
    lb2.run("reload").expect(true, &[]);
    lb2.wait_for(|status| runs(status, 2));
    assert_restored(lb1);
}

#[test]
#[ignore = "needs root"]
fn cluster_restored_at_a_new_address_finds_its_former_members() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_three(|node| {
        node.edit_config("cluster:\n", &format!("floating_ips: [{FLOATING_IP}]\ncluster:\n"));
    });
    back_up_and_make_mistakes(&site);
    site.nodes.iter_mut().for_each(Member::kill);
    // A host that drops all packets must not delay the contact with the others.
    site.set_connected(2, false);
    restore_on_new_host(&mut site, "").start();
    assert_restored(&site.nodes[3]);
    site.nodes[..2].iter_mut().for_each(Member::start);
    wait_for_conflict(&site.nodes[3], REJECTS_FORMER_MEMBER);
    for node in &site.nodes[..2] {
        wait_past_startup(node);
        node.run("health").expect(false, &["replaced: the node at 10.0.0.4:9090"]);
        assert!(!holds_floating_ip(node));
    }
    assert!(holds_floating_ip(&site.nodes[3]));
    assert_restored(&site.nodes[3]);
}

#[test]
#[ignore = "needs root"]
fn running_cluster_survives_a_rolling_restart_beside_a_restored_one() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    back_up_and_make_mistakes(&site);
    restore_on_new_host(&mut site, IGNORE_MEMBERS).start();
    assert_restored(&site.nodes[3]);
    wait_past_startup(&site.nodes[3]);
    for node in &site.nodes {
        assert!(node.status()["gossip"]["fault"].is_null(), "an ignored address was contacted");
    }
    for node in &mut site.nodes[..3] {
        node.stop();
        node.edit_config("peers: [", "peers: [\"10.0.0.4:9090\", ");
        node.start();
        wait_for_conflict(node, IS_REJECTED);
        node.wait_for(|status| runs(status, 2) && status["gossip"]["alive"] == 3);
    }
    assert_restored(&site.nodes[3]);
}

#[test]
#[ignore = "needs root"]
fn drill_neither_captures_a_new_host_nor_stops_a_member() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    back_up_and_make_mistakes(&site);
    site.nodes[0].stop();
    restore_on_new_host(&mut site, "--drill").start();
    assert_restored(&site.nodes[1]);
    let new = site.add_configured_host();
    new.edit_config("peers: [", "peers: [\"10.0.0.2:9090\", ");
    new.start();
    wait_for_conflict(new, "is a drill");

    site.set_connected(2, false);
    let [lb1, drill, _] = &mut site.nodes[..] else { unreachable!() };
    lb1.edit_config("peers: [", "peers: [\"10.0.0.2:9090\"");
    lb1.start();
    wait_for_conflict(lb1, "is a drill");
    lb1.wait_for(|status| runs(status, 2));
    assert_restored(drill);
    site.set_connected(2, true);
    site.nodes[2].wait_for(|status| runs(status, 2));
    assert_eq!(site.nodes[1].status()["gossip"]["alive"], 1);
}

#[test]
#[ignore = "needs root"]
fn new_host_at_a_former_address_follows_its_seeds() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    back_up_and_make_mistakes(&site);
    replace_cluster(&mut site);
    let [_, former, new] = &mut site.nodes[..] else { unreachable!() };
    former.start();
    fs::remove_dir_all(new.state_path("")).unwrap();
    // The former member's gossip arrives first.
    new.ip("rule add to 10.0.0.1 ipproto udp blackhole");
    new.start();
    wait_for_conflict(new, "separates it from this node's seeds");
    new.ip("rule delete to 10.0.0.1 ipproto udp blackhole");
    assert_restored(new);
    assert_eq!(former.status()["gossip"]["alive"], 1);
}

#[test]
#[ignore = "needs root"]
fn hosts_with_the_same_backup_form_one_cluster_until_it_is_restored_again() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    back_up_and_make_mistakes(&site);
    replace_cluster(&mut site);
    for index in [1, 2] {
        let node = &mut site.nodes[index];
        restore(node, &format!("--force --node-name lb{} {IGNORE_MEMBERS}", index + 1))
            .expect(true, &[]);
        node.edit_config("cluster:\n", "cluster:\n  peers: [\"10.0.0.1:9090\"]\n");
        node.start();
        node.wait_for(|status| status["gossip"]["alive"] == index + 1);
    }
    site.wait_for_voters(&[0, 1, 2]);

    // The second round restores a backup of the restored cluster.
    site.nodes[0].run("backup later.tar.gz").expect(true, &[]);
    make_mistakes(&site);
    for _ in 0..2 {
        replace_cluster(&mut site);
        site.nodes[1].start();
        site.nodes[1].wait_for_output("health", "replaced:");
        assert_restored(&site.nodes[0]);
        fs::copy(site.path("later.tar.gz"), site.path("backup.tar.gz")).unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn new_hosts_that_have_met_each_other_all_learn_the_origin() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    back_up_and_make_mistakes(&site);
    site.nodes[0].kill();
    site.add_configured_host().start();
    let last = site.add_configured_host();
    last.edit_config("10.0.0.1:9090", "10.0.0.2:9090");
    last.start();
    last.wait_for(|status| status["gossip"]["alive"] == 2);
    restore(&site.nodes[0], "--force --node-name lb1").expect(true, &[]);
    site.nodes[0].start();
    for node in &site.nodes {
        assert_restored(node);
        wait_for_origin(node);
    }
}

#[test]
#[ignore = "release: needs root and the previous release"]
fn previous_release_joins_as_a_new_host_but_not_as_a_former_member() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let mut site = start_three(|node| node.binary = Some(previous_release()));
    back_up_and_make_mistakes(&site);
    site.nodes.iter_mut().for_each(Member::kill);
    site.nodes[0].binary = None;
    replace_cluster(&mut site);
    let [lb1, former, new] = &mut site.nodes[..] else { unreachable!() };
    fs::remove_dir_all(new.state_path("")).unwrap();
    new.start();
    assert_restored(new);
    former.start();
    wait_for_conflict(lb1, REJECTS_FORMER_MEMBER);
    wait_for_conflict(new, REJECTS_FORMER_MEMBER);

    // The identity persists across a rollback and the next upgrade.
    for binary in [Some(previous_release()), None] {
        lb1.stop();
        lb1.binary = binary;
        lb1.start();
        wait_for_conflict(lb1, "10.0.0.2:9090");
        lb1.wait_for(|status| status["gossip"]["alive"] == 2);
        assert_restored(lb1);
    }
    assert_restored(new);
}

#[test]
#[ignore = "needs root"]
fn cluster_with_rules_in_files_rejects_former_members() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_three(use_file_rules);
    site.nodes[0].run("backup backup.tar.gz").expect(true, &[]);
    site.nodes[0].run(&format!("ban {BANNED}")).expect(true, &[]);
    site.nodes[1].wait_for_output("bans", BANNED);
    site.nodes.iter_mut().rev().for_each(Member::stop);
    let [lb1, former, new] = &mut site.nodes[..] else { unreachable!() };
    restore(lb1, "--force --node-name lb1").expect(true, &[]);
    lb1.start();
    fs::remove_dir_all(new.state_path("")).unwrap();
    new.start();
    wait_for_origin(new);
    former.start();
    former.wait_for_output("health", "replaced:");
    wait_past_startup(former);
    for node in [lb1, new] {
        node.wait_for(|status| status["ready"] == true && status["gossip"]["alive"] == 2);
        assert!(!node.run("bans").expect(true, &[]).contains(BANNED));
    }
}

#[test]
#[ignore = "needs root"]
fn new_host_rejects_a_replaced_seed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    back_up_and_make_mistakes(&site);
    replace_cluster(&mut site);
    let [_, former, new] = &mut site.nodes[..] else { unreachable!() };
    former.start();
    former.wait_for_output("health", "replaced:");
    wait_past_startup(former);
    fs::remove_dir_all(new.state_path("")).unwrap();
    new.edit_config("peers: [", "peers: [\"10.0.0.2:9090\", ");
    // The former member responds first.
    new.ip("rule add to 10.0.0.1 ipproto udp blackhole");
    new.start();
    wait_for_conflict(new, "separates it from this node's seeds");
    new.ip("rule delete to 10.0.0.1 ipproto udp blackhole");
    assert_restored(new);
    assert_eq!(former.status()["gossip"]["alive"], 1);
}

#[test]
#[ignore = "needs root"]
fn new_host_does_not_carry_old_state_past_a_backup_without_members() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_three(use_file_rules);
    site.nodes[0].run("backup backup.tar.gz").expect(true, &[]);
    site.nodes[0].run(&format!("ban {BANNED}")).expect(true, &[]);
    site.nodes[1].wait_for_output("bans", BANNED);
    site.nodes.iter_mut().rev().for_each(Member::stop);
    let [lb1, former, new] = &mut site.nodes[..] else { unreachable!() };
    restore(lb1, "--force --node-name lb1").expect(true, &[]);
    // A backup of 0.6.0 lists no members.
    let path = lb1.state_path("cluster.json");
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    record["origin"]["former_nodes"] = serde_json::json!([]);
    fs::write(path, record.to_string()).unwrap();

    former.start();
    fs::remove_dir_all(new.state_path("")).unwrap();
    new.edit_config("peers: [", "peers: [\"10.0.0.2:9090\", ");
    new.start();
    new.wait_for_output("bans", BANNED);
    lb1.start();
    wait_for_conflict(new, IS_REJECTED);
    wait_past_startup(lb1);
    assert_eq!(lb1.status()["gossip"]["alive"], 1);
    assert!(!lb1.run("bans").expect(true, &[]).contains(BANNED));
}

#[test]
#[ignore = "needs root"]
fn new_hosts_with_rules_in_files_can_start_before_the_restore() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_three(use_file_rules);
    site.nodes[0].run("backup backup.tar.gz").expect(true, &[]);
    site.nodes.iter_mut().for_each(Member::kill);
    site.nodes[2].edit_config("peers: [", "peers: [\"10.0.0.2:9090\", ");
    for node in &mut site.nodes[1..] {
        fs::remove_dir_all(node.state_path("")).unwrap();
        node.start();
    }
    site.nodes[2].wait_for(|status| status["gossip"]["alive"] == 2);
    let options = format!("--force --node-name lb1 {IGNORE_MEMBERS}");
    restore(&site.nodes[0], &options).expect(true, &[]);
    site.nodes[0].start();
    site.wait_for_cluster();
    site.nodes.iter().for_each(wait_for_origin);
}

#[test]
#[ignore = "needs root"]
fn drill_rejects_a_host_that_it_cannot_query() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_three(use_file_rules);
    site.nodes[0].run("backup backup.tar.gz").expect(true, &[]);
    site.nodes.iter_mut().for_each(Member::kill);
    let [drill, new, _] = &mut site.nodes[..] else { unreachable!() };
    restore(drill, "--force --node-name lb1 --drill").expect(true, &[]);
    drill.ip("rule add to 10.0.0.2 ipproto tcp blackhole");
    drill.start();
    fs::remove_dir_all(new.state_path("")).unwrap();
    new.start();
    wait_for_conflict(drill, "cannot show that it is a drill");
    assert_eq!(drill.status()["gossip"]["alive"], 1);
}

#[test]
#[ignore = "needs root"]
fn deleting_the_record_admits_former_members() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    back_up_and_make_mistakes(&site);
    replace_cluster(&mut site);
    let [lb1, former, _] = &mut site.nodes[..] else { unreachable!() };
    former.start();
    wait_for_conflict(lb1, REJECTS_FORMER_MEMBER);
    lb1.stop();
    fs::remove_file(lb1.state_path("cluster.json")).unwrap();
    lb1.start();
    lb1.wait_for(|status| status["gossip"]["alive"] == 2);
    lb1.wait_for_output("bans", BANNED);
}

fn start_three(prepare: impl Fn(&mut Member)) -> Site {
    let mut site = Site::start(0);
    for _ in 0..3 {
        let node = site.add_configured_host();
        prepare(node);
        node.start();
    }
    site.wait_for_cluster();
    site
}

fn use_file_rules(node: &mut Member) {
    node.edit_config("  shared_config: true\n", &rules(81, ""));
}

fn back_up_and_make_mistakes(site: &Site) {
    for command in ["apply blue.yaml", "backup backup.tar.gz"] {
        site.nodes[0].run(command).expect(true, &[]);
    }
    make_mistakes(site);
}

fn make_mistakes(site: &Site) {
    for command in [&format!("ban {BANNED}"), "apply green.yaml"] {
        site.nodes[0].run(command).expect(true, &[]);
    }
    site.wait_for_revision(2, "green");
}

/// Kills all nodes, and restores the backup on the first host.
fn replace_cluster(site: &mut Site) {
    site.nodes.iter_mut().for_each(Member::kill);
    let lb1 = &mut site.nodes[0];
    restore(lb1, "--force --node-name lb1").expect(true, &[]);
    lb1.start();
    assert_restored(lb1);
}

fn restore_on_new_host<'a>(site: &'a mut Site, options: &str) -> &'a mut Member {
    let host = site.add_host();
    restore(host, format!("--node-name restored {options}").trim_end()).expect(true, &[]);
    host
}

/// Waits until `node` serves the rules of the backup, and checks that it lacks the later ban.
#[track_caller]
fn assert_restored(node: &Member) {
    node.wait_for(|status| runs(status, 1));
    assert_eq!(node.backend().as_deref(), Ok("blue"));
    assert!(!node.run("bans").expect(true, &[]).contains(BANNED));
}

#[track_caller]
fn wait_for_conflict(node: &Member, expected: &str) {
    node.wait_for(|status| {
        status["gossip"]["fault"].as_str().is_some_and(|fault| fault.contains(expected))
    });
}

#[track_caller]
fn wait_for_origin(node: &Member) {
    let record = || fs::read_to_string(node.state_path("cluster.json")).unwrap_or_default();
    let has_origin = || record().contains("\"origin\"").then_some(());
    wait_until_with_message(TIMEOUT, paced(has_origin), record);
}

/// Waits until a node that is not rejected would be ready, and would have taken a floating IP.
fn wait_past_startup(node: &Member) {
    let has_waited = || metric(node, "tidegate_uptime_seconds").filter(|time| *time > 8.0);
    wait_until_with_message(TIMEOUT, paced(has_waited), String::new);
}

fn holds_floating_ip(node: &Member) -> bool {
    let mut command = Command::new("ip");
    command.arg("address");
    node.host().run_inside(|| run(&mut command, TIMEOUT)).contains(FLOATING_IP)
}
