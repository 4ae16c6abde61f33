//! Measures the median latency of the requests that start in a window. The result is available as
//! soon as half of them have ended.

use std::time::{Duration, Instant};

/// Minimum length of a window.
const MIN_LENGTH: Duration = Duration::from_millis(100);
/// Minimum number of requests in a window.
const MIN_REQUESTS: u64 = 16;
/// After this long, the median is computed from the requests that have ended so far.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Histogram buckets per doubling, which gives a precision of about 9%.
const BUCKETS_PER_DOUBLING: f64 = 4.0;
/// Enough buckets for more than an hour.
const BUCKETS: usize = 128;

/// A latency sample, taken when a response starts or a request ends without one.
#[derive(Clone, Copy, Debug)]
pub struct Ending {
    /// The time since the request was sent.
    pub took: Duration,
    /// How `took` relates to the backend's latency.
    pub tells: Tells,
}

/// How a measured time relates to the backend's latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tells {
    /// The backend responded, so the time is its latency.
    Latency,
    /// The request was cancelled or timed out, so the time is a lower bound.
    AtLeast,
    /// The request failed, so the time carries no information.
    Nothing,
}

/// The latency histogram of one window.
#[derive(Debug)]
pub(super) struct Window {
    started_at: Instant,
    /// The number of requests that started before the window.
    started_before: u64,
    /// The end time and request count, once the window has enough requests.
    closed: Option<(Instant, u64)>,
    ended: u64,
    /// The number of ended requests that were cancelled or timed out.
    timed_out: u64,
    /// The peak number of in-flight requests.
    peak_in_flight: u32,
    /// A logarithmic histogram of latencies in microseconds, with [`BUCKETS_PER_DOUBLING`] buckets
    /// per doubling.
    latencies: [u32; BUCKETS],
}

impl Window {
    /// Starts a window at `now`, when `started_before` requests have been started in total.
    pub(super) fn new(now: Instant, started_before: u64) -> Self {
        Window {
            started_at: now,
            started_before,
            closed: None,
            ended: 0,
            timed_out: 0,
            peak_in_flight: 0,
            latencies: [0; BUCKETS],
        }
    }

    /// Records the end of a request, given the total number of requests started and the number in
    /// flight. Returns the median in microseconds once it is known.
    pub(super) fn record_completion(
        &mut self,
        now: Instant,
        ending: Ending,
        started: u64,
        in_flight: u32,
    ) -> Option<f64> {
        self.peak_in_flight = self.peak_in_flight.max(in_flight);
        let length = now.saturating_duration_since(self.started_at);
        let size = started.saturating_sub(self.started_before);
        if self.closed.is_none() && length >= MIN_LENGTH && size >= MIN_REQUESTS {
            self.closed = Some((now, size));
        }
        let latency = ending.took;
        // The minimum age of any request that belongs to this window.
        let min_age =
            self.closed.map_or(Duration::ZERO, |(end, _)| now.saturating_duration_since(end));
        if latency <= length && latency >= min_age {
            match ending.tells {
                Tells::Latency | Tells::AtLeast => {
                    let bucket = micros(latency).max(1.0).log2() * BUCKETS_PER_DOUBLING;
                    self.latencies[(bucket as usize).min(BUCKETS - 1)] += 1;
                    self.ended += 1;
                    self.timed_out += u64::from(ending.tells == Tells::AtLeast);
                }
                // Exclude the request from the window.
                Tells::Nothing => self.started_before += 1,
            }
        }
        let (_, size) = self.closed?;
        if self.ended * 2 > size {
            return Some(self.quantile(size / 2));
        }
        // Most of the requests are long polls, so stop waiting for them.
        (length > MAX_WAIT && self.ended * 8 > size).then(|| self.quantile(self.ended / 2))
    }

    /// Returns a lower bound for the median, or 0 while the window is still open.
    pub(super) fn median_lower_bound(&self, now: Instant) -> f64 {
        self.closed.map_or(0.0, |(end, _)| micros(now.saturating_duration_since(end)))
    }

    /// Whether most of the ended requests were cancelled or timed out.
    pub(super) fn mostly_timed_out(&self) -> bool {
        self.timed_out * 2 > self.ended
    }

    /// Returns the peak number of in-flight requests.
    pub(super) fn peak_in_flight(&self) -> u32 {
        self.peak_in_flight
    }

    /// Returns the latency in microseconds with the given zero-based rank in ascending order.
    fn quantile(&self, rank: u64) -> f64 {
        let mut cumulative = 0;
        for (bucket, &count) in self.latencies.iter().enumerate() {
            let count = u64::from(count);
            if cumulative + count > rank {
                // Assume an even distribution within the bucket.
                let fraction = ((rank - cumulative) as f64 + 0.5) / count as f64;
                return ((bucket as f64 + fraction) / BUCKETS_PER_DOUBLING).exp2();
            }
            cumulative += count;
        }
        0.0
    }
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}
