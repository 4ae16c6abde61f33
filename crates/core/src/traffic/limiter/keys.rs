//! Operations on single keys outside the request path: inspecting, resetting and moving usage.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;

use super::Limiter;
use super::meter::BucketState;
use super::subject::LimitSubject;
use super::table::{Insertion, TableKey};
use super::ticks::duration;
use super::usage_sync::wrapping_millis;
use crate::base::KeyHash;
use crate::traffic::cluster_api::MovedKey;
use crate::traffic::plan::{LimitKey, LimitScope};

/// Keys that move to a limiter, each with the limiter that has counted it so far.
#[derive(Default)]
pub(super) struct IncomingKeys {
    keys: Vec<(TableKey, Arc<Limiter>)>,
    /// The same for a plan, whose owners copy the usage from the limit's other tiers.
    plan_keys: Vec<(TableKey, Arc<Limiter>)>,
    /// Set for the tier of a new or changed plan: the limiter whose keys all move.
    all_keys: Option<Arc<Limiter>>,
    /// Plans that may have counted more usage than this limiter's predecessor could hold.
    larger_plans: Vec<Arc<Limiter>>,
    /// The time of the reload.
    at: Option<Instant>,
}

/// Parses a client as `tidegate limits --clients` shows it: an IP address or an IPv6 network.
pub fn parse_client(text: &str) -> Option<IpAddr> {
    let network = || text.parse::<IpNet>().ok().map(|network| network.addr());
    text.parse().ok().or_else(|| network().filter(IpAddr::is_ipv6))
}

impl Limiter {
    /// The keys that an operator may mean by `text`, each with the name of what it counts.
    #[doc(hidden)]
    pub fn keys_named(&self, text: &str) -> Vec<(&'static str, KeyHash)> {
        let no_address = IpAddr::from(Ipv4Addr::UNSPECIFIED);
        let by_address = parse_client(text).map(|address| ("address", LimitSubject::from(address)));
        let subjects = match self.plan.key {
            LimitKey::Rule => [(text == "rule").then(|| ("rule", no_address.into())), None],
            LimitKey::Client => [by_address, None],
            LimitKey::Identity => {
                let subject = LimitSubject { address: no_address, identity: Some(text) };
                [Some(("identity", subject)), by_address]
            }
        };
        let subjects = subjects.into_iter().flatten();
        subjects.map(|(by, subject)| (by, KeyHash(self.table_key(subject).hash()))).collect()
    }

    /// The tokens that `key` has used according to the local table.
    #[doc(hidden)]
    pub fn tokens_used(&self, key: KeyHash, now: Instant) -> f64 {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let meter = *shard.meter();
        shard.find(location, key).map_or(0.0, |entry| meter.tokens_used(entry.slot.used, now))
    }

    /// The current size of a bucket, and the time until one with `used` tokens is full again.
    #[doc(hidden)]
    pub fn quota_and_reset(&self, used: f64, now: Instant) -> (f64, Duration) {
        let (meter, now) = (self.meter_since(self.state.origin.at), self.ticks(now));
        let state = meter.at_level(meter.burst() - used, now);
        (meter.burst(), duration(meter.until_full(state, now)))
    }

    /// The time until a bucket with `used` tokens admits a request with `cost`. Returns `None` if
    /// waiting cannot help, because the bucket is too small or this node rejects all requests.
    #[doc(hidden)]
    pub fn time_until_admitted(&self, used: f64, cost: u32, now: Instant) -> Option<Duration> {
        let meter = self.active_meter(&self.meter_since(self.state.origin.at))?;
        let now = self.ticks(now);
        meter.take_tokens(meter.full(now), now, cost).ok()?;
        let state = meter.at_level(meter.burst() - used, now);
        Some(meter.take_tokens(state, now, cost).map_or_else(duration, |_| Duration::ZERO))
    }

    /// Refills the local bucket of `key`. Its cumulative total stays, because owners rely on it.
    #[doc(hidden)]
    pub fn reset_key(&self, key: KeyHash, now: Instant) {
        let (now, key) = (self.ticks(now), TableKey::new(key.0));
        let location = self.state.table.locate(key);
        let mut shard = self.state.table.lock(location);
        let full = shard.meter().full(now);
        shard.take_evicted(key);
        let Some(entry) = shard.find(location, key) else { return };
        (entry.slot.used, entry.slot.local_usage) = (full, BucketState::default());
        (entry.reports.denied_at, entry.reports.remote_rate) = (0, 0.0);
        entry.slot.mark_reported(wrapping_millis(now));
    }

    /// Raises the usage of `key` to `tokens`, which already include this limiter's own admissions.
    pub(super) fn raise_usage(&self, now: Instant, key: KeyHash, tokens: f64) {
        let (now, key, table) = (self.ticks(now), TableKey::new(key.0), &self.state.table);
        let location = table.locate(key);
        let mut shard = table.lock(location);
        let meter = *shard.meter();
        let used = meter.debit(meter.full(now), now, tokens);
        match table.find_or_insert(&mut shard, (location, key), used, meter.full(now)) {
            Insertion::Found(entry) => entry.slot.used = entry.slot.used.max(used),
            Insertion::New(entry, evicted) => {
                self.init_slot(entry.slot, evicted, &meter, location, now)
            }
        }
    }

