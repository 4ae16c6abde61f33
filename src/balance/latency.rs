//! Backend latency for `peak_ewma`, named as in Finagle and Linkerd. It is a moving average that
//! rises immediately and falls with a time constant of 10 s.
//!
//! It differs from those implementations in three ways that avoid common surprises:
//!
//! - A single slow response is attributed to the request, such as a long poll, and only the second
//!   in a row to the backend. This includes the very first response.
//! - An average older than 10 s is unknown. If it decayed to zero, the least recently used backend
//!   would look far faster than the others.
//! - The first response after such a gap replaces the average, so a backend that paused is used
//!   again after 10 s rather than a minute.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::fading::{Fading, LIFETIME, rest};

/// A response that takes this many times the average is a peak.
const PEAK: f32 = 4.0;
/// The minimum baseline for detecting a peak, in microseconds.
const QUICK: f32 = 1000.0;

/// A backend's peak-sensitive moving average latency, for the `peak_ewma` policy.
#[derive(Debug, Default)]
pub struct PeakLatency {
    /// In microseconds.
    average: Fading,
    /// The last response was a peak and has not been counted.
    peaked: AtomicBool,
    /// The average consists of one response, which may be a peak.
    is_first: AtomicBool,
}

impl PeakLatency {
    /// Records a response's time to first byte. `now` counts from any fixed origin.
    pub fn add(&self, now: Duration, latency: Duration) {
        let latency = (latency.as_secs_f32() * 1e6).max(1.0);
        let (average, age) = self.average.written(now);
        if average == 0.0 || age >= LIFETIME {
            self.peaked.store(false, Ordering::Relaxed);
            self.is_first.store(true, Ordering::Relaxed);
            return self.average.set(now, latency);
        }
        if self.is_first.load(Ordering::Relaxed) {
            self.is_first.store(false, Ordering::Relaxed);
            if average > latency.max(QUICK) * PEAK {
                return self.average.set(now, latency);
            }
        }
        let peak = latency > average.max(QUICK) * PEAK;
        if peak != self.peaked.load(Ordering::Relaxed) {
            self.peaked.store(peak, Ordering::Relaxed);
            if peak {
                return;
            }
        }
        let rest = rest(age);
        let next =
            if latency > average { latency } else { average * rest + latency * (1.0 - rest) };
        self.average.set(now, next);
    }

    /// The average in microseconds; `None` if there is no recent sample.
    pub fn get(&self, now: Duration) -> Option<f32> {
        let (average, age) = self.average.written(now);
        (average > 0.0 && age < LIFETIME).then_some(average)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The average in milliseconds after responses with these latencies, one per millisecond.
    fn after(answers: impl IntoIterator<Item = u32>) -> u32 {
        let latency = PeakLatency::default();
        let mut now = Duration::from_secs(7);
        for answer in answers {
            now += MS;
            latency.add(now, MS * answer);
        }
        (latency.get(now).unwrap() / 1000.0).round() as u32
    }

    #[test]
    fn a_slower_answer_counts_at_once_and_a_quicker_one_slowly() {
        assert_eq!(after([10, 20, 10, 10]), 20);
        let ten_seconds = 10_000;
        let faded = after([10, 30].into_iter().chain([10; 10_000]));
        assert!((16..19).contains(&faded), "{faded} ms after {ten_seconds} ms");
    }

    #[test]
    fn one_peak_is_that_requests_and_two_are_the_backends() {
        assert_eq!(after([10, 30_000, 10, 10]), 10, "a long poll");
        assert_eq!(after([10, 30_000, 10, 30_000, 10]), 10, "and another");
        assert_eq!(after([30_000, 10, 10]), 10, "the first of all");
        assert_eq!(after([10, 5000, 5000]), 5000, "it hangs");
    }

    #[test]
    fn what_is_old_is_unknown_and_the_next_answer_counts_as_the_first() {
        let latency = PeakLatency::default();
        let at = Duration::from_secs;
        assert_eq!(latency.get(at(1)), None);
        latency.add(at(1), at(5));
        assert_eq!(latency.get(at(10)), Some(5e6));
        assert_eq!(latency.get(at(11)), None);
        latency.add(at(12), MS);
        assert_eq!(latency.get(at(12)).map(f32::round), Some(1000.0));
    }
}
