//! `tidegate maintenance` on a cluster of real processes.

use std::thread;

use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::temp_dir;
use crate::harness::test_cluster::TestCluster;
use crate::harness::{acquire_permit, paced, wait_until};

fn readiness(node: &Node) -> u16 {
    wait_until("the node responds", DEFAULT_TIMEOUT, || node.get("/readyz")).0.0
}

#[track_caller]
fn wait_until_listed(observer: &Node, is_expected: bool) {
    let poll = || {
        let is_listed = observer.cli("members").ok()?.contains("maintenance");
        (is_listed == is_expected).then_some(())
    };
    wait_until("`members` shows the maintenance state", DEFAULT_TIMEOUT, paced(poll));
}

#[test]
fn maintenance_persists_across_a_restart_only_with_a_state_directory() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (state, mut cluster) = (temp_dir(), TestCluster::start(&[]));
    let config = cluster.nodes[2].config_text().to_owned();
    cluster.nodes[2].kill();
    cluster.nodes[2].replace_config(&format!("state_dir: none\n{config}"));
    cluster.nodes[2].relaunch();
    cluster.nodes[2].wait_ready();
    cluster.wait_converged(DEFAULT_TIMEOUT);
    let output = cluster.nodes[0].cli("maintenance on n3").unwrap();
    assert!(output.contains("warning: n3 has no `state_dir`"), "{output}");
    assert_eq!(readiness(&cluster.nodes[2]), 503);
    wait_until_listed(&cluster.nodes[1], true);

    let node = &mut cluster.nodes[2];
    node.kill();
    node.replace_config(&format!("state_dir: {}\n{config}", state.path().display()));
    node.relaunch();
    node.wait_ready();
    wait_until_listed(&cluster.nodes[1], false);

    cluster.wait_converged(DEFAULT_TIMEOUT);
    assert_eq!(cluster.nodes[2].cli("maintenance on").unwrap(), "n3 is in maintenance\n");
    cluster.nodes[2].kill();
    // A peer without state learns of the maintenance while the node is down.
    cluster.nodes[1].relaunch();
    wait_until_listed(&cluster.nodes[1], true);
    cluster.nodes[2].relaunch();
    cluster.wait_converged(DEFAULT_TIMEOUT);
    // The node joins before it has finished starting, which it reports first.
    wait_until("the node reports its maintenance", DEFAULT_TIMEOUT, || {
        let (status, reason) = cluster.nodes[2].get("/readyz")?;
        assert_eq!(status, 503);
        reason.contains("in maintenance").then_some(())
    });

    cluster.nodes[2].cli("maintenance off").unwrap();
    cluster.nodes[2].wait_ready();
    wait_until_listed(&cluster.nodes[0], false);
}

#[test]
fn last_ready_node_stays_in_service_unless_forced() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let cluster = TestCluster::start(&[]);
    thread::scope(|scope| {
        for node in &cluster.nodes {
            scope.spawn(move || node.cli("maintenance on"));
        }
    });
    let ready: Vec<&Node> = cluster.nodes.iter().filter(|node| readiness(node) == 200).collect();
    let (last, others) = ready.split_last().expect("concurrent commands leave a ready node");
    for node in others {
        node.cli("maintenance on").unwrap();
    }
    assert!(last.cli("maintenance on").unwrap_err().contains("is the last ready node"));
    assert!(last.cli("maintenance on n9").unwrap_err().contains("no running member"));
    last.cli("maintenance on --force").unwrap();
    assert_eq!(readiness(last), 503);
    assert!(last.api_view("overview")["verdict"].to_string().contains("No node is ready"));
}
