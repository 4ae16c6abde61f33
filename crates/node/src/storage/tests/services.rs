//! The files in which single services keep their state.

use std::cell::RefCell;

use serde_json::json;
use tidegate_admin::access_file;
use tidegate_admin::problems::ProblemCode;
use tidegate_base::shared_cache::{Purge, UrlPattern};
use tidegate_cluster::cache::purges::Purges;

use super::fixture::{BACKEND_HOST, Fixture, assert_complete};
use super::idle_node::{IdleNode, load, state_problems};
use crate::change::moved_pools::PoolLayout;
use crate::fixtures;
use crate::replicated::Replicated;
use crate::services::discovery::open_watches;
use crate::services::jwt_keys::JwtKeys;
use crate::services::purges::PurgeStore;
use crate::services::webhooks::Notifier;
use crate::storage::registry::{DISCOVERY, WEBHOOKS};
use crate::storage::state_file::json;

/// The saved layout equals today's layout of the same rules, so no backend appears to have moved.
pub(super) fn pool_layout(fixture: &Fixture) {
    let saved: PoolLayout = serde_json::from_str(&fixture.text("state/pools.json")).unwrap();
    let mut current = json!(PoolLayout::new(IdleNode::open(fixture).plan.rules.iter()));
    // Releases up to 0.8.0 saved neither matches nor weights.
    let fields = current.as_object_mut().unwrap();
    fields.retain(|key, _| !["requests", "split_routes"].contains(&key.as_str()));
    assert_eq!(json!(saved), current);
}

pub(super) fn purges(fixture: &Fixture) {
    let (purges, applied) = (Purges::empty(), RefCell::new(Vec::new()));
    load(&PurgeStore::new(&fixture.settings(), purges.clone(), false));
    purges.apply_queued(|purge, _| {
        applied.borrow_mut().push(purge.clone());
        0
    });
    let prefix = UrlPattern::from_normalized(Some("a.test"), "/assets/");
    assert_eq!(applied.into_inner(), [Purge::Tag("article-42".to_owned()), Purge::Prefix(prefix)]);
}

/// The rule has its issuer's key without a fetch.
pub(super) fn jwt_keys(fixture: &Fixture) {
    let node = IdleNode::open(fixture);
    let keys = JwtKeys::new(&node.plan, &node.deps);
    load(&keys);
    let node = node.with_rules();
    assert!(keys.unusable_sources(&node.plan).is_empty());
    let document = &fixture.json("state/jwks.json")[0]["document"];
    assert!(document.as_str().unwrap().contains("fixture-key"));
    assert_complete(&keys.saved_sets(), &json!([{ "document": document }]));
}

/// The rule has its backends without a response from Consul.
pub(super) fn discovery(fixture: &Fixture) {
    let mut node = IdleNode::open(fixture);
    let (watches, _file) = open_watches(&node.plan, fixtures::resolver());
    watches.configure(&node.plan);
    watches.await_first_lists();
    node.deps.discovery = Some(watches.clone());
    let _node = node.with_rules();
    assert!(watches.not_ready_reason().is_some());
    watches.import(&json::load(&fixture.state_dir(), &DISCOVERY));
    assert_eq!(watches.not_ready_reason(), None);

    let instances = [(8081, 3), (8082, 5)].map(
        |(port, weight)| json!({ "address": format!("{BACKEND_HOST}:{port}"), "weight": weight }),
    );
    assert_complete(&watches.saved_lists(), &json!([{ "instances": instances }]));
}

/// The ledger belongs to the configured webhook, and has an undelivered message.
pub(super) fn webhooks(fixture: &Fixture) {
    let ledgers = json::load::<<Notifier as Replicated>::Record>(&fixture.state_dir(), &WEBHOOKS);
    assert_complete(&ledgers, &fixture.json("state/webhooks.json"));
    let [(id, ledger)] = &ledgers[..] else { panic!("expected one ledger") };
    assert_eq!(*id, fixture.settings().webhooks().next().unwrap().id());
    let messages = &json!(ledger)["messages"];
    let queued = &messages.as_object().unwrap().values().next().unwrap()["queued"];
    assert_eq!(queued["message"]["alerts"][0]["key"], format!("backend/{BACKEND_HOST}:8099"));
    if fixture.release.since("0.8.0") {
        assert_eq!(queued["message"]["alerts"][0]["origin"]["code"], "backend_down");
    }
}

/// A command of a newer release finds the running node and its generated token in this file.
pub(super) fn admin_file(fixture: &Fixture) {
    let client = access_file::read(&fixture.path("admin.json")).unwrap();
    assert_eq!(client.target().to_string(), "http://127.0.0.1:9900");
    assert!(client.has_token());
}

/// The node finds the default directory beside its configuration, and reports the earlier loss.
pub(super) fn loss_notice(fixture: &Fixture) {
    let settings = fixture.settings();
    let problems = state_problems(settings.default_state_dir().unwrap());
    assert_eq!(problems, [ProblemCode::StateDirectoryLost]);
}
