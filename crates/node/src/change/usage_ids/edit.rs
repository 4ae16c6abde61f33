//! Derives the IDs and the transfers of a new configuration.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_base::common::LimitId;
use tidegate_config::RuleSet;
use tidegate_limits::usage_ids::{ListId, UsageIds};
use tidegate_limits::usage_layout::UsageLayout;
use tidegate_proxy::RuleSpec;

use super::comparison::Comparison;
use super::layout::describe_rule;
use super::lists::{List, lists_of};
use super::pairing::find_predecessors;
use super::transfers::{UsageChange, follow_requests};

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

/// Returns the IDs for `rules`. Each list keeps the ID of its [predecessor](find_predecessors).
pub(crate) fn follow_edit(old: &UsageIds, rules: &RuleSet, unix_ms: u64) -> UsageIds {
    // A node that waits for shared rules has not removed its limits.
    if rules.is_empty() {
        return UsageIds { needs_rebuild: false, transfers: Arc::default(), ..old.clone() };
    }
    let (mut new, mut layouts) = (Vec::new(), Vec::new());
    for rule in rules {
        let lists = lists_of(rule);
        layouts.push(describe_rule(rule, &lists));
        new.extend(lists);
    }
    let named = Vec::from_iter(new.iter().map(|list| (list.configured, list.traits)));
    let comparison = Comparison::new((&old.layout.rules, &old.lists), (&layouts, &named));
    let has_layout = !old.layout.rules.is_empty();
    let predecessors = find_predecessors(&old.lists, &named, has_layout.then_some(&comparison));
    let moves = comparison.moves;
    let mut lists = assign_ids(&old.lists, &new, predecessors, unix_ms);

    let ids = new.iter().zip(&lists).flat_map(|(list, assigned)| list.limit_ids(assigned.id));
    for (limit, id) in layouts.iter_mut().flat_map(|rule| &mut rule.limits).zip(ids) {
        limit.id = id;
    }
    let comparison = Comparison { old: &old.layout.rules, new: &layouts, moves };
    let UsageChange { transfers, former } = follow_requests(&comparison, old, &lists, unix_ms);

    let names: HashSet<_> = lists.iter().map(|list| list.configured).collect();
    let in_use: HashSet<_> = lists.iter().map(|list| list.id).collect();
    let removed = old.lists.iter().filter(|old| {
        old.id != old.configured && !in_use.contains(&old.id) && !names.contains(&old.configured)
    });
    lists.extend(removed.take(MAX_REMOVED).map(|old| ListId { is_removed: true, ..*old }));
    UsageIds {
        salt: old.salt,
        lists: lists.into(),
        layout: Arc::new(UsageLayout { rules: layouts, former }),
        transfers: transfers.into_iter().collect(),
        needs_rebuild: false,
        is_tentative: old.is_tentative,
    }
}

fn assign_ids(
    old: &[ListId],
    new: &[List<'_>],
    predecessors: Vec<Option<&ListId>>,
    unix_ms: u64,
) -> Vec<ListId> {
    let mut taken: HashSet<_> = old.iter().map(|list| list.id).collect();
    let assign = |(list, predecessor): (&List<'_>, Option<&ListId>)| ListId {
        configured: list.configured,
        id: predecessor.map_or_else(|| take_free_id(list.configured, &mut taken), |old| old.id),
        since_ms: predecessor.map_or(unix_ms, |old| old.since_ms),
        is_removed: false,
        traits: list.traits,
    };
    new.iter().zip(predecessors).map(assign).collect()
}

/// Returns `configured`, or an ID that derives from it if it has the usage of a renamed list.
fn take_free_id(configured: LimitId, taken: &mut HashSet<LimitId>) -> LimitId {
    let mut id = configured;
    while !taken.insert(id) {
        id = id.part("again");
    }
    id
}
