//! Builds rules that can be inspected, but never run.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::common::events::EventSink;
use tidegate_base::health::NoVotes;
use tidegate_config::Plan;
use tidegate_net::Resolver;
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::{BackendNames, Checker, SharedCarryover};

use super::limits::LimitBuilder;
use super::pools::Pools;
use super::{BuildError, RuleDeps, build_rule, build_rule_tls, install_certificates};

/// Calls `inspect` with the rules of `plan`. It opens no log and sends nothing: the health checks and
/// DNS lookups are spawned on a runtime that is never driven.
pub(crate) fn with_snapshot<T>(
    plan: &Plan,
    inspect: impl FnOnce(&Snapshot) -> T,
) -> Result<T, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let entered = runtime.enter();
    let result = build(plan).map(|snapshot| inspect(&snapshot));
    drop(entered);
    runtime.shutdown_background();
    result.map_err(|error| error.to_string())
}

fn build(plan: &Plan) -> Result<Snapshot, BuildError> {
    let (deps, mut snapshot) = (rule_deps(), Snapshot::empty());
    let pools = Pools::build(plan, &snapshot, &[], &deps);
    let previous = Snapshot::empty();
    let limits = LimitBuilder::new(plan, &previous, &deps);
    for rule in &plan.rules.specs {
        let tls = build_rule_tls(rule, None, &deps)?;
        snapshot.rules.push(build_rule(rule, tls, None, &pools, &limits, &deps)?);
    }
    install_certificates(&snapshot, &BTreeMap::new());
    Ok(snapshot)
}

/// Services that belong to no node.
pub(crate) fn rule_deps() -> RuleDeps {
    RuleDeps {
        checker: Checker::default(),
        names: BackendNames::default(),
        mirror_budget: Arc::default(),
        resolver: Resolver::with_nameserver(([127, 0, 0, 1], 1).into()),
        carryover: SharedCarryover::default(),
        verdicts: Arc::default(),
        votes: Arc::new(NoVotes),
        loads: Arc::default(),
        circuits: Arc::default(),
        limiters: Arc::default(),
        usage_edits: Arc::default(),
        permits: Arc::default(),
        pacers: Arc::default(),
        close_notify: Arc::default(),
        tickets: Arc::default(),
        managed: Arc::default(),
        cookie_keys: Arc::default(),
        sessions: Arc::default(),
        caches: Arc::default(),
        jwt_keys: Arc::default(),
        revocations: Arc::default(),
        discovery: None,
        passwords: Arc::default(),
        tokens: Arc::default(),
        salt: 0,
        secret: 0,
        round_robin_start: 0,
        events: EventSink::default(),
    }
}
