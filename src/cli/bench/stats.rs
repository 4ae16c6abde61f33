//! Per-thread statistics, and their sum across threads.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::exchange::Done;
use super::failure::{Failure, FailureKind};

/// Histogram resolution in nanoseconds. A loopback round trip takes about 10 µs.
const RESOLUTION_NS: u64 = 100;
/// Latencies are capped at one hour.
const MAX_LATENCY_NS: u64 = 3_600_000_000_000;
/// Significant digits in the histogram, for 0.1% precision.
const DIGITS: u8 = 3;

/// The measured part of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    /// The end of the warmup.
    pub(super) from: Instant,
    pub(super) to: Instant,
    /// With a schedule, an exchange counts if it was scheduled in the window, however late it ends.
    /// Otherwise it must start and end in the window.
    pub(super) planned: bool,
}

impl Window {
    fn contains(&self, started: Instant, done: Instant) -> bool {
        started >= self.from && if self.planned { started < self.to } else { done <= self.to }
    }
}

/// The outcomes of exchanges.
#[derive(Clone, Debug)]
pub(super) struct Stats {
    /// `None` until the run starts.
    pub(super) window: Option<Window>,
    pub(super) completed: u64,
    pub(super) sent: u64,
    pub(super) received: u64,
    pub(super) statuses: BTreeMap<u16, u64>,
    /// The count and first message of each kind of failure.
    pub(super) errors: BTreeMap<FailureKind, (u64, String)>,
    /// Exchanges that were unfinished at the end of the run, including `unsent`.
    pub(super) unanswered: u64,
    /// Scheduled exchanges for which no connection was free.
    pub(super) unsent: u64,
    /// Scheduled exchanges outstanding at the middle and at the end of the window.
    outstanding: (u64, u64),
    /// Nanoseconds from the scheduled start, or from sending, to the complete response.
    pub(super) latency: Histogram<u64>,
    /// Latency of non-2xx responses, kept apart because rejections are fast.
    pub(super) latency_non_2xx: Histogram<u64>,
    /// Without a schedule: how long each unfinished exchange had waited. `longest` is the longest
    /// time that any other exchange took, including failures.
    waiting: Vec<Duration>,
    longest: Duration,
    /// When the last exchange ended.
    pub(super) last: Option<Instant>,
}

impl Stats {
    pub(super) fn new() -> Stats {
        // The constant bounds are valid.
        let histogram = || Histogram::new_with_bounds(RESOLUTION_NS, MAX_LATENCY_NS, DIGITS);
        let empty = || histogram().unwrap_or_else(|error| unreachable!("{error}"));
        Stats {
            window: None,
            completed: 0,
            sent: 0,
            received: 0,
            statuses: BTreeMap::new(),
            errors: BTreeMap::new(),
            unanswered: 0,
            unsent: 0,
            outstanding: (0, 0),
            latency: empty(),
            latency_non_2xx: empty(),
            waiting: Vec::new(),
            longest: Duration::ZERO,
            last: None,
        }
    }

    /// Records a completed exchange.
    pub(super) fn completed(&mut self, started: Instant, now: Instant, done: &Done) {
        let Some(window) = self.window.filter(|window| window.contains(started, now)) else {
            return;
        };
        self.waited(window, started, now);
        self.completed += 1;
        self.sent += done.sent;
        self.received += done.received;
        self.last = Some(now);
        self.longest = self.longest.max(now - started);
        let latency = match done.status {
            Some(status) => {
                *self.statuses.entry(status).or_default() += 1;
                match status {
                    200..300 => &mut self.latency,
                    _ => &mut self.latency_non_2xx,
                }
            }
            None => &mut self.latency,
        };
        latency.saturating_record(nanoseconds(now - started));
    }

    /// Records a failed exchange.
    pub(super) fn failed(&mut self, started: Instant, now: Instant, failure: Failure) {
        let Some(window) = self.window.filter(|window| window.contains(started, now)) else {
            return;
        };
        self.waited(window, started, now);
        let (count, _) = self.errors.entry(failure.kind).or_insert((0, failure.what));
        *count += 1;
        self.last = Some(now);
        self.longest = self.longest.max(now - started);
        if window.planned && failure.kind == FailureKind::Timeout {
            // Record the timeout as a lower bound on the latency.
            self.latency.saturating_record(nanoseconds(now - started));
        }
    }

