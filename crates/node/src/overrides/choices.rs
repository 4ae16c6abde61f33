//! Applies the stored choices of active backends to the pools, and passes them on to new pools.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::{RuleName, time};
use tidegate_base::health::active::Choice;
use tidegate_cluster::overrides::{OverrideStore, Overrides};
use tidegate_proxy::Snapshot;
use tidegate_proxy::upstream::{Pool, PoolPlan};

use super::writer_marks;
use crate::change::pool_map::{PlanChange, PoolMap};

type ChoicesByPool = HashMap<RuleName, Choice>;

/// Connects the stored choices with this node's pools.
pub(crate) struct PoolChoices {
    overrides: Arc<Overrides>,
    /// The last choice of each pool that a reload has removed, until that choice ends.
    dropped: Mutex<ChoicesByPool>,
}

impl PoolChoices {
    pub(super) fn new(overrides: Arc<Overrides>) -> Self {
        PoolChoices { overrides, dropped: Mutex::default() }
    }

    /// Makes each pool of `snapshot` follow its stored choice.
    pub(super) fn apply(&self, snapshot: &Snapshot) {
        let stored = self.stored();
        for pool in snapshot.active_standby_pools() {
            if let Some(choice) = stored.get(&pool.plan().rule) {
                pool.follow_choice(*choice);
                continue;
            }
            // The peers may have ended the choice of a running pool while this node was away.
            let running = pool.active_view().choice;
            if let Some(choice) = running.or_else(|| choice_of_sibling(pool, &stored, snapshot))
                && self.issue(pool, choice)
            {
                pool.follow_choice(choice);
            }
        }
    }

    /// Lets the pools that a reload adds continue with the choices of the pools in `previous`.
    pub(crate) fn inherit_at_reload(
        &self,
        previous: &Snapshot,
        next: &Snapshot,
        change: &PlanChange<'_>,
    ) {
        let (before, after) = (pool_names(previous), pool_names(next));
        if before == after {
            return;
        }
        let stored = self.stored();
        let mut running = stored.clone();
        running.retain(|name, _| before.contains(name));
        let mut dropped = self.dropped.lock();
        for pool in next.active_standby_pools().filter(|pool| !before.contains(&pool.plan().rule)) {
            let name = &pool.plan().rule;
            // A stored choice means that peers already run the pool, so it takes precedence. The
            // exception is a choice that is unchanged since this node removed the pool, as when a
            // rename is undone.
            let at_removal = dropped.remove(name);
            let is_in_use = stored.contains_key(name) && stored.get(name) != at_removal.as_ref();
            if !is_in_use
                && !running.is_empty()
                && let Some(choice) = inherited_choice(pool, &running, previous, change.map())
                && self.issue(pool, choice)
            {
                // The choice looks unused until `next` is published, so another thread may end it.
                // `apply` then issues it again from the pool.
                pool.follow_choice(stored.get(name).map_or(choice, |other| choice.max(*other)));
            }
        }
        dropped.retain(|name, _| stored.contains_key(name));
        dropped.extend(running.into_iter().filter(|(name, _)| !after.contains(name)));
    }

    /// Lets the pools without a choice continue with the choices from before a restart or upgrade.
    /// A `map` lacks the old listen addresses here, so it can miss a rename. Any unused choice counts
    /// then, because peers may still follow it, and the choices of deleted pools have ended.
    pub(crate) fn inherit_at_startup(&self, snapshot: &Snapshot, map: Option<&PoolMap>) {
        let (stored, unused) = (self.stored(), self.unused(snapshot));
        for pool in snapshot.active_standby_pools() {
            if stored.contains_key(&pool.plan().rule) {
                continue;
            }
            let traced = map.and_then(|map| inherited_choice(pool, &stored, snapshot, map));
            if let Some(choice) = traced.or_else(|| newest_listed(pool, &unused, unused.keys())) {
                self.issue(pool, choice);
            }
        }
    }

