//! Finds the earlier list of limits that each list of a new configuration continues.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::Hash;

use tidegate_base::common::LimitId;
use tidegate_config::RuleSet;
use tidegate_limits::cluster_api::LimitIdentity;
use tidegate_limits::request_limits::list_identities;
use tidegate_limits::usage_ids::{ListId, ListTraits, UsageIds};

use super::lists::{List, describe, is_rule_wide};
use crate::change::matching::unique_pairs;

/// Maximum number of removed lists whose ID is remembered.
const MAX_REMOVED: usize = 1024;
/// Maximum number of comparisons between added lists and the lists of a process without traits.
const MAX_COMPARISONS: usize = 100_000;

/// The evidence that a removed list and an added list with the same keys are one, strongest first.
/// A port and a quota are no evidence, because unrelated routes often share both.
const CRITERIA: [fn(&ListTraits) -> [u64; 3]; 8] = [
    |list| [list.clients, list.name, 0],
    |list| [list.clients, 0, 0],
    |list| [list.quotas, list.name, list.backends],
    |list| [list.quotas, list.name, list.port.into()],
    |list| [list.quotas, list.path, list.backends],
    |list| [list.quotas, list.path, list.port.into()],
    |list| [list.quotas, list.backends, list.port.into()],
    |list| [list.path, list.port.into(), 0],
];

/// Returns the IDs for `rules`. Each list keeps the ID of its [predecessor](find_predecessors).
pub(crate) fn follow_edit(old: &UsageIds, rules: &RuleSet, unix_ms: u64) -> UsageIds {
    // A node that waits for shared rules has not removed its limits.
    if rules.is_empty() {
        return UsageIds { needs_rebuild: false, ..old.clone() };
    }
    let new = describe(rules);
    let named = Vec::from_iter(new.iter().map(|list| (list.configured, list.traits)));
    let predecessors = find_predecessors(&old.lists, &named);
    let mut ids: Vec<_> = predecessors.iter().map(|old| old.map(|old| old.id)).collect();
    continue_previous_limits(&old.previous_limits, &new, &mut ids);

    let mut taken: HashSet<_> = ids.iter().flatten().copied().collect();
    let mut lists = Vec::with_capacity(new.len());
    for ((list, id), predecessor) in new.iter().zip(ids).zip(predecessors) {
        lists.push(ListId {
            configured: list.configured,
            id: id.unwrap_or_else(|| take_free_id(list.configured, &mut taken)),
            since_ms: predecessor.map_or(unix_ms, |old| old.since_ms),
            is_removed: false,
            traits: list.traits,
        });
    }
    let names: HashSet<_> = new.iter().map(|list| list.configured).collect();
    let removed = old.lists.iter().filter(|old| {
        old.id != old.configured && !taken.contains(&old.id) && !names.contains(&old.configured)
    });
    lists.extend(removed.take(MAX_REMOVED).map(|old| ListId { is_removed: true, ..*old }));
    UsageIds {
        salt: old.salt,
        lists: lists.into(),
        is_tentative: old.is_tentative,
        ..UsageIds::default()
    }
}

/// Returns the list in `old` that each `new` list, given by its configured ID and its traits, continues.
pub(super) fn find_predecessors<'a>(
    old: &'a [ListId],
    new: &[(LimitId, ListTraits)],
) -> Vec<Option<&'a ListId>> {
    let mut pairing =
        Pairing { old: old.iter().map(Some).collect(), new, found: vec![None; new.len()] };
    pairing.pair_namesakes(|old, new| !old.is_removed && old.traits.clients == new.clients);
    // An unchanged route keeps its usage even if the edit gives its name to another route.
    pairing.pair_unique(route_identity);
    pairing.pair_namesakes(|_, _| true);
    for criterion in CRITERIA {
        pairing.pair_unique(|list| (list.keys, criterion(list)));
    }
    pairing.pair_in_order(|list| (list.keys, list.quotas, list.clients));
    pairing.pair_in_order(|list| (list.keys, list.quotas, list.backends, list.port));
    pairing.pair_moved();
    // The edit may also add a limit with another key. Each limit then continues its own counter.
    pairing.pair_unique(|list| (list.path, list.backends, list.port));
    pairing.found
}

/// The traits that identify a route regardless of its name.
pub(super) fn route_identity(list: &ListTraits) -> [u64; 3] {
    [list.keys, list.clients, list.backends]
}

/// The state of the search for predecessors.
struct Pairing<'a, 'n> {
    /// An entry is taken when it gets a successor.
    old: Vec<Option<&'a ListId>>,
    new: &'n [(LimitId, ListTraits)],
    /// The predecessor of each new list.
    found: Vec<Option<&'a ListId>>,
}

