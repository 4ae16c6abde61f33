//! What came of a run, as programs read it. Names and units stay as they are.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::plan::BenchPlan;
use super::stats::Tally;

/// What came of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Report {
    /// The command: `http`, `echo`, `connect`, `source` or `sink`.
    pub work: &'static str,
    /// What was measured, or where this end listened.
    pub address: String,
    /// Connections at the same time; of a listening end, all that came.
    pub connections: usize,
    /// Threads of this command.
    pub threads: usize,
    /// What the rates are over, seconds.
    pub duration_s: f64,
    /// Exchanges that were done: requests, connections or pieces of bulk.
    pub completed: u64,
    /// The same, a second.
    pub completed_per_second: f64,
    /// Bytes, without those of TLS.
    pub sent_bytes: u64,
    /// The same, a second.
    pub sent_bytes_per_second: f64,
    /// Bytes, without those of TLS.
    pub received_bytes: u64,
    /// The same, a second.
    pub received_bytes_per_second: f64,
    /// What was asked for, exchanges a second, of bulk bytes; left out where there was no rate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
    /// How long exchanges took: with `rate` from their planned moments on, otherwise from sending. With
    /// `rate` also of those that were given up. Left out of bulk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_ms: Option<Latency>,
    /// The same of answers whose status is not 2xx, which `latency_ms` leaves out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency_non_2xx_ms: Option<Latency>,
    /// Answers by status.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub statuses: BTreeMap<u16, u64>,
    /// Answers whose status is not 2xx.
    pub non_2xx: u64,
    /// Exchanges that failed, by kind.
    pub errors: BTreeMap<&'static str, u64>,
    /// What the first of each kind was.
    #[serde(skip)]
    pub first_errors: BTreeMap<&'static str, String>,
    /// Exchanges that had no end when the run was over, or were due and found no connection free.
    pub unanswered: u64,
    /// Those of `unanswered` that were never sent, for no connection was free.
    pub unsent: u64,
    /// Processors that this command kept busy: near `threads` it measures itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub own_cpus: Option<f64>,
}

/// How long exchanges took, milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Latency {
    /// The quickest.
    pub min: f64,
    /// On average.
    pub mean: f64,
    /// Half of them took no longer.
    pub p50: f64,
    /// 90 of 100.
    pub p90: f64,
    /// 99 of 100.
    pub p99: f64,
    /// 999 of 1000.
    pub p99_9: f64,
    /// 9999 of 10,000.
    pub p99_99: f64,
    /// The slowest.
    pub max: f64,
}

impl Latency {
    /// `None`: there was none.
    fn of(nanoseconds: &Histogram<u64>) -> Option<Latency> {
        if nanoseconds.is_empty() {
            return None;
        }
        // To a microsecond: there are no more digits in it.
        let ms = |nanoseconds: f64| (nanoseconds / 1e3).round() / 1e3;
        let at = |quantile| ms(nanoseconds.value_at_quantile(quantile) as f64);
        Some(Latency {
            min: ms(nanoseconds.min() as f64),
            mean: ms(nanoseconds.mean()),
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p99_9: at(0.999),
            p99_99: at(0.9999),
            max: ms(nanoseconds.max() as f64),
        })
    }
}

impl Report {
    /// Whether anything came through: for HTTP an answer whose status is below 400.
    pub fn came_through(&self) -> bool {
        match self.statuses.is_empty() {
            true => self.completed > 0,
            false => self.statuses.keys().any(|status| *status < 400),
        }
    }

    /// Sets the rates, which are over `duration`.
    pub(super) fn over(mut self, duration: Duration) -> Report {
        let seconds = duration.as_secs_f64();
        let rate = |count: u64| if seconds > 0.0 { count as f64 / seconds } else { 0.0 };
        self.duration_s = (seconds * 1e3).round() / 1e3;
        self.completed_per_second = rate(self.completed);
        self.sent_bytes_per_second = rate(self.sent_bytes);
        self.received_bytes_per_second = rate(self.received_bytes);
        self
    }
}

/// All that a report is made of.
pub(super) struct Measured<'a> {
    pub(super) plan: &'a BenchPlan,
    pub(super) tally: Tally,
    /// With the warm-up.
    pub(super) start: Instant,
    pub(super) end: Instant,
    /// Seconds that this process has used meanwhile.
    pub(super) cpu: Option<f64>,
}

