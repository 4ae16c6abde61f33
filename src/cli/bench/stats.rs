//! What one thread counts of its exchanges, and the sum over threads.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::exchange::Done;
use super::failure::{Failure, FailureKind};

/// Nanoseconds that are told apart at the fast end: a loopback takes some 10 µs.
const FINEST: u64 = 100;
/// Longer ones count as an hour.
const LONGEST: u64 = 3_600_000_000_000;
/// Digits: 0.1 %.
const DIGITS: u8 = 3;

/// The part of a run that counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    /// Behind the warm-up.
    pub(super) from: Instant,
    pub(super) to: Instant,
    /// Exchanges have planned moments: what was planned in the window counts, however late it is
    /// done. Otherwise what was begun and done in it.
    pub(super) planned: bool,
}

impl Window {
    fn holds(&self, began: Instant, done: Instant) -> bool {
        began >= self.from && if self.planned { began < self.to } else { done <= self.to }
    }
}

/// What came of exchanges.
#[derive(Clone, Debug)]
pub(super) struct Tally {
    /// `None`: nothing counts yet.
    pub(super) window: Option<Window>,
    pub(super) completed: u64,
    pub(super) sent: u64,
    pub(super) received: u64,
    pub(super) statuses: BTreeMap<u16, u64>,
    /// How often each kind, and what the first of it was.
    pub(super) errors: BTreeMap<FailureKind, (u64, String)>,
    /// Exchanges without an end when the run was over, those included that could not be begun.
    pub(super) unanswered: u64,
    /// Those of them that found no connection free.
    pub(super) unsent: u64,
    /// Planned ones that were outstanding in the middle of the window, and at its end.
    outstanding: (u64, u64),
    /// Nanoseconds from the planned moment, or from sending, to the whole answer.
    pub(super) latency: Histogram<u64>,
    /// The same of answers whose status is not 2xx: a refusal is quick.
    pub(super) latency_non_2xx: Histogram<u64>,
    /// Without planned moments: how long those had waited that had no end, and the longest that any
    /// other took, failed ones included.
    waiting: Vec<Duration>,
    longest: Duration,
    /// When the last one was done.
    pub(super) last: Option<Instant>,
}

