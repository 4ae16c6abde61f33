//! Configuration files, last good copies, and the revisions of the shared configuration.

use std::fs;
use std::path::Path;

use tidegate_cluster::replication::StoredAcceptor;
use tidegate_cluster::transport::keyring::file;
use tidegate_config::Plan;
use tidegate_config::bundle::Bundle;

use super::fixture::{Fixture, assert_complete};
use super::idle_node::{IdleNode, file_dir, with_revision};
use super::usage::override_text;
use crate::lifecycle::last_good::LastGoodStore;
use crate::revision_store;
use crate::shared_config::SharedConfig;

pub(super) const ADMIN_TOKEN: &str = "fixture-admin-token";

pub(super) fn settings(fixture: &Fixture) {
    let node = IdleNode::open(fixture).with_rules();
    assert_eq!(node.plan.admin.token.as_deref(), Some(ADMIN_TOKEN));
    assert_eq!(node.rule("limited").pool.plan().backends.len(), 1);
}

/// The copy gives the same plan as the original, although the files that it references are gone.
pub(super) fn last_good(fixture: &Fixture) {
    let (original, copy) = (fixture.settings(), load_last_good(&fixture.path("last-good")));
    assert_eq!(copy.digest, original.digest);
    assert_eq!(rule_names(&copy), rule_names(&original));
    // A copy never revives the token of a file that is gone.
    assert_eq!(copy.admin.token, None);
    let salt = |plan: &Plan| Some(plan.cluster.as_ref()?.keys.as_ref()?.keyring.salt());
    assert_eq!(salt(&copy), salt(&original));
    if copy.cluster.is_none() && fixture.release.since("0.2.0-2e5edc43") {
        assert!(override_text(&IdleNode::new(copy).with_rules(), "gold-key").starts_with("200"));
    }
}

pub(super) fn keyless_last_good(fixture: &Fixture) {
    assert_keyless(&load_last_good(&fixture.path("")));
}

pub(super) fn assert_keyless(plan: &Plan) {
    let cluster = plan.cluster.as_ref().unwrap();
    assert!(cluster.keys.is_none());
    assert_eq!(cluster.label, "plaintext", "the value of a variable");
    assert_eq!(rule_names(plan), ["tcp"]);
}

/// The copy has the secret from the environment, which still gives the key that was exported.
pub(super) fn secret_last_good(fixture: &Fixture) {
    let cluster = load_last_good(&fixture.path("")).node.cluster.unwrap();
    let exported = file::read(&fixture.path("cluster.keys")).unwrap();
    assert_eq!(*cluster.keys_from_secret().unwrap().keyring, exported);
}

/// The checksum in the last line lets a restored file start with an unsafe setting.
pub(super) fn restored(fixture: &Fixture) {
    assert!(tidegate_config::is_restored(&fixture.path("lb.yaml")));
}

/// Three applies and a rollback. Apply N has set a weight to N, and a quota to 100 times N.
pub(super) fn history(fixture: &Fixture) {
    let (store, settings) = (revision_store(&fixture.state_dir()), fixture.settings());
    let (history, _) = store.load().unwrap().unwrap();
    assert_complete(&history, &fixture.json("state/shared-config/history.json")["revisions"]);
    let ids = Vec::from_iter(history.revisions().iter().map(|revision| revision.id.to_string()));
    assert_eq!(serde_json::json!(ids), fixture.expected["revision_ids"]);
    assert_eq!((history.head().number, history.head().restores), (4, Some(2)));
    for (revision, apply) in history.revisions().iter().zip([2, 3, 2, 1]) {
        let plan = with_revision(fixture, &settings, &store.payload(&revision.digest).unwrap());
        let node = IdleNode::new(plan).with_rules();
        assert_eq!(node.pool("tcp").plan().backends.last().unwrap().weight, apply);
        assert!(override_text(&node, "gold-key").starts_with(&format!("{apply}00")));
        assert_eq!(node.rule("secure").plan.acme_names, ["a.test"]);
    }
}

/// The new process of an upgrade uses these files without writing them.
pub(super) fn extracted_files(fixture: &Fixture) {
    let bundle = head_bundle(fixture);
    assert_eq!(bundle.files().len(), 2);
    let was_incomplete = file_dir(fixture, &fixture.settings()).restore(bundle).unwrap();
    assert!(!was_incomplete);
}

pub(super) fn votes(fixture: &Fixture) {
    let store = revision_store(&fixture.state_dir());
    let acceptor = StoredAcceptor::open(store.dir(), 0).current();
    assert_complete(&*acceptor, &fixture.json("state/shared-config/quorum.json")["acceptor"]);
    let decision = acceptor.decision.as_ref().unwrap();
    assert_eq!(decision.history, Some(store.load().unwrap().unwrap().0));
    // The other nodes gave up their votes when they stopped.
    assert_eq!(Vec::from_iter(decision.voters.iter().map(|voter| &*voter.name)), ["lb2"]);
}

/// The marker makes a node report the loss of its revisions.
pub(super) fn revision_marker(fixture: &Fixture) {
    let error = || SharedConfig::open(&fixture.settings()).unwrap().unwrap().error();
    assert_eq!(error(), None);
    fs::remove_dir_all(fixture.path("state/shared-config")).unwrap();
    assert!(error().unwrap().contains("the stored revision is missing"));
}

/// Applying the export would cause no new revision.
pub(super) fn export(fixture: &Fixture) {
    let (bundle, _) = Bundle::build(&fixture.path("export")).unwrap();
    assert!(bundle == head_bundle(fixture), "the export differs from its revision");
}

fn head_bundle(fixture: &Fixture) -> Bundle {
    let (_, payload) = revision_store(&fixture.state_dir()).load().unwrap().unwrap();
    Bundle::parse(&payload).unwrap()
}

fn load_last_good(dir: &Path) -> Plan {
    LastGoodStore::new(dir).load(Path::new("lb.yaml")).unwrap().0.plan
}

fn rule_names(plan: &Plan) -> Vec<String> {
    plan.rules.iter().map(|rule| rule.name.to_string()).collect()
}