impl Measured<'_> {
    pub(super) fn report(self) -> Report {
        let Measured { plan, tally, start, end, cpu } = self;
        let from = start + plan.warmup;
        let to = end.min(from + plan.duration);
        // Answers to the last requests come after the end. Only where they come ever later is it the
        // whole time in which the path has carried them.
        let to = match tally.last.filter(|_| tally.fell_behind()) {
            Some(last) => last.max(to),
            None => to,
        };
        let latency =
            |histogram: &Histogram<u64>| Latency::of(histogram).filter(|_| !plan.work.is_bulk());
        let total = (end - start).as_secs_f64();
        Report {
            work: plan.work.label(),
            address: plan.to.to_string(),
            connections: plan.connections,
            threads: plan.threads,
            completed: tally.completed,
            sent_bytes: tally.sent,
            received_bytes: tally.received,
            rate: plan.rate.map(|rate| rate * plan.work.piece().unwrap_or(1) as f64),
            latency_ms: latency(&tally.latency),
            latency_non_2xx_ms: latency(&tally.latency_non_2xx),
            non_2xx: tally.latency_non_2xx.len(),
            errors: tally.errors.iter().map(|(kind, (count, _))| (kind.label(), *count)).collect(),
            first_errors: tally
                .errors
                .iter()
                .map(|(kind, (_, what))| (kind.label(), what.clone()))
                .collect(),
            statuses: tally.statuses,
            unsent: tally.unsent,
            // Of bulk without a rate there is always a piece under way.
            unanswered: match plan.rate.is_none() && plan.work.is_bulk() {
                true => 0,
                false => tally.unanswered,
            },
            own_cpus: cpu.filter(|_| total > 0.0).map(|cpu| (cpu / total * 1e2).round() / 1e2),
            ..Report::default()
        }
        .over(to.saturating_duration_since(from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time;
    use crate::cli::bench::exchange::Done;
    use crate::cli::bench::plan::Work;
    use crate::cli::bench::stats::Window;

    #[test]
    fn percentiles_are_those_of_the_values() {
        let mut histogram = Histogram::new_with_bounds(100, 3_600_000_000_000, 3).unwrap();
        assert_eq!(Latency::of(&histogram), None);
        for microseconds in 1..=100_000_u64 {
            histogram.record(microseconds * 1000).unwrap();
        }
        let latency = Latency::of(&histogram).unwrap();
        for (is, want) in [
            (latency.min, 0.001),
            (latency.mean, 50.0),
            (latency.p50, 50.0),
            (latency.p90, 90.0),
            (latency.p99, 99.0),
            (latency.p99_9, 99.9),
            (latency.p99_99, 99.99),
            (latency.max, 100.0),
        ] {
            assert!((is - want).abs() <= want / 500.0 + 1e-3, "{is} for {want}: {latency:?}");
        }
    }

    /// Rates of a run with 100 planned a second for 2 s, after a warm-up of half a second; each is done
    /// when `done` says, by its number.
    fn carried(done: impl Fn(u32) -> Duration) -> (f64, f64) {
        let ms = Duration::from_millis;
        let plan = BenchPlan {
            to: "127.0.0.1:80".parse().unwrap(),
            tls: None,
            work: Work::Connect { reset: false },
            connections: 1000,
            threads: 1,
            rate: Some(100.0),
            warmup: ms(500),
            duration: ms(2000),
            timeout: ms(10_000),
        };
        let start = time::now();
        let (from, to) = (start + ms(500), start + ms(2500));
        let mut tally = Tally::new();
        tally.window = Some(Window { from, to, planned: true });
        for number in 0..250 {
            let (began, now) = (start + ms(10) * number, start + done(number));
            match now - start < ms(12_500) {
                true => tally.completed(began, now, &Done { sent: 1, ..Done::default() }),
                false => tally.unanswered(began, start + ms(12_500)),
            }
        }
        let end = tally.last.unwrap().max(to);
        let report = Measured { plan: &plan, tally, start, end, cpu: None }.report();
        (report.completed_per_second, report.duration_s)
    }

    #[test]
    fn a_rate_is_kept_however_long_each_answer_takes() {
        let ms = |ms: u32| Duration::from_millis(ms.into());
        for latency in [0, 1, 9, 10, 11, 50, 300, 900] {
            assert_eq!(carried(|number| ms(10 * number + latency)), (100.0, 2.0), "{latency}");
        }
        // They take from 1 to 400 ms, and the last one a second.
        assert_eq!(carried(|number| ms(10 * number + 1 + number * 37 % 400)), (100.0, 2.0));
        let last = |number| ms(10 * number + if number == 249 { 1000 } else { 1 });
        assert_eq!(carried(last), (100.0, 2.0));
        // A stall in the middle that was made up for.
        assert_eq!(carried(|number| ms((10 * number + 1).max(1500))), (100.0, 2.0));
    }

    #[test]
    fn a_path_that_carries_less_than_was_asked_for_shows_what_it_carries() {
        let ms = |ms: u32| Duration::from_millis(ms.into());
        for (each, carries) in [(15, 66.0), (20, 50.0), (40, 25.0), (100, 10.0)] {
            let (rate, _) = carried(|number| ms(each * number + 5));
            // The first ones of the window stood behind those of the warm-up.
            assert!((carries * 0.6..carries * 1.05).contains(&rate), "{rate} for {carries}");
        }
    }

    #[test]
    fn refusals_alone_are_not_taken_for_a_path_that_works() {
        let report = |statuses: &[u16]| Report {
            completed: 1,
            statuses: statuses.iter().map(|status| (*status, 1)).collect(),
            ..Report::default()
        };
        assert!(report(&[]).came_through() && report(&[301, 503]).came_through());
        assert!(!report(&[429, 503]).came_through() && !Report::default().came_through());
    }
}
