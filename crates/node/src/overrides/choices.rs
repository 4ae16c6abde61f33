//! Applies the stored choices of active backends to the pools.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::common::{RuleName, time};
use tidegate_base::health::active::Choice;
use tidegate_cluster::overrides::{OverrideStore, Overrides};
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::{Pool, PoolPlan};

/// The pools that use one backend at a time.
pub(crate) fn active_standby_pools(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Pool>> {
    snapshot.pools().filter(|pool| pool.plan().active_standby)
}

/// Makes each pool of `snapshot` follow its choice. A pool without a choice inherits one.
pub(super) fn apply(overrides: &Overrides, snapshot: &Snapshot) {
    let choices = overrides.with_store(OverrideStore::choices);
    for pool in active_standby_pools(snapshot) {
        let name = &pool.plan().rule;
        if let Some(choice) = choices.get(name) {
            pool.follow_choice(*choice);
        } else if let Some(choice) = choice_of_sibling(pool, &choices, snapshot)
            .or_else(|| choice_before_rename(pool, &choices, snapshot))
            && overrides.issue_choice(time::now(), name, choice).is_ok()
        {
            pool.follow_choice(choice);
        }
    }
}

/// Lets each pool that a reload adds inherit from `previous`, even if its name has a stored choice.
/// Otherwise, reverting a rename would restore the outdated choice of the former name.
pub(super) fn inherit(overrides: &Overrides, previous: &Snapshot, next: &Snapshot) {
    let choices = overrides.with_store(OverrideStore::choices);
    let known: HashSet<_> = active_standby_pools(previous).map(|pool| &pool.plan().rule).collect();
    for added in active_standby_pools(next).filter(|pool| !known.contains(&pool.plan().rule)) {
        if let Some(choice) = choice_of_sibling(added, &choices, previous) {
            // If the store is full, the next round reports that.
            let _ = overrides.issue_choice(time::now(), &added.plan().rule, choice);
        }
    }
}

/// The newest choice among the pools of `snapshot` that have the same servers as `pool`. Without it,
/// a second rule would start a second writer.
fn choice_of_sibling(
    pool: &Pool,
    choices: &HashMap<RuleName, Choice>,
    snapshot: &Snapshot,
) -> Option<Choice> {
    active_standby_pools(snapshot)
        .filter(|other| has_same_servers(other.plan(), pool.plan()))
        .filter_map(|other| choices.get(&other.plan().rule).copied())
        .max()
}

fn has_same_servers(left: &PoolPlan, right: &PoolPlan) -> bool {
    // Pools that use only service discovery list no backends.
    !left.backends.is_empty()
        && left.backends == right.backends
        && left.role == right.role
        && left.check.kind == right.check.kind
}

/// A pool without a choice continues with the active backend of a pool that no longer exists.
/// Otherwise, renaming a rule or moving its backends to an upstream would cause a failback.
///
/// A stored choice records neither its pool's servers nor its age. It can be long outdated, so it
/// must not compete with the choice of a running pool.
fn choice_before_rename(
    pool: &Pool,
    choices: &HashMap<RuleName, Choice>,
    snapshot: &Snapshot,
) -> Option<Choice> {
    let running: HashSet<_> = snapshot.pools().map(|pool| &pool.plan().rule).collect();
    let view = pool.active_view();
    choices
        .iter()
        .filter(|(name, choice)| {
            !running.contains(name) && view.candidate(choice.backend).is_some()
        })
        .map(|(_, choice)| *choice)
        .max()
}
