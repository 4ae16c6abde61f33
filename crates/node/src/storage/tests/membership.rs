//! The node's identity, its peers, and the cluster that its state belongs to.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tidegate_cluster::state::StateDir;

use super::fixture::{Fixture, assert_complete};
use super::idle_node::claim;
use super::{keys, overrides, services};
use crate::replicated::Replicated as _;
use crate::services::attendance::register::NodeRecord;
use crate::services::maintenance::Maintenance;
use crate::services::readiness::begin_wait;
use crate::storage::registry::{MAINTENANCE, MEMBERS};
use crate::storage::state_file::json;

/// When lb1 stopped, lb2 was running and lb3 had left.
pub(super) fn node_state(fixture: &Fixture) {
    claim(&fixture.settings());
    let stored = fixture.json("state/state.json");
    let saved = StateDir::open(&fixture.state_dir()).unwrap().read().unwrap();
    assert_eq!(saved.node.to_string(), fixture.expected_text("/node_id"));
    assert_eq!(Some(saved.state.generation), stored["generation"].as_u64());
    assert!(saved.state.peers.contains_key(&address(2)));
    if !fixture.release.since("0.2.0-ab06381") {
        return;
    }
    assert_complete(&saved.state.departed, &stored["gone"]);
    let [departed] = &saved.state.departed.rows[..] else { panic!("expected one member") };
    assert_eq!((departed.identity.address, departed.left), (address(3), true));
}

/// The node still contacts lb3, which has left, but no longer counts it as a peer.
pub(super) fn contacts(fixture: &Fixture) {
    let state = StateDir::peek(&fixture.state_dir()).unwrap().state;
    assert_eq!(Vec::from_iter(state.contacts.into_keys()), [address(3)]);
    assert_eq!(Vec::from_iter(state.peers.into_keys()), [address(2)]);
    assert!(!state.is_standalone);
}

/// The state still counts as verified, so the node has no reason to set it aside.
pub(super) fn owner_record(fixture: &Fixture) {
    let record = claimed_record(fixture);
    assert_complete(&record, &fixture.json("state/cluster.json"));
    assert_eq!((&record["doubt"], &record["is_foreign"]), (&json!(null), &json!(false)));
    assert_eq!(record["nodes"].as_array().unwrap().len(), 3);
}

/// The host has moved from the cluster `first` to `second`, and now returns.
pub(super) fn other_cluster(fixture: &Fixture) {
    assert_complete(&claimed_record(fixture), &fixture.json("state/cluster.json"));
    assert_eq!(overrides::stored_bans(fixture), ["203.0.113.2"]);
    services::pool_layout(fixture);

    fixture.write("lb.yaml", fixture.text("lb.yaml").replace("second", "first").as_bytes());
    claim(&fixture.settings());
    assert_eq!(overrides::stored_bans(fixture), ["203.0.113.1"]);
    // Earlier releases did not archive the layout.
    if fixture.release.since("0.6.0") {
        services::pool_layout(fixture);
    }
}

pub(super) fn maintenance(fixture: &Fixture) {
    let maintenance = Maintenance::new(&fixture.settings(), &"lb1".into());
    maintenance.restore(json::load(&fixture.state_dir(), &MAINTENANCE));
    assert_eq!(maintenance.nodes(), [(address(2), "lb2".to_owned())]);
}

pub(super) fn members(fixture: &Fixture) {
    let records = json!(json::load::<NodeRecord>(&fixture.state_dir(), &MEMBERS));
    assert_complete(&records, &fixture.json("state/members.json"));
    let expected = [("lb1", "member"), ("lb2", "member"), ("lb3", "left")];
    let expected = expected.map(|(name, standing)| json!({ "name": name, "standing": standing }));
    assert_complete(&records, &json!(expected));
}

/// The first start after `join --force` removes the marker. Since 0.7.0, the marker also makes that
/// start set any earlier state aside.
pub(super) fn invitation(fixture: &Fixture) {
    let settings = fixture.settings();
    keys::assert_rotated(&settings.cluster.as_ref().unwrap().keys.as_ref().unwrap().keyring);
    fixture.write("state/maintenance.json", b"[]");
    assert!(fixture.path("state/invited").exists());
    claim(&settings);
    assert_eq!(fixture.path("state/maintenance.json").exists(), !fixture.release.since("0.7.0"));
    assert!(!fixture.path("state/invited").exists());
}

/// A node that already has an ID waits for its cluster's state only because of the marker.
pub(super) fn wait_for_state(fixture: &Fixture) {
    assert!(StateDir::peek(&fixture.state_dir()).is_some());
    assert!(begin_wait(&fixture.settings()));
}

/// A restored node knows the former members, which it must reject.
pub(super) fn restore_origin(fixture: &Fixture) {
    let record = claimed_record(fixture);
    assert_complete(&record, &fixture.json("state/cluster.json"));
    assert_eq!(record["origin"]["former_addresses"], json!([1, 2, 3].map(address)));
}

fn claimed_record(fixture: &Fixture) -> Value {
    json!(claim(&fixture.settings()).unwrap().record())
}

fn address(node: u8) -> SocketAddr {
    ([10, 0, 0, node], 9090).into()
}
