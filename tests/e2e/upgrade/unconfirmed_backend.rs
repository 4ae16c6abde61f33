//! An upgrade neither starts nor ends the wait for a confirmation of the active backend.

use std::fs;

use serde_json::json;

use super::{TIMEOUT, UpgradableNode};
use crate::harness::backend::Backend;
use crate::harness::load::send_request;
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, paced, wait_until};

#[test]
#[ignore = "waits for an absent peer at each start"]
fn new_process_waits_only_if_the_previous_process_did() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let (servers, listen) = (["db1", "db2"].map(Backend::http), free_loopback_addr());
    let cluster = json!({
        "bind_addr": free_loopback_addr(), "peers": [free_loopback_addr()], "insecure": true,
        "state_dir": "state",
    });
    let rule = json!({
        "name": "db", "listen": listen, "backends": servers.each_ref().map(Backend::address),
        "balance": "active_standby",
    });
    let config = format!("workers: 1\ncluster: {cluster}\nrules: [{rule}]\n");
    let mut node = UpgradableNode::start("lb1", &config);
    let is_saved = || {
        let state = fs::read_to_string(node.path("state/state.json")).ok()?;
        state.contains("active.invalid").then_some(())
    };
    wait_until("the choice is saved", TIMEOUT, paced(is_saved));

    // The marker of an earlier wait remains if the node has failed to delete it.
    let marker = node.path("state/unconfirmed-backends");
    fs::write(&marker, "").unwrap();
    node.upgrade();
    assert_eq!(send_request(listen, "/").as_deref(), Ok("db1"));
    wait_until("the marker is removed", TIMEOUT, || (!marker.exists()).then_some(()));

    fs::write(&marker, "").unwrap();
    node.crash_and_restart();
    assert!(send_request(listen, "/").is_err());
    node.upgrade();
    assert!(send_request(listen, "/").is_err());

    node.command(&format!("drain {}", servers[1].address())).unwrap();
    let is_served = || (send_request(listen, "/").as_deref() == Ok("db1")).then_some(());
    wait_until("clients are served", TIMEOUT, paced(is_served));
}