    /// Records an exchange that was in flight when the run ended.
    pub(super) fn unanswered(&mut self, started: Instant, now: Instant) {
        let Some(window) = self.window.filter(|window| started >= window.from) else { return };
        if !window.planned {
            return self.waiting.push(window.to.min(now).saturating_duration_since(started));
        }
        if started < window.to {
            self.waited(window, started, window.to.max(now));
            self.unanswered += 1;
            // This is a lower bound, but omitting it would make the server look faster.
            self.latency.saturating_record(nanoseconds(now - started));
        }
    }

    /// Records a scheduled exchange that never got a connection.
    pub(super) fn unsent(&mut self, planned: Instant, now: Instant) {
        let before = self.unanswered;
        self.unanswered(planned, now);
        self.unsent += self.unanswered - before;
    }

    fn waited(&mut self, window: Window, started: Instant, until: Instant) {
        if window.planned {
            let middle = window.from + (window.to - window.from) / 2;
            self.outstanding.0 += u64::from(started < middle && until >= middle);
            self.outstanding.1 += u64::from(until >= window.to);
        }
    }

    /// Whether a backlog built up: significantly more exchanges were outstanding at the end of the
    /// window than in the middle.
    pub(super) fn fell_behind(&self) -> bool {
        let all = self.completed + self.failures() + self.unanswered;
        let (middle, end) = self.outstanding;
        let chance = 1.0 + 2.0 * (middle as f64).sqrt() + all as f64 / 100.0;
        end as f64 > middle as f64 + chance
    }

    /// Merges another thread's statistics.
    pub(super) fn add(&mut self, other: Stats) {
        self.completed += other.completed;
        self.sent += other.sent;
        self.received += other.received;
        self.unanswered += other.unanswered;
        self.unsent += other.unsent;
        self.outstanding.0 += other.outstanding.0;
        self.outstanding.1 += other.outstanding.1;
        for (status, count) in other.statuses {
            *self.statuses.entry(status).or_default() += count;
        }
        for (kind, (count, what)) in other.errors {
            self.errors.entry(kind).or_insert((0, what)).0 += count;
        }
        for (sum, other) in [
            (&mut self.latency, &other.latency),
            (&mut self.latency_non_2xx, &other.latency_non_2xx),
        ] {
            // Both have the same bounds.
            let _ = sum.add(other);
        }
        self.waiting.extend(other.waiting);
        self.last = self.last.max(other.last);
        self.longest = self.longest.max(other.longest);
    }

    /// In a closed loop, every connection has an exchange in flight at the end. Counts such an
    /// exchange as unfinished only if it waited longer than any other took.
    pub(super) fn settle(&mut self) {
        for waited in std::mem::take(&mut self.waiting) {
            if waited > self.longest {
                self.unanswered += 1;
                self.latency.saturating_record(nanoseconds(waited));
            }
        }
    }

    /// The total number of failures.
    pub(super) fn failures(&self) -> u64 {
        self.errors.values().map(|(count, _)| count).sum()
    }
}

