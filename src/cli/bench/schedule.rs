//! The moments at which requests are planned, where a rate is asked for.
//!
//! They do not depend on the answers: a server that stalls for a second makes every request late that
//! was planned in that second, and each is timed from its moment on. Who sends the next request only
//! after the last answer, and times it from there, sees one slow request instead ("coordinated
//! omission").

use std::time::Duration;

/// The moments of one thread: every `threads`th of all, evenly spaced.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    /// A second, of all threads together.
    rate: f64,
    /// The next one, counted over all threads.
    next: u64,
    threads: u64,
    length: Duration,
}

impl Schedule {
    /// `rate` a second over all `threads`, for `length`; `thread` counts from 0.
    pub(super) fn new(rate: f64, thread: usize, threads: usize, length: Duration) -> Schedule {
        Schedule { rate, next: thread as u64, threads: threads as u64, length }
    }
}

/// Each moment is a time since the start.
impl Iterator for Schedule {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let moment = Duration::from_nanos((self.next as f64 * 1e9 / self.rate).round() as u64);
        if moment >= self.length {
            return None;
        }
        self.next += self.threads;
        Some(moment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_the_moments_evenly_and_none_is_lost() {
        let second = Duration::from_secs(1);
        for (rate, threads) in [(1000.0, 1), (1000.0, 3), (7.0, 2), (0.5, 4), (123_457.0, 2)] {
            let shares =
                (0..threads).map(|thread| Schedule::new(rate, thread, threads, second * 4));
            let mut all: Vec<Duration> = shares.flatten().collect();
            all.sort();
            assert_eq!(all.len(), (rate * 4.0) as usize, "{rate} by {threads}");
            assert_eq!(all[0], Duration::ZERO);
            for (number, moment) in all.iter().enumerate() {
                let planned = number as f64 / rate;
                assert!((moment.as_secs_f64() - planned).abs() < 1e-8, "{number} of {rate}");
            }
        }
    }

    #[test]
    fn moments_do_not_drift() {
        let day = Duration::from_secs(86_400);
        let mut schedule = Schedule::new(3.0, 0, 1, day * 2);
        let last = schedule.nth(3 * 86_400).unwrap();
        assert!(last.abs_diff(day) < Duration::from_micros(1), "{last:?}");
    }
}
