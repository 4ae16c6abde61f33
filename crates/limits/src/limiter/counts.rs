//! A limiter's counters, striped so that threads do not share a cache line.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

const STRIPES: usize = 16;

static NEXT_THREAD_NUMBER: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Selects the thread's stripe. Threads are numbered in the order of their first count.
    static THREAD_NUMBER: usize = NEXT_THREAD_NUMBER.fetch_add(1, Ordering::Relaxed);
}

/// A limiter's counters. All are cumulative except `keys`, which is a gauge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitCounts {
    /// Admissions, excluding exempt clients.
    pub admitted: u64,
    /// Rejections, or would-be rejections in shadow mode.
    pub refused: u64,
    /// Entries into the queue, regardless of the outcome.
    pub delayed: u64,
    /// Keys in the table, up to `max_keys`. A refilled bucket counts until another key replaces it.
    pub keys: u64,
    /// Keys that were evicted with their usage, because the table was full.
    pub untracked: u64,
    /// Tokens used by peers, measured by how far received levels were below the local levels.
    pub spent_elsewhere: u64,
    /// Tokens that were never reported, because their key was evicted first.
    pub untold: u64,
    /// Levels received from owners.
    pub told: u64,
    /// Sum of the absolute differences between received and local levels, in tokens.
    pub level_error: u64,
    /// Sum of the local tokens that each received level did not include yet.
    pub unsynced: u64,
}

#[derive(Debug, Default)]
pub(crate) struct StripedCounters([Stripe; STRIPES]);

#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Stripe {
    pub(crate) admitted: AtomicU64,
    pub(crate) rejected: AtomicU64,
    pub(super) delayed: AtomicU64,
    pub(crate) untracked: AtomicU64,
    pub(super) remote_tokens: AtomicU64,
    pub(super) unreported: AtomicU64,
    pub(super) levels_received: AtomicU64,
    pub(crate) level_error: AtomicU64,
    pub(crate) unsynced: AtomicU64,
}

impl StripedCounters {
    /// The calling thread's stripe. With more than [`STRIPES`] threads, some share a stripe.
    pub(super) fn stripe(&self) -> &Stripe {
        &self.0[THREAD_NUMBER.with(|number| *number) % STRIPES]
    }

    /// Sums the stripes. `keys` is left at 0, because the table tracks it.
    pub(crate) fn sum(&self) -> LimitCounts {
        let sum = |field: fn(&Stripe) -> &AtomicU64| {
            self.0.iter().map(|stripe| field(stripe).load(Ordering::Relaxed)).sum()
        };
        LimitCounts {
            admitted: sum(|stripe| &stripe.admitted),
            refused: sum(|stripe| &stripe.rejected),
            delayed: sum(|stripe| &stripe.delayed),
            keys: 0,
            untracked: sum(|stripe| &stripe.untracked),
            spent_elsewhere: sum(|stripe| &stripe.remote_tokens),
            untold: sum(|stripe| &stripe.unreported),
            told: sum(|stripe| &stripe.levels_received),
            level_error: sum(|stripe| &stripe.level_error),
            unsynced: sum(|stripe| &stripe.unsynced),
        }
    }
}

/// Adds `n` to `counter`.
pub(crate) fn add(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_thread_counts_in_one_stripe_and_the_sum_covers_all() {
        let counters = StripedCounters::default();
        std::thread::scope(|scope| {
            for _ in 0..2 * STRIPES {
                scope.spawn(|| (0..3).for_each(|_| add(&counters.stripe().admitted, 1)));
            }
        });
        let total = counters.sum().admitted;
        assert_eq!(total, 6 * STRIPES as u64);
        for stripe in &counters.0 {
            let admitted = stripe.admitted.load(Ordering::Relaxed);
            assert!(admitted.is_multiple_of(3) && admitted < total, "{admitted} of {total}");
        }
    }
}