/// The index and the traits of a list that has no counterpart yet.
type Unpaired = (usize, ListTraits);

impl Pairing<'_, '_> {
    /// Pairs the lists that have the same configured ID and satisfy `condition`.
    fn pair_namesakes(&mut self, condition: impl Fn(&ListId, &ListTraits) -> bool) {
        let old = self.old.iter().enumerate();
        let by_name: HashMap<LimitId, usize> =
            old.filter_map(|(index, list)| Some((list.as_ref()?.configured, index))).collect();
        for ((configured, traits), found) in self.new.iter().zip(&mut self.found) {
            if found.is_none()
                && let Some(&index) = by_name.get(configured)
                && self.old[index].is_some_and(|old| condition(old, traits))
            {
                *found = self.old[index].take();
            }
        }
    }

    fn pair_unique<K: Eq + Hash>(&mut self, key: impl Fn(&ListTraits) -> K) {
        let (removed, added) = self.unpaired();
        for ((old, _), (new, _)) in unique_pairs(&removed, &added, |(_, traits)| key(&traits)) {
            self.found[new] = self.old[old].take();
        }
    }

    /// Pairs a route's list with the list of a rule or shared limit that its quotas move to or from.
    fn pair_moved(&mut self) {
        let (removed, added) = self.unpaired();
        let key = |(_, list): Unpaired| (list.keys, list.quotas, list.port);
        for ((old, before), (new, after)) in unique_pairs(&removed, &added, key) {
            if is_rule_wide(&before) || is_rule_wide(&after) {
                self.found[new] = self.old[old].take();
            }
        }
    }

    /// Pairs the lists with equal keys in file order.
    fn pair_in_order<K: Eq + Hash>(&mut self, key: impl Fn(&ListTraits) -> K) {
        let (removed, added) = self.unpaired();
        let mut by_key: HashMap<K, Vec<usize>> = HashMap::new();
        for (old, traits) in removed.iter().rev() {
            by_key.entry(key(traits)).or_default().push(*old);
        }
        for (new, traits) in added {
            if let Some(old) = by_key.get_mut(&key(&traits)).and_then(Vec::pop) {
                self.found[new] = self.old[old].take();
            }
        }
    }

    /// Omits the lists that an earlier edit has removed, because only their name restores them.
    fn unpaired(&self) -> (Vec<Unpaired>, Vec<Unpaired>) {
        let old = self.old.iter().enumerate().filter_map(|(index, list)| Some((index, (*list)?)));
        let removed =
            old.filter(|(_, list)| !list.is_removed).map(|(index, list)| (index, list.traits));
        let added = self.new.iter().enumerate().filter(|(index, _)| self.found[*index].is_none());
        (removed.collect(), added.map(|(index, (_, traits))| (index, *traits)).collect())
    }
}

/// Gives an added list the ID of a removed list among `previous` that had exactly its limits, unless
/// that is ambiguous. The identities depend on the list's ID, so each pair needs its own comparison.
fn continue_previous_limits(
    previous: &[LimitIdentity],
    new: &[List<'_>],
    ids: &mut [Option<LimitId>],
) {
    let mut removed: BTreeMap<LimitId, Vec<&LimitIdentity>> = BTreeMap::new();
    for limit in previous {
        removed.entry(limit.list()).or_default().push(limit);
    }
    let mut added = Vec::new();
    for (index, list) in new.iter().enumerate() {
        // An upgrade describes the limit of a TCP or UDP rule under this ID.
        removed.remove(&list.configured.part("connections"));
        if removed.remove(&list.configured).is_none() && !list.plans.is_empty() {
            added.push(index);
        }
    }
    if removed.len().saturating_mul(added.len()) > MAX_COMPARISONS {
        return;
    }
    let mut candidates: BTreeMap<usize, Vec<LimitId>> = BTreeMap::new();
    for (id, limits) in &removed {
        let has_same_limits = |index: &&usize| {
            let identities = list_identities(*id, new[**index].plans);
            identities.len() == limits.len() && limits.iter().all(|old| identities.contains(old))
        };
        if let [index] = added.iter().filter(has_same_limits).collect::<Vec<_>>()[..] {
            candidates.entry(*index).or_default().push(*id);
        }
    }
    for (index, candidates) in candidates {
        if let [id] = candidates[..] {
            ids[index] = Some(id);
        }
    }
}

/// Returns `configured`, or an ID that derives from it if a renamed list still uses it.
fn take_free_id(configured: LimitId, taken: &mut HashSet<LimitId>) -> LimitId {
    let mut id = configured;
    while !taken.insert(id) {
        id = id.part("again");
    }
    id
}
