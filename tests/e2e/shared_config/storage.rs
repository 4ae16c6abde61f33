//! State directories that are unwritable, damaged or from another cluster.

use std::fs;
use std::net::TcpListener;

use super::site::{REQUIREMENTS, Site, TIMEOUT, rules, runs};
use crate::harness::disk::Disk;
use crate::harness::{acquire_permit, wait_until};
use crate::namespace::isolated;

#[test]
#[ignore = "release: expensive variant; needs root"]
fn node_with_outdated_rules_is_not_ready() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    let second_rule = "  - { listen: \"0.0.0.0:7000\", backends: [\"10.0.0.254:81\"] }\n";
    site.write("port.yaml", &rules(82, second_rule));
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.nodes[2].kill();
    site.nodes[0].run("apply port.yaml --force").expect(true, &[]);

    let lb3 = &mut site.nodes[2];
    lb3.set_store_writable(false);
    let occupied = lb3.host().run_inside(|| TcpListener::bind("0.0.0.0:7000").unwrap());
    lb3.start();
    lb3.wait_for(|status| status["shared_config"]["revision"] == 1);
    lb3.wait_for_output("health", "cannot store revision 2");
    // The node never becomes ready here, so only the command shows when its startup has ended.
    let (rejection, _) = wait_until("the node has started", TIMEOUT, || {
        Some(lb3.try_upgrade().unwrap_err())
            .filter(|output| !output.text.contains("still starting"))
    });
    rejection.expect(false, &["is not stored"]);
    lb3.set_store_writable(true);
    lb3.wait_for_output("health", "cannot activate revision 2");
    lb3.wait_for(|_| lb3.backend().as_deref() == Ok("blue"));
    drop(occupied);
    site.wait_for_revision(2, "green");
}

#[test]
#[ignore = "needs root"]
fn node_with_a_full_or_stalled_disk_counts_as_missing() {
    let Some(_permit) = acquire_permit(&Disk::STALLABLE) else { return };
    isolated(|| {
        let mut site = Site::start(2);
        let disk = Disk::mount_stallable(site.add_configured_host().state_path(""));
        site.nodes[2].start();
        site.wait_for_cluster();
        site.wait_for_voters(&[0, 1, 2]);
        site.nodes[0].run("apply blue.yaml").expect(true, &[]);

        disk.fill();
        let expected = ["No space left", "another node with `--allow-missing`"];
        site.nodes[2].run("apply green.yaml --allow-missing").expect(false, &expected);
        let expected = ["active on 2 of 3", "No space left"];
        site.nodes[0].run("apply green.yaml --allow-missing").expect(true, &expected);
        disk.free();
        site.wait_for_revision(2, "green");

        let stall = disk.stall();
        let expected = ["lb3 cannot take part", "the disk does not respond"];
        site.nodes[0].run("apply blue.yaml").expect(false, &expected);
        let expected = ["the disk does not respond", "another node with `--allow-missing`"];
        site.nodes[2].run("apply blue.yaml --allow-missing").expect(false, &expected);
        // If lb2 left the voters, the remaining two could never admit it again.
        site.nodes[1].stop();
        site.nodes[1].start();
        site.nodes[1].wait_for(|status| runs(status, 2));
        site.nodes[0].wait_for(|status| status["gossip"]["alive"] == 3);
        site.nodes[0].run("apply blue.yaml --allow-missing").expect(true, &["active on 2 of 3"]);
        site.nodes[2].wait_for_output("health", "cannot store revision 3");
        site.nodes[2].run("reload").expect(true, &[]);
        drop(stall);
        site.wait_for_revision(3, "blue");
    });
}

#[test]
#[ignore = "needs root"]
fn running_node_restores_or_reports_the_files_of_its_revision() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.write("busy.html", "busy");
    site.write("page.yaml", &rules(81, "    error_pages: { 503: busy.html }\n"));
    let node = &mut site.nodes[0];
    node.run("apply page.yaml").expect(true, &[]);
    let page = fs::read_dir(node.state_path("shared-config/files")).unwrap().next().unwrap();
    let page = page.unwrap().path();
    fs::write(&page, "changed").unwrap();
    node.wait_for(|_| fs::read(&page).is_ok_and(|contents| contents == b"busy"));

    node.set_store_writable(false);
    fs::remove_file(node.state_path("shared-config/history.json")).unwrap();
    node.wait_for_output("status", "cannot restore the files");

    fs::rename(node.state_path("shared-config"), node.dir.path().join("lost")).unwrap();
    let status = node.upgrade();
    assert!(runs(&status, 1) && status["shared_config"]["error"].is_null(), "{status:#}");
}

#[test]
#[ignore = "needs root"]
fn host_from_another_cluster_brings_neither_rules_nor_bans() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    let (production, staging) = ("peers: [\"10.0.0.1:9090\"]", "label: staging");
    let moved = site.add_configured_host();
    moved.edit_config(production, staging);
    moved.start();
    moved.wait_for(|status| status["ready"] == true);
    for command in ["apply green.yaml", "config rollback 1", "ban 192.0.2.7"] {
        moved.run(command).expect(true, &[]);
    }
    moved.edit_config(staging, production);
    moved.run("upgrade").expect(false, &["belongs to a cluster with another label"]);
    moved.stop();
    moved.start();
    site.wait_for_cluster();
    site.wait_for_revision(1, "blue");
    for node in &site.nodes {
        let bans = node.run("bans").expect(true, &[]);
        assert!(!bans.contains("192.0.2.7"), "{bans}");
    }
}

#[test]
#[ignore = "needs root"]
fn cluster_keeps_its_rules_when_its_key_file_is_replaced() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    let node = &mut site.nodes[0];
    node.run("apply green.yaml").expect(true, &[]);
    node.stop();
    let keys = node.state_path("../new.keys");
    node.run(&format!("keys generate --file {}", keys.display())).expect(true, &[]);
    node.edit_config("keys_file: cluster.keys", "keys_file: new.keys");
    node.start();
    site.wait_for_revision(1, "green");
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn node_that_sets_its_only_rules_aside_is_not_ready() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    let node = &mut site.nodes[0];
    node.run("apply green.yaml").expect(true, &[]);
    node.stop();
    node.edit_config("peers: []", "label: renamed");
    node.start();
    node.wait_for_output("health", "not ready: no rules");
    node.stop();
    node.edit_config("label: renamed", "peers: []");
    node.start();
    site.wait_for_revision(1, "green");
}

#[test]
#[ignore = "needs root"]
fn restart_without_the_stored_revision_does_not_use_the_nodes_own_rules() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    let node = &mut site.nodes[0];
    node.run("apply green.yaml").expect(true, &[]);
    node.stop();
    node.edit_config("workers: 1\n", &format!("workers: 1\n{}", rules(81, "")));
    fs::remove_dir_all(node.state_path("shared-config")).unwrap();
    node.start();
    node.wait_for_output("status", "the stored revision is missing");
    node.wait_for_output("health", "not ready: no rules");
    node.wait_for_output("apply green.yaml", "revision 1 is active");
    site.wait_for_revision(1, "green");
}

#[test]
#[ignore = "needs root"]
fn empty_node_accepts_bans_only_after_it_has_joined() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.add_configured_host();
    site.set_connected(1, false);
    site.nodes[1].start();
    site.nodes[1].wait_for(|status| status.to_string().contains("no rules"));
    site.nodes[1].run("ban 192.0.2.7").expect(false, &["has not joined its cluster"]);
    site.set_connected(1, true);
    site.wait_for_cluster();
    site.nodes[1].run("ban 192.0.2.7").expect(true, &[]);
}
