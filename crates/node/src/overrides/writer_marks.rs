//! Stores the marks of MySQL servers that were writable beside an active one.
//!
//! A mark is stored as the choice of a pool that cannot exist, so it is replicated, saved and ended
//! like any choice.

use std::collections::HashMap;
use std::time::Instant;

use tidegate_base::common::RuleName;
use tidegate_base::health::active::{Choice, MarkChange, WriterMark, WriterMarks};
use tidegate_cluster::overrides::{OverrideStore, Overrides};
use tidegate_proxy::Snapshot;

const PREFIX: &str = "writable.invalid#";
/// The `backend` of a mark's choice. The greater value wins between choices of one version.
const CONCURRENT: u64 = 1;
const RETURNED: u64 = 2;

/// The stored marks, or none if no pool of `snapshot` uses them.
pub(crate) fn load(overrides: &Overrides, snapshot: &Snapshot) -> WriterMarks {
    if !snapshot.active_standby_pools().any(|pool| pool.plan().expects_one_primary) {
        return WriterMarks::new();
    }
    let choices = overrides.with_store(OverrideStore::choices);
    choices.iter().filter_map(|(name, choice)| Some((server_key(name)?, decode(*choice)))).collect()
}

/// Sets and lifts marks according to this node's checks.
pub(crate) fn update(overrides: &Overrides, snapshot: &Snapshot, now: Instant) {
    let mut changes = changes(snapshot);
    changes.retain(|_, change| change.is_some());
    if changes.is_empty() {
        return;
    }
    let choices = overrides.with_store(OverrideStore::choices);
    for (key, change) in changes {
        let name = RuleName::from(format!("{PREFIX}{key:x}").as_str());
        match (change, choices.get(&name).copied()) {
            (Some(MarkChange::Set(mark)), stored) if stored.map(decode) < Some(mark) => {
                let backend = if mark == WriterMark::Returned { RETURNED } else { CONCURRENT };
                let choice = Choice { backend, ..stored.unwrap_or(Choice::first(backend)) };
                // If the store is full, the next round tries again.
                let _ = overrides.issue_choice(now, &name, choice);
            }
            (Some(MarkChange::Lift), Some(stored)) => {
                overrides.end_choice(now, &name, stored);
            }
            _ => {}
        }
    }
}

/// Removes the marks that a pool of `snapshot` may need from `choices`.
pub(super) fn remove_used(choices: &mut HashMap<RuleName, Choice>, snapshot: &Snapshot) {
    let listed = changes(snapshot);
    // A container's name has no address while the container restarts.
    let is_incomplete = snapshot
        .active_standby_pools()
        .any(|pool| pool.plan().expects_one_primary && pool.active_view().has_unresolved_names);
    choices.retain(|name, _| {
        !server_key(name).is_some_and(|key| is_incomplete || listed.contains_key(&key))
    });
}

/// The change for each listed server. Several pools can list one server.
fn changes(snapshot: &Snapshot) -> HashMap<u64, Option<MarkChange>> {
    let mut changes = HashMap::<u64, Option<MarkChange>>::new();
    for (key, change) in snapshot.active_standby_pools().flat_map(|pool| pool.mark_changes()) {
        let merged = changes.entry(key).or_default();
        *merged = change.max(*merged);
    }
    changes
}

fn server_key(name: &RuleName) -> Option<u64> {
    u64::from_str_radix(name.0.strip_prefix(PREFIX)?, 16).ok()
}

fn decode(choice: Choice) -> WriterMark {
    if choice.backend == CONCURRENT { WriterMark::Concurrent } else { WriterMark::Returned }
}
