//! The decision of one limit about one client.
//!
//! An optimistic limit decides from its local table. An exact limit has the key's owner reserve a
//! token, and then reports whether the request used it. For an exact limit, the local table is only
//! a cache: it supplies response headers, repeats a recent denial, and decides if no owner
//! responds.

mod metering;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;

use super::Limiter;
use super::cluster::optimistic;
use super::cluster::owner_client::{OwnerReply, OwnerRequest};
use super::cluster::usage_sync::wrapping_millis;
use super::counts::add;
use super::meter::{BucketState, Meter};
use super::subject::LimitSubject;
use super::table::{Entry, Insertion, Location, Shard, TableKey};
use super::ticks::{Ticks, duration};
use crate::cluster_api::{TokenOutcome, TokenUse, UsageReport};
use crate::plan::Consistency;
use tidegate_base::common::KeyHash;

/// How long an owner's denial is repeated without another query, in milliseconds. The cached level
/// can be too low, for example after a partition heals, so it is not trusted for a whole window.
const DENIAL_TTL_MS: u32 = 1000;

/// The decision while `on_isolated: deny` applies.
const DENIED: Decision = Decision::Refuse { retry_after: Duration::from_secs(1) };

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// The local table decides.
    Optimistic,
    /// The key's owner decides.
    Exact,
    /// The limit is exact, but the local table decides.
    Fallback,
}

/// A key whose shard is locked, so that its state cannot change between a check and a take.
pub(crate) struct LockedKey<'a> {
    limiter: &'a Limiter,
    shard: MutexGuard<'a, Shard>,
    location: Location,
    key: TableKey,
    mode: Mode,
    now: Ticks,
    /// The tokens that the request takes.
    cost: u32,
}

/// A token that the key's owner has reserved for one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    /// Tokens left once this one is taken.
    level: f64,
    granted_at: Ticks,
}

impl Limiter {
    /// Like [`Limiter::admit`], but does not count rejections.
    pub(super) fn decide(&self, client: LimitSubject<'_>, now: Instant) -> Decision {
        match self.key_of(client) {
            Some(key) => self.lock(TableKey::new(key.0), now).take(),
            None => Decision::Admit,
        }
    }

    /// Turns the owner node's reply to a token request into a decision. If no node replied, the
    /// local table decides. Unlike `answered`, this does not count rejections.
    pub(super) fn apply_reply(
        &self,
        (request, cost): (OwnerRequest, u32),
        reply: OwnerReply,
        now: Instant,
    ) -> Decision {
        let OwnerRequest::Token(report) = request else { return DENIED };
        let key = self.lock(TableKey::new(report.key.0), now).with_cost(cost);
        match reply {
            OwnerReply::Granted { level } => {
                let grant = key.grant(level);
                key.take_granted(&grant)
            }
            OwnerReply::Refused { level } => key.apply_denial(level),
            OwnerReply::Nobody => key.without_owner().take(),
        }
    }

    /// Prefetches the memory that a decision about `key` will read.
    pub(crate) fn prefetch(&self, key: TableKey) {
        self.state.table.prefetch(self.state.table.locate(key));
    }

    /// Locks the shard of `key` for a decision at `now`. A recently evicted key is put back into
    /// the table with its earlier usage, so that eviction does not reset its quota.
    #[inline]
    pub(crate) fn lock(&self, key: TableKey, now: Instant) -> LockedKey<'_> {
        let table = &self.state.table;
        let location = table.locate(key);
        table.prefetch(location);
        let now = self.ticks(now);
        let mode = if self.is_exact() { Mode::Exact } else { Mode::Optimistic };
        let mut shard = table.lock(location);
        if let Some(used) = shard.take_evicted(key) {
            std::hint::cold_path();
            let meter = *shard.meter();
            if let Insertion::New(entry, evicted) =
                table.find_or_insert(&mut shard, (location, key), used, meter.full(now))
            {
                self.init_slot(entry.slot, evicted, &meter, now);
            }
        }
        LockedKey { limiter: self, shard, location, key, mode, now, cost: 1 }
    }

    /// Sort key for the owner queries of one request. The limit that refills fastest goes first,
    /// because it rejects most of a burst. All nodes use the same order, so two requests never wait
    /// for each other's reservations.
    pub(crate) fn query_order(&self) -> (Ticks, u64) {
        (self.spec.meter.period(), self.plan.id.0)
    }

    /// Whether each token must be granted by the node that owns the key, instead of being taken
    /// from the local table. A shadow limit never waits for that node.
    fn is_exact(&self) -> bool {
        if self.active_delegate().is_some() {
            return true;
        }
        let nodes = match self.nodes() {
            // A peer that is leaving no longer counts as a node, but it still admits requests.
            1 if self.exact.get().is_some_and(|exact| exact.has_peers()) => 2,
            nodes => nodes,
        };
        nodes > 1
            && !self.plan.shadow
            && match self.plan.sharing.consistency {
                Consistency::Auto if self.accounting.is_metered => true,
                // A large plan would report too late for a decision under a small plan.
                Consistency::Auto
                    if self.accounting.has_plans && optimistic::is_slow(&self.spec.meter) =>
                {
                    true
                }
                Consistency::Auto => {
                    let max_cost = self.max_cost.load(Ordering::Relaxed);
                    !optimistic::is_accurate_enough(&self.spec.meter, nodes, max_cost)
                }
                Consistency::Optimistic => false,
                Consistency::Strict => true,
            }
    }

    /// Queues a message to the key's owner node on whether a request used its token. Returns
    /// `false` if there is no cluster or the queue is full.
    fn report_outcome(&self, (token, cost): (TokenUse, u32), report: UsageReport) -> bool {
        self.exact.get().is_some_and(|exact| exact.push(TokenOutcome { token, cost, report }))
    }

    /// Counts an admission under an exact limit in `entry`, and queues a report for the node that
    /// owns the key. If that fails, the key is marked dirty for a later report.
    #[inline(never)]
    fn record_exact(
        &self,
        (token, cost): (TokenUse, u32),
        (key, mut entry): (TableKey, Entry<'_>),
        meter: &Meter,
        (location, now): (Location, Ticks),
    ) {
        entry.slot.local_usage =
            meter.add_local_usage(entry.slot.local_usage, now, self.nodes(), cost);
        entry.record_admission(cost);
        let Entry { slot, reports } = entry;
        reports.ack(slot, 0);
        if self.report_outcome((token, cost), self.build_report(key, slot, reports, meter, now)) {
            slot.mark_reported(wrapping_millis(now));
        } else {
            self.state.dirty.mark(location.dirty_bit());
        }
    }
}

