//! Killed nodes, partitions, damaged state and nodes without the feature.

use std::net::TcpListener;
use std::time::Duration;
use std::{fs, thread};

use super::site::{REQUIREMENTS, Site, rules, runs};
use crate::harness::{acquire_permit, wait_until};

#[test]
#[ignore = "needs root"]
fn nodes_agree_after_the_coordinator_is_killed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    let apply = thread::spawn(site.nodes[1].command("apply green.yaml"));
    site.nodes[0].wait_for(|status| status["shared_config"]["revision"] == 2);
    site.nodes[1].kill();
    let output = apply.join().unwrap();
    // On a slow host, the kill can come after the commit.
    let is_committed = site.nodes.iter().any(|node| {
        let votes = fs::read_to_string(node.state_path("shared-config/quorum.json"));
        votes.unwrap().contains("\"number\": 2")
    });
    if !is_committed {
        output.expect(false, &["check whether the change was committed"]);
        for index in [0, 2] {
            site.nodes[index].wait_for(|status| runs(status, 1));
        }
    }
    site.nodes[1].start();
    site.wait_for_cluster();
    if is_committed {
        site.wait_for_revision(2, "green")
    } else {
        site.wait_for_revision(1, "blue")
    }
    site.nodes[1].run("apply green.yaml").expect(true, &[]);
}

#[test]
#[ignore = "needs root"]
fn killed_node_blocks_an_apply_and_catches_up_when_it_returns() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    let apply = thread::spawn(site.nodes[0].command("apply green.yaml --force"));
    site.nodes[0].wait_for(|status| status["shared_config"]["revision"] == 2);
    site.nodes[2].kill();
    apply.join().unwrap().expect(true, &["revision 2 is active"]);
    site.nodes[0]
        .run("apply blue.yaml")
        .expect(false, &["lb3  UNREACHABLE", "lb3 cannot take part", "--force"]);
    site.nodes[0].run("config rollback --force").expect(true, &["revision 3 is active on 2 of 3"]);
    site.nodes[2].start();
    site.wait_for_revision(3, "blue");
    // A node that fetches the revision in time starts with it, instead of activating it later.
    let log = fs::read_to_string(site.nodes[2].dir.path().join("log")).unwrap();
    assert!(
        !log.contains("rules activated revision=3") || log.contains("no peer confirmed"),
        "{log}"
    );
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn isolated_node_serves_its_stored_revision_and_loses_the_race() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.set_connected(2, false);
    site.nodes[2].wait_for(|status| status["gossip"]["failed"] == 2);
    site.nodes[2]
        .run("apply green.yaml")
        .expect(false, &["lb1, lb2 cannot take part", "no majority"]);
    site.nodes[2].kill();
    site.nodes[2].start();
    site.nodes[2].wait_for(|status| runs(status, 1));
    site.nodes[2].run("status").expect(true, &["revision 1, UNCONFIRMED"]);
    assert_eq!(site.nodes[2].backend().as_deref(), Ok("blue"));

    site.write("minority.yaml", &rules(81, "    balance: random\n"));
    site.nodes[2].run("apply minority.yaml").expect(false, &["may be outdated"]);
    site.nodes[0].run("apply green.yaml --force").expect(true, &["revision 2 is active on 2 of 3"]);
    site.nodes[2]
        .run("apply minority.yaml --force")
        .expect(true, &["revision 2 is active on 1 of"]);
    let winner = site.nodes[0].status()["shared_config"]["revision_id"].clone();
    site.set_connected(2, true);
    site.nodes[2].wait_for(|status| status["shared_config"]["revision_id"] == winner);
    site.wait_for_revision(2, "green");
    site.nodes[0].wait_for_output("events", "from lb3 was discarded");
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn node_is_unready_until_it_can_run_the_revision() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    let lb2 = &mut site.nodes[1];
    lb2.kill();
    fs::write(lb2.dir.path().join("state/shared-config/history.json"), "{").unwrap();
    let occupied = lb2.host().run_inside(|| TcpListener::bind("0.0.0.0:8080").unwrap());
    lb2.start();
    lb2.wait_for_output("status", "cannot listen on 0.0.0.0:8080");
    lb2.run("health").expect(false, &["no rules"]);
    drop(occupied);
    site.wait_for_revision(1, "blue");
}

#[test]
#[ignore = "needs root"]
fn node_without_shared_configuration_blocks_an_apply_unless_it_is_forced() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    let lb3 = site.add_configured_host();
    lb3.edit_config("  shared_config: true\n", &rules(82, ""));
    lb3.start();
    site.wait_for_cluster();
    let expected = "lb3  UNSUPPORTED: does not have `cluster.shared_config: true`";
    site.nodes[0].wait_for_output("apply blue.yaml --dry-run", expected);
    site.nodes[0].run("apply blue.yaml").expect(false, &[expected]);
    site.nodes[2].run("apply blue.yaml").expect(false, &["does not use shared configuration"]);
    site.nodes[0].run("apply blue.yaml --force").expect(true, &[expected, "active on 2 of 3"]);
    assert_eq!(site.nodes[2].backend().as_deref(), Ok("green"));
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn minority_that_restarts_alone_stays_unconfirmed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(4);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    for node in &site.nodes[..2] {
        wait_until("the peers are saved", Duration::from_secs(60), || {
            let state = fs::read_to_string(node.dir.path().join("state/state.json")).ok()?;
            (state.matches("seen_ms").count() == 3).then_some(())
        });
    }
    site.nodes.iter_mut().for_each(|node| node.kill());
    site.nodes[..2].iter_mut().for_each(|node| node.start());
    site.nodes[0].wait_for(|status| runs(status, 1) && status["gossip"]["alive"] == 2);
    site.nodes[0].run("apply green.yaml").expect(false, &["may be outdated"]);
}
