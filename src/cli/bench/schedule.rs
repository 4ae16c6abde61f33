//! The scheduled start times of a fixed-rate run.
//!
//! The schedule does not depend on responses. If the server stalls for a second, every request
//! scheduled in that second is late, and its latency counts from its scheduled start. A closed-loop
//! client would record only one slow request ("coordinated omission").

use std::time::Duration;

/// One thread's share of the evenly spaced start times.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    /// Starts per second across all threads.
    rate: f64,
    /// Index of this thread's next start, counted across all threads.
    next: u64,
    threads: u64,
    length: Duration,
}

impl Schedule {
    /// Schedules `rate` starts per second across `threads` for `length`. `thread` is zero-based.
    pub(super) fn new(rate: f64, thread: usize, threads: usize, length: Duration) -> Schedule {
        Schedule { rate, next: thread as u64, threads: threads as u64, length }
    }
}

/// Yields offsets from the start of the run.
impl Iterator for Schedule {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let due = Duration::from_nanos((self.next as f64 * 1e9 / self.rate).round() as u64);
        if due >= self.length {
            return None;
        }
        self.next += self.threads;
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_the_schedule_evenly_and_completely() {
        let second = Duration::from_secs(1);
        for (rate, threads) in [(1000.0, 1), (1000.0, 3), (7.0, 2), (0.5, 4), (123_457.0, 2)] {
            let shares =
                (0..threads).map(|thread| Schedule::new(rate, thread, threads, second * 4));
            let mut all: Vec<Duration> = shares.flatten().collect();
            all.sort();
            assert_eq!(all.len(), (rate * 4.0) as usize, "{rate} by {threads}");
            assert_eq!(all[0], Duration::ZERO);
            for (number, due) in all.iter().enumerate() {
                let planned = number as f64 / rate;
                assert!((due.as_secs_f64() - planned).abs() < 1e-8, "{number} of {rate}");
            }
        }
    }

    #[test]
    fn start_times_do_not_drift() {
        let day = Duration::from_secs(86_400);
        let mut schedule = Schedule::new(3.0, 0, 1, day * 2);
        let last = schedule.nth(3 * 86_400).unwrap();
        assert!(last.abs_diff(day) < Duration::from_micros(1), "{last:?}");
    }
}