    /// The stored choices that no pool of `snapshot` follows.
    pub(crate) fn unused(&self, snapshot: &Snapshot) -> ChoicesByPool {
        let mut choices = self.stored();
        if !choices.is_empty() {
            let running = pool_names(snapshot);
            choices.retain(|name, _| !running.contains(name));
            writer_marks::remove_used(&mut choices, snapshot);
        }
        choices
    }

    /// Whether this process has followed a choice of `pool`, and has then removed the pool.
    pub(crate) fn has_dropped(&self, pool: &RuleName) -> bool {
        self.dropped.lock().contains_key(pool)
    }

    fn stored(&self) -> ChoicesByPool {
        self.overrides.with_store(OverrideStore::choices)
    }

    /// Returns `false` if the store is full, which the next round of decisions reports.
    fn issue(&self, pool: &Pool, choice: Choice) -> bool {
        self.overrides.issue_choice(time::now(), &pool.plan().rule, choice).is_ok()
    }
}

fn pool_names(snapshot: &Snapshot) -> HashSet<&RuleName> {
    snapshot.active_standby_pools().map(|pool| &pool.plan().rule).collect()
}

/// The choice with which a new `pool` starts, so that a rename or a move causes no failback.
fn inherited_choice(
    pool: &Pool,
    choices: &ChoicesByPool,
    siblings: &Snapshot,
    map: &PoolMap,
) -> Option<Choice> {
    newest_listed(pool, choices, map.predecessors(&pool.plan().rule))
        .or_else(|| choice_of_sibling(pool, choices, siblings))
}

/// The newest choice among the pools `sources` that refers to a backend of `pool`.
fn newest_listed<'a>(
    pool: &Pool,
    choices: &ChoicesByPool,
    sources: impl IntoIterator<Item = &'a RuleName>,
) -> Option<Choice> {
    let view = pool.active_view();
    let candidates = sources.into_iter().filter_map(|name| choices.get(name).copied());
    candidates.filter(|choice| view.candidate(choice.local_id(&view.names)).is_some()).max()
}

/// The newest choice among the pools of `snapshot` that have the same servers as `pool`. Without it,
/// a second rule would start a second writer.
fn choice_of_sibling(pool: &Pool, choices: &ChoicesByPool, snapshot: &Snapshot) -> Option<Choice> {
    snapshot
        .active_standby_pools()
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tidegate_config::Plan;

    use super::*;
    use crate::change::build::offline::with_snapshot;
    use crate::fixtures;

    fn plan(name: &str) -> Plan {
        let text = format!(
            "rules: [{{ name: {name}, listen: '127.0.0.1:8000', \
             backends: ['127.0.0.1:1', '127.0.0.1:2'], balance: active_standby }}]"
        );
        tidegate_config::parse(&text, "lb.yaml", Path::new("")).unwrap().plan
    }

    #[test]
    fn renamed_pool_keeps_a_choice_that_ends_during_the_reload() {
        let (old, new, overrides) = (plan("db"), plan("renamed"), fixtures::overrides());
        let (choices, name) = (PoolChoices::new(Arc::clone(&overrides)), RuleName::from("renamed"));
        let reload = |previous: &Snapshot, next: &Snapshot| {
            let pool = next.active_standby_pools().next().unwrap();
            let choice = Choice::first(pool.active_view().candidates[1].id);
            overrides.issue_choice(time::now(), &RuleName::from("db"), choice).unwrap();

            choices.inherit_at_reload(previous, next, &PlanChange::new(&old, &new));
            // The periodic cleanup still sees the previous snapshot.
            assert!(overrides.end_choice(time::now(), &name, choices.unused(previous)[&name]));
            choices.apply(next);

            assert_eq!(pool.active_view().active(), Some(choice.backend));
            assert_eq!(choices.stored()[&name].backend, choice.backend);
        };
        with_snapshot(&old, |previous| with_snapshot(&new, |next| reload(previous, next)).unwrap())
            .unwrap();
    }
}
