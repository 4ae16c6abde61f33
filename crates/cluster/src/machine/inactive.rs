//! Keeps inactive (failed or departed) members listed across restarts, by exchanging them in
//! push/pull and saving them with the state.

use std::time::Instant;

use tidegate_base::common::Actor;

use super::GossipMachine;
use super::push_pull::StreamState;
use crate::machine::member_sync::digest_term;
use crate::state::DepartedMembers;
use crate::wire::records::{InactiveDigest, InactiveMember, Record};

impl GossipMachine {
    /// Restores the members that were inactive when the state was saved.
    pub(super) fn restore_inactive(&mut self, now: Instant) {
        let DepartedMembers { at_ms, rows } = self.setup.state.departed.clone();
        let downtime_ms = self.setup.unix_ms.saturating_sub(at_ms);
        let add_downtime = |row: InactiveMember| InactiveMember {
            ago_ms: row.ago_ms.saturating_add(downtime_ms),
            ..row
        };
        // `true` marks the members as restored from disk, until a peer confirms them.
        self.merge_inactive(now, rows.into_iter().map(add_downtime).collect(), true);
    }

    /// Returns the inactive members and the tombstones, for persisting.
    pub(super) fn inactive_to_save(&self, now: Instant) -> DepartedMembers {
        let mut rows = self.roster.inactive_members(now, true);
        rows.extend(self.forgotten.tombstones.records(now));
        DepartedMembers { at_ms: self.unix_ms(now), rows }
    }

    /// Returns order-independent hashes of the failed or departed members and of the forgotten
    /// members, which a peer compares with its own.
    pub(super) fn inactive_digest(&self, now: Instant) -> InactiveDigest {
        let members = self.roster.inactive_members(now, true).into_iter();
        let sum = members.fold(0, |sum: u64, member| {
            sum.wrapping_add(digest_term(member.identity.actor, member.left.into()))
        });
        InactiveDigest { sum, forgotten: Some(self.forgotten.digest()) }
    }

    /// Returns encoded records of the failed, departed and forgotten members if the peer's digest
    /// `remote` differs. `remote` is `None` if the peer's version does not track such members.
    pub(super) fn inactive_diff(
        &self,
        now: Instant,
        remote: Option<InactiveDigest>,
    ) -> Vec<Vec<u8>> {
        let Some(remote) = remote else { return Vec::new() };
        let local = self.inactive_digest(now);
        let differs = remote.sum != local.sum;
        let mut rows = if differs { self.roster.inactive_members(now, false) } else { Vec::new() };
        // A peer that keeps no tombstones needs them only while it lists different members.
        if remote.forgotten.map_or(differs, |_| remote.forgotten != local.forgotten) {
            rows.extend(self.forgotten.tombstones.records(now));
        }
        rows.into_iter().map(|member| Record::InactiveMember(member).to_bytes()).collect()
    }

    /// Merges inactive members and tombstones, either from a peer or from disk.
    pub(super) fn merge_inactive(
        &mut self,
        now: Instant,
        members: Vec<InactiveMember>,
        from_disk: bool,
    ) {
        let local = self.driver.identity();
        let mut changed = false;
        for member in members {
            let Actor { node, .. } = member.identity.actor;
            // Skip this node's own previous boots.
            if node != local.actor.node && member.identity.address != local.address {
                changed |= if member.forgotten {
                    self.forgotten.tombstones.merge(now, member)
                } else {
                    self.roster.merge_inactive(now, member, from_disk)
                };
            }
        }
        if changed {
            self.apply_tombstones(now);
            self.on_inactive_changed();
        }
    }

    /// Decides whether to keep the failed or departed members that were restored from disk but that
    /// a completed state exchange did not confirm. They are dropped as outdated if the peer has
    /// been running longer than this node and lists different members.
    ///
    /// For example, this node saved `lb3` as failed and then stopped for a while. If a peer that
    /// kept running no longer lists `lb3`, the row is dropped. A peer that started after this node
    /// has no better knowledge, so the row then stays.
    pub(super) fn reconcile_restored(&mut self, now: Instant, state: &StreamState) {
        let Some(remote) = state.inactive_digest() else { return };
        let peer = state.session.peer.and_then(|peer| self.roster.row(peer));
        let local_generation = self.driver.identity().generation;
        let peer_started_earlier =
            peer.is_some_and(|peer| peer.identity.generation < local_generation);
        if self
            .roster
            .reconcile_restored(peer_started_earlier && remote.sum != self.inactive_digest(now).sum)
        {
            self.on_inactive_changed();
        }
    }

    /// Schedules a roster refresh and a state save, and notifies the agent, after the set of
    /// failed, departed or forgotten members changed.
    pub(super) fn on_inactive_changed(&mut self) {
        self.schedule.roster_stale = true;
        self.mark_state_changed();
        self.update_absent_peers();
        self.report_members_changed();
    }
}
