//! Key rotation and failures of the issuer.

use std::time::Instant;

use super::issuer::{Issuer, REQUIREMENTS};
use super::{config, key_set, sign, status, wait_for_status};
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node};
use crate::harness::server::free_loopback_addr;
use crate::harness::{acquire_permit, paced, wait_until};

#[track_caller]
fn wait_for_problem(node: &Node, text: &str) {
    let poll = paced(|| node.api_view("status")["problems"].to_string().find(text));
    wait_until(&format!("the status reports `{text}`"), DEFAULT_TIMEOUT, poll);
}

#[test]
#[ignore = "needs PyJWT and nginx"]
fn unknown_keys_share_rate_limited_fetches() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (issuer, web) = (Issuer::start(), free_loopback_addr());
    let [old, new, unknown] = sign(&issuer.url, ["ES256", "EdDSA", "ES384"]);
    issuer.publish(&key_set([&old]));
    let node = Node::start(Host::local(), "n", &config(web, &format!("issuer: '{}'", issuer.url)));
    // A token that arrives before the first keys could request a fetch, and start the cooldown.
    let poll = paced(|| node.metric("tidegate_jwks_keys", &[]).filter(|keys| *keys > 0.0));
    wait_until("the node has the first keys", DEFAULT_TIMEOUT, poll);
    wait_for_status(web, &old.token, 200);

    issuer.publish(&key_set([&new]));
    let start = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert_eq!(status(web, &new.token), 200));
        }
    });
    assert_eq!(status(web, &old.token), 401);
    (0..50).for_each(|_| assert_eq!(status(web, &unknown.token), 401));
    assert!(issuer.fetches() <= 2 + start.elapsed().as_secs() / 5);
}

#[test]
#[ignore = "needs PyJWT and nginx"]
fn background_refresh_removes_keys_and_survives_failures_until_max_stale() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (issuer, web) = (Issuer::start(), free_loopback_addr());
    let [removed, kept] = sign(&issuer.url, ["ES256", "EdDSA"]);
    let settings = format!("issuer: '{}', jwks_refresh: 1s", issuer.url);
    let mut node = Node::start(Host::local(), "n", &config(web, &settings));
    assert_eq!(status(web, &kept.token), 503);
    wait_for_problem(&node, "status 404 Not Found; requests with its tokens get 503");

    issuer.publish(&key_set([&removed, &kept]));
    wait_for_status(web, &removed.token, 200);
    issuer.publish(&key_set([&kept]));
    wait_for_status(web, &removed.token, 401);

    issuer.publish("<html>");
    wait_for_problem(&node, "the last keys expire in");
    assert_eq!(status(web, &kept.token), 200);
    assert_eq!(node.metric("tidegate_jwks_keys", &[]), Some(1.0));
    assert!(node.metric("tidegate_jwks_fetches_total", &["result=\"failed\""]) >= Some(2.0));

    node.replace_config(&config(web, &format!("{settings}, jwks_max_stale: 3s")));
    node.signal(libc::SIGHUP);
    wait_for_status(web, &kept.token, 503);
}

#[test]
#[ignore = "needs PyJWT and nginx"]
fn fetch_removes_a_key_from_rules_with_other_settings() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (issuer, first, second) = (Issuer::start(), free_loopback_addr(), free_loopback_addr());
    let [old, new] = sign(&issuer.url, ["ES256", "EdDSA"]);
    issuer.publish(&key_set([&old]));
    let rules = [(first, 1), (second, 2)].map(|(web, hours)| {
        let jwt = format!("audience: api, issuer: '{}', jwks_max_stale: {hours}h", issuer.url);
        let keys = format!("routes: [{{ respond: 200 }}], auth: {{ jwt: {{ {jwt} }} }}");
        format!("- {{ name: r{hours}, listen: '{web}', protocol: http, {keys} }}\n")
    });
    let _node = Node::start(Host::local(), "n", &format!("workers: 1\nrules:\n{}", rules.concat()));
    wait_for_status(first, &old.token, 200);
    wait_for_status(second, &old.token, 200);
    issuer.publish(&key_set([&new]));
    wait_for_status(first, &new.token, 200);
    wait_for_status(second, &old.token, 401);
}
