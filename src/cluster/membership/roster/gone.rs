//! Exports and merges failed and departed members, so that a node lists the same ones after a
//! restart.

use std::time::{Duration, Instant};

use super::{MOST_GONE, MemberRecord, MemberState, Roster};
use crate::base::Actor;
use crate::cluster::membership::round_trips::RoundTrips;
use crate::cluster::wire::records::Gone;

impl Roster {
    /// Returns the members that failed or left. Unconfirmed rows restored from disk are included
    /// only with `recalled`.
    pub fn gone(&self, now: Instant, recalled: bool) -> Vec<Gone> {
        let gone = self.rows.values().filter(|row| !row.state.active());
        let told = gone.filter(|row| recalled || !row.recalled).filter_map(|row| {
            Some(Gone {
                identity: row.identity,
                left: row.state == MemberState::Left,
                ago_ms: now.saturating_duration_since(row.since).as_millis() as u64,
                meta: row.meta.clone()?,
                forgotten: false,
            })
        });
        told.collect()
    }

    /// Removes the failed and departed members that `is_forgotten` selects, and returns whether there
    /// were any.
    pub fn remove_forgotten(&mut self, is_forgotten: impl Fn(&MemberRecord) -> bool) -> bool {
        let before = self.rows.len();
        self.rows.retain(|_, row| row.state.active() || !is_forgotten(row));
        self.rows.len() < before
    }

    /// Merges a member that is gone, either from a peer or `recalled` from disk. Returns whether
    /// the member list changed.
    pub fn receive_gone(&mut self, now: Instant, gone: Gone, recalled: bool) -> bool {
        let since = now.checked_sub(Duration::from_millis(gone.ago_ms)).unwrap_or(now);
        let state = if gone.left { MemberState::Left } else { MemberState::Failed };
        let identity = gone.identity;
        if let Some(row) = self.rows.get_mut(&identity.actor) {
            row.recalled &= recalled;
            let news = gone.left && row.state == MemberState::Failed;
            if news {
                (row.state, row.since, row.leaving) = (state, since, true);
            }
            return news;
        }
        let back = |row: &MemberRecord| {
            let same = row.identity.address == identity.address
                || row.identity.actor.node == identity.actor.node;
            same && row.state.active()
        };
        let over = now.saturating_duration_since(since) > state.kept();
        let full = self.rows.values().filter(|row| !row.state.active()).count() >= MOST_GONE;
        if over || full || self.rows.values().any(back) {
            return false;
        }
        let row = MemberRecord {
            identity,
            state,
            since,
            leaving: gone.left,
            meta: Some(gone.meta),
            meta_requested: None,
            first_seen: since,
            last_contact: None,
            round_trips: RoundTrips::default(),
            shares_name: false,
            recalled,
        };
        self.rows.insert(identity.actor, row);
        true
    }

    /// Resolves the unconfirmed rows restored from disk, after a peer has sent all members that it
    /// knows are gone. If the peer `knows_better` because it was running while this node was down,
    /// those rows are outdated and are removed. Returns whether the member list changed.
    pub fn confirm_gone(&mut self, knows_better: bool) -> bool {
        let recalled = self.rows.values().filter(|row| row.recalled && !row.state.active());
        let recalled: Vec<Actor> = recalled.map(|row| row.identity.actor).collect();
        for actor in &recalled {
            if knows_better {
                self.rows.remove(actor);
            } else if let Some(row) = self.rows.get_mut(actor) {
                row.recalled = false;
            }
        }
        knows_better && !recalled.is_empty()
    }
}