fn nanoseconds(length: Duration) -> u64 {
    u64::try_from(length.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time;

    const MS: Duration = Duration::from_millis(1);

    fn stats(planned: bool) -> (Stats, Instant) {
        let start = time::now();
        let window = Window { from: start + 100 * MS, to: start + 1100 * MS, planned };
        (Stats { window: Some(window), ..Stats::new() }, start)
    }

    fn ms(histogram: &Histogram<u64>, quantile: f64) -> f64 {
        (histogram.value_at_quantile(quantile) as f64 / 1e6).round()
    }

    #[test]
    fn stall_affects_the_latency_of_every_delayed_request() {
        let (mut stats, start) = stats(true);
        // One request every 10 ms with 1 ms latency, and a stall from 500 to 1000 ms.
        for number in 0..120 {
            let planned = start + number * 10 * MS;
            let answered = match number {
                50..100 => start + 1000 * MS,
                _ => planned + MS,
            };
            stats.completed(planned, answered, &Done::default());
        }
        assert_eq!(stats.completed, 100, "only the window counts");
        assert_eq!(ms(&stats.latency, 0.49), 1.0);
        // Half of the requests are late, by 10 to 500 ms.
        assert_eq!(ms(&stats.latency, 0.75), 250.0);
        assert_eq!(ms(&stats.latency, 1.0), 500.0);
    }

    #[test]
    fn unfinished_scheduled_exchange_records_its_wait() {
        let (mut stats, start) = stats(true);
        stats.unanswered(start + 50 * MS, start + 2000 * MS);
        stats.unanswered(start + 1000 * MS, start + 2000 * MS);
        stats.unanswered(start + 1200 * MS, start + 2000 * MS);
        assert_eq!((stats.unanswered, ms(&stats.latency, 1.0)), (1, 1000.0));
        // Unsent exchanges count too, unless they were scheduled in the warmup.
        stats.unsent(start + 50 * MS, start + 2000 * MS);
        stats.unsent(start + 600 * MS, start + 2000 * MS);
        assert_eq!((stats.unanswered, stats.unsent), (2, 1));
    }

    #[test]
    fn timeouts_affect_latency_and_other_failures_do_not() {
        let (mut stats, start) = stats(true);
        let started = start + 200 * MS;
        for _ in 0..98 {
            stats.completed(started, started + MS, &Done::default());
        }
        for _ in 0..2 {
            stats.failed(started, started + 2000 * MS, Failure::new(FailureKind::Timeout, "late"));
        }
        stats.failed(started, started, Failure::new(FailureKind::Refused, "nobody"));
        assert_eq!((stats.latency.len(), stats.failures()), (100, 3));
        assert_eq!(ms(&stats.latency, 0.98), 1.0);
        assert!(ms(&stats.latency, 0.99) >= 2000.0);
    }

    #[test]
    fn closed_loop_counts_only_stalled_exchanges_as_unfinished() {
        let (mut stats, start) = stats(false);
        stats.completed(start + 200 * MS, start + 205 * MS, &Done::default());
        // Completed after the window.
        stats.completed(start + 1099 * MS, start + 1101 * MS, &Done::default());
        stats.unanswered(start + 1099 * MS, start + 1100 * MS);
        stats.unanswered(start + 300 * MS, start + 1100 * MS);
        stats.settle();
        assert_eq!((stats.completed, stats.unanswered), (1, 1));
        assert_eq!(ms(&stats.latency, 1.0), 800.0);
    }

    #[test]
    fn teardown_time_is_not_counted_as_latency() {
        let (mut stats, start) = stats(false);
        stats.completed(start + 200 * MS, start + 250 * MS, &Done::default());
        for closed in 0..1000 {
            stats.unanswered(start + 1060 * MS, start + (1100 + closed) * MS);
        }
        // Started after the window, because the thread was busy.
        stats.unanswered(start + 1101 * MS, start + 1102 * MS);
        stats.settle();
        assert_eq!((stats.unanswered, stats.latency.len()), (0, 1));
    }

    #[test]
    fn merging_threads_keeps_non_2xx_latency_separate() {
        let (mut sum, start) = stats(false);
        let mut other = sum.clone();
        let started = start + 200 * MS;
        let done = |status| Done { sent: 10, received: 100, status: Some(status) };
        sum.completed(started, started + 8 * MS, &done(200));
        other.completed(started, started + 6 * MS, &done(200));
        other.completed(started, started + MS, &done(503));
        let failure = |what| Failure::new(FailureKind::Reset, what);
        sum.failed(started, started + MS, failure("a"));
        other.failed(started, started + MS, failure("b"));
        sum.add(other);
        assert_eq!((sum.completed, sum.sent, sum.received), (3, 30, 300));
        assert_eq!(sum.statuses, BTreeMap::from([(200, 2), (503, 1)]));
        assert_eq!(sum.errors, BTreeMap::from([(FailureKind::Reset, (2, "a".to_owned()))]));
        assert_eq!((ms(&sum.latency, 0.0), ms(&sum.latency, 1.0)), (6.0, 8.0));
        assert_eq!(sum.latency_non_2xx.len(), 1);
    }
}
