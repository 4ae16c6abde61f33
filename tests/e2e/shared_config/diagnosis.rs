//! What a node reports when it cannot join its cluster.

use std::fs;

use super::site::{Member, REQUIREMENTS, Site, runs};
use crate::harness::acquire_permit;

#[test]
#[ignore = "needs root"]
fn doctor_names_tcp_if_only_tcp_is_blocked() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.add_configured_host();
    // Dropping the SYN-ACK makes connections time out, as behind a firewall.
    site.nodes.iter().for_each(|node| node.ip("rule add ipproto tcp sport 9090 blackhole"));
    site.nodes[1].start();
    site.nodes[1].wait_for_output("doctor", "-p tcp");
    let report = site.nodes[1].run("doctor").text;
    assert!(!report.contains("-p udp"), "{report}");
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn node_with_a_retired_key_is_not_ready_until_it_gets_the_current_key() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_and_rotate(3);
    let [lb1, _, lb3] = &mut site.nodes[..] else { unreachable!() };
    restart_with_retired_key(lb3);
    assert_eq!(lb3.upgrade()["ready"], false);

    lb3.edit_config("cluster:\n", "cluster:\n  ready_when_locked_out: true\n");
    lb3.run("reload").expect(true, &[]);
    lb3.wait_for(|status| runs(status, 1));
    lb3.edit_config("locked_out: true", "locked_out: false");
    lb3.run("reload").expect(true, &[]);
    lb3.wait_for_output("health", "locked out");

    let export = format!("keys export --config {}/lb.yaml", lb1.dir.path().display());
    fs::write(lb3.dir.path().join("cluster.keys"), lb1.run(&export).expect(true, &[])).unwrap();
    site.wait_for_cluster();
    site.nodes[0].wait_for_output("keys rotate", "rotated to gossip key");

    // The first node has no seeds, so without its state it knows of no peer.
    let lb1 = &mut site.nodes[0];
    lb1.kill();
    fs::remove_dir_all(lb1.state_path("")).unwrap();
    lb1.start();
    lb1.wait_for_output("health", "locked out: this node has no rules");
}

#[test]
#[ignore = "release: needs root, and waits for several restarts"]
fn one_of_two_nodes_with_different_keys_is_always_ready() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_and_rotate(2);
    let [lb1, lb2] = &mut site.nodes[..] else { unreachable!() };
    restart_with_retired_key(lb2);
    lb1.kill();
    lb2.wait_for(|status| runs(status, 1));
    lb1.start();
    lb1.wait_for(|status| runs(status, 1));
    lb2.wait_for_output("health", "locked out");
}

#[test]
#[ignore = "release: needs root, and waits for several restarts"]
fn wiped_nodes_with_a_retired_key_do_not_confirm_each_other() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_and_rotate(3);
    let (healthy, wiped) = site.nodes.split_first_mut().unwrap();
    wiped.iter_mut().for_each(Member::kill);
    for node in &mut *wiped {
        fs::remove_dir_all(node.state_path("")).unwrap();
        node.start();
    }
    for node in &*wiped {
        node.wait_for_output("health", "locked out: this node has no rules");
    }
    healthy.kill();
    healthy.start();
    healthy.wait_for(|status| runs(status, 1));
    for node in &*wiped {
        node.wait_for_output("health", "locked out: this node has no rules");
    }
}

#[test]
#[ignore = "needs root"]
fn retired_key_is_detected_if_the_network_comes_up_late() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_and_rotate(3);
    site.nodes[2].kill();
    site.set_connected(2, false);
    fs::remove_file(site.nodes[2].state_path("rotated.keys")).unwrap();
    site.nodes[2].start();
    site.nodes[2].wait_for(|status| runs(status, 1));
    site.set_connected(2, true);
    site.nodes[2].wait_for_output("health", "not ready: locked out: most peers reject");
}

/// Starts a cluster with rules, and retires the key that is in the key files.
fn start_and_rotate(size: usize) -> Site {
    let site = Site::start(size);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.nodes[0].wait_for_output("keys rotate", "rotated to gossip key");
    site
}

fn restart_with_retired_key(node: &mut Member) {
    node.kill();
    fs::remove_file(node.state_path("rotated.keys")).unwrap();
    node.start();
    node.wait_for_output("health", "not ready: locked out: most peers reject");
}
