//! Limits a pool's retries to a fraction of its requests, so that retries do not amplify an outage.
//!
//! Requests and retries are counted per second over a sliding window. Unused budget expires with
//! the window, so a service that was healthy for days does not receive double load when it fails.
//! Retries are not counted as requests, so they cannot earn further retries.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use parking_lot::Mutex;

use tidegate_base::common::Ratio;

/// The window in seconds. When a backend dies, all of its in-flight requests fail together, which
/// can exceed the budget of a single second.
const WINDOW_SECS: u64 = 10;
/// Retries allowed per window regardless of the request rate: three per second.
const MIN_RETRIES: f64 = 3.0 * WINDOW_SECS as f64;
/// A power of two above [`WINDOW_SECS`].
const SLOTS: usize = 16;
/// Workers write to separate shards to avoid cache line contention on a busy pool.
const SHARDS: usize = 16;
/// The number of requests that [`RetryBudget::count_request_batched`] adds to the window together.
const BATCH_SIZE: u64 = 16;

/// The requests and retries of one pool.
#[derive(Debug)]
pub struct RetryBudget {
    origin: Instant,
    /// Allocated on a worker's first request, because a rule can have thousands of pools.
    requests: [OnceLock<Box<Shard>>; SHARDS],
    retries: Mutex<[Slot; SLOTS]>,
}

/// One worker's request counts.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard {
    /// Each slot has the second in its upper 32 bits and the count in its lower 32 bits.
    slots: [AtomicU64; SLOTS],
    /// All requests that were counted in batches.
    batched: AtomicU64,
}

/// The count for one second.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    second: u64,
    count: u32,
}

impl RetryBudget {
    /// Creates a budget with an empty window.
    pub fn new(now: Instant) -> Self {
        RetryBudget { origin: now, requests: Default::default(), retries: Mutex::default() }
    }

    /// Counts a request. Call this once per request, not once per attempt.
    pub fn count_request(&self, worker: usize, now: Instant) {
        self.add_requests(self.shard(worker), 1, now);
    }

    /// Like [`RetryBudget::count_request`], but cheaper. The budget lags by up to one batch per worker.
    #[inline]
    pub fn count_request_batched(&self, worker: usize, now: Instant) {
        let shard = self.shard(worker);
        // Workers that share a shard may lose a count, which is cheaper than an atomic addition.
        let count = shard.batched.load(Relaxed) + 1;
        shard.batched.store(count, Relaxed);
        if count.is_multiple_of(BATCH_SIZE) {
            self.add_requests(shard, BATCH_SIZE, now);
        }
    }

    #[inline]
    fn shard(&self, worker: usize) -> &Shard {
        self.requests[worker % SHARDS].get_or_init(Box::default)
    }

    fn add_requests(&self, shard: &Shard, count: u64, now: Instant) {
        let second = self.current_second(now);
        let slot = &shard.slots[second as usize % SLOTS];
        // If workers share a shard, a count may be lost when the second changes.
        if slot.load(Relaxed) >> 32 == second {
            slot.fetch_add(count, Relaxed);
        } else {
            slot.store(second << 32 | count, Relaxed);
        }
    }

    /// Consumes one retry from the budget. Returns `false` if the retries in the window would
    /// exceed both `share` of its requests and `MIN_RETRIES`.
    pub fn take(&self, share: Ratio, now: Instant) -> bool {
        let second = self.current_second(now);
        let shards = self.requests.iter().filter_map(OnceLock::get).flat_map(|shard| &shard.slots);
        let requests = shards.map(|slot| slot.load(Relaxed));
        // A slot has its second in the high 32 bits and its request count in the low 32 bits.
        let requests = requests.filter(|slot| is_recent(slot >> 32, second));
        let requests: u64 = requests.map(|slot| slot & u64::from(u32::MAX)).sum();
        let mut retries = self.retries.lock();
        let recent = retries.iter().filter(|slot| is_recent(slot.second, second));
        let recent: u64 = recent.map(|slot| u64::from(slot.count)).sum();
        let slot = &mut retries[second as usize % SLOTS];
        if slot.second != second {
            *slot = Slot { second, count: 0 };
        }
        let allowance = f64::from(share.fraction()) * requests as f64;
        let granted = (recent + 1) as f64 <= allowance.max(MIN_RETRIES);
        slot.count += u32::from(granted);
        granted
    }

    /// Returns the current second, counted from 1 because 0 marks an empty slot.
    fn current_second(&self, now: Instant) -> u64 {
        1 + now.saturating_duration_since(self.origin).as_secs()
    }
}

/// Whether `second` lies within the sliding window that ends at the second `now`.
fn is_recent(second: u64, now: u64) -> bool {
    second + WINDOW_SECS > now
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const SHARE: f32 = 20.0;

    struct Pool {
        budget: RetryBudget,
        start: Instant,
    }

    impl Pool {
        fn new() -> Pool {
            let start = tidegate_base::common::time::now();
            Pool { budget: RetryBudget::new(start), start }
        }

        /// Sends `rate` requests per second, retries failures within the budget, and returns the
        /// number of retries.
        fn run(&self, seconds: std::ops::Range<u64>, rate: u64, failing: bool) -> u64 {
            let mut retries = 0;
            for second in seconds {
                for request in 0..rate {
                    let at = Duration::from_secs(second)
                        + Duration::from_secs_f64(request as f64 / rate as f64);
                    let now = self.start + at;
                    self.budget.count_request(request as usize, now);
                    let share = Ratio::percent(SHARE);
                    retries += u64::from(failing && self.budget.take(share, now));
                }
            }
            retries
        }
    }

    #[test]
    fn retries_in_an_outage_stay_within_the_ratio() {
        let pool = Pool::new();
        let retries = pool.run(0..60, 1000, true);
        assert!((11_900..=12_000).contains(&retries), "{retries} of 60000");
    }

    #[test]
    fn unused_budget_expires_with_the_window() {
        let pool = Pool::new();
        assert_eq!(pool.run(0..3600, 100, false), 0);
        let first = pool.run(3600..3610, 100, true);
        assert!((190..=200).contains(&first), "{first} of 1000");
        let next = pool.run(3610..3620, 100, true);
        assert!((190..=200).contains(&next), "{next} of 1000");
    }

    #[test]
    fn burst_can_exceed_the_budget_of_one_second() {
        let pool = Pool::new();
        pool.run(0..20, 100, false);
        let now = pool.start + Duration::from_secs(20);
        let granted = (0..100).filter(|_| pool.budget.take(Ratio::percent(SHARE), now)).count();
        assert_eq!(granted, 100);
    }

    #[test]
    fn complete_batches_earn_retries() {
        let Pool { budget, start } = Pool::new();
        (0..165).for_each(|_| budget.count_request_batched(0, start));
        assert_eq!((0..165).filter(|_| budget.take(Ratio::percent(50.0), start)).count(), 80);
    }

    #[test]
    fn idle_pool_gets_the_minimum_budget() {
        let pool = Pool::new();
        for (second, share, expected) in [(0, 0.0, 30), (1, 20.0, 0), (9, 20.0, 0), (10, 0.0, 30)] {
            let now = pool.start + Duration::from_secs(second);
            let take = || pool.budget.take(Ratio::percent(share), now);
            let granted = (0..100).filter(|_| take()).count();
            assert_eq!(granted, expected, "in second {second}");
        }
    }
}
