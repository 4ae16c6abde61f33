//! Finds the earlier list of limits whose ID each list of a new configuration keeps.
//!
//! A list that keeps an ID needs no copy of the usage, and shares its counters with the nodes that
//! lack the edit. [Transfers](super::transfers) carry all other usage.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;

use tidegate_base::common::LimitId;
use tidegate_limits::usage_ids::{ListId, ListTraits};
use tidegate_limits::usage_layout::RuleLayout;

use super::comparison::Comparison;
use super::lists::NamedList;

/// Returns the list in `old` that each `new` list continues. There is no `comparison` if the requests
/// of the old lists are unknown, as they are in the state of 0.8.0.
pub(super) fn find_predecessors<'a>(
    old: &'a [ListId],
    new: &[NamedList],
    comparison: Option<&Comparison<'_>>,
) -> Vec<Option<&'a ListId>> {
    let mut pairing = Pairing {
        old: old.iter().map(|list| (list.configured, list)).collect(),
        new,
        found: vec![None; new.len()],
    };
    let namesakes = || new.iter().enumerate().map(|(index, (name, _))| (*name, index));
    pairing.pair(namesakes(), |old, new| !old.is_removed && old.traits.clients == new.1.clients);
    let Some(comparison) = comparison else {
        pairing.pair_in_order(old, |list| (list.keys, list.clients, list.backends));
        pairing.pair(namesakes(), |_, _| true);
        pairing.pair_in_order(old, |list| (list.keys, list.clients));
        pairing.pair_in_order(old, |list| (list.keys, list.quotas, list.backends, list.port));
        return pairing.found;
    };
    let heirs = heirs(comparison, new);
    // An unchanged route keeps its ID even if the edit gives its name to another route.
    let same_place: [fn(&ListTraits) -> [u64; 2]; 2] =
        [|list| [list.clients, list.name], |list| [list.clients, list.keys]];
    for place in same_place {
        pairing.pair(heirs.iter().copied(), |old, new| place(&old.traits) == place(&new.1));
    }
    pairing.pair(namesakes(), |_, _| true);
    // A limit in a continued list would otherwise inherit from a limit with another period.
    let [before, after] = [comparison.old, comparison.new].map(counters);
    pairing.pair(heirs.into_iter(), |old, new| {
        let lists = before.get(&old.configured).zip(after.get(&new.0));
        lists.is_some_and(|(old, new)| old.is_subset(new) || new.is_subset(old))
    });
    pairing.found
}

/// The state of the search for predecessors.
struct Pairing<'a, 'n> {
    /// The lists without a successor, by their configured ID.
    old: HashMap<LimitId, &'a ListId>,
    new: &'n [NamedList],
    /// The predecessor of each new list.
    found: Vec<Option<&'a ListId>>,
}

impl<'a> Pairing<'a, '_> {
    /// Pairs the unpaired `candidates` that satisfy `condition`. A candidate has the configured ID of
    /// an old list, and the index of a new list.
    fn pair(
        &mut self,
        candidates: impl Iterator<Item = (LimitId, usize)>,
        condition: impl Fn(&ListId, &NamedList) -> bool,
    ) {
        for (name, index) in candidates {
            if self.found[index].is_none()
                && self.old.get(&name).is_some_and(|old| condition(old, &self.new[index]))
            {
                self.found[index] = self.old.remove(&name);
            }
        }
    }

    /// Pairs the lists with equal keys in file order. Only its name restores a removed list.
    fn pair_in_order<K: Eq + Hash>(&mut self, old: &'a [ListId], key: impl Fn(&ListTraits) -> K) {
        let mut by_key: HashMap<K, Vec<LimitId>> = HashMap::new();
        for list in old.iter().rev() {
            if !list.is_removed && self.old.contains_key(&list.configured) {
                by_key.entry(key(&list.traits)).or_default().push(list.configured);
            }
        }
        for ((_, traits), found) in self.new.iter().zip(&mut self.found) {
            if found.is_none()
                && let Some(name) = by_key.get_mut(&key(traits)).and_then(Vec::pop)
            {
                *found = self.old.remove(&name);
            }
        }
    }
}

/// Pairs each old list with the index of each `new` list that counts some of its requests.
fn heirs(comparison: &Comparison<'_>, new: &[NamedList]) -> Vec<(LimitId, usize)> {
    let indexes: HashMap<LimitId, usize> = new.iter().map(|(name, _)| *name).zip(0..).collect();
    let mut heirs = Vec::new();
    for moved in &comparison.moves {
        let [before, after] = comparison.limits(moved);
        for index in after.iter().filter_map(|limit| indexes.get(&limit.list)) {
            heirs.extend(before.iter().map(|limit| (limit.list, *index)));
        }
    }
    heirs
}

/// The counters of each list, by its configured ID.
fn counters(rules: &[RuleLayout]) -> HashMap<LimitId, BTreeSet<(u64, u64)>> {
    let mut counters: HashMap<_, BTreeSet<_>> = HashMap::new();
    for limit in rules.iter().flat_map(|rule| &rule.limits) {
        counters.entry(limit.list).or_default().insert(limit.counter());
    }
    counters
}
