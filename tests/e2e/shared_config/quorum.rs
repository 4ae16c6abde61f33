//! Which nodes may commit a change as members stop, fail, lose their disks and are forgotten.

use std::fs;

use super::site::{REQUIREMENTS, Site, runs};
use crate::harness::acquire_permit;

#[test]
#[ignore = "release: expensive variant; needs root"]
fn nodes_that_stopped_first_cannot_overrule_the_last_one() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.nodes[..2].iter_mut().for_each(|node| node.stop());
    site.nodes[2].wait_for(|status| status["gossip"]["alive"] == 1);
    site.nodes[2].run("apply green.yaml").expect(true, &["revision 2 is active on 1 of 1"]);
    site.nodes[2].stop();

    site.nodes[..2].iter_mut().for_each(|node| node.start());
    site.nodes[0].wait_for(|status| runs(status, 1) && status["gossip"]["alive"] == 2);
    for command in ["config rollback 1", "apply blue.yaml --allow-missing"] {
        site.nodes[0].run(command).expect(false, &["has not reached lb3", "no majority"]);
    }
    site.nodes[2].start();
    site.wait_for_revision(2, "green");
    site.wait_for_voters(&[0, 1, 2]);
}

#[test]
#[ignore = "needs root"]
fn forgetting_the_majority_does_not_replace_it() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    site.wait_for_voters(&[0, 1]);
    site.nodes[1].kill();
    let lb1 = &site.nodes[0];
    lb1.wait_for_output("forget lb2", "is forgotten");
    lb1.run("apply blue.yaml").expect(false, &["lb2 cannot take part", "no majority", "--force"]);
    lb1.run("apply blue.yaml --force").expect(true, &["this change has no majority"]);
    lb1.run("config history").expect(true, &["voting members: lb1\n"]);
    lb1.run("apply blue.yaml").expect(true, &["nothing has changed"]);
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn node_that_lost_its_votes_joins_as_a_new_voter() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    site.wait_for_voters(&[0, 1]);
    site.nodes[1].kill();
    fs::remove_dir_all(site.nodes[1].state_path("shared-config")).unwrap();
    site.nodes[1].start();
    site.wait_for_cluster();
    site.nodes[0].wait_for_output("apply blue.yaml", "revision 1 is active on 2 of 2");
}

#[test]
#[ignore = "needs root"]
fn node_that_lists_only_itself_forms_a_cluster() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let node = site.add_configured_host();
    node.edit_config("peers: []", "peers: [\"10.0.0.1:9090\"]");
    node.start();
    site.wait_for_voters(&[0]);
    site.wait_for_cluster();
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn majority_that_lost_its_votes_is_not_reported_as_missing() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.wait_for_voters(&[0, 1, 2]);
    site.nodes[1..].iter_mut().for_each(|node| node.kill());
    for node in &mut site.nodes[1..] {
        fs::remove_dir_all(node.state_path("shared-config")).unwrap();
        node.start();
    }
    site.nodes[0].wait_for_output("apply blue.yaml", "were lost, so there is no majority; check");
}

#[test]
#[ignore = "needs root"]
fn vote_of_a_dead_coordinator_is_completed_and_a_lost_history_is_restored() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.nodes.iter_mut().for_each(|node| node.kill());
    // The state after a crash between the votes and their announcement.
    for node in &site.nodes {
        let path = node.state_path("shared-config/quorum.json");
        let mut file: serde_json::Value =
            serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        let acceptor = &mut file["acceptor"];
        let (value, ballot) =
            (acceptor["decision"].clone(), serde_json::json!({ "round": 9, "nonce": 9 }));
        acceptor["decision"]["history"].take();
        acceptor["accepted"] = serde_json::json!({ "ballot": ballot, "value": value });
        acceptor["promised"] = ballot;
        fs::write(path, file.to_string()).unwrap();
        fs::remove_file(node.state_path("shared-config/history.json")).unwrap();
    }
    site.nodes.iter_mut().for_each(|node| node.start());
    site.wait_for_revision(1, "blue");

    site.nodes.iter_mut().for_each(|node| node.kill());
    fs::remove_file(site.nodes[1].state_path("shared-config/history.json")).unwrap();
    site.nodes[1].start();
    site.nodes[1].wait_for(|status| runs(status, 1));
}
