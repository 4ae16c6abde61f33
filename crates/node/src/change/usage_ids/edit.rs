//! Derives the IDs and the transfers of a new configuration.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_config::RuleSet;
use tidegate_limits::usage_ids::{ListId, UsageIds};
use tidegate_limits::usage_layout::UsageLayout;
use tidegate_proxy::RuleSpec;

use super::assumed::assumed_transfers;
use super::comparison::find_moves;
use super::layout::describe_rule;
use super::lists::lists_of;
use super::pairing::Pairing;
use super::transfers::follow_requests;

/// Maximum number of removed lists whose ID is remembered.
const MAX_REMOVED: usize = 1024;

/// The last result of [`follow_edit`], which several steps of one reload need.
#[derive(Default)]
pub(crate) struct EditCache(Mutex<Option<CachedEdit>>);

struct CachedEdit {
    old: UsageIds,
    rules: Vec<Weak<RuleSpec>>,
    new: UsageIds,
}

impl EditCache {
    pub(crate) fn follow_edit(&self, old: &UsageIds, rules: &RuleSet, unix_ms: u64) -> UsageIds {
        let mut cache = self.0.lock();
        cache.take_if(|cached| {
            !Arc::ptr_eq(&cached.old.lists, &old.lists)
                || !Arc::ptr_eq(&cached.old.layout, &old.layout)
                || cached.rules.iter().map(Weak::as_ptr).ne(rules.specs.iter().map(Arc::as_ptr))
        });
        let cached = cache.get_or_insert_with(|| CachedEdit {
            old: old.clone(),
            rules: rules.specs.iter().map(Arc::downgrade).collect(),
            new: follow_edit(old, rules, unix_ms),
        });
        UsageIds { salt: old.salt, is_tentative: old.is_tentative, ..cached.new.clone() }
    }
}

/// Returns the IDs for `rules`. Each list keeps the ID of its [predecessor](Pairing).
pub(crate) fn follow_edit(old: &UsageIds, rules: &RuleSet, unix_ms: u64) -> UsageIds {
    let mut new = UsageIds { needs_rebuild: false, transfers: Arc::default(), ..old.clone() };
    // A node that waits for shared rules has not removed its limits.
    if rules.is_empty() {
        return new;
    }
    let (mut lists, mut layout) = (Vec::new(), UsageLayout::default());
    for rule in rules {
        let added = lists_of(rule);
        layout.rules.push(describe_rule(rule, &added));
        lists.extend(added);
    }
    new.layout = Arc::new(layout);
    new.lists = Arc::from_iter(lists.iter().map(|list| ListId {
        configured: list.configured,
        id: list.configured,
        since_ms: unix_ms,
        is_removed: false,
        traits: list.traits,
    }));
    let moves = find_moves(old, &new);
    new.lists = assign_ids(&old.lists, &new.lists, Pairing::new(old, &new, &moves).predecessors);
    let ids = lists.iter().zip(new.in_use()).flat_map(|(list, own)| list.limit_ids(own.id));
    let ids = Vec::from_iter(ids);
    let limits = Arc::make_mut(&mut new.layout).rules.iter_mut().flat_map(|rule| &mut rule.limits);
    limits.zip(ids).for_each(|(limit, id)| limit.id = id);

    let (mut transfers, former) = follow_requests((old, &new), &moves, unix_ms);
    if old.layout.rules.is_empty() && !old.lists.is_empty() {
        transfers = assumed_transfers((old, &new), &lists);
    }
    Arc::make_mut(&mut new.layout).former = former;
    UsageIds { transfers: transfers.into_iter().collect(), ..new }
}

/// Returns the `new` lists under the IDs of their `predecessors`, and then the removed lists whose
/// name would not lead back to their ID.
fn assign_ids(old: &[ListId], new: &[ListId], predecessors: Vec<Option<&ListId>>) -> Arc<[ListId]> {
    let mut taken: HashSet<_> = old.iter().map(|list| list.id).collect();
    let mut lists = new.to_vec();
    for (list, predecessor) in lists.iter_mut().zip(predecessors) {
        if let Some(old) = predecessor {
            (list.id, list.since_ms) = (old.id, old.since_ms);
            continue;
        }
        // A renamed list may have its usage under the ID of this name.
        while !taken.insert(list.id) {
            list.id = list.id.part("again");
        }
    }
    let (names, ids): (HashSet<_>, HashSet<_>) =
        lists.iter().map(|list| (list.configured, list.id)).unzip();
    let removed = old.iter().filter(|old| {
        old.id != old.configured && !ids.contains(&old.id) && !names.contains(&old.configured)
    });
    lists.extend(removed.take(MAX_REMOVED).map(|old| ListId { is_removed: true, ..*old }));
    lists.into()
}
