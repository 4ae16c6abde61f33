//! Chooses the start times of periodic checks.

use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Minimum time between two periodic checks, whatever the configuration.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// Checks start only at this many points per interval, so that they share wakeups and warm CPU
/// caches.
const TICKS_PER_INTERVAL: u32 = 100;
/// A check moves toward its tick by at most this many ticks per run.
const STEP_TICKS: u32 = 9;
/// The distance between the ticks of consecutive groups of checks. It is coprime to [`TICKS_PER_INTERVAL`], so
/// the groups use all ticks.
const TICK_STRIDE: u64 = 37;

/// The ticks of one node.
pub(super) struct Cadence {
    first_tick: Instant,
    /// Random, so that nodes that started together check a backend at different times.
    offset: u64,
}

impl Cadence {
    pub(super) fn new(seed: u64, now: Instant) -> Self {
        let offset = SmallRng::seed_from_u64(seed).random_range(0..TICKS_PER_INTERVAL).into();
        Cadence { first_tick: now, offset }
    }

    /// The tick of the check with this `serial` number, if the node has `count` checks. Consecutive
    /// checks share a tick only if the ticks are too few. Their backends are neighbors in memory, so
    /// running them together avoids most cache misses.
    pub(super) fn tick_of(&self, serial: u64, count: usize) -> u32 {
        let ticks = u64::from(TICKS_PER_INTERVAL);
        // With a power of two, a few more or fewer checks rarely move the others.
        let group_size = (count as u64).div_ceil(ticks).next_power_of_two();
        ((self.offset + serial / group_size * TICK_STRIDE) % ticks) as u32
    }

    /// When to repeat a check that starts `now`. It repeats up to 10% early until it has reached its
    /// own tick, and then exactly at its interval. It is never late, so a dead backend is detected
    /// within the documented time.
    pub(super) fn next_start(&self, own_tick: u32, interval: Duration, now: Instant) -> Instant {
        let interval = interval.max(MIN_INTERVAL);
        let tick = interval / TICKS_PER_INTERVAL;
        let mut advance = remainder(now + interval - (self.first_tick + tick * own_tick), interval);
        if advance > tick {
            // The partial step comes first, so that checks that started together separate immediately.
            advance = tick + remainder(advance - tick, tick * STEP_TICKS);
        }
        now + (interval - advance).max(MIN_INTERVAL)
    }
}

fn remainder(time: Duration, period: Duration) -> Duration {
    Duration::from_nanos((time.as_nanos() % period.as_nanos()) as u64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tidegate_base::common::time;

    use super::*;

    #[test]
    fn checks_share_wakeups_and_are_never_late() {
        let (start, interval) = (time::now(), Duration::from_secs(3));
        let (cadence, mut wakeups) = (Cadence::new(1, start), BTreeSet::new());
        for index in 0..10_000 {
            let now = start + interval * index / 10_000;
            let next = cadence.next_start(index % 100, interval, now);
            assert!((interval * 9 / 10..=interval).contains(&(next - now)));
            wakeups.insert(next);
        }
        assert!(wakeups.len() <= 110, "{}", wakeups.len());
        assert_eq!(cadence.next_start(0, Duration::ZERO, start), start + MIN_INTERVAL);
    }

    /// The thirteenth start of a check that first runs at `start`. Each wakeup is 1 ms late.
    fn settled_start(seed: u64, serial: u64, count: usize, start: Instant) -> Instant {
        let (cadence, interval) = (Cadence::new(seed, start), Duration::from_secs(3));
        let next = |due: Instant| {
            cadence.next_start(
                cadence.tick_of(serial, count),
                interval,
                due + Duration::from_millis(1),
            )
        };
        let settled = (0..12).fold(start, |due, _| next(due));
        assert_eq!(next(settled) - settled, interval);
        settled
    }

    #[test]
    fn checks_that_start_together_settle_evenly_in_groups_of_neighbors() {
        let start = time::now();
        for (count, group_size) in [(20, 1), (100, 1), (12_800, 128)] {
            let settle = |serial| settled_start(1, serial as u64, count, start);
            let starts: Vec<_> = (0..count).map(settle).collect();
            let groups: Vec<_> = starts.chunk_by(Instant::eq).collect();
            assert!(groups.iter().all(|group| group.len() == group_size));
            let ticks = groups.iter().map(|group| (group[0] - start).as_millis() % 3000);
            assert_eq!(ticks.collect::<BTreeSet<_>>().len(), groups.len());
        }
    }

    #[test]
    fn checks_that_start_together_separate_at_their_first_repetition() {
        let start = time::now();
        let cadence = Cadence::new(1, start);
        let next = |tick| cadence.next_start(tick, Duration::from_secs(3), start);
        let mut starts: Vec<_> = (0..100).map(next).collect();
        starts.sort();
        assert!(starts.chunk_by(Instant::eq).all(|group| group.len() <= 11));
    }

    #[test]
    fn nodes_that_start_together_drift_apart() {
        let start = time::now();
        let starts: BTreeSet<_> = (0..10).map(|seed| settled_start(seed, 0, 1, start)).collect();
        assert!(starts.len() >= 7, "{starts:?}");
    }
}
