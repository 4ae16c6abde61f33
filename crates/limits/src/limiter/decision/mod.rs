//! The decision of one limit about one client.
//!
//! [`Limiter::lock`] locks the client's key, [`LockedKey::check`] returns a [`Verdict`], and
//! [`LockedKey::take`] takes the tokens. The local table decides, unless the limit is exact or the
//! node has spent its lease. The decision then continues in `owner`.

mod booking;
mod metering;
mod owner;
mod refund;

use std::time::{Duration, Instant};

use parking_lot::MutexGuard;

pub(super) use self::booking::Bookings;
pub(crate) use self::owner::Grant;
use super::Limiter;
use super::cluster::coordination::Coordination;
use super::cluster::lease_sizes::LeaseSizes;
use super::cluster::leases::Lease;
use super::cluster::owner_client::OwnerRequest;
use super::counts::add;
use super::meter::Meter;
use super::subject::LimitSubject;
use super::table::{Entry, Insertion, Location, Shard, TableKey};
use super::ticks::{Ticks, duration};
use crate::cluster_api::TokenUse;

/// The wait of a request that lacks only held tokens. Any hold may end at any time.
const HOLD_RETRY: Duration = Duration::from_millis(100);

/// The verdict while `on_isolated: deny` applies.
const ISOLATED: Verdict = Verdict::Reject(Duration::from_secs(1));

/// The decision about a connection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Decision {
    /// The connection is admitted.
    Admit,
    /// The connection is rejected.
    Refuse {
        /// Time until the next token is available, if no other connection takes it.
        retry_after: Duration,
    },
    /// The key's owner must grant a token. Pass the request to
    /// [`OwnerClient::ask`](crate::OwnerClient::ask), and the reply to
    /// [`Limiter::answered`].
    Ask(OwnerRequest),
}

/// The result of checking one key. The public API reports it as a [`Decision`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Verdict {
    Admit,
    /// The tokens refill after this time, and the request may book them.
    Delay(Duration),
    QueryOwner(OwnerRequest),
    /// The tokens refill after this time, if no other request takes them.
    Reject(Duration),
}

impl Verdict {
    pub(super) fn into_decision(self) -> Decision {
        match self {
            Verdict::Admit => Decision::Admit,
            Verdict::QueryOwner(request) => Decision::Ask(request),
            Verdict::Delay(retry_after) | Verdict::Reject(retry_after) => {
                Decision::Refuse { retry_after }
            }
        }
    }
}

/// The source of a request's tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    LocalTable,
    /// The local table if the node's lease covers the request, and otherwise the owner.
    Lease,
    Owner,
    /// The lease of a slow limit, whose tokens must be reported at this time.
    SlowLease {
        report_at: Instant,
    },
    /// The local table of an exact limit, because no owner has responded.
    Fallback,
}

/// A key whose shard is locked, so that its state cannot change between a check and a take.
pub(crate) struct LockedKey<'a> {
    limiter: &'a Limiter,
    shard: MutexGuard<'a, Shard>,
    location: Location,
    key: TableKey,
    source: Source,
    leases: Option<LeaseSizes>,
    now: Ticks,
    /// The tokens that the request takes.
    cost: u32,
}

impl Limiter {
    /// Like [`Limiter::admit`], but does not count rejections.
    pub(super) fn decide(&self, client: LimitSubject<'_>, now: Instant) -> Decision {
        match self.key_of(client) {
            Some(key) => self.lock(TableKey::new(key.0), now).take().into_decision(),
            None => Decision::Admit,
        }
    }

    /// Prefetches the memory that a decision about `key` will read.
    pub(crate) fn prefetch(&self, key: TableKey) {
        self.state.table.prefetch(self.state.table.locate(key));
    }

    /// Locks the shard of `key` for a decision at `now`. A recently evicted key is put back into
    /// the table with its earlier usage, so that eviction does not reset its quota.
    #[inline(always)]
    pub(crate) fn lock(&self, key: TableKey, now: Instant) -> LockedKey<'_> {
        let table = &self.state.table;
        let location = table.locate(key);
        table.prefetch(location);
        let now = self.ticks(now);
        let mut shard = table.lock(location);
        if let Some(used) = shard.take_evicted(key) {
            std::hint::cold_path();
            let meter = *shard.meter();
            if let Insertion::New(entry, evicted) =
                table.find_or_insert(&mut shard, (location, key), used, meter.full(now))
            {
                self.init_slot(entry.slot, evicted, &meter, now);
                // The count of unacknowledged tokens was lost with the entry.
                entry.reports.end_lease(now);
            }
        }
        let (source, leases) = match self.coordination(shard.meter()) {
            Coordination::Optimistic => (Source::LocalTable, None),
            Coordination::Leased(sizes) => (Source::Lease, Some(sizes)),
            Coordination::Exact => (Source::Owner, None),
        };
        LockedKey { limiter: self, shard, location, key, source, leases, now, cost: 1 }
    }
}

