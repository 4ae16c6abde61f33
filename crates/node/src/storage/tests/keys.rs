//! Gossip keys, the sticky cookies that depend on them, and the QUIC reset key.

use std::fs;

use serde_json::json;
use tidegate_base::common::time;
use tidegate_cluster::transport::keyring::{Key, Keyring, file};
use tidegate_http::balancing::sticky_cookie::CookieKeys;

use super::fixture::Fixture;
use super::idle_node::IdleNode;
use crate::services::quic;

/// The fingerprints are derived from the secrets, and the release has listed them.
pub(super) fn key_file(fixture: &Fixture) {
    let keyring = file::read(&fixture.path("cluster.keys")).unwrap();
    assert_eq!(keyring.ids(), [2, 3]);
    let fingerprints = Vec::from_iter(keyring.keys().map(Key::fingerprint));
    assert_eq!(json!(fingerprints), fixture.expected["fingerprints"]);
}

/// A key from `keys generate --keep-usage` leaves the salt of clients unchanged.
pub(super) fn keep_usage(fixture: &Fixture) {
    assert_eq!(file::read(&fixture.path("keep-usage.keys")).unwrap().client_salt(), None);
}

/// The rotation has replaced key 1, which the key file may still have.
pub(super) fn rotated(fixture: &Fixture) {
    let node = IdleNode::open(fixture);
    assert_rotated(&node.plan.cluster.as_ref().unwrap().keys.as_ref().unwrap().keyring);
}

pub(super) fn assert_rotated(keyring: &Keyring) {
    assert_eq!(keyring.ids(), [2]);
    assert_eq!(Vec::from_iter(keyring.retired().iter().map(|(id, _)| id.get())), [1]);
    assert!(!keyring.retirements().is_empty());
}

/// In a cluster that has rotated its keys, the cookie is older than the rotation.
pub(super) fn cookie(fixture: &Fixture) {
    let node = IdleNode::open(fixture).with_rules();
    let cookie_keys = CookieKeys::new(node.deps.salt);
    if let Some(keys) = node.plan.cluster.as_ref().and_then(|cluster| cluster.keys.as_ref()) {
        cookie_keys.publish_with_retired(keys.keyring.roots(), keys.keyring.retired());
    }
    let cookie = fixture.text("cookie.txt");
    let (name, value) = cookie.trim().split_once('=').unwrap();
    assert_eq!(name, format!("tg-{:08x}", cookie_keys.scope("web")));
    let now = u32::try_from(time::unix_ms() / 1000).unwrap();
    let placement = cookie_keys.read(name.as_bytes(), value.as_bytes(), now).unwrap();
    assert!(now.abs_diff(placement.issued_at) < 3600);

    let pool = node.pool("web");
    let ids = pool.active_view().candidates;
    let index = ids.iter().position(|candidate| candidate.id == placement.address).unwrap();
    let backend = pool.plan().backends[index].address.to_string();
    assert_eq!(backend, fixture.expected_text("/cookie_backend"));
}

pub(super) fn quic_secret(fixture: &Fixture) {
    let stored = fs::read(fixture.path("state/quic-reset.key")).unwrap();
    assert_eq!(quic::load(&fixture.state_dir()).unwrap().secret[..], stored);
}