impl LockedKey<'_> {
    /// Makes the request take `cost` tokens instead of one.
    pub(crate) fn with_cost(self, cost: u32) -> Self {
        LockedKey { cost, ..self }
    }

    /// Returns the decision that `take` would make, without taking a token. An exact limit returns
    /// a query for the key's owner node, unless that node recently denied a token and the bucket
    /// is still empty.
    #[inline]
    pub(crate) fn check(&mut self) -> Decision {
        let Some(meter) = self.meter() else { return DENIED };
        let (limiter, key, now) = (self.limiter, self.key, self.now);
        let (is_exact, cost) = (self.mode == Mode::Exact, self.cost);
        if cost > 1 && meter.take_tokens(meter.full(now), now, cost).is_err() {
            // An override or a partition has left the bucket smaller than the request.
            return Decision::Refuse { retry_after: duration(meter.period()) };
        }
        let Some(Entry { slot, reports }) = self.shard.find(self.location, key) else {
            let query_owner = || Decision::Ask(OwnerRequest::Token(self.empty_report()));
            return if is_exact { query_owner() } else { Decision::Admit };
        };
        let recently_denied = || {
            reports.denied_at != 0
                && denial_timestamp(now).wrapping_sub(reports.denied_at) < DENIAL_TTL_MS
        };
        match meter.take_tokens(slot.used, now, cost) {
            Err(wait) if !is_exact || recently_denied() => {
                Decision::Refuse { retry_after: duration(wait) }
            }
            _ if is_exact => Decision::Ask(OwnerRequest::Token(
                limiter.build_report(key, slot, reports, &meter, now),
            )),
            _ => Decision::Admit,
        }
    }

    /// Takes a token from the local table. An exact limit takes none here, and returns a query for
    /// the key's owner node or repeats its recent denial.
    #[inline]
    pub(crate) fn take(mut self) -> Decision {
        if self.mode == Mode::Exact {
            return self.check();
        }
        let Some(meter) = self.meter() else { return DENIED };
        let decision = self.take_from_table(&meter);
        self.finish(decision)
    }

    /// Timestamps a token that the key's owner node has just granted. `level` is the tokens left.
    pub(crate) fn grant(&self, level: f64) -> Grant {
        Grant { level, granted_at: self.now }
    }

    /// Admits a request with a token that the key's owner node reserved. Caches the remaining
    /// tokens in the local table, and reports the token as used.
    #[inline(never)]
    pub(crate) fn take_granted(mut self, grant: &Grant) -> Decision {
        let Some(meter) = self.meter() else {
            self.release();
            return DENIED;
        };
        let (limiter, location, key, now) = (self.limiter, self.location, self.key, self.now);
        let taken = (TokenUse::Taken, self.cost);
        let mut used = meter.at_level(finite_or_zero(grant.level), grant.granted_at);
        if grant.granted_at < now
            && let Some(entry) = self.shard.find(location, key)
        {
            // A later reply may have arrived while this request waited for another limit.
            used = used.max(entry.slot.used);
        }
        limiter.record_exact(taken, (key, self.cache_level(&meter, used)), &meter, (location, now));
        match limiter.active_delegate() {
            // The delegate has already counted the admission.
            Some(_) => Decision::Admit,
            None => self.finish(Decision::Admit),
        }
    }

    /// The tokens that the key has left according to the local table.
    pub(super) fn level(mut self) -> f64 {
        let Some(meter) = self.meter() else { return 0.0 };
        let entry = self.shard.find(self.location, self.key);
        meter.level(entry.map_or(meter.full(self.now), |entry| entry.slot.used), self.now)
    }

    /// Returns a reserved token to the owner, because the request was rejected or canceled.
    pub(crate) fn release(self) {
        self.limiter.report_outcome((TokenUse::Released, self.cost), self.empty_report());
    }

    /// Rejects a request whose token the key's owner node denied with `level` tokens left. The
    /// denial is cached, so that further requests are briefly rejected without a query.
    pub(crate) fn apply_denial(mut self, level: f64) -> Decision {
        let Some(meter) = self.meter() else { return DENIED };
        let now = self.now;
        let used = meter.at_level(finite_or_zero(level), now);
        self.cache_level(&meter, used).reports.denied_at = denial_timestamp(now);
        let min_wait =
            if self.limiter.is_metered() { metering::HOLD_RETRY } else { Duration::from_millis(1) };
        // The owner can deny a token that this node sees, if their limits or windows differ.
        let retry_after =
            meter.take_tokens(used, now, self.cost).map_or_else(duration, |_| min_wait);
        Decision::Refuse { retry_after }
    }

    /// Decides from the local table, even if the limit is exact.
    pub(crate) fn without_owner(self) -> Self {
        let mode = if self.mode == Mode::Exact { Mode::Fallback } else { self.mode };
        LockedKey { mode, ..self }
    }

    /// The table's meter, or `None` while all requests are rejected.
    fn meter(&self) -> Option<Meter> {
        self.limiter.active_meter(self.shard.meter())
    }

    /// Unlocks the shard, updates the admission counter if `decision` admits, and returns it.
    fn finish(self, decision: Decision) -> Decision {
        let LockedKey { limiter, shard, .. } = self;
        drop(shard);
        if decision == Decision::Admit {
            add(&limiter.state.counts.stripe().admitted, 1);
        }
        decision
    }

    /// Takes a token from the key's local bucket, inserting the key if it is new, and records the
    /// admission for the cluster.
    fn take_from_table(&mut self, meter: &Meter) -> Decision {
        let (limiter, location, key, now) = (self.limiter, self.location, self.key, self.now);
        let cost = self.cost;
        let entry = match self.shard.find(location, key) {
            Some(entry) => {
                match meter.take_tokens(entry.slot.used, now, cost) {
                    Ok(used) => entry.slot.used = used,
                    Err(wait) => return Decision::Refuse { retry_after: duration(wait) },
                }
                entry
            }
            None => {
                let full = meter.full(now);
                let Ok(used) = meter.take_tokens(full, now, cost) else {
                    return Decision::Refuse { retry_after: duration(meter.period()) };
                };
                let table = &limiter.state.table;
                let (entry, evicted) = table.insert(&mut self.shard, (location, key), used, full);
                limiter.init_slot(entry.slot, evicted, meter, now);
                entry
            }
        };
        match self.mode {
            Mode::Optimistic => limiter.record_admission(entry, meter, (location, now), cost),
            _ => limiter.record_exact(
                (TokenUse::Unreserved, cost),
                (key, entry),
                meter,
                (location, now),
            ),
        }
        Decision::Admit
    }

    /// A usage report with no usage, for a key that may have no table entry. Its `total` is the
    /// cumulative count that a new entry would start with.
    fn empty_report(&self) -> UsageReport {
        UsageReport {
            limit: self.limiter.plan.id,
            key: KeyHash(self.key.hash()),
            total: self.limiter.state.table.initial_total(&self.shard),
            tenure: 0,
            recent: 0,
            level: None,
        }
    }

    /// Overwrites the key's local bucket with `used`, the state that its owner node reported.
    /// Returns the key's entry.
    fn cache_level(&mut self, meter: &Meter, used: BucketState) -> Entry<'_> {
        let (limiter, location, key, now) = (self.limiter, self.location, self.key, self.now);
        let (table, full) = (&limiter.state.table, meter.full(now));
        let entry = match table.find_or_insert(&mut self.shard, (location, key), used, full) {
            Insertion::Found(entry) => entry,
            Insertion::New(entry, evicted) => {
                limiter.init_slot(entry.slot, evicted, meter, now);
                entry
            }
        };
        let counts = limiter.state.counts.stripe();
        let remote_tokens =
            meter.level(entry.slot.used, now) - meter.level(used, now) - f64::from(self.cost);
        add(&counts.levels_received, 1);
        add(&counts.remote_tokens, remote_tokens.max(0.0).round() as u64);
        entry.slot.used = used;
        entry
    }
}

/// Converts `now` to wrapping milliseconds for `denied_at`, avoiding 0, which means never denied.
fn denial_timestamp(now: Ticks) -> u32 {
    (duration(now).as_millis() as u32).max(1)
}

fn finite_or_zero(level: f64) -> f64 {
    if level.is_finite() { level } else { 0.0 }
}
