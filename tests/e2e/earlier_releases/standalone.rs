//! A standalone node saves the overrides that it inherits from the previous release.

use std::process::Command;

use super::previous_release;
use crate::acme::TIMEOUT;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::node::http_get;
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, binary, wait_until};
use crate::upgrade::UpgradableNode;

#[test]
#[ignore = "release: needs the previous release"]
fn inherited_ban_survives_a_crash_and_the_return() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let (backend, web) = (Backend::echo("b"), free_loopback_addr());
    let mut node = UpgradableNode::stopped(Host::local(), "n", &previous_release());
    let state = node.path("state");
    let rule = format!("{{ listen: '{web}', backends: ['{}'] }}", backend.address());
    node.rewrite_config(&format!("state_dir: {state:?}\nrules: [{rule}]"));
    node.spawn(Command::new);
    node.wait_ready();
    node.cli("ban 192.0.2.1").unwrap();
    node.install(&binary());
    node.cli("upgrade").unwrap();
    let saved = || std::fs::read_to_string(state.join("state.json")).ok();
    wait_until("the ban is saved", TIMEOUT, || saved().filter(|text| text.contains("192.0.2.1")));

    node.crash_and_restart();
    assert!(node.cli("bans").unwrap().contains("192.0.2.1"));
    node.install(&previous_release());
    node.cli("upgrade").unwrap();
    assert!(node.cli("bans").unwrap().contains("192.0.2.1"));
}

#[test]
#[ignore = "release: needs the previous release"]
fn node_without_a_directory_gets_the_default_in_an_upgrade() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    for cluster in ["", "cluster: { bind_addr: '127.0.0.1:0', insecure: true }"] {
        let web = free_loopback_addr();
        let mut node = UpgradableNode::stopped(Host::local(), "n", &previous_release());
        node.rewrite_config(&format!(
            "rules: [{{ name: web, listen: '{web}', protocol: http, routes: [{{ respond: 200 }}], \
             rate_limit: {{ limit: 1, window: 300d }} }}]\n{cluster}"
        ));
        node.spawn(Command::new);
        node.wait_ready();
        assert_eq!(http_get(web, "/").unwrap().0, 200);
        node.cli("ban 192.0.2.1").unwrap();
        node.install(&binary());
        // The second upgrade takes the directory from a process that has locked it.
        node.cli("upgrade").unwrap();
        node.cli("upgrade").unwrap();
        node.cli("leave").unwrap();
        let lock = std::fs::File::open(node.path("lb.state/lock")).unwrap();
        wait_until("the node has exited", TIMEOUT, || lock.try_lock().ok());
        drop(lock);

        node.restart();
        node.wait_ready();
        assert_eq!(http_get(web, "/").unwrap().0, 429, "{cluster}");
        assert!(node.cli("bans").unwrap().contains("192.0.2.1"), "{cluster}");
    }
}
