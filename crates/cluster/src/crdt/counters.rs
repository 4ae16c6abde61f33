//! Grow-only counters. A counter is only ever written by its actor and only ever grows, so the
//! largest total seen is the newest: loss, duplication and reordering are harmless. Refunds are the
//! exception, and need ordered messages.
//!
//! ```text
//!   total     0 ──────── tenure starts ───── known ──────────── total
//!             └ earlier tenures ──────────┘└ merged ┘└─ new ─────┘
//! ```
//!
//! An actor that resumes tracking a key starts a new *tenure*, at or above every total that it
//! reported before. Only the amount above both the start of the tenure and the known total is
//! spending that has not been merged yet.
//!
//! Only the low 32 bits of a total are kept. They are compared with serial number arithmetic (RFC
//! 1982), which orders totals that are less than 2³¹ apart.

/// An actor's report of its spending of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CounterReport {
    /// The low 32 bits of the cumulative number of tokens spent.
    pub total: u32,
    /// The part of `total` spent in the current tenure. Saturates at the maximum value.
    pub tenure: u32,
    /// The tokens spent so recently that a node seeing the key for the first time must debit them.
    pub recent: u32,
}

/// The highest known total of one actor's spending of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counter(u32);

impl Counter {
    /// Creates a counter from a node's first report of a key. Also returns the tokens to debit: the
    /// recent usage, capped at the usage since the node began to track the key (`tenure`).
    pub fn from_first_report(report: CounterReport) -> (Counter, u32) {
        (Counter(report.total), report.tenure.min(report.recent))
    }

    /// Merges a report and returns the tokens to debit for it. The results add up to the newest
    /// total regardless of reordering, loss or duplication. With `after_silence`, the result is
    /// capped at `recent`, because older tokens have already been refilled.
    pub fn merge(&mut self, report: CounterReport, after_silence: bool) -> u32 {
        let ahead = report.total.wrapping_sub(self.0);
        if ahead > i32::MAX as u32 {
            // An old report, overtaken by a newer one.
            return 0;
        }
        self.0 = report.total;
        let new_tokens = ahead.min(report.tenure);
        if after_silence { new_tokens.min(report.recent) } else { new_tokens }
    }

    /// Lowers the counter toward `total` by at most `refunded` tokens, and returns their number. The
    /// caller must know that `total` is the actor's newest.
    pub fn refund(&mut self, total: u32, refunded: u32) -> u32 {
        let tokens = self.0.wrapping_sub(total).cast_signed().max(0).cast_unsigned().min(refunded);
        self.0 = self.0.wrapping_sub(tokens);
        tokens
    }

    /// The low bits of the largest total merged.
    pub fn total(self) -> u32 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn report(total: u32) -> CounterReport {
        CounterReport { total, tenure: u32::MAX, recent: 0 }
    }

    proptest! {
        #[test]
        fn debits_sum_to_newest_total_despite_reordering_and_duplicates(
            initial in any::<u32>(),
            (steps, order) in vec(0..1000u32, 1..40).prop_flat_map(|steps| {
                let length = steps.len();
                (Just(steps), vec(0..length, 0..80))
            })
        ) {
            let mut total = initial;
            let totals: Vec<u32> = steps.iter().map(|step| {
                total = total.wrapping_add(*step);
                total
            }).collect();
            let (mut counter, _) = Counter::from_first_report(report(initial));
            let sum: u32 = order.iter().map(|index| counter.merge(report(totals[*index]), false)).sum();
            let newest = order.iter().copied().max().map_or(initial, |index| totals[index]);
            prop_assert_eq!(sum, newest.wrapping_sub(initial));
            prop_assert_eq!(counter.total(), newest);
        }
    }

    /// A node that tracks a key again after evicting it restarts from a higher total. Only the
    /// tokens used since then (`tenure`) are debited, not the jump in the total.
    #[test]
    fn earlier_tenure_is_not_debited_again() {
        let (mut counter, initial_debit) =
            Counter::from_first_report(CounterReport { total: 500, tenure: 500, recent: 20 });
        assert_eq!(initial_debit, 20);
        // The key was evicted, and its new tenure starts above another key's total.
        assert_eq!(counter.merge(CounterReport { total: 903, tenure: 3, recent: 3 }, false), 3);
        assert_eq!(counter.merge(CounterReport { total: 913, tenure: 13, recent: 13 }, false), 10);
    }

    #[test]
    fn debit_after_silence_is_capped_at_recent_usage() {
        let (mut counter, _) = Counter::from_first_report(report(0));
        assert_eq!(
            counter.merge(CounterReport { total: 1000, tenure: 1000, recent: 30 }, true),
            30
        );
        assert_eq!(
            counter.merge(CounterReport { total: 1010, tenure: 1010, recent: 40 }, false),
            10
        );
    }
}
