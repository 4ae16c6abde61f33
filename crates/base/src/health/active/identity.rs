//! Recognizes a backend by its name, although its address differs between nodes or changes.
//!
//! A view lists its backends by the addresses that its node uses. This module translates choices
//! and the peers' views to the local addresses, so that the decision itself compares only IDs.

use super::decision::{Decision, Electorate, decide_with_local_ids};
use super::name::{BackendName, NameId, local_id};
use super::view::{Choice, PoolView};

impl PoolView {
    /// Whether the node uses the active backend under another name or address than the choice has.
    pub fn differs_from_choice(&self) -> bool {
        let (Some(choice), Some(id)) = (self.choice, self.active()) else { return false };
        self.claim(id).is_some() && (id, self.name_of(id)) != (choice.backend, choice.name)
    }

    /// Whether the choice lacks a name that this node knows, as one that 0.6.0 has stored does.
    pub(super) fn can_name_choice(&self) -> bool {
        self.choice
            .is_some_and(|choice| choice.name.is_none() && self.name_of(choice.backend).is_some())
    }

    /// The name of the backend with this ID. Among several names, the chosen one takes precedence.
    fn name_of(&self, id: u64) -> Option<NameId> {
        let chosen = self.choice.and_then(|choice| choice.name);
        let names = self.names.iter().filter(|entry| entry.id == id).map(|entry| entry.name);
        names.min_by_key(|name| Some(*name) != chosen)
    }

    fn is_loopback(&self, id: u64) -> bool {
        self.names.iter().any(|entry| entry.id == id && entry.is_loopback)
    }

    fn find_name(&self, name: NameId) -> Option<&BackendName> {
        self.names.iter().find(|entry| entry.name == name)
    }
}

/// Evaluates the `local` view of a pool together with the recent views of the `peers`.
pub fn decide(local: &PoolView, peers: &[&PoolView], electorate: Electorate) -> Decision {
    let newest = peers.iter().filter_map(|peer| peer.choice).max();
    if let Some(newest) = newest
        && Some(newest) > local.choice
    {
        return Decision::Issue(newest);
    }
    // The version stays, because the backend is the same. Of concurrent names, the greatest wins.
    if let Some(choice) = local.choice
        && local.can_name_choice()
    {
        return Decision::Issue(Choice { name: local.name_of(choice.backend), ..choice });
    }
    // A peer that follows another backend made its observations before the last change.
    let mut peers = peers.to_vec();
    peers.retain(|peer| match (peer.choice, local.choice) {
        (Some(remote), Some(choice)) => remote.has_same_backend(choice),
        (remote, choice) => remote == choice,
    });
    let translated: Vec<_> = peers.iter().map(|peer| translate(peer, local)).collect();
    let views = Vec::from_iter(&translated);
    match decide_with_local_ids(&translate(local, local), &views, electorate) {
        Decision::Issue(choice) => Decision::Issue(for_all_nodes(choice, local, &peers)),
        Decision::Keep => without_loopback(local, &peers)
            .or_else(|| updated_choice(local, &peers, electorate))
            .map_or(Decision::Keep, Decision::Issue),
        other => other,
    }
}

/// Returns `view` with the IDs of the `local` node. Both must follow the same backend.
fn translate(view: &PoolView, local: &PoolView) -> PoolView {
    let choice = local.choice.zip(local.active());
    let mut translated = PoolView {
        choice: choice.map(|(choice, backend)| Choice { backend, name: None, ..choice }),
        has_unresolved_names: view.has_unresolved_names,
        ..PoolView::default()
    };
    let lists_active = view.active().is_some_and(|id| view.candidate(id).is_some());
    for mut candidate in view.candidates.iter().copied() {
        let name = view.name_of(candidate.id);
        let is_active = Some(candidate.id) == view.active();
        let is_known = is_active || name.is_some_and(|name| local.find_name(name).is_some());
        candidate.id = match local.active() {
            Some(active) if is_active => active,
            _ => local_id(candidate.id, name, &local.names),
        };
        // While DNS swaps two names, a standby can have the name that the active backend has here.
        if lists_active && !is_active && Some(candidate.id) == local.active() {
            continue;
        }
        // A match by name takes precedence over another backend at the same address.
        if is_known {
            translated.candidates.retain(|other| other.id != candidate.id);
        } else if translated.candidate(candidate.id).is_some() {
            continue;
        }
        translated.candidates.push(candidate);
    }
    translated
}

/// Converts a choice with a local ID to the form that is stored.
fn for_all_nodes(choice: Choice, local: &PoolView, peers: &[&PoolView]) -> Choice {
    if let Some(current) = local.choice
        && local.active() == Some(choice.backend)
    {
        return Choice { version: choice.version, ..current };
    }
    let Some(name) = local.name_of(choice.backend) else { return choice };
    let backend = routable_id(name, local, peers).unwrap_or(choice.backend);
    Choice { backend, name: Some(name), ..choice }
}

/// The first address of `name` that is valid on other hosts.
fn routable_id(name: NameId, local: &PoolView, peers: &[&PoolView]) -> Option<u64> {
    let views = [local].into_iter().chain(peers.iter().copied());
    let mut entries = views.filter_map(|view| view.find_name(name));
    entries.find(|entry| !entry.is_loopback).map(|entry| entry.id)
}

/// The choice with a routable address, if the stored address is a loopback address. It needs no vote,
/// because the backend stays the same.
fn without_loopback(local: &PoolView, peers: &[&PoolView]) -> Option<Choice> {
    let choice = local.choice?;
    if !peers.iter().chain([&local]).any(|view| view.is_loopback(choice.backend)) {
        return None;
    }
    let backend = routable_id(choice.name?, local, peers)?;
    Some(Choice { name: choice.name, ..choice.moved_alone(backend) })
}

/// The choice with the current name and address of its backend, if enough nodes agree on them. The
/// next change of the name needs the address, and the next change of the address needs the name.
fn updated_choice(local: &PoolView, peers: &[&PoolView], electorate: Electorate) -> Option<Choice> {
    if !local.differs_from_choice() {
        return None;
    }
    let (choice, id) = (local.choice?, local.active()?);
    let name = local.name_of(id);
    // The active backend's ID on each node that uses it under this name.
    let mut ids = vec![id];
    for peer in peers {
        ids.extend(
            peer.active().filter(|id| peer.claim(*id).is_some() && peer.name_of(*id) == name),
        );
    }
    // An update by a lone node would compete with a failover on the other side of a partition.
    let is_agreed = |votes| electorate.voters == 1 || electorate.is_confirmed_by(votes);
    // Any node that still knows a name would restore it.
    if !is_agreed(ids.len()) || (name.is_none() && ids.len() < electorate.connected) {
        return None;
    }
    let votes = ids.iter().filter(|other| **other == id).count();
    // A loopback address is valid for all nodes only if they share a host.
    let is_valid = !local.is_loopback(id) || votes >= electorate.connected.max(2);
    let backend = if is_valid && is_agreed(votes) { id } else { choice.backend };
    ((backend, name) != (choice.backend, choice.name))
        .then(|| Choice { name, ..choice.moved_alone(backend) })
}
