//! The voters and the expected nodes follow replacements and scaling, but not partitions.

use std::fs;

use serde_json::{Value, json};

use super::site::{Member, REQUIREMENTS, Site, TIMEOUT};
use crate::harness::{acquire_permit, paced, wait_until};

/// Starts another node, whose `cluster.peers` lists the nodes with the indexes `seeds`.
fn add_node(site: &mut Site, seeds: &[usize]) {
    let peers: Value = seeds.iter().map(|index| format!("10.0.0.{}:9090", index + 1)).collect();
    let node = site.add_configured_host();
    node.edit_config("[\"10.0.0.1:9090\"]", &peers.to_string());
    node.start();
}

/// Waits until `node` has saved a record of the node with this `index` that satisfies `condition`.
#[track_caller]
fn wait_for_record(node: &Member, index: usize, condition: impl Fn(&Value) -> bool) {
    let name = format!("lb{}", index + 1);
    let find = || {
        let file = fs::read(node.state_path("members.json")).ok()?;
        let records: Vec<Value> = serde_json::from_slice(&file).ok()?;
        records.into_iter().find(|record| record["name"] == name && condition(record))
    };
    wait_until(&format!("the record of {name} is saved"), TIMEOUT, paced(find));
}

/// Waits until exactly the nodes with these `indexes` form the cluster, and no node is missed.
#[track_caller]
fn wait_until_complete(site: &Site, indexes: &[usize]) {
    site.wait_for_voters(indexes);
    for node in indexes.iter().map(|index| &site.nodes[*index]) {
        for index in indexes {
            wait_for_record(node, *index, |record| record["standing"] == "member");
        }
        node.wait_for(|status| {
            let gossip = &status["gossip"];
            gossip["alive"] == indexes.len() && gossip["failed"] == 0 && gossip["absent"].is_null()
        });
    }
}

fn set_forget_after(node: &Member, limit: &str) {
    node.edit_config("cluster:\n", &format!("cluster:\n  forget_after: {limit}\n"));
    node.run("reload").expect(true, &[]);
}

#[test]
#[ignore = "needs root"]
fn replacing_every_host_in_turn_needs_no_force() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    wait_until_complete(&site, &[0, 1, 2]);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    for old in 0..3 {
        site.nodes[old].kill();
        add_node(&mut site, &[old + 1, 2]);
        wait_until_complete(&site, &[old + 1, old + 2, old + 3]);
    }
    site.nodes[5].run("apply green.yaml").expect(true, &["revision 2 is active on 3 of 3"]);

    // No node lists lb5. It is expected because it has replaced lb2, which lb4 listed.
    site.nodes[4].stop();
    site.nodes[5].wait_for(|status| status["gossip"]["absent"][0]["name"] == "lb5");
    add_node(&mut site, &[3]);
    wait_until_complete(&site, &[3, 5, 6]);
}

#[test]
#[ignore = "release: needs root, and starts ten nodes"]
fn scaling_from_3_to_10_nodes_and_back_needs_no_force() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    for _ in 3..10 {
        add_node(&mut site, &[0]);
    }
    site.wait_for_voters(&Vec::from_iter(0..10));
    site.nodes[9].wait_for_output("apply blue.yaml", "revision 1 is active on 10 of 10");
    std::thread::scope(|scope| {
        for node in &mut site.nodes[3..] {
            scope.spawn(|| node.stop());
        }
    });
    wait_until_complete(&site, &[0, 1, 2]);
    site.nodes[0].run("apply green.yaml").expect(true, &["revision 2 is active on 3 of 3"]);
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn only_the_majority_side_of_a_partition_forgets_nodes() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    wait_until_complete(&site, &[0, 1, 2]);
    for _ in 3..5 {
        site.add_configured_host().edit_config("cluster:\n", "cluster:\n  forget_after: 1s\n");
    }
    // With the two new nodes, lb1 is on the larger side, but that side has only one voter.
    site.set_groups_connected(&[0, 3, 4], &[1, 2], false);
    set_forget_after(&site.nodes[0], "1s");
    site.nodes[3..].iter_mut().for_each(Member::start);
    let is_split =
        |status: &Value| status["gossip"]["alive"] == 3 && status["gossip"]["failed"] == 2;
    site.nodes[0].wait_for(is_split);

    set_forget_after(&site.nodes[1], "3s");
    wait_until_complete(&site, &[1, 2]);
    site.nodes[1].run("apply green.yaml").expect(true, &["revision 1 is active on 2 of 2"]);
    let status = site.nodes[0].wait_for(is_split);
    assert_eq!(status["shared_config"]["voters"], json!(["lb1", "lb2", "lb3"]));
    for index in [0, 3] {
        site.nodes[index].run("apply blue.yaml --allow-missing").expect(false, &["no majority"]);
    }

    site.set_groups_connected(&[0, 3, 4], &[1, 2], true);
    wait_until_complete(&site, &[0, 1, 2, 3, 4]);
    site.wait_for_revision(1, "green");
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn node_that_lists_itself_is_expected_until_it_is_forgotten() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    add_node(&mut site, &[0, 2]);
    wait_until_complete(&site, &[0, 1, 2]);
    wait_for_record(&site.nodes[0], 2, |record| record["expectation"] == 1);
    site.nodes[2].stop();
    site.nodes[..2].iter_mut().for_each(Member::kill);
    for node in &mut site.nodes[..2] {
        // The member list drops a node ten minutes after it has left.
        let path = node.state_path("state.json");
        let mut state: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        state.as_object_mut().unwrap().remove("gone");
        fs::write(path, state.to_string()).unwrap();
        node.start();
    }
    site.nodes[1].wait_for_output("status", "lb3 is expected, but not in the cluster");
    site.nodes[1].wait_for_output("doctor", "tidegate forget lb3");
    site.nodes[1].run("forget lb3").expect(true, &["is forgotten"]);
    wait_until_complete(&site, &[0, 1]);
}

#[test]
#[ignore = "needs root"]
fn node_without_an_access_log_is_pointed_out() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    let enable_log = |node: &mut Member| {
        node.stop();
        node.edit_config("workers: 1\n", "workers: 1\naccess_log: stdout\n");
        node.start();
    };
    site.nodes[..2].iter_mut().for_each(enable_log);
    site.nodes[0].wait_for_output("status", "`access_log` is set on this node, but not set on lb3");
    site.nodes[2].wait_for_output("doctor", "is not set on this node, but set on lb1, lb2");
    enable_log(&mut site.nodes[2]);
    site.nodes[0].wait_for(|status| {
        status["gossip"]["alive"] == 3 && status["gossip"]["setting_differences"].is_null()
    });
}

#[test]
#[ignore = "needs root"]
fn last_node_forgets_a_departed_node_that_it_never_listed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    wait_until_complete(&site, &[0, 1, 2]);
    set_forget_after(&site.nodes[2], "1s");
    // No node lists lb2 in its `cluster.peers`.
    site.nodes[..2].iter_mut().for_each(Member::stop);
    site.nodes[2].wait_for_output("api-keys add acme --store customers", "tg_");
}
