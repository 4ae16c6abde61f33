//! The owner's role: counts the usage that all nodes report, and grants the tokens of its keys.

mod grants;
mod held_reports;
mod leases;
mod levels;
mod recalls;
mod reserving;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, LimitId};

use self::held_reports::HeldReports;
use self::levels::Audience;
use self::recalls::SlowLeases;
use super::context::Context;
use super::tables::OwnerTables;
use crate::limits::LimitedKey;
use crate::limits::announcement::Announcement;
use crate::limits::owner_table::KeySlot;
use crate::limits::reservations::Reservations;

#[derive(Debug)]
pub(super) struct Owner {
    reservations: Reservations,
    /// When to search for overdue reservations.
    next_expiry: Instant,
    announcements: BTreeMap<LimitedKey, Announcement>,
    slow_leases: SlowLeases,
    held: HeldReports,
    /// Keys with an outdated reporter whose next level is delayed, because it just received one.
    delayed: BTreeSet<(LimitId, KeySlot)>,
    /// Low keys that kept falling after a warning.
    falling: BTreeMap<(LimitId, KeySlot), Audience>,
    /// The end of this node's last stall.
    resumed_at: Option<Instant>,
    /// The keys whose leases have shrunk, so that the requests of this node can try again.
    freed_keys: Vec<LimitedKey>,
}

impl Owner {
    pub(super) fn new(local: Actor, now: Instant, hash_seed: u64) -> Self {
        Owner {
            reservations: Reservations::new(hash_seed),
            next_expiry: now,
            announcements: BTreeMap::new(),
            slow_leases: SlowLeases::new(now, local, hash_seed),
            held: HeldReports::new(now),
            delayed: BTreeSet::new(),
            falling: BTreeMap::new(),
            resumed_at: None,
            freed_keys: Vec::new(),
        }
    }

    pub(super) fn has_freed_keys(&self) -> bool {
        !self.freed_keys.is_empty()
    }

    pub(super) fn take_freed_keys(&mut self) -> Vec<LimitedKey> {
        std::mem::take(&mut self.freed_keys)
    }

    pub(super) fn has_reservations(&self) -> bool {
        self.reservations.key_count() > 0
    }

    /// Whether this node has reserved tokens of a key that `peer` owns.
    pub(super) fn has_reservations_owned_by(&self, tables: &OwnerTables, peer: Actor) -> bool {
        self.reservations.iter().any(|((limit, key), ..)| {
            tables.owners().for_key(limit, key).is_some_and(|owners| owners.primary == peer)
        })
    }

    /// Records the end of a stall, during which no node could renew its reservations or confirm
    /// a recall.
    pub(super) fn resume(&mut self, now: Instant, stall: Duration) {
        self.slow_leases.postpone(stall);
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