impl LockedKey<'_> {
    /// Makes the request take `cost` tokens instead of one.
    pub(crate) fn with_cost(self, cost: u32) -> Self {
        LockedKey { cost, ..self }
    }

    /// Returns the verdict that `take` would return, without taking a token.
    #[inline]
    pub(crate) fn check(&mut self) -> Verdict {
        let Some(meter) = self.meter() else { return ISOLATED };
        let now = self.now;
        if self.cost > 1 && meter.take_tokens(meter.full(now), now, self.cost).is_err() {
            // An override or a partition has left the bucket smaller than the request.
            return Verdict::Reject(duration(meter.period()));
        }
        let entry = self.shard.find(self.location, self.key);
        if self.source == Source::Lease
            && let Some(sizes) = self.leases
        {
            let is_covered = Lease { sizes, meter: &meter, now }.covers(entry.as_ref(), self.cost);
            self.source = if is_covered { Source::LocalTable } else { Source::Owner };
        }
        if matches!(self.source, Source::Owner | Source::SlowLease { .. }) {
            return self.check_with_owner(&meter);
        }
        let used = entry.map_or_else(|| meter.full(now), |entry| entry.slot.used);
        let needed = self.cost.saturating_add(self.limiter.state.bookings.tokens(self.key));
        match meter.take_tokens(used, now, needed) {
            Ok(_) => Verdict::Admit,
            Err(_) if self.can_book() => self.check_booking(&meter, used, needed),
            Err(wait) => Verdict::Reject(duration(wait)),
        }
    }

    /// Takes the tokens from the local table, if the verdict admits the request.
    #[inline]
    pub(crate) fn take(mut self) -> Verdict {
        let verdict = self.check();
        if verdict == Verdict::Admit {
            self.take_checked();
        }
        verdict
    }

    /// Takes the tokens of a request that `check` has admitted, or that has booked them.
    #[inline]
    pub(crate) fn take_checked(&mut self) {
        let LockedKey { limiter, location, key, leases, source, now, cost, .. } = *self;
        let meter = *self.shard.meter();
        // A tracked key, which is the usual case, needs only one lookup.
        let mut entry = match self.shard.find(location, key) {
            Some(entry) => {
                entry.slot.used = meter.debit_whole(entry.slot.used, now, cost);
                entry
            }
            None => self.debit(),
        };
        if source == Source::Fallback {
            self.report_admission(TokenUse::Unreserved);
        } else if let Source::SlowLease { report_at } = source {
            self.report_leased(report_at);
        } else {
            entry.record_local_usage(&meter, now, limiter.rate_divisor(leases), cost);
            let lease = leases.map(|sizes| Lease { sizes, meter: &meter, now });
            limiter.schedule_report(&entry, &meter, lease, (location, now));
        }
        self.count_admission();
    }

    /// Makes the local table decide, whatever the limit's consistency.
    pub(crate) fn skip_owner(&mut self) -> &mut Self {
        self.source = match (self.source, self.leases) {
            (Source::Owner | Source::SlowLease { .. } | Source::Fallback, None) => Source::Fallback,
            _ => Source::LocalTable,
        };
        self
    }

    /// The tokens that the key has left according to the local table.
    pub(super) fn level(mut self) -> f64 {
        let Some(meter) = self.meter() else { return 0.0 };
        let entry = self.shard.find(self.location, self.key);
        meter.level(entry.map_or(meter.full(self.now), |entry| entry.slot.used), self.now)
    }

    /// The table's meter, or `None` while all requests are rejected.
    fn meter(&self) -> Option<Meter> {
        self.limiter.active_meter(self.shard.meter())
    }

    fn count_admission(&self) {
        add(&self.limiter.state.counts.stripe().admitted, 1);
    }

    /// Deducts the cost from the key's bucket, which is inserted if needed. The bucket may go into
    /// debt.
    fn debit(&mut self) -> Entry<'_> {
        let LockedKey { limiter, location, key, now, cost, .. } = *self;
        let meter = *self.shard.meter();
        let full = meter.full(now);
        let initial = meter.debit_whole(full, now, cost);
        match limiter.state.table.find_or_insert(&mut self.shard, (location, key), initial, full) {
            Insertion::Found(entry) => {
                entry.slot.used = meter.debit_whole(entry.slot.used, now, cost);
                entry
            }
            Insertion::New(entry, evicted) => {
                limiter.init_slot(entry.slot, evicted, &meter, now);
                entry
            }
        }
    }
}
