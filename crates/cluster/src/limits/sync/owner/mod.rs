//! The owner's role: counts the usage that all nodes report, and grants the tokens of its keys.

mod grants;
mod leases;
mod levels;
mod notices;
mod reserving;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tidegate_base::common::{Actor, LimitId};

use self::levels::Audience;
use self::notices::Notices;
use super::context::Context;
use super::tables::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::announcement::Announcement;
use crate::limits::owner_table::KeySlot;
use crate::limits::reservations::Reservations;
use crate::wire::usage::Notice;

#[derive(Debug)]
pub(super) struct Owner {
    reservations: Reservations,
    /// When to search for overdue reservations.
    next_expiry: Instant,
    announcements: BTreeMap<LimitedKey, Announcement>,
    notices: Notices,
    /// Keys with an outdated reporter whose next level is delayed, because it just received one.
    delayed: BTreeSet<(LimitId, KeySlot)>,
    /// Low keys that kept falling after a warning.
    falling: BTreeMap<(LimitId, KeySlot), Audience>,
    /// The end of this node's last stall.
    resumed_at: Option<Instant>,
    local_events: Vec<(LimitedKey, LocalEvent)>,
}

/// News about a key for the holder's role of the same node.
#[derive(Clone, Copy, Debug)]
pub(super) enum LocalEvent {
    /// A lease has shrunk, so waiting requests can try again.
    TokensFreed,
    Notice(Notice),
}

impl Owner {
    pub(super) fn new(now: Instant, hash_seed: u64) -> Self {
        Owner {
            reservations: Reservations::new(hash_seed),
            next_expiry: now,
            announcements: BTreeMap::new(),
            notices: Notices::new(now),
            delayed: BTreeSet::new(),
            falling: BTreeMap::new(),
            resumed_at: None,
            local_events: Vec::new(),
        }
    }

    pub(super) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.notices.next_deadline(now)
    }

    pub(super) fn has_local_events(&self) -> bool {
        !self.local_events.is_empty()
    }

    pub(super) fn take_local_events(&mut self) -> Vec<(LimitedKey, LocalEvent)> {
        std::mem::take(&mut self.local_events)
    }

    pub(super) fn has_reservations(&self) -> bool {
        self.reservations.key_count() > 0
    }

    pub(super) fn has_granted_batches(&self) -> bool {
        self.reservations.iter().any(|(.., held)| held.batch.is_some())
    }

    pub(super) fn promote_copies(&mut self) {
        self.reservations.promote_copies();
    }

    /// Whether this node has reserved tokens of a key that `peer` owns.
    pub(super) fn has_reservations_owned_by(&self, tables: &OwnerTables, peer: Actor) -> bool {
        self.reservations.iter().any(|(key, _, reservation)| {
            reservation.batch.is_none_or(|batch| !batch.is_copy)
                && tables
                    .owners()
                    .for_key(key.0, key.1)
                    .is_some_and(|owners| owners.primary == peer)
        })
    }

    /// Records the end of a stall, during which no node could renew its reservations.
    pub(super) fn resume(&mut self, now: Instant) {
        self.resumed_at = Some(now);
        self.reservations.renew_all(now);
    }

    /// Does the work that is due once per report interval.
    pub(super) fn end_interval(&mut self, cx: &mut Context<'_>, now: Instant) {
        self.send_periodic_levels(cx, now);
        self.announcements.retain(|_, last| now < last.expires_at);
    }

    /// Removes a part of the unused keys from the index of tiers.
    pub(super) fn prune_tier_keys(&self, cx: &mut Context<'_>, now: Instant) {
        cx.tables.prune_tier_keys(now, |key| self.reservations.reserved(key, None) > 0);
    }
}
