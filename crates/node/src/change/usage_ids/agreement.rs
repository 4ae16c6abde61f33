//! Selects one salt, and one ID for each list, among nodes with different histories.

use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};
use tidegate_base::common::{LimitId, stable_hash};
use tidegate_limits::usage_ids::{ListId, ListTraits, Salt, UsageIds};

use super::previous::derived_salt;

/// Maximum number of lists in a response, which must not exceed 1 MiB.
const MAX_LISTS: usize = 10_000;

/// The IDs that a node reports to its peers. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct PeerIds {
    salt: u64,
    weight: u64,
    /// Only the lists whose ID does not follow from a name that all nodes share.
    lists: Vec<PeerList>,
}

/// The configured ID, the ID in use, the time of its first use, and the [`signature`].
#[derive(Clone, Copy, Serialize, Deserialize)]
struct PeerList(LimitId, LimitId, u64, Option<u64>);

impl PeerIds {
    pub(crate) fn new(ids: &UsageIds) -> Self {
        let lists = reported(ids)
            .map(|list| PeerList(list.configured, list.id, list.since_ms, signature(&list.traits)));
        PeerIds { salt: ids.salt.value, weight: ids.salt.weight, lists: lists.collect() }
    }
}

/// A hash that is equal on nodes that agree.
pub(super) fn digest(ids: &UsageIds) -> u64 {
    reported(ids)
        .fold(stable_hash(ids.salt.value, b"salt"), |sum, list| sum.wrapping_add(list.id.0))
}

/// Returns `own` with those IDs of `peer` that prevail: the salt with the higher weight, and for each
/// list the older ID.
///
/// The caller must weigh its salt after it has received `peer`. Weights only grow, so two nodes then
/// never exchange their salts.
pub(super) fn adopt(own: &UsageIds, peer: &PeerIds) -> UsageIds {
    let (weight, value) = (own.salt.weight, own.salt.value).max((peer.weight, peer.salt));
    let mut adopted = HashMap::new();
    for (index, PeerList(_, id, since_ms, _)) in counterparts(&own.lists, &peer.lists) {
        let list = &own.lists[index];
        if id != list.id && (!list.needs_agreement() || (since_ms, id) < (list.since_ms, list.id)) {
            adopted.insert(index, ListId { id, since_ms, ..*list });
        }
    }
    drop_collisions(&own.lists, &mut adopted);
    let taken: HashSet<_> = adopted.values().map(|list| list.id).collect();
    let lists = own.lists.iter().enumerate();
    let lists = lists.filter(|(_, list)| !(list.is_removed && taken.contains(&list.id)));
    UsageIds {
        salt: Salt { value, weight, ..own.salt },
        lists: lists.map(|(index, list)| *adopted.get(&index).unwrap_or(list)).collect(),
        needs_rebuild: own.needs_rebuild || value != own.salt.value || !adopted.is_empty(),
        is_tentative: false,
        ..own.clone()
    }
}

/// Returns `own` with the salt `value`, which a peer of 0.7.0 derives from its settings. That peer's
/// usage is assumed to be significant, so that the next node without usage also takes this salt.
pub(super) fn adopt_derived_salt(own: &UsageIds, value: u64) -> UsageIds {
    UsageIds {
        salt: derived_salt(value, true),
        needs_rebuild: own.needs_rebuild || value != own.salt.value,
        is_tentative: false,
        ..own.clone()
    }
}

fn reported(ids: &UsageIds) -> impl Iterator<Item = &ListId> {
    ids.lists.iter().filter(|list| list.needs_agreement()).take(MAX_LISTS)
}

/// Identifies a list regardless of the address after which its rule is named.
fn signature(traits: &ListTraits) -> Option<u64> {
    let parts = [traits.keys, traits.quotas, traits.name, traits.port.into()];
    let hash = parts.iter().fold(0, |hash, part| stable_hash(hash, &part.to_be_bytes()));
    traits.is_named_by_address.then_some(hash)
}

/// Pairs the index of each `own` list with the peer's list of the same name. The remaining lists of
/// rules that are named after an address pair by their signature, in file order.
fn counterparts(own: &[ListId], peer: &[PeerList]) -> Vec<(usize, PeerList)> {
    let mut by_name: HashMap<_, _> = peer.iter().map(|list| (list.0, *list)).collect();
    let mut pairs = Vec::new();
    let mut groups: HashMap<u64, (Vec<usize>, Vec<PeerList>)> = HashMap::new();
    for (index, list) in own.iter().enumerate().filter(|(_, list)| !list.is_removed) {
        if let Some(namesake) = by_name.remove(&list.configured) {
            pairs.push((index, namesake));
        } else if let Some(signature) = signature(&list.traits) {
            groups.entry(signature).or_default().0.push(index);
        }
    }
    for list in peer.iter().filter(|list| by_name.contains_key(&list.0)) {
        if let Some((_, lists)) = list.3.and_then(|signature| groups.get_mut(&signature)) {
            lists.push(*list);
        }
    }
    for (indexes, lists) in groups.into_values() {
        if indexes.len() == lists.len() {
            pairs.extend(indexes.into_iter().zip(lists));
        }
    }
    pairs
}

/// Removes the `adopted` lists whose new ID stays in use for another list. That happens while the
/// nodes run different rules.
fn drop_collisions(own: &[ListId], adopted: &mut HashMap<usize, ListId>) {
    loop {
        let kept = own.iter().enumerate();
        let kept = kept.filter(|(index, list)| !list.is_removed && !adopted.contains_key(index));
        let in_use: HashSet<_> = kept.map(|(_, list)| list.id).collect();
        let count = adopted.len();
        adopted.retain(|_, list| !in_use.contains(&list.id));
        if adopted.len() == count {
            return;
        }
    }
}
