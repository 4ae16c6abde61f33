//! The schedule for anti-entropy: a node periodically sends a digest of its state to a random peer,
//! and the two exchange state if their digests differ. This repairs updates that gossip lost.

use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::membership::identity::Identity;

/// One protocol's intervals.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// Interval between digests while nothing changes.
    pub(crate) interval: Duration,
    /// Random variation of `interval`, as a fraction of it.
    pub(crate) jitter: f64,
    /// Interval between digests after a change or a mismatch.
    pub(crate) fast_interval: Duration,
    /// How long `fast_interval` applies.
    pub(crate) fast_period: Duration,
    /// Minimum interval between repairs, which bounds the cost of a burst of mismatches.
    pub(crate) repair_interval: Duration,
}

/// Decides when to send a digest, to which peer, and how often to send repairs.
#[derive(Debug)]
pub(crate) struct AntiEntropy {
    timing: Timing,
    next_digest: Instant,
    fast_until: Instant,
    next_repair: Instant,
}

impl AntiEntropy {
    /// Creates a schedule whose first digest is due immediately.
    pub(crate) fn new(timing: Timing, now: Instant) -> Self {
        AntiEntropy { timing, next_digest: now, fast_until: now, next_repair: now }
    }

    /// Switches to the fast interval, because the state changed or differs from a peer's.
    pub(crate) fn speed_up(&mut self, now: Instant) {
        self.fast_until = now + self.timing.fast_period;
        self.next_digest = self.next_digest.min(now + self.timing.fast_interval);
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now >= self.next_digest
    }

    /// If a digest is due, schedules the next one and picks the recipient from `peers`.
    pub(crate) fn next_peer(
        &mut self,
        now: Instant,
        rng: &mut StdRng,
        peers: impl FnOnce() -> Vec<Identity>,
    ) -> Option<Identity> {
        if !self.is_due(now) {
            return None;
        }
        let Timing { mut interval, jitter, fast_interval, .. } = self.timing;
        if jitter > 0.0 {
            interval = interval.mul_f64(rng.random_range(1.0 - jitter..1.0 + jitter));
        }
        self.next_digest = now + if now < self.fast_until { fast_interval } else { interval };
        peers().choose(rng).copied()
    }

    /// Whether this node may send its state to a peer whose digest differs (a repair). Repairs are
    /// rate limited, and a result of `true` counts as one.
    pub(crate) fn admit_repair(&mut self, now: Instant) -> bool {
        let admitted = now >= self.next_repair;
        if admitted {
            self.next_repair = now + self.timing.repair_interval;
        }
        admitted
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use tidegate_base::common::time;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const TIMING: Timing = Timing {
        interval: Duration::from_millis(100),
        jitter: 0.0,
        fast_interval: Duration::from_millis(10),
        fast_period: Duration::from_millis(25),
        repair_interval: Duration::from_millis(5),
    };

    /// Digests are sent every 100 ms. After a change at 120 ms, they are sent every 10 ms until the
    /// 25 ms fast period is over.
    #[test]
    fn change_temporarily_shortens_digest_interval() {
        let (start, mut rng) = (time::now(), StdRng::seed_from_u64(1));
        let mut schedule = AntiEntropy::new(TIMING, start);
        let peer = Identity::unknown(([10, 0, 0, 1], 9090).into());
        let sent = (0..300).filter(|ms| {
            let now = start + MS * *ms;
            if *ms == 120 {
                schedule.speed_up(now);
            }
            schedule.next_peer(now, &mut rng, || vec![peer]) == Some(peer)
        });
        assert_eq!(sent.collect::<Vec<u32>>(), [0, 100, 130, 140, 150, 250]);
    }

    #[test]
    fn repairs_are_rate_limited() {
        let start = time::now();
        let mut schedule = AntiEntropy::new(TIMING, start);
        let admitted = (0..12).filter(|ms| schedule.admit_repair(start + MS * *ms));
        assert_eq!(admitted.collect::<Vec<u32>>(), [0, 5, 10]);
    }
}
