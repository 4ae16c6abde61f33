//! The rate of a node's background requests in a large cluster.
//!
//! Finding the requests that are due visits every peer, so they are sent in passes.

use std::time::{Duration, Instant};

use crate::pace::Pace;

/// The sustained interval between requests.
const INTERVAL: Duration = Duration::from_millis(50);
/// How far the requests may run ahead of that interval.
const BURST: Duration = Duration::from_millis(500);
/// The minimum interval between passes. It is slightly shorter than the heartbeat that drives them.
const PASS_INTERVAL: Duration = Duration::from_millis(45);

#[derive(Debug)]
pub(in crate::limits) struct Background {
    pace: Pace,
    /// When the requests so far would have been sent at the sustained rate.
    paced_until: Instant,
    next_pass: Instant,
    allowance: usize,
}

impl Background {
    pub(super) fn new(now: Instant) -> Self {
        Background { pace: Pace::FULL, paced_until: now, next_pass: now, allowance: usize::MAX }
    }

    /// Sets the allowance for a run of the usage protocol.
    pub(super) fn start_run(&mut self, now: Instant, pace: Pace) {
        self.pace = pace;
        self.paced_until = self.paced_until.max(now);
        self.allowance = match (now + BURST).checked_duration_since(self.paced_until) {
            _ if pace.is_full() => usize::MAX,
            Some(spare) if now >= self.next_pass && !pace.is_growing() => {
                self.next_pass = now + PASS_INTERVAL;
                1 + spare.div_duration_f32(self.interval()) as usize
            }
            _ => 0,
        };
    }

    /// The number of requests that the current run may still send.
    pub(in crate::limits) fn allowance(&self) -> usize {
        self.allowance
    }

    /// Uses up the time of `count` requests.
    pub(in crate::limits) fn spend(&mut self, count: u32) {
        if !self.pace.is_full() {
            self.allowance = self.allowance.saturating_sub(count as usize);
            self.paced_until += self.interval() * count;
        }
    }

    /// Allows no request before `until`.
    pub(super) fn pause(&mut self, until: Instant) {
        self.paced_until = self.paced_until.max(until + BURST);
    }

    fn interval(&self) -> Duration {
        INTERVAL * self.pace.slowdown()
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;

    /// Returns the requests of a node that always has some due, in the second after a pause.
    fn requests_per_second(pace: Pace) -> usize {
        let start = time::now();
        let mut background = Background::new(start);
        background.pause(start + Duration::from_secs(1));
        let mut sent = [0; 2];
        for ms in 0..2000 {
            background.start_run(start + Duration::from_millis(ms), pace);
            let count = background.allowance();
            background.spend(count as u32);
            sent[ms as usize / 1000] += count;
        }
        assert_eq!(sent[0], 0);
        sent[1]
    }

    #[test]
    fn rate_does_not_depend_on_the_size_and_falls_with_lag() {
        let paces = [Pace::new(29, 1), Pace::new(999, 1), Pace::new(99, 5)];
        assert_eq!(paces.map(requests_per_second), [20, 20, 4]);
    }
}