impl Tally {
    pub(super) fn new() -> Tally {
        // The bounds are constants that the library takes.
        let histogram = || Histogram::new_with_bounds(FINEST, LONGEST, DIGITS);
        let empty = || histogram().unwrap_or_else(|error| unreachable!("{error}"));
        Tally {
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

    /// An exchange has come to its end.
    pub(super) fn completed(&mut self, began: Instant, now: Instant, done: &Done) {
        let Some(window) = self.window.filter(|window| window.holds(began, now)) else { return };
        self.waited(window, began, now);
        self.completed += 1;
        self.sent += done.sent;
        self.received += done.received;
        self.last = Some(now);
        self.longest = self.longest.max(now - began);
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
        latency.saturating_record(nanoseconds(now - began));
    }

    /// An exchange has failed.
    pub(super) fn failed(&mut self, began: Instant, now: Instant, failure: Failure) {
        let Some(window) = self.window.filter(|window| window.holds(began, now)) else { return };
        self.waited(window, began, now);
        let (count, _) = self.errors.entry(failure.kind).or_insert((0, failure.what));
        *count += 1;
        self.last = Some(now);
        self.longest = self.longest.max(now - began);
        if window.planned && failure.kind == FailureKind::Timeout {
            // As one that the end of the run cuts: its answer would have taken longer yet.
            self.latency.saturating_record(nanoseconds(now - began));
        }
    }

    /// The run was over before this exchange.
    pub(super) fn unanswered(&mut self, began: Instant, now: Instant) {
        let Some(window) = self.window.filter(|window| began >= window.from) else { return };
        if !window.planned {
            return self.waiting.push(window.to.min(now).saturating_duration_since(began));
        }
        if began < window.to {
            self.waited(window, began, window.to.max(now));
            self.unanswered += 1;
            // It would have taken longer yet; to leave it out would make the server look better.
            self.latency.saturating_record(nanoseconds(now - began));
        }
    }

    /// The run was over before a connection was free for this exchange.
    pub(super) fn unsent(&mut self, planned: Instant, now: Instant) {
        let before = self.unanswered;
        self.unanswered(planned, now);
        self.unsent += self.unanswered - before;
    }

    fn waited(&mut self, window: Window, began: Instant, until: Instant) {
        if window.planned {
            let middle = window.from + (window.to - window.from) / 2;
            self.outstanding.0 += u64::from(began < middle && until >= middle);
            self.outstanding.1 += u64::from(until >= window.to);
        }
    }

    /// Whether planned exchanges piled up, as they do where a path does not carry the rate: at the end
    /// more were outstanding than in the middle, and not by chance.
    pub(super) fn fell_behind(&self) -> bool {
        let all = self.completed + self.failures() + self.unanswered;
        let (middle, end) = self.outstanding;
        let chance = 1.0 + 2.0 * (middle as f64).sqrt() + all as f64 / 100.0;
        end as f64 > middle as f64 + chance
    }

    /// Takes in what another thread has counted.
    pub(super) fn add(&mut self, other: Tally) {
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

    /// Without planned moments every connection has an exchange under way at the end, which says
    /// nothing, unless it has waited for longer than any other took.
    pub(super) fn settle(&mut self) {
        for waited in std::mem::take(&mut self.waiting) {
            if waited > self.longest {
                self.unanswered += 1;
                self.latency.saturating_record(nanoseconds(waited));
            }
        }
    }

    /// All failures.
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

    fn tally(planned: bool) -> (Tally, Instant) {
        let start = time::now();
        let window = Window { from: start + 100 * MS, to: start + 1100 * MS, planned };
        (Tally { window: Some(window), ..Tally::new() }, start)
    }

    fn ms(histogram: &Histogram<u64>, quantile: f64) -> f64 {
        (histogram.value_at_quantile(quantile) as f64 / 1e6).round()
    }

    #[test]
    fn a_stall_is_in_the_percentiles_by_every_request_that_it_made_late() {
        let (mut tally, start) = tally(true);
        // One each 10 ms, at once answered, but from 500 to 1000 ms nothing is.
        for number in 0..120 {
            let planned = start + number * 10 * MS;
            let answered = match number {
                50..100 => start + 1000 * MS,
                _ => planned + MS,
            };
            tally.completed(planned, answered, &Done::default());
        }
        assert_eq!(tally.completed, 100, "only the window counts");
        assert_eq!(ms(&tally.latency, 0.49), 1.0);
        // 50 of 100 are late, by 10 to 500 ms.
        assert_eq!(ms(&tally.latency, 0.75), 250.0);
        assert_eq!(ms(&tally.latency, 1.0), 500.0);
    }

    #[test]
    fn what_was_planned_and_not_answered_counts_by_what_it_waited() {
        let (mut tally, start) = tally(true);
        tally.unanswered(start + 50 * MS, start + 2000 * MS);
        tally.unanswered(start + 1000 * MS, start + 2000 * MS);
        tally.unanswered(start + 1200 * MS, start + 2000 * MS);
        assert_eq!((tally.unanswered, ms(&tally.latency, 1.0)), (1, 1000.0));
        // Without a free connection it was not even sent; what was due in the warm-up counts nowhere.
        tally.unsent(start + 50 * MS, start + 2000 * MS);
        tally.unsent(start + 600 * MS, start + 2000 * MS);
        assert_eq!((tally.unanswered, tally.unsent), (2, 1));
    }

    #[test]
    fn what_was_planned_and_given_up_counts_by_what_it_waited_and_a_quick_failure_does_not() {
        let (mut tally, start) = tally(true);
        let began = start + 200 * MS;
        for _ in 0..98 {
            tally.completed(began, began + MS, &Done::default());
        }
        for _ in 0..2 {
            tally.failed(began, began + 2000 * MS, Failure::new(FailureKind::Timeout, "late"));
        }
        tally.failed(began, began, Failure::new(FailureKind::Refused, "nobody"));
        assert_eq!((tally.latency.len(), tally.failures()), (100, 3));
        assert_eq!(ms(&tally.latency, 0.98), 1.0);
        assert!(ms(&tally.latency, 0.99) >= 2000.0);
    }

    #[test]
    fn without_a_plan_only_those_count_that_hang() {
        let (mut tally, start) = tally(false);
        tally.completed(start + 200 * MS, start + 205 * MS, &Done::default());
        // Done behind the end.
        tally.completed(start + 1099 * MS, start + 1101 * MS, &Done::default());
        tally.unanswered(start + 1099 * MS, start + 1100 * MS);
        tally.unanswered(start + 300 * MS, start + 1100 * MS);
        tally.settle();
        assert_eq!((tally.completed, tally.unanswered), (1, 1));
        assert_eq!(ms(&tally.latency, 1.0), 800.0);
    }

    #[test]
    fn a_connection_that_is_closed_late_has_not_waited_for_longer() {
        let (mut tally, start) = tally(false);
        tally.completed(start + 200 * MS, start + 250 * MS, &Done::default());
        for closed in 0..1000 {
            tally.unanswered(start + 1060 * MS, start + (1100 + closed) * MS);
        }
        // Begun after the end, for the thread had much to do.
        tally.unanswered(start + 1101 * MS, start + 1102 * MS);
        tally.settle();
        assert_eq!((tally.unanswered, tally.latency.len()), (0, 1));
    }

    #[test]
    fn threads_add_up_and_refusals_stand_apart() {
        let (mut sum, start) = tally(false);
        let mut other = sum.clone();
        let began = start + 200 * MS;
        let done = |status| Done { sent: 10, received: 100, status: Some(status) };
        sum.completed(began, began + 8 * MS, &done(200));
        other.completed(began, began + 6 * MS, &done(200));
        other.completed(began, began + MS, &done(503));
        let failure = |what| Failure::new(FailureKind::Reset, what);
        sum.failed(began, began + MS, failure("a"));
        other.failed(began, began + MS, failure("b"));
        sum.add(other);
        assert_eq!((sum.completed, sum.sent, sum.received), (3, 30, 300));
        assert_eq!(sum.statuses, BTreeMap::from([(200, 2), (503, 1)]));
        assert_eq!(sum.errors, BTreeMap::from([(FailureKind::Reset, (2, "a".to_owned()))]));
        assert_eq!((ms(&sum.latency, 0.0), ms(&sum.latency, 1.0)), (6.0, 8.0));
        assert_eq!(sum.latency_non_2xx.len(), 1);
    }
}
