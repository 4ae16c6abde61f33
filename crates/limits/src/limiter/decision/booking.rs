//! Bookings: tokens that have not refilled yet, and that are reserved for delayed requests.
//!
//! A booking is not usage, so a client that leaves simply cancels it. A limiter without peers keeps
//! its bookings here. In a cluster, the key's owner keeps them as reservations.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::{LockedKey, Source, Verdict};
use crate::limiter::meter::{BucketState, Meter};
use crate::limiter::table::TableKey;
use crate::{Action, Limiter};

/// The booked tokens by key hash. An entry changes only while the shard of its key is locked.
#[derive(Debug, Default)]
pub(in crate::limiter) struct Bookings {
    tokens: Mutex<HashMap<u64, u32>>,
    /// Lets a decision skip the lock.
    has_entries: AtomicBool,
}

impl Bookings {
    #[inline]
    pub(super) fn tokens(&self, key: TableKey) -> u32 {
        if !self.has_entries.load(Ordering::Relaxed) {
            return 0;
        }
        self.tokens.lock().get(&key.hash()).copied().unwrap_or(0)
    }

    fn set(&self, key: TableKey, booked: u32) {
        let mut tokens = self.tokens.lock();
        if booked == 0 {
            tokens.remove(&key.hash());
        } else {
            tokens.insert(key.hash(), booked);
        }
        self.has_entries.store(!tokens.is_empty(), Ordering::Relaxed);
    }
}

impl Limiter {
    /// How far ahead a request may book tokens. A metered limit cannot predict its level, and a
    /// delegate cannot take tokens back, so their delayed requests sleep and try again instead.
    pub(crate) fn max_booking(&self) -> Duration {
        let Action::Delay { max, .. } = self.plan.action else { return Duration::ZERO };
        let can_book = !self.plan.shadow && !self.is_metered() && self.active_delegate().is_none();
        if can_book { max } else { Duration::ZERO }
    }
}

impl LockedKey<'_> {
    /// Whether the request may book tokens of the local table. With peers, every node would book
    /// the same tokens.
    pub(crate) fn can_book(&self) -> bool {
        !self.limiter.max_booking().is_zero() && self.limiter.admitting_nodes() == 1
    }

    /// Decides about a request that lacks tokens. `needed` includes the earlier bookings.
    #[cold]
    pub(super) fn check_booking(&self, meter: &Meter, used: BucketState, needed: u32) -> Verdict {
        let wait = if meter.refills() {
            meter
                .take_tokens(used, self.now, needed)
                .map_or_else(super::duration, |_| Duration::ZERO)
        } else {
            let missing = f64::from(needed) - meter.tokens_left(used, self.now) as f64;
            meter.time_to_refill(missing, meter.window_left(self.now))
        };
        if wait <= self.limiter.max_booking() {
            Verdict::Delay(wait)
        } else {
            Verdict::Reject(wait)
        }
    }

    /// The time by which the owner's bookings extend the wait of a rejection that `check` repeats.
    pub(crate) fn booked_at_owner(&self) -> Duration {
        let is_cached = self.source == Source::Owner && self.shard.meter().refills();
        if is_cached { self.limiter.max_booking() } else { Duration::ZERO }
    }

    pub(crate) fn book(&self) {
        let bookings = &self.limiter.state.bookings;
        bookings.set(self.key, bookings.tokens(self.key).saturating_add(self.cost));
    }

    pub(crate) fn end_booking(&self) {
        let bookings = &self.limiter.state.bookings;
        bookings.set(self.key, bookings.tokens(self.key).saturating_sub(self.cost));
    }
}
