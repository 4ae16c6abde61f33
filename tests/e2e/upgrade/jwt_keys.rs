//! Fetched JWT keys across reloads, upgrades and restarts.

use super::{HttpConnection, TIMEOUT, UpgradableNode};
use crate::harness::server::{free_loopback_addr, temp_dir};
use crate::harness::{acquire_permit, wait_until};
use crate::protocols::jwt::issuer::{Issuer, REQUIREMENTS};
use crate::protocols::jwt::{config, key_set, sign, status, wait_for_status};

#[test]
#[ignore = "needs PyJWT and nginx"]
fn old_process_follows_a_rotation_and_keys_outlast_the_issuer() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (issuer, web, state) = (Issuer::start(), free_loopback_addr(), temp_dir());
    let [old, new] = sign(&issuer.url, ["ES256", "EdDSA"]);
    issuer.publish(&key_set([&old]));
    let settings = format!("issuer: '{}'", issuer.url);
    let mut node = UpgradableNode::start("n", &config(web, &settings));
    wait_for_status(web, &old.token, 200);
    let send = |connection: &mut HttpConnection, token: &str| {
        connection.get_with("/", &format!("Authorization: Bearer {token}\r\n")).unwrap().status
    };
    let mut held = [(); 2].map(|()| HttpConnection::open(web).unwrap());
    held.iter_mut().for_each(|connection| assert_eq!(send(connection, &old.token), 200));
    node.upgrade();
    issuer.publish(&key_set([&new]));
    assert_eq!((send(&mut held[0], &new.token), send(&mut held[1], &old.token)), (200, 401));
    wait_for_status(web, &new.token, 200);

    drop(issuer);
    let changed = config(web, &format!("{settings}, jwks_refresh: 1m"));
    node.replace_config(&changed);
    node.command("reload").unwrap();
    assert_eq!(status(web, &new.token), 200);

    // The directory is empty, so the keys must come from the previous process.
    let with_state = format!("{changed}state_dir: {:?}", state.path());
    node.replace_config(&with_state);
    node.upgrade();
    assert_eq!(status(web, &new.token), 200);

    wait_until("the keys are saved", TIMEOUT, || state.path().join("jwks.json").metadata().ok());
    let pid = node.pid();
    drop(node);
    super::wait_for_exit(pid);
    let _node = UpgradableNode::start("n", &with_state);
    assert_eq!((status(web, &new.token), status(web, &old.token)), (200, 401));
}

#[test]
#[ignore = "release: expensive variant; needs PyJWT and nginx"]
fn old_process_drops_a_key_that_the_current_process_has_dropped() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (issuer, web) = (Issuer::start(), free_loopback_addr());
    let [old, new] = sign(&issuer.url, ["ES256", "EdDSA"]);
    issuer.publish(&key_set([&old]));
    let node = UpgradableNode::start("n", &config(web, &format!("issuer: '{}'", issuer.url)));
    wait_for_status(web, &old.token, 200);
    let header = format!("Authorization: Bearer {}\r\n", old.token);
    let mut held = HttpConnection::open(web).unwrap();
    assert_eq!(held.get_with("/", &header).unwrap().status, 200);
    node.upgrade();
    issuer.publish(&key_set([&new]));
    wait_for_status(web, &new.token, 200);
    // The old process handles requests in order, so it has the keys when it confirms the ban.
    node.command("ban 192.0.2.1").unwrap();
    assert_eq!(held.get_with("/", &header).unwrap().status, 401);
}
