//! Tells the workers whether they may use the leases of slow limits, and for which keys.
//!
//! The cluster agent keeps the gate open only briefly at a time, so a node that stalls or freezes
//! spends nothing on outdated knowledge.
//!
//! Recalled keys are kept in a Bloom filter with expiry times. Unlike a table, it never forgets a
//! key early, and its size is fixed. A false positive costs one query, because the owner's response
//! then renews the lease of that key.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tidegate_base::common::{KeyHash, LimitId};

/// The filter takes 2 MiB. With 100,000 recalled keys, it matches 10% of the other keys.
const FILTER_BITS: u32 = 19;
/// Reports are due at multiples of the longest possible interval, so that keys share datagrams.
const REPORT_GRIDS: [Duration; 3] =
    [Duration::from_millis(50), Duration::from_millis(25), Duration::from_millis(5)];

/// The permission of all owners to use the leases of slow limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// The digest of the limits that all nodes have.
    pub digest: u64,
    /// The number of nodes that hold leases.
    pub nodes: u32,
    /// When the permission has started without interruption.
    pub since: Instant,
    /// When the permission ends, unless the agent extends it.
    pub until: Instant,
    /// How long after an admission a response may wait for the level of its key.
    pub level_timeout: Duration,
}

#[derive(Debug, Default)]
pub(in crate::limiter) struct LeaseGate {
    /// The other times count from here.
    origin: OnceLock<Instant>,
    digest: AtomicU64,
    nodes: AtomicU32,
    since_us: AtomicU64,
    until_us: AtomicU64,
    level_timeout_us: AtomicU64,
    /// For each slot, the second at which its latest recall expires.
    recalls: OnceLock<Box<[AtomicU32]>>,
}

/// The gate at a time when it is open.
#[derive(Clone, Copy)]
pub(in crate::limiter) struct OpenGate<'a> {
    gate: &'a LeaseGate,
    now: Instant,
    elapsed: Duration,
}

impl LeaseGate {
    /// Opens the gate or keeps it open. Close it before the digest or the nodes change.
    pub(in crate::limiter) fn open(&self, grant: LeaseGrant) {
        self.digest.store(grant.digest, Ordering::Relaxed);
        self.nodes.store(grant.nodes, Ordering::Relaxed);
        self.level_timeout_us.store(grant.level_timeout.as_micros() as u64, Ordering::Relaxed);
        self.since_us.store(self.elapsed(grant.since).as_micros() as u64, Ordering::Relaxed);
        self.until_us.store(self.elapsed(grant.until).as_micros() as u64, Ordering::Release);
    }

    pub(in crate::limiter) fn close(&self) {
        self.until_us.store(0, Ordering::Relaxed);
    }

    /// Returns the gate if it is open for a limiter whose limits have this `digest`.
    pub(in crate::limiter) fn check(&self, now: Instant, digest: u64) -> Option<OpenGate<'_>> {
        let elapsed = now.checked_duration_since(*self.origin.get()?)?;
        let is_open = (elapsed.as_micros() as u64) < self.until_us.load(Ordering::Acquire)
            && self.digest.load(Ordering::Relaxed) == digest;
        is_open.then_some(OpenGate { gate: self, now, elapsed })
    }

    /// The [`LeaseGrant::level_timeout`] of the last grant.
    pub(super) fn level_timeout(&self) -> Duration {
        Duration::from_micros(self.level_timeout_us.load(Ordering::Relaxed))
    }

    /// Marks a key as recalled for at least `ttl_secs`.
    pub(in crate::limiter) fn recall(&self, now: Instant, key: (LimitId, KeyHash), ttl_secs: u32) {
        let expiry =
            (self.elapsed(now).as_secs() as u32).saturating_add(ttl_secs).saturating_add(1);
        let slots =
            self.recalls.get_or_init(|| (0..1 << FILTER_BITS).map(|_| AtomicU32::new(0)).collect());
        for index in slots_of(key) {
            slots[index].fetch_max(expiry, Ordering::Relaxed);
        }
    }

    fn elapsed(&self, at: Instant) -> Duration {
        at.saturating_duration_since(*self.origin.get_or_init(|| at))
    }
}

impl OpenGate<'_> {
    /// The number of nodes that hold leases.
    pub(super) fn nodes(self) -> u32 {
        self.gate.nodes.load(Ordering::Relaxed)
    }

    /// For how long the gate has been open.
    pub(super) fn age(self) -> Duration {
        let since = Duration::from_micros(self.gate.since_us.load(Ordering::Relaxed));
        self.elapsed.saturating_sub(since)
    }

    /// Returns `true` for every recalled key, and for a few others.
    pub(super) fn may_be_recalled(self, key: (LimitId, KeyHash)) -> bool {
        let Some(slots) = self.gate.recalls.get() else { return false };
        let second = self.elapsed.as_secs() as u32;
        slots_of(key).iter().all(|index| second < slots[*index].load(Ordering::Relaxed))
    }

    /// The time at which to send a report that can wait for `max_delay`.
    pub(super) fn report_time(self, max_delay: Duration) -> Instant {
        let Some(grid) = REPORT_GRIDS.iter().find(|grid| **grid <= max_delay) else {
            return self.now;
        };
        let past_grid = (self.elapsed + max_delay).as_nanos() as u64 % grid.as_nanos() as u64;
        self.now + (max_delay - Duration::from_nanos(past_grid))
    }
}

/// The two slots of a key. Keys are salted hashes, so clients cannot choose their slots.
fn slots_of((limit, key): (LimitId, KeyHash)) -> [usize; 2] {
    let hash = (key.0 ^ limit.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [hash, hash << FILTER_BITS].map(|bits| (bits >> (u64::BITS - FILTER_BITS)) as usize)
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::id::stable_hash;
    use tidegate_base::common::time;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn open_gate(since: Instant, until: Instant) -> LeaseGate {
        let gate = LeaseGate::default();
        gate.open(LeaseGrant { digest: 7, nodes: 3, since, until, level_timeout: SECOND });
        gate
    }

    #[test]
    fn gate_closes_unless_it_is_extended_and_excludes_other_limits() {
        let now = time::now();
        let gate = open_gate(now, now + SECOND);
        assert!(gate.check(now, 7).is_some());
        assert!(gate.check(now, 8).is_none() && gate.check(now + SECOND, 7).is_none());
        gate.close();
        assert!(gate.check(now, 7).is_none());
    }

    #[test]
    fn flood_of_recalls_displaces_no_key_and_spares_most_others() {
        let start = time::now();
        let gate = open_gate(start, start + 100 * SECOND);
        let key = |n: u32| (LimitId(1), KeyHash(stable_hash(1, &n.to_le_bytes())));
        gate.recall(start, key(0), 60);
        (1..100_000).for_each(|n| gate.recall(start, key(n), 10));
        let recalled = |keys: std::ops::Range<u32>, seconds: u32| {
            let open = gate.check(start + seconds * SECOND, 7).unwrap();
            keys.filter(|n| open.may_be_recalled(key(*n))).count()
        };
        assert_eq!(recalled(0..100_000, 10), 100_000);
        assert!(recalled(100_000..110_000, 10) < 1100);
        assert_eq!([recalled(0..100_000, 60), recalled(0..100_000, 61)], [1, 0]);
    }
}
