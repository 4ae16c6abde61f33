//! Slows down background work in large clusters, so that a node's cost stays bounded.
//!
//! Some work involves every peer, and all nodes start it at the same time after a membership change.
//! Its timers therefore grow with the number of peers, and grow further while the cluster lags. A
//! cluster of up to ten nodes uses the timers unchanged.

use std::time::Duration;

use rand::{Rng, RngExt};

/// Interval between calls to `Protocol::maintain`.
pub(crate) const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);
/// The number of peers for which the timers are designed.
const PEERS_PER_STEP: usize = 9;
const GROWTH_SLOWDOWN: u32 = 4;

/// The factors by which a node stretches the timers of its background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The number of peers, in multiples of `PEERS_PER_STEP`.
    steps: u32,
    slowdown: u32,
    is_growing: bool,
    has_many_suspects: bool,
}

impl Pace {
    /// The pace of a small cluster.
    pub const FULL: Pace =
        Pace { steps: 1, slowdown: 1, is_growing: false, has_many_suspects: false };

    /// Returns the pace of a node with `peers` active peers, whose failure detector runs `slowdown`
    /// times slower than usual.
    pub(crate) fn new(peers: usize, slowdown: u32) -> Self {
        match peers.div_ceil(PEERS_PER_STEP) {
            0 | 1 => Pace::FULL,
            steps => Pace { steps: steps as u32, slowdown, ..Pace::FULL },
        }
    }

    /// Returns the pace for a time in which many nodes join, if `is_growing`.
    pub(crate) fn growing(self, is_growing: bool) -> Self {
        Pace { is_growing: is_growing && !self.is_full(), ..self }
    }

    /// Returns the pace for a time in which many members become suspects, if `has_many_suspects`.
    pub(crate) fn with_many_suspects(self, has_many_suspects: bool) -> Self {
        Pace { has_many_suspects: has_many_suspects && !self.is_full(), ..self }
    }

    /// Whether a large cluster may be short of CPU time. Suspects can be dead, so they do not slow
    /// down any timer.
    pub(crate) fn may_be_overloaded(self) -> bool {
        self.service_slowdown() > 1 || self.has_many_suspects
    }

    /// Whether work that involves every peer waits, because it would have to be repeated for the next
    /// members, and would compete with their joins.
    pub(crate) fn is_growing(self) -> bool {
        self.is_growing
    }

    pub(crate) fn is_full(self) -> bool {
        self == Pace::FULL
    }

    pub(crate) fn slowdown(self) -> u32 {
        self.slowdown
    }

    /// The factor for the periodic work of the node's services, which also yields to joins.
    pub(crate) fn service_slowdown(self) -> u32 {
        self.slowdown.max(if self.is_growing { GROWTH_SLOWDOWN } else { 1 })
    }

    /// Returns the pace that depends only on the cluster's size.
    pub(crate) fn without_lag(self) -> Self {
        Pace { slowdown: 1, ..self }
    }

    /// Returns the interval that corresponds to `interval` in a small cluster.
    pub(crate) fn stretch(self, interval: Duration) -> Duration {
        interval * self.steps * self.slowdown
    }

    /// Returns a delay that is zero in a small cluster, and 10 times `step` with 100 nodes.
    pub(crate) fn delay(self, step: Duration) -> Duration {
        step * (self.steps - 1) * self.slowdown
    }

    /// Whether this node does a task that any few nodes can do. All nodes of a small cluster do it.
    pub(crate) fn volunteers(self, rng: &mut impl Rng) -> bool {
        self.is_full() || rng.random_ratio(1, self.steps)
    }

    /// Like [`Pace::volunteers`], but always has the same result for the same `hash`.
    pub(crate) fn volunteers_for(self, hash: u64) -> bool {
        hash.is_multiple_of(u64::from(self.steps))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn timers_grow_only_beyond_ten_nodes() {
        let timers = [(0, 1), (9, 8), (10, 1), (99, 1), (99, 4)].map(|(peers, slowdown)| {
            let pace = Pace::new(peers, slowdown);
            (pace.stretch(SECOND).as_secs(), pace.delay(SECOND).as_secs())
        });
        assert_eq!(timers, [(1, 0), (1, 0), (2, 1), (11, 10), (44, 40)]);
    }

    #[test]
    fn services_slow_down_only_while_a_large_cluster_lags_or_grows() {
        let factors = [(9, 8, true), (99, 1, false), (99, 1, true), (99, 8, true)].map(
            |(peers, slowdown, grows)| Pace::new(peers, slowdown).growing(grows).service_slowdown(),
        );
        assert_eq!(factors, [1, 1, 4, 8]);
    }
}
