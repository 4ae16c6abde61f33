//! Operations on single keys outside the request path: inspecting, resetting and raising usage.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use ipnet::IpNet;

use super::Limiter;
use super::meter::BucketState;
use super::subject::LimitSubject;
use super::table::{Insertion, TableKey};
use super::ticks::duration;
use super::ticks::wrapping_millis;
use crate::plan::LimitKey;
use tidegate_base::common::KeyHash;

/// Parses a client as `tidegate limits --clients` shows it: an IP address or an IPv6 network.
pub fn parse_client(text: &str) -> Option<IpAddr> {
    let network = || text.parse::<IpNet>().ok().map(|network| network.addr());
    text.parse().ok().or_else(|| network().filter(IpAddr::is_ipv6))
}

impl Limiter {
    /// The keys that an operator may mean by `text`, each with the name of what it counts.
    #[doc(hidden)]
    pub fn keys_named(&self, text: &str) -> Vec<(&'static str, KeyHash)> {
        if let Some(value) = self.parse_geo_value(text) {
            return vec![(
                value.attribute().name(),
                KeyHash(TableKey::new(value.key_hash(self.salt)).hash()),
            )];
        }
        let no_address = IpAddr::from(Ipv4Addr::UNSPECIFIED);
        let by_address =
            self.parse_address(text).map(|address| ("address", LimitSubject::from(address)));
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
        // Waiting cannot help if even a full bucket lacks the tokens.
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
        entry.reports.forget_reply();
        entry.reports.set_remote_rate(0.0);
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
            Insertion::New(entry, evicted) => self.init_slot(entry.slot, evicted, &meter, now),
        }
    }

    /// Whether this limiter's window or refill time is at least as long as the period of `other`.
    pub(crate) fn lasts_as_long_as(&self, other: &Limiter) -> bool {
        self.spec.meter.lasts_as_long_as(&other.spec.meter)
    }
}
