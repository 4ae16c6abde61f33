//! Selects one salt, and one ID for each list, among nodes with different histories.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_base::common::{LimitId, stable_hash};
use tidegate_limits::usage_ids::{ListId, ListTraits, Salt, UsageIds};
use tidegate_limits::usage_layout::UsageLayout;

use super::comparison::find_moves;
use super::pairing::Pairing;

/// Maximum number of lists in a response, which must not exceed 1 MiB. A list takes up to 200 bytes.
const MAX_LISTS: usize = 4096;

/// The IDs that a node reports to its peers. The field names are a wire format.
#[derive(Serialize, Deserialize)]
pub(crate) struct PeerIds {
    salt: u64,
    weight: u64,
    /// The lists that need agreement come first. Only a node with other names needs the rest.
    lists: Vec<PeerList>,
    /// Only a node that is new to the cluster requests the layout, with a separate query.
    #[serde(skip)]
    layout: Arc<UsageLayout>,
}

/// The compact form of a [`ListId`] that is in use.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct PeerList(LimitId, LimitId, u64, [u64; 6], u16, bool);

impl PeerIds {
    pub(crate) fn new(ids: &UsageIds) -> Self {
        let others = ids.in_use().iter().filter(|list| !list.needs_agreement());
        let lists = needing_agreement(ids).chain(others).take(MAX_LISTS).map(PeerList::new);
        let (salt, weight) = (ids.salt.value, ids.salt.weight);
        PeerIds { salt, weight, lists: lists.collect(), layout: Arc::default() }
    }

    /// Adds the peer's `layout`. Nodes may serve different sites on one port, so a rule is omitted
    /// unless a rule of `own` has its name or its backends.
    pub(super) fn with_layout(self, mut layout: UsageLayout, own: &UsageIds) -> Self {
        let names: HashSet<_> = own.layout.rules.iter().map(|rule| &rule.name).collect();
        let backends: HashSet<_> = own.layout.rules.iter().map(|rule| rule.backends).collect();
        layout.rules.retain(|rule| names.contains(&rule.name) || backends.contains(&rule.backends));
        PeerIds { layout: Arc::new(layout), ..self }
    }

    /// The peer's lists and layout.
    pub(super) fn expand(&self) -> UsageIds {
        let lists = self.lists.iter().copied().map(PeerList::expand).collect();
        UsageIds { lists, layout: Arc::clone(&self.layout), ..UsageIds::default() }
    }
}

impl PeerList {
    fn new(list: &ListId) -> Self {
        let ListTraits { keys, quotas, clients, port, name, path, backends, is_named_by_address } =
            list.traits;
        let hashes = [keys, quotas, clients, name, path, backends];
        PeerList(list.configured, list.id, list.since_ms, hashes, port, is_named_by_address)
    }

    fn expand(self) -> ListId {
        let PeerList(configured, id, since_ms, hashes, port, is_named_by_address) = self;
        let [keys, quotas, clients, name, path, backends] = hashes;
        let traits =
            ListTraits { keys, quotas, clients, port, name, path, backends, is_named_by_address };
        ListId { configured, id, since_ms, is_removed: false, traits }
    }
}

/// A hash that is equal on nodes that agree.
pub(super) fn digest(ids: &UsageIds) -> u64 {
    needing_agreement(ids)
        .fold(stable_hash(ids.salt.value, b"salt"), |sum, list| sum.wrapping_add(list.id.0))
}

/// Returns `own` with those IDs of `peer` that prevail: the salt with the higher weight, and for each
/// list the older ID.
///
/// The caller must weigh its salt after it has received `peer`. Weights only grow, so two nodes then
/// never exchange their salts.
pub(super) fn adopt(own: &UsageIds, peer: &PeerIds) -> UsageIds {
    let (weight, value) = (own.salt.weight, own.salt.value).max((peer.weight, peer.salt));
    let (peer, mut adopted) = (peer.expand(), HashMap::new());
    // The lists pair as if an edit had turned the peer's rules into the local rules.
    let mut pairing = Pairing::new(&peer, own, &find_moves(&peer, own));
    pairing.retain(|other, list| is_same_list(other, list, own.is_tentative));
    pairing.pair_in_order(signature, |peer_count, own_count| peer_count == own_count);
    for (index, other) in pairing.predecessors.into_iter().enumerate() {
        let list = &own.lists[index];
        if let Some(other) = other
            && other.id != list.id
            && prevails(other, list, own.is_tentative)
        {
            adopted.insert(index, ListId { id: other.id, since_ms: other.since_ms, ..*list });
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

fn needing_agreement(ids: &UsageIds) -> impl Iterator<Item = &ListId> {
    ids.lists.iter().filter(|list| list.needs_agreement()).take(MAX_LISTS)
}

/// Whether the ID of the `peer` list replaces the ID of its counterpart `own`.
fn prevails(peer: &ListId, own: &ListId, is_newcomer: bool) -> bool {
    let is_older = (peer.since_ms, peer.id) < (own.since_ms, own.id);
    match (peer.needs_agreement(), own.needs_agreement()) {
        (true, true) => is_older,
        (true, false) => is_older || peer.configured == own.configured,
        (false, true) => false,
        // Both IDs follow from names, so the newcomer has started with an edited file.
        (false, false) => is_older && is_newcomer,
    }
}

/// Identifies a list regardless of the address after which its rule is named.
fn signature(list: &ListTraits) -> Option<[u64; 4]> {
    list.is_named_by_address.then_some([list.keys, list.quotas, list.name, list.port.into()])
}

/// Nodes may serve different sites, so a pair across nodes needs more evidence than a pair across an
/// edit. Only a newcomer, which cannot have followed the edit itself, accepts another match.
fn is_same_list(peer: &ListId, own: &ListId, is_newcomer: bool) -> bool {
    let service = |list: &ListTraits| (list.quotas, list.backends, list.port);
    let route = |list: &ListTraits| (list.keys, list.clients, list.backends);
    peer.configured == own.configured
        || route(&peer.traits) == route(&own.traits)
        || is_newcomer && service(&peer.traits) == service(&own.traits)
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
