//! Maintains the state that persists across restarts.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Instant;

use tidegate_base::common::Actor;

use super::{GossipMachine, Output};
use crate::membership::identity::{max_generation, next_generation};
use crate::membership::roster::{MemberChange, MemberState};
use crate::state::State;

/// The state, and whether it changed since the last [`Output::Persist`].
#[derive(Debug)]
pub(super) struct PersistedState {
    state: State,
    changed: bool,
    /// The addresses of forgotten members, which are not kept as contacts.
    forgotten: HashSet<SocketAddr>,
}

impl PersistedState {
    pub(super) fn new(state: State) -> Self {
        PersistedState { state, changed: true, forgotten: HashSet::new() }
    }
}

/// Returns the initial generation. It exceeds the saved one, so that peers do not ignore this node
/// after its clock is set back. A saved generation beyond what peers accept came from a wrong clock
/// and is discarded, because it would lock this node out until that date.
///
/// For example, a saved generation that is an hour ahead of the clock is continued, and one that is
/// a year ahead is replaced by the current time.
pub(super) fn initial_generation(unix_ms: u64, state: &State) -> u64 {
    let is_plausible = state.generation <= max_generation(unix_ms);
    next_generation(unix_ms, if is_plausible { state.generation } else { 0 })
}

impl GossipMachine {
    /// Returns the current state to persist.
    pub fn state(&self, now: Instant) -> State {
        let unix_ms = self.unix_ms(now);
        let mut state = self.persisted.state.clone();
        for row in self.roster.rows().filter(|row| row.is_participant()) {
            state.peers.insert(row.identity.address, unix_ms);
        }
        state.contacts.retain(|address, _| !state.peers.contains_key(address));
        state.departed = self.inactive_to_save(now);
        state.prune(unix_ms);
        state
    }

    /// Schedules contact with the peers of the previous run, besides the seeds.
    pub(super) fn restore_peers(&mut self, now: Instant) {
        let contacts = self.setup.state.contacts.keys().copied();
        self.rejoin.restore_departed(now, contacts.filter(|peer| *peer != self.setup.address));
        for address in self.setup.state.peers.keys().filter(|peer| **peer != self.setup.address) {
            self.rejoin.record_lost(now, *address);
        }
    }

    /// Prepares to continue from the state of a suspended agent. The peers that were live then
    /// still hold their permits, so lending pauses until they are members again or a timeout
    /// passes.
    ///
    /// For example, a peer holds 60 of 100 permits during an upgrade of this node. The new process
    /// sees no members at first, and would otherwise treat those 60 as free.
    pub fn resume(&mut self, now: Instant) {
        let live = self.setup.state.live_peers(self.setup.address).collect();
        self.protocols.permits.wait_for_peers(now, live);
    }

    /// Updates the saved list of peers to contact after a restart when a member's state changes.
    pub(super) fn remember_peer(&mut self, now: Instant, event: &MemberChange) {
        let (address, unix_ms) = (event.identity.address, self.unix_ms(now));
        match event.state {
            MemberState::Alive => {
                let state = &mut self.persisted.state;
                state.contacts.remove(&address);
                self.persisted.changed |= state.peers.insert(address, unix_ms).is_none();
            }
            MemberState::Left => self.keep_as_contact(address, unix_ms),
            MemberState::Suspect | MemberState::Failed => {}
        }
        // Failed and departed members are persisted too.
        self.persisted.changed |= event.rejoined || !event.state.is_active();
    }

    /// Replaces the saved address of a peer that has moved.
    pub(super) fn move_saved_peer(&mut self, now: Instant, from: SocketAddr, to: SocketAddr) {
        let unix_ms = self.unix_ms(now);
        if self.persisted.state.peers.remove(&from).is_some() {
            self.persisted.state.peers.insert(to, unix_ms);
            self.persisted.changed = true;
        }
    }

    /// Marks the state as changed, so that it is written.
    pub(super) fn mark_state_changed(&mut self) {
        self.persisted.changed = true;
    }

    /// The addresses of the previously seen peers that have neither left nor been forgotten.
    pub fn saved_peers(&self) -> Vec<SocketAddr> {
        self.persisted.state.peers.keys().copied().collect()
    }

    /// Whether `address` belongs to a seed or to a present or former member. A member that has left
    /// counts, because a node leaves whenever it restarts.
    pub(super) fn is_known_peer(&self, address: SocketAddr) -> bool {
        self.diagnostics.isolation.seeds().contains(&address)
            || self.persisted.state.peers.contains_key(&address)
            || self.persisted.state.contacts.contains_key(&address)
            || self.roster.rows().any(|row| row.identity.address == address)
    }

    /// Number of previously seen peers that have not left.
    pub(super) fn saved_peer_count(&self) -> usize {
        self.persisted.state.peers.len()
    }

    /// Stops counting a leaving peer toward the cluster's size, and keeps it as a contact.
    pub(super) fn demote_leaving_peer(&mut self, actor: Actor) {
        let Some(row) = self.roster.row(actor) else { return };
        self.keep_as_contact(row.identity.address, self.unix_ms(self.schedule.last_input_at));
    }

    fn keep_as_contact(&mut self, address: SocketAddr, unix_ms: u64) {
        if self.persisted.forgotten.contains(&address) {
            self.forget_address(address);
        } else {
            self.persisted.changed |= self.persisted.state.demote_to_contact(address, unix_ms);
        }
    }

    /// Removes `address` from the peers that are contacted after a restart.
    pub(super) fn forget_address(&mut self, address: SocketAddr) {
        let PersistedState { state, changed, .. } = &mut self.persisted;
        *changed |= state.peers.remove(&address).is_some();
        *changed |= state.contacts.remove(&address).is_some();
    }

    /// Sets the addresses of all forgotten members, and drops the contacts among them. A contact can
    /// be forgotten long after the member list has dropped it, and then gets no tombstone.
    pub fn forget_contacts(&mut self, addresses: HashSet<SocketAddr>) {
        for address in &addresses {
            if self.persisted.state.contacts.remove(address).is_some() {
                self.rejoin.remove_peer(*address);
                self.persisted.changed = true;
            }
        }
        self.persisted.forgotten = addresses;
    }

    /// Discards the saved generation (this node's start time as peers see it) because it came from
    /// a wrong clock. The next start then need not exceed it.
    pub(super) fn forget_generation(&mut self) {
        self.persisted.state.generation = 0;
    }

    /// Requests a write if the state changed.
    pub(super) fn persist_if_changed(&mut self) {
        let generation = self.driver.identity().generation;
        let persisted = &mut self.persisted;
        if persisted.state.generation < generation {
            persisted.state.generation = generation;
            persisted.changed = true;
        }
        if std::mem::take(&mut persisted.changed) {
            self.outputs.push_back(Output::Persist);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3600 * 1000;

    #[test]
    fn initial_generation_exceeds_saved_unless_too_far_ahead() {
        let initial = |unix_ms, generation| {
            initial_generation(unix_ms, &State { generation, ..State::default() })
        };
        assert_eq!(initial(9 * DAY, 0), 9 * DAY);
        assert_eq!(initial(9 * DAY, 10 * DAY), 10 * DAY + 1);
        assert_eq!(initial(9 * DAY, 10 * DAY + 1), 9 * DAY);
    }
}
