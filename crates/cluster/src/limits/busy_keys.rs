//! Finds the keys whose traffic on this node justifies a batch.

use std::time::{Duration, Instant};

use super::{LimitedKey, SeededMap, seeded_map};

/// A key is busy if it has this many requests within `BUSY_PERIOD`.
const BUSY_REQUESTS: u32 = 4;
const BUSY_PERIOD: Duration = Duration::from_millis(900);
/// Fewer requests suffice if they arrive at this average interval. A batch that is hardly used
/// costs more than it saves, so requests that are close only by chance should not qualify.
const BURST_INTERVAL: Duration = Duration::from_millis(180);
/// How long a key gets no batch after its owner has denied or recalled one.
const PAUSE: Duration = Duration::from_secs(1);
/// Demand is measured over at most about this time.
const MAX_DEMAND_PERIOD: Duration = Duration::from_secs(2);
/// A batch covers at most this many requests, unless the key has recently needed more. The rate of a
/// short burst would otherwise reserve far more tokens than the client uses.
const MAX_FIRST_REQUESTS: f64 = 16.0;

#[derive(Debug)]
pub(super) struct BusyKeys {
    /// The start of each key's period, and its requests since then. A pause starts in the future.
    counts: SeededMap<LimitedKey, (Instant, u32)>,
}

/// The tokens that a key has recently needed on this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    since: Instant,
    tokens: f64,
    /// The cost of the request that made the key busy.
    cost: u32,
}

impl BusyKeys {
    pub(super) fn new(seed: u64) -> Self {
        BusyKeys { counts: seeded_map(seed) }
    }

    /// Counts a request that needs `cost` tokens. If the key is busy, returns its recent requests and
    /// its demand.
    pub(super) fn record(
        &mut self,
        now: Instant,
        key: LimitedKey,
        cost: u32,
    ) -> Option<(u32, Demand)> {
        let (since, requests) = self.counts.entry(key).or_insert((now, 0));
        if now < *since {
            return None;
        }
        if now > *since + BUSY_PERIOD {
            *since = now;
            *requests = 0;
        }
        *requests += 1;
        let tokens = f64::from(*requests) * f64::from(cost);
        let is_burst = *requests > 1 && now <= *since + (*requests - 1) * BURST_INTERVAL;
        let is_busy = is_burst || *requests >= BUSY_REQUESTS;
        is_busy.then_some((*requests, Demand { since: *since, tokens, cost }))
    }

    pub(super) fn pause(&mut self, now: Instant, key: LimitedKey) {
        self.counts.insert(key, (now + PAUSE, 0));
    }

    pub(super) fn forget_idle(&mut self, now: Instant) {
        self.counts.retain(|_, (since, _)| now <= *since + BUSY_PERIOD);
        super::release_spare_capacity(&mut self.counts);
    }
}

impl Demand {
    pub(super) fn add(&mut self, now: Instant, tokens: u32) {
        let elapsed = now.saturating_duration_since(self.since);
        if elapsed > MAX_DEMAND_PERIOD {
            self.since += elapsed / 2;
            self.tokens /= 2.0;
        }
        self.tokens += f64::from(tokens);
    }

    /// Tokens per second.
    pub(super) fn rate(self, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(self.since).max(Duration::from_millis(1));
        self.tokens / elapsed.as_secs_f64()
    }

    /// The tokens that the key will probably need in the next second.
    pub(super) fn batch_size(self, now: Instant) -> u16 {
        let max_size = self.tokens.max(MAX_FIRST_REQUESTS * f64::from(self.cost));
        self.rate(now).min(max_size).ceil() as u16
    }
}
