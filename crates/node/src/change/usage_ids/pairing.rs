//! Finds the earlier list of limits whose ID each list of a new configuration keeps.
//!
//! A list that keeps an ID needs no copy of the usage, and shares its counters with the nodes that
//! lack the edit. [Transfers](super::transfers) carry all other usage.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::Hash;

use tidegate_base::common::LimitId;
use tidegate_limits::usage_ids::{ListId, ListTraits, UsageIds};

use super::comparison::MovedRequests;

/// The evidence that two lists with different names are one, if their requests are unknown.
const SAME_TRAITS: [fn(&ListTraits) -> [u64; 4]; 4] = [
    |list| [list.keys, list.clients, 0, 0],
    |list| [list.keys, list.path, list.port.into(), 0],
    |list| [list.keys, list.quotas, list.backends, list.name],
    |list| [list.keys, list.quotas, list.backends, list.port.into()],
];

/// The old and the new lists, and the pairs among them.
pub(super) struct Pairing<'a> {
    old: &'a UsageIds,
    new: &'a [ListId],
    /// The old lists without a successor, by their configured ID.
    unpaired: HashMap<LimitId, &'a ListId>,
    /// The predecessor of each new list that is in use.
    pub(super) predecessors: Vec<Option<&'a ListId>>,
}

impl<'a> Pairing<'a> {
    /// Pairs the lists by their requests, or else by their names. `old` has no layout if it comes
    /// from 0.8.0, or from the periodic exchange with a peer.
    pub(super) fn new(old: &'a UsageIds, new: &'a UsageIds, moves: &[MovedRequests]) -> Self {
        let lists = new.in_use();
        let unpaired = old.lists.iter().map(|list| (list.configured, list)).collect();
        let mut this = Pairing { old, new: lists, unpaired, predecessors: vec![None; lists.len()] };
        let namesakes = Vec::from_iter(lists.iter().map(|list| list.configured).zip(0..));
        let has_same_clients =
            |old: &ListId, new: &ListId| old.traits.clients == new.traits.clients;
        this.pair(&namesakes, |old, new| !old.is_removed && has_same_clients(old, new));
        // An unchanged route keeps its ID even if the edit gives its name to another route.
        if old.layout.rules.is_empty() {
            this.pair_in_order(|list| Some([list.keys, list.clients, list.backends]), |_, _| true);
            this.pair(&namesakes, |_, _| true);
            for traits in SAME_TRAITS {
                this.pair_in_order(|list| Some(traits(list)), |_, _| true);
            }
            return this;
        }
        let indexes: HashMap<LimitId, usize> = namesakes.iter().copied().collect();
        let mut heirs = Vec::new();
        for [before, after] in moves.iter().map(|moved| moved.limits(old, new)) {
            for index in after.iter().filter_map(|limit| indexes.get(&limit.list)) {
                heirs.extend(before.iter().map(|limit| (limit.list, *index)));
            }
        }
        this.pair(&heirs, |old, new| {
            has_same_clients(old, new) && old.traits.name == new.traits.name
        });
        this.pair(&heirs, |old, new| {
            has_same_clients(old, new) && old.traits.keys == new.traits.keys
        });
        this.pair(&namesakes, |_, _| true);
        // A limit in a continued list would otherwise inherit from a limit with another period.
        let names =
            HashSet::from_iter(heirs.iter().flat_map(|(old, new)| [*old, lists[*new].configured]));
        let [before, after] = [old, new].map(|ids| counters(ids, &names));
        this.pair(&heirs, |old, new| {
            let (old, new) = (&before[&old.configured], &after[&new.configured]);
            old.is_subset(new) || new.is_subset(old)
        });
        this
    }

    /// Dissolves the pairs of an old and a new list that fail `condition`.
    pub(super) fn retain(&mut self, condition: impl Fn(&ListId, &ListId) -> bool) {
        for (found, new) in self.predecessors.iter_mut().zip(self.new) {
            if let Some(old) = found.take_if(|old| !condition(old, new)) {
                self.unpaired.insert(old.configured, old);
            }
        }
    }

    /// Pairs the remaining lists with equal keys in file order. `accepts` gets the number of old and
    /// of new lists with a key. Only its name restores a removed list.
    pub(super) fn pair_in_order<K: Eq + Hash>(
        &mut self,
        key: impl Fn(&ListTraits) -> Option<K>,
        accepts: fn(usize, usize) -> bool,
    ) {
        let mut groups: HashMap<Option<K>, (Vec<LimitId>, Vec<usize>)> = HashMap::new();
        for old in
            self.old.in_use().iter().filter(|old| self.unpaired.contains_key(&old.configured))
        {
            groups.entry(key(&old.traits)).or_default().0.push(old.configured);
        }
        for index in (0..self.new.len()).filter(|index| self.predecessors[*index].is_none()) {
            groups.entry(key(&self.new[index].traits)).or_default().1.push(index);
        }
        for (key, (old, new)) in groups {
            if key.is_some() && accepts(old.len(), new.len()) {
                self.pair(&Vec::from_iter(old.into_iter().zip(new)), |_, _| true);
            }
        }
    }

    /// Pairs the unpaired `candidates` that satisfy `condition`. A candidate has the configured ID of
    /// an old list, and the index of a new list.
    fn pair(
        &mut self,
        candidates: &[(LimitId, usize)],
        condition: impl Fn(&ListId, &ListId) -> bool,
    ) {
        for &(name, index) in candidates {
            if self.predecessors[index].is_none()
                && self.unpaired.get(&name).is_some_and(|old| condition(old, &self.new[index]))
            {
                self.predecessors[index] = self.unpaired.remove(&name);
            }
        }
    }
}

/// The counters of the lists with these configured IDs.
fn counters(ids: &UsageIds, lists: &HashSet<LimitId>) -> HashMap<LimitId, BTreeSet<(u64, u64)>> {
    let mut counters: HashMap<_, BTreeSet<_>> = HashMap::new();
    for limit in ids.layout.limits().filter(|limit| lists.contains(&limit.list)) {
        counters.entry(limit.list).or_default().insert(limit.counter());
    }
    counters
}