    /// Whether this limiter's window or refill time is at least as long as the period of `other`.
    pub(in crate::traffic) fn lasts_as_long_as(&self, other: &Limiter) -> bool {
        self.spec.meter.lasts_as_long_as(&other.spec.meter)
    }

    /// Makes this limiter take over the usage of `key` from `source` when it is registered.
    pub(in crate::traffic) fn expect_key(
        &self,
        key: TableKey,
        source: &Arc<Limiter>,
        now: Instant,
    ) {
        let mut incoming = self.incoming.lock();
        incoming.keys.push((key, Arc::clone(source)));
        incoming.at = Some(now);
    }

    /// Like [`Limiter::expect_key`], for the tier of a plan and a key that has lost its override.
    pub(in crate::traffic) fn expect_key_in_plan(
        &self,
        key: TableKey,
        source: &Arc<Limiter>,
        now: Instant,
    ) {
        let mut incoming = self.incoming.lock();
        incoming.plan_keys.push((key, Arc::clone(source)));
        incoming.at = Some(now);
    }

    /// Like [`Limiter::expect_key`], for every key of `source`. Owners copy each key on its next use.
    pub(in crate::traffic) fn expect_all_keys(&self, source: &Arc<Limiter>, now: Instant) {
        let mut incoming = self.incoming.lock();
        (incoming.all_keys, incoming.at) = (Some(Arc::clone(source)), Some(now));
    }

    /// Makes this limiter take over the usage in `plans` that did not fit in the token bucket of its
    /// predecessor `source`.
    pub(in crate::traffic) fn expect_excess_usage<'a>(
        &self,
        source: &Limiter,
        plans: impl Iterator<Item = &'a Arc<Limiter>>,
        now: Instant,
    ) {
        let is_larger = |other: &Limiter| other.spec.meter.burst() > source.spec.meter.burst();
        if source.spec.meter.refills() && is_larger(self) {
            let plans = plans.filter(|plan| {
                is_larger(plan) && self.lasts_as_long_as(plan) && !self.shares_state_with(plan)
            });
            let mut incoming = self.incoming.lock();
            incoming.larger_plans = plans.cloned().collect();
            incoming.at = Some(now);
        }
    }

    /// Whether this limiter has yet to take over the table of another one.
    pub(in crate::traffic) fn expects_usage(&self) -> bool {
        self.incoming.lock().all_keys.is_some()
    }

    /// The incoming usage that activation will cut off, because the reload reduces the token bucket
    /// of its source. Call it before the sources are activated.
    pub(super) fn uncapped_usage(&self) -> Vec<(Instant, KeyHash, f64)> {
        let (incoming, mut usage) = (self.incoming.lock(), Vec::new());
        let Some(now) = incoming.at else { return usage };
        let single_keys = incoming.keys.iter().map(|(key, source)| (Some(*key), source));
        for (key, source) in single_keys.chain(incoming.all_keys.iter().map(|all| (None, all))) {
            let (old, new) = (source.state.spec.lock().meter, source.spec.meter);
            let shrinks = new.refills() && new.burst() < old.burst();
            if !shrinks || !self.spec.meter.lasts_as_long_as(&old) {
                continue;
            }
            let mut buckets = Vec::new();
            match key.map(|key| KeyHash(key.hash())) {
                Some(key) => buckets.push((key, source.tokens_used(key, now))),
                None => source.save(now, Duration::ZERO, &mut |saved| buckets.extend(saved.used)),
            }
            for (key, used) in buckets.into_iter().filter(|(_, used)| *used > new.burst()) {
                usage.push((now, key, self.spec.meter.carry_over(&old, used)));
            }
        }
        usage
    }

    /// Copies the local usage of the keys passed to [`Limiter::expect_key`], and lists in `moved`
    /// the keys that their owners must copy too.
    pub(super) fn take_over_keys(&self, moved: &mut Vec<MovedKey>) {
        let IncomingKeys { keys, plan_keys, all_keys, larger_plans, at } =
            std::mem::take(&mut *self.incoming.lock());
        let Some(now) = at else { return };
        if let Some(source) = all_keys {
            source.save(now, Duration::ZERO, &mut |saved| self.restore(&saved, &saved.used));
        }
        for plan in larger_plans {
            plan.save(now, Duration::ZERO, &mut |saved| {
                for (key, used) in saved.used {
                    self.raise_usage(now, key, self.spec.meter.carry_over(&plan.spec.meter, used));
                }
            });
        }
        let usage_in = |source: &Limiter, key| {
            self.spec.meter.carry_over(&source.spec.meter, source.tokens_used(key, now))
        };
        for (key, source) in plan_keys {
            let key = KeyHash(key.hash());
            let used = usage_in(&source, key);
            if used > 0.0 {
                self.raise_usage(now, key, used);
            }
        }
        for (key, source) in keys {
            let key = KeyHash(key.hash());
            let used = usage_in(&source, key);
            // If the key returns to this limit, its owners would add the cached usage to their own.
            let cached = if self.tokens_used(key, now) > 0.0 { 0.0 } else { used };
            if used > 0.0 {
                self.raise_usage(now, key, used);
            }
            if self.plan.scope == LimitScope::Cluster {
                let (from, to) = (source.plan.id, self.plan.id);
                moved.push(MovedKey { key, from, to, used: cached });
            }
        }
    }
}
