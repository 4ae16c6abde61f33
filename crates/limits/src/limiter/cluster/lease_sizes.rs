//! How many tokens of a fast limit a node may spend before the key's owner has acknowledged them.
//!
//! All nodes derive this **lease** from the key's level, so the first lease needs no message. The
//! lease shrinks in stages as the bucket empties, and the leases of all nodes always fit in the
//! level. For example, 1,000 per second with a burst of 1,000 has these leases on three nodes:
//!
//! | Stage | Level | Lease |
//! | --- | --- | --- |
//! | 0 | From 623 | 166 |
//! | 1 | From 154 | 41 |
//! | 2 | Below 154 | None, apart from an overdraft of 10 |

use crate::limiter::meter::Meter;

/// Up to this rate per second, a query to the owner for each request is affordable. The margin
/// covers the rounding of a rate.
pub(super) const MAX_EXACT_RATE: f64 = 100.001;
/// The first leases of all nodes contain at most this many seconds of the rate. A large quota
/// therefore stays in the first stage until it is almost used up.
const MAX_LEASED_SECS: f64 = 5.0;
/// A node renews its lease when half of it is spent, so a lease needs two tokens.
const MIN_FIRST_LEASE: u32 = 2;
/// A smaller lease would save fewer messages than its stage costs.
const MIN_LATER_LEASE: u32 = 4;
/// A stage ends while the level still exceeds its leases by this factor, so that the next leases
/// fit beside them.
const HEADROOM: f64 = 1.25;
/// The overdrafts of all nodes cover this part of the burst or of one second's refill.
const OVERDRAFT_SHARE: f64 = 1.0 / 32.0;
/// The overdrafts also cover the refill during one exchange with the owner, in seconds.
const MIN_OVERDRAFT_SECS: f64 = 0.01;

/// The lease sizes of one limit at one cluster size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseSizes {
    nodes: u32,
    first: u32,
    /// The tokens that a node may spend at any stage, and that refill repays. Without them, a flood
    /// would cause a query for every token of a very fast limit.
    overdraft: u32,
}

impl LeaseSizes {
    /// Returns `None` if the bucket is too small to divide among `nodes`.
    pub(super) fn new(meter: &Meter, nodes: u32, may_overdraw: bool) -> Option<Self> {
        let rate = meter.average_rate();
        let leased = (meter.burst() / 2.0).min(rate * MAX_LEASED_SECS);
        let mut sizes = LeaseSizes { nodes, first: leased as u32 / nodes, overdraft: 0 };
        if may_overdraw && meter.refills() && rate > MAX_EXACT_RATE {
            let share = meter.burst().min(rate) * OVERDRAFT_SHARE;
            sizes.overdraft = share.max(rate * MIN_OVERDRAFT_SECS) as u32 / nodes;
        }
        (sizes.allowance(0) > 0).then_some(sizes)
    }

    /// The number of nodes that hold leases.
    pub fn nodes(self) -> u32 {
        self.nodes
    }

    /// The stage of a key with `level` tokens left.
    pub fn stage_at(self, level: f64) -> u8 {
        let mut stage = 0;
        loop {
            let leased = self.lease(stage) * self.nodes;
            if leased == 0 || level >= HEADROOM * f64::from(leased) {
                return stage;
            }
            stage += 1;
        }
    }

    /// The tokens that the owner sets aside for each node. Each stage has a quarter of the last.
    pub fn lease(self, stage: u8) -> u32 {
        let lease = self.first.unbounded_shr(2 * u32::from(stage));
        let min_lease = if stage == 0 { MIN_FIRST_LEASE } else { MIN_LATER_LEASE };
        if lease >= min_lease && lease > self.overdraft { lease } else { 0 }
    }

    /// The tokens that a node may spend without an acknowledgment: its lease or its overdraft.
    pub(super) fn allowance(self, stage: u8) -> u32 {
        self.lease(stage).max(self.overdraft)
    }

    /// A node may use the rate divided by this number without a report. The unreported usage of all
    /// nodes is thus at most half of the rate.
    pub(in crate::limiter) fn rate_divisor(self) -> u32 {
        2 * self.nodes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Algorithm, Quota};

    fn sizes(rate: f64, burst: f64, nodes: u32) -> Option<LeaseSizes> {
        LeaseSizes::new(&Meter::new(Algorithm::TokenBucket(Quota { rate, burst }), 0), nodes, true)
    }

    #[test]
    fn leases_shrink_as_the_bucket_empties() {
        let sizes = sizes(1000.0, 1000.0, 3).unwrap();
        let allowances =
            [623.0, 622.0, 154.0, 153.0].map(|level| sizes.allowance(sizes.stage_at(level)));
        assert_eq!(allowances, [166, 41, 41, 10]);
    }

    proptest! {
        #[test]
        fn leases_of_all_nodes_fit_in_the_level(
            rate in 1.0..1e6, burst in 1.0..1e6, nodes in 2..200_u32, fill in 0.0..1.0_f64,
        ) {
            if let Some(sizes) = sizes(rate, burst, nodes) {
                let leased = sizes.lease(sizes.stage_at(fill * burst)) * nodes;
                prop_assert!(f64::from(leased) <= fill * burst);
                prop_assert_eq!(sizes.stage_at(burst), 0);
            }
        }
    }
}
