//! Exports and merges failed and departed members, so that a node lists the same ones after a
//! restart.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::{MAX_INACTIVE_MEMBERS, MemberRecord, MemberState, Roster};
use crate::membership::round_trips::RoundTrips;
use crate::wire::records::InactiveMember;

impl Roster {
    /// Returns the members that failed or left. Unconfirmed rows restored from disk are included
    /// only with `include_unconfirmed`.
    pub fn inactive_members(&self, now: Instant, include_unconfirmed: bool) -> Vec<InactiveMember> {
        let inactive = self.rows.values().filter(|row| !row.state.is_active());
        let members =
            inactive.filter(|row| include_unconfirmed || !row.from_disk).filter_map(|row| {
                Some(InactiveMember {
                    identity: row.identity,
                    left: row.state == MemberState::Left,
                    ago_ms: now.saturating_duration_since(row.since).as_millis() as u64,
                    meta: row.meta.clone()?,
                    forgotten: false,
                })
            });
        members.collect()
    }

    /// Removes the failed and departed members that `is_forgotten` selects, and returns whether there
    /// were any.
    pub fn remove_forgotten(&mut self, is_forgotten: impl Fn(&MemberRecord) -> bool) -> bool {
        let before = self.rows.len();
        self.rows.retain(|_, row| row.state.is_active() || !is_forgotten(row));
        self.rows.len() < before
    }

    /// Merges a member that failed or left, either from a peer or from disk. Returns whether the
    /// member list changed.
    pub fn merge_inactive(
        &mut self,
        now: Instant,
        member: InactiveMember,
        from_disk: bool,
    ) -> bool {
        let since = now.checked_sub(Duration::from_millis(member.ago_ms)).unwrap_or(now);
        let state = if member.left { MemberState::Left } else { MemberState::Failed };
        let identity = member.identity;
        if let Some(row) = self.rows.get_mut(&identity.actor) {
            // A report from a peer confirms a row that was restored from disk.
            row.from_disk &= from_disk;
            // This node may have missed the announcement that the member was leaving.
            let changed = member.left && row.state == MemberState::Failed;
            if changed {
                (row.state, row.since, row.leaving) = (state, since, true);
            }
            return changed;
        }
        let has_rejoined = |row: &MemberRecord| {
            let same_node = row.identity.address == identity.address
                || row.identity.actor.node == identity.actor.node;
            same_node && row.state.is_active()
        };
        let expired = now.saturating_duration_since(since) > state.retention();
        let full =
            self.rows.values().filter(|row| !row.state.is_active()).count() >= MAX_INACTIVE_MEMBERS;
        if expired || full || self.rows.values().any(has_rejoined) {
            return false;
        }
        let row = MemberRecord {
            identity,
            state,
            since,
            leaving: member.left,
            meta: Some(member.meta),
            zone: Default::default(),
            meta_requested: None,
            first_seen: since,
            last_contact: None,
            round_trips: RoundTrips::default(),
            shares_name: false,
            from_disk,
        };
        self.rows.insert(identity.actor, row);
        true
    }

    /// Resolves the unconfirmed rows restored from disk, after a peer has sent all inactive members
    /// that it knows. If the peer is authoritative because it was running while this node was down,
    /// those rows are outdated and are removed. Returns whether the member list changed.
    pub fn reconcile_restored(&mut self, peer_is_authoritative: bool) -> bool {
        let unconfirmed = self.rows.values().filter(|row| row.from_disk && !row.state.is_active());
        let unconfirmed: Vec<Actor> = unconfirmed.map(|row| row.identity.actor).collect();
        for actor in &unconfirmed {
            if peer_is_authoritative {
                self.rows.remove(actor);
            } else if let Some(row) = self.rows.get_mut(actor) {
                row.from_disk = false;
            }
        }
        peer_is_authoritative && !unconfirmed.is_empty()
    }
}
