//! An `active_standby` rule keeps its writer through a rolling upgrade and the return.

use std::path::Path;
use std::thread;

use super::previous_release;
use crate::cluster::writers::{Writers, server};
use crate::harness::{Requirement, acquire_permit, binary};
use crate::namespace::isolated;
use crate::upgrade::UpgradableNode;

#[test]
#[ignore = "release: needs root and the previous release"]
fn rolling_upgrade_and_rollback_keep_the_writer() {
    let requirements =
        [Requirement::EarlierReleases, Requirement::Root, Requirement::Tool("ip", "iproute2")];
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let (old, new) = (previous_release(), binary());
    isolated(|| {
        let (mut db1, mut db2) = (server("db1", "127.0.3.1:8001"), server("db2", "127.0.3.2:8002"));
        let writers = Writers::start(&old, |_| "127.0.3.1 db1\n127.0.3.2 db2\n".to_owned());
        writers.fail_over(&mut db1, "db2");

        // Both versions follow a failover, whichever has the majority.
        for node in &writers.nodes {
            replace_binary(&writers, node, &new, "db2");
            writers.fail_over(&mut db2, "db1");
            writers.fail_over(&mut db1, "db2");
        }

        // The previous release must find the writer at its new address.
        let _moved = server("moved", "127.0.3.9:8002");
        writers.replace_hosts("127.0.3.1 db1\n127.0.3.9 db2\n");
        writers.wait_for("moved");
        for node in &writers.nodes {
            replace_binary(&writers, node, &old, "moved");
        }
    });
}

/// Upgrades `node` to `program`, while all nodes must keep sending their clients to `writer`.
fn replace_binary(writers: &Writers, node: &UpgradableNode, program: &Path, writer: &str) {
    thread::scope(|scope| {
        let upgrade = scope.spawn(|| {
            node.install(program);
            node.cli("upgrade").unwrap();
        });
        while !upgrade.is_finished() {
            assert!(writers.all_use(writer), "while {} changes its version", node.name);
        }
    });
    assert!(writers.all_use(writer), "after {} has changed its version", node.name);
}
