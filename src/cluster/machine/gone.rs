//! Keeps failed and departed members listed across restarts, by exchanging them in push/pull and
//! saving them with the state.

use std::time::Instant;

use super::push_pull::StreamState;
use super::{GossipMachine, Output};
use crate::base::Actor;
use crate::cluster::machine::member_sync::sum_of;
use crate::cluster::state::SavedGone;
use crate::cluster::wire::records::{Gone, GoneDigest, Record};

impl GossipMachine {
    /// Restores the members that were gone when the state was saved.
    pub(super) fn recall_gone(&mut self, now: Instant) {
        let SavedGone { at_ms, rows } = self.setup.state.gone.clone();
        let since = self.setup.unix_ms.saturating_sub(at_ms);
        let aged = |row: Gone| Gone { ago_ms: row.ago_ms.saturating_add(since), ..row };
        self.take_gone(now, rows.into_iter().map(aged).collect(), true);
    }

    /// Returns the members that are gone, for persisting.
    pub(super) fn saved_gone(&self, now: Instant) -> SavedGone {
        let mut rows = self.roster.gone(now, true);
        rows.extend(self.forgotten.tombstones.records(now));
        SavedGone { at_ms: self.unix_ms(now), rows }
    }

    pub(super) fn gone_digest(&self, now: Instant) -> GoneDigest {
        let all = self.roster.gone(now, true).into_iter();
        let sum = all.fold(0, |sum: u64, gone| {
            sum.wrapping_add(sum_of(gone.identity.actor, gone.left.into()))
        });
        GoneDigest { sum, forgotten: Some(self.forgotten.digest()) }
    }

    /// Returns records of the members that are gone, unless the peer already has them or its
    /// version does not track them.
    pub(super) fn differing_gone(&self, now: Instant, theirs: Option<GoneDigest>) -> Vec<Vec<u8>> {
        let Some(theirs) = theirs else { return Vec::new() };
        let own = self.gone_digest(now);
        let differs = theirs.sum != own.sum;
        let mut rows = if differs { self.roster.gone(now, false) } else { Vec::new() };
        // A peer that keeps no tombstones needs them only while it lists different members.
        if theirs.forgotten.map_or(differs, |_| theirs.forgotten != own.forgotten) {
            rows.extend(self.forgotten.tombstones.records(now));
        }
        rows.into_iter().map(|gone| Record::Gone(gone).bytes()).collect()
    }

    /// Merges members that are gone, either from a peer or `recalled` from disk.
    pub(super) fn take_gone(&mut self, now: Instant, gone: Vec<Gone>, recalled: bool) {
        let own = self.driver.identity();
        let mut news = false;
        for gone in gone {
            let Actor { node, .. } = gone.identity.actor;
            // Skip this node's own previous boots.
            if node != own.actor.node && gone.identity.address != own.address {
                news |= if gone.forgotten {
                    self.forgotten.tombstones.merge(now, gone)
                } else {
                    self.roster.receive_gone(now, gone, recalled)
                };
            }
        }
        if news {
            self.apply_tombstones(now);
            self.show_gone();
        }
    }

    /// Reconciles members restored from disk after a push/pull, in which the peer sent all members
    /// that it knows are gone.
    pub(super) fn confirm_gone(&mut self, now: Instant, state: &StreamState) {
        let Some(theirs) = state.gone_digest() else { return };
        let peer = state.session.peer.and_then(|peer| self.roster.row(peer));
        let own = self.driver.identity().generation;
        let there_before = peer.is_some_and(|peer| peer.identity.generation < own);
        if self.roster.confirm_gone(there_before && theirs.sum != self.gone_digest(now).sum) {
            self.show_gone();
        }
    }

    pub(super) fn show_gone(&mut self) {
        self.roster_stale = true;
        self.persist_soon();
        self.update_absent();
        self.outputs.push_back(Output::Members);
    }
}
