//! A standalone node keeps its state through an upgrade from the previous release and the return.

use std::net::TcpListener;
use std::process::Command;

use super::previous_release;
use crate::acme::TIMEOUT;
use crate::harness::backend::Backend;
use crate::harness::host::Host;
use crate::harness::load::send_request;
use crate::harness::node::http_get;
use crate::harness::server::free_loopback_addr;
use crate::harness::{Requirement, acquire_permit, binary, paced, wait_until};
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
fn default_directory_keeps_the_state_through_an_upgrade() {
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

#[test]
#[ignore = "release: needs the previous release"]
fn active_backends_file_survives_a_failed_upgrade_and_revives_no_choice() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let (servers, listen) = (["db1", "db2"].map(Backend::http), free_loopback_addr());
    let [db1, db2] = servers.each_ref().map(Backend::address);
    let db_rule = |backends: &str| {
        format!(
            "{{ name: db, listen: '{listen}', backends: [{backends}], balance: active_standby }}"
        )
    };
    let config = |rules: &str| format!("state_dir: state\nrules: [{rules}]");
    let wait_for_backend = |name: &str| {
        let is_served = || (send_request(listen, "/").as_deref() == Ok(name)).then_some(());
        wait_until(&format!("{name} is active"), TIMEOUT, paced(is_served));
    };
    let mut node = UpgradableNode::stopped(Host::local(), "n", &previous_release());
    let file = node.path("state/active-backends.json");
    node.rewrite_config(&config(&db_rule(&format!("'{db2}'"))));
    node.spawn(Command::new);
    node.wait_ready();
    wait_until("the file is written", TIMEOUT, || file.exists().then_some(()));

    // The new process fails late in its startup, when it binds the added listener.
    let occupied = TcpListener::bind(free_loopback_addr()).unwrap();
    let other_rule = format!(
        "{{ name: web, listen: '{}', protocol: http, routes: [{{ respond: 200 }}] }}",
        occupied.local_addr().unwrap()
    );
    let both_rules = config(&format!("{}, {other_rule}", db_rule(&format!("'{db1}', '{db2}'"))));
    node.replace_config(&both_rules);
    node.install(&binary());
    node.cli("upgrade").unwrap_err();
    assert!(file.exists());

    drop(occupied);
    node.cli("upgrade").unwrap();
    wait_until("the file is deleted", TIMEOUT, || (!file.exists()).then_some(()));
    node.crash_and_restart();
    wait_for_backend("db2");

    // The choice ends with its rule, so the previous release starts again with the first backend.
    node.replace_config(&config(&other_rule));
    node.cli("reload").unwrap();
    wait_until("the end of the choice is saved", TIMEOUT, || {
        let text = std::fs::read(node.path("state/state.json")).ok()?;
        let state: serde_json::Value = serde_json::from_slice(&text).ok()?;
        state["acts"]["backends"][0]["stamp"]["keep_ms"].as_u64()
    });
    node.install(&previous_release());
    node.cli("upgrade").unwrap();
    node.replace_config(&both_rules);
    node.crash_and_restart();
    wait_for_backend("db1");
}
