//! Traffic history: samples the counters at fixed steps and derives rates and time series.

pub mod backends;
pub mod cache;
pub mod outcomes;
mod time_series;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use backends::BackendHistory;
use cache::CacheActivity;
use outcomes::LatestOutcomes;
use serde::{Deserialize, Serialize};
use tidegate_proxy::LatencyCounts;
pub use time_series::TimeSeries;

/// The sampling interval in milliseconds. Steps are aligned to wall-clock time, so that the points
/// of different nodes can be summed.
pub const STEP_MS: u64 = 2000;
/// The number of steps in a time series: 5 minutes.
pub const MAX_STEPS: usize = 150;
/// The number of steps over which current rates are averaged.
const RECENT_STEPS: usize = 3;
/// The error rate at which a rule is reported as failing.
pub const ERROR_RATE_THRESHOLD: f64 = 0.02;
/// Errors per second below which the error rate is not reported, however high it is.
const MIN_ERRORS_PER_SECOND: f64 = 0.2;
/// The names of the HTTP status classes, in the order of [`TrafficCounters::statuses`].
pub const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
/// Maximum number of series. Rules and routes beyond it have no history.
pub const MAX_SERIES: usize = 2000;

/// Identifies the rule, route or rate limit of a series.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SeriesKey {
    /// The rule.
    pub rule: String,
    /// `None` for the whole rule; empty for the rule's own backends.
    pub route: Option<String>,
    /// For a rate limit, its index among the limits of the rule.
    pub limit: Option<usize>,
}

impl SeriesKey {
    /// Whether errors in this series indicate a failure. The rejections of a rate limit do not, and
    /// neither do the responses to requests that match no route.
    pub fn can_fail(&self) -> bool {
        self.limit.is_none() && self.route.as_deref() != Some("#none")
    }
}

/// Counters since the node started, or their increase over some steps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficCounters {
    /// HTTP requests, TCP connections, or admissions of a limit.
    pub count: u64,
    /// Failures, or rejections of a limit.
    #[serde(skip_serializing_if = "is_default")]
    pub errors: u64,
    /// Datagrams that a UDP rule dropped.
    #[serde(skip_serializing_if = "is_default")]
    pub dropped: u64,
    /// Bytes from clients, or tokens that a metered limit charged.
    #[serde(skip_serializing_if = "is_default")]
    pub up: u64,
    /// Bytes to clients.
    #[serde(skip_serializing_if = "is_default")]
    pub down: u64,
    /// HTTP responses by status class, 1xx to 5xx.
    #[serde(skip_serializing_if = "is_default")]
    pub statuses: [u64; 5],
    /// Request latencies.
    #[serde(skip_serializing_if = "is_default")]
    pub times: LatencyCounts,
    /// The counters of a rule's cache.
    #[serde(skip_serializing_if = "is_default")]
    pub cache: CacheActivity,
}

/// The current rates of a rule, route or limit, on one node or summed over several.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TrafficRates {
    /// As in [`TrafficCounters`], per second.
    pub rate: f64,
    /// As in [`TrafficCounters`], per second.
    pub errors: f64,
    /// Dropped datagrams per second.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dropped: f64,
    /// Bytes per second.
    pub up: f64,
    /// Bytes per second.
    pub down: f64,
    /// HTTP responses per second by status class, 1xx to 5xx.
    #[serde(default, skip_serializing_if = "is_default")]
    pub statuses: [f64; 5],
    /// Latencies of recent requests.
    pub times: LatencyCounts,
    /// When the error rate reached [`ERROR_RATE_THRESHOLD`], in Unix seconds; `None` if it is
    /// below.
    #[serde(default)]
    pub failing_since: Option<f64>,
    /// The rates of a rule's cache.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cache: CacheActivity,
    /// The latest HTTP requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub latest: LatestOutcomes,
}

impl TrafficRates {
    /// Returns the share of failed requests or connections, if it is high enough to be reported.
    /// With too little traffic for an error rate, the share is 1 if the latest requests have all
    /// failed.
    pub fn failing_ratio(&self) -> Option<f64> {
        let ratio = self.errors / self.rate.max(self.errors);
        // Rates cover less time just after startup, so that one failure can exceed the minimum.
        let is_repeated = self.errors > MIN_ERRORS_PER_SECOND && !self.latest.is_single_failure();
        if is_repeated && ratio > ERROR_RATE_THRESHOLD {
            return Some(ratio);
        }
        self.latest.is_outage().then_some(1.0)
    }

    /// Adds the traffic of another node or route.
    pub fn add(&mut self, other: &TrafficRates) {
        self.rate += other.rate;
        self.errors += other.errors;
        self.dropped += other.dropped;
        self.up += other.up;
        self.down += other.down;
        self.statuses = std::array::from_fn(|class| self.statuses[class] + other.statuses[class]);
        self.times.add(other.times.iter());
        self.cache.add(&other.cache);
        self.latest.add(&other.latest);
        let start_times = [self.failing_since, other.failing_since];
        self.failing_since = start_times.into_iter().flatten().reduce(f64::min);
    }
}

/// The series of a node.
#[derive(Debug, Default)]
pub struct TrafficHistory {
    step: u64,
    /// Series that started in the same step share their state until they have traffic.
    series: HashMap<SeriesKey, Arc<SeriesState>>,
    /// Recent traffic per backend.
    pub backends: BackendHistory,
}

#[derive(Clone, Debug, Default)]
struct SeriesState {
    previous: TrafficCounters,
    points: TimeSeries,
    recent: VecDeque<TrafficCounters>,
    /// The step in which the error rate reached the threshold.
    failing_since: Option<u64>,
    latest: LatestOutcomes,
}

impl TrafficHistory {
    /// Records the cumulative counters of all series at the end of `step`, a sampling interval
    /// counted from the Unix epoch. Missed steps become gaps, and unlisted series are dropped.
    pub fn record(
        &mut self,
        step: u64,
        samples: impl IntoIterator<Item = (SeriesKey, TrafficCounters)>,
    ) {
        let missed_steps = step.saturating_sub(self.step).saturating_sub(1).min(MAX_STEPS as u64);
        let is_first_step = self.step == 0;
        self.step = step;
        let mut previous_series = std::mem::take(&mut self.series);
        let advance = |series: Option<Arc<SeriesState>>, totals: TrafficCounters| {
            // The first sample is only a baseline, because it covers an unknown period.
            let is_baseline = series.is_none() && is_first_step;
            // Pad a new series, so that all series have the same length.
            let missed_steps = if series.is_none() { MAX_STEPS as u64 } else { missed_steps };
            let mut series = series.map(Arc::unwrap_or_clone).unwrap_or_default();
            let previous = std::mem::replace(&mut series.previous, totals.clone());
            let increase = if is_baseline {
                TrafficCounters::default()
            } else {
                totals.increase_since(&previous)
            };
            series.push_step(step, missed_steps, increase);
            Arc::new(series)
        };
        // Series without traffic share their state to save memory. This maps the address of each
        // previous state to its successor.
        let mut unused = HashMap::new();
        for (key, totals) in samples.into_iter().take(MAX_SERIES) {
            let series = previous_series.remove(&key);
            let next = if is_default(&totals) {
                let shared = unused.entry(series.as_ref().map(Arc::as_ptr));
                Arc::clone(shared.or_insert_with(|| advance(series, totals)))
            } else {
                advance(series, totals)
            };
            self.series.insert(key, next);
        }
    }

    /// The current rates of each rule, route and limit.
    pub fn current_rates(&self) -> impl Iterator<Item = (SeriesKey, TrafficRates)> {
        self.series.iter().map(|(key, series)| (key.clone(), series.current_rates()))
    }

    /// The time series of each rule, route and limit.
    pub fn time_series(&self) -> impl Iterator<Item = (&SeriesKey, &TimeSeries)> {
        self.series.iter().map(|(key, series)| (key, &series.points))
    }

    /// The series of rules and routes that fit in `budget` bytes of JSON. Rules come first, in name
    /// order, so that all nodes omit the same series.
    pub fn series_within_budget(
        &self,
        mut budget: usize,
    ) -> impl Iterator<Item = (&SeriesKey, &TimeSeries)> {
        let mut candidates: Vec<_> =
            self.time_series().filter(|(key, _)| key.limit.is_none()).collect();
        candidates.sort_unstable_by_key(|(key, _)| (key.route.is_some(), *key));
        candidates.into_iter().take_while(move |entry| {
            let length = serde_json::to_vec(entry).map_or(usize::MAX, |json| json.len() + 1);
            let fits = length <= budget;
            budget = budget.saturating_sub(length);
            fits
        })
    }
}

impl SeriesState {
    /// Whether the latest requests have all failed, or the error rate of the recent steps has
    /// reached `ERROR_RATE_THRESHOLD`.
    fn is_failing(&self) -> bool {
        let sum = |counter: fn(&TrafficCounters) -> u64| {
            self.recent.iter().map(counter).sum::<u64>() as f64
        };
        let (count, errors) = (sum(|step| step.count), sum(|step| step.errors));
        self.latest.is_outage() || (errors > 0.0 && errors >= ERROR_RATE_THRESHOLD * count)
    }

    /// Appends the counter `increase` of the sampling interval `step`, after `missed_steps` empty
    /// points. Also updates the recent rates, and the step at which the series started to fail.
    fn push_step(&mut self, step: u64, missed_steps: u64, increase: TrafficCounters) {
        for _ in 0..missed_steps {
            self.points.push(None, &LatencyCounts::default());
        }
        self.latest.expire(step.saturating_sub(MAX_STEPS as u64));
        // Only HTTP counts a request and its failure in the same step.
        if !is_default(&increase.statuses) {
            self.latest.record(step, increase.count, increase.errors);
        }
        self.recent.push_back(increase);
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_STEPS));
        self.points.step = step;
        // Use the latencies of several steps, because percentiles of few requests are noisy.
        let latencies = self.current_rates().times;
        self.points.push(self.recent.back(), &latencies);
        if !self.is_failing() {
            self.failing_since = None;
        } else if self.failing_since.is_none() {
            self.failing_since = Some(step);
        }
    }

    fn current_rates(&self) -> TrafficRates {
        let mut sum = TrafficCounters::default();
        for step in &self.recent {
            sum.add(step);
        }
        let failing_since = self.failing_since.map(|step| (step * STEP_MS / 1000) as f64);
        TrafficRates { failing_since, latest: self.latest.clone(), ..sum.rates(self.recent.len()) }
    }
}

impl TrafficCounters {
    fn increase_since(&self, previous: &TrafficCounters) -> TrafficCounters {
        TrafficCounters {
            count: self.count.saturating_sub(previous.count),
            errors: self.errors.saturating_sub(previous.errors),
            dropped: self.dropped.saturating_sub(previous.dropped),
            up: self.up.saturating_sub(previous.up),
            down: self.down.saturating_sub(previous.down),
            statuses: std::array::from_fn(|class| {
                self.statuses[class].saturating_sub(previous.statuses[class])
            }),
            times: self.times.since(&previous.times),
            cache: self.cache.increase_since(&previous.cache),
        }
    }

    fn add(&mut self, other: &TrafficCounters) {
        self.count += other.count;
        self.errors += other.errors;
        self.dropped += other.dropped;
        self.up += other.up;
        self.down += other.down;
        self.statuses = std::array::from_fn(|class| self.statuses[class] + other.statuses[class]);
        self.times.add(other.times.iter());
        self.cache.add(&other.cache);
    }

    /// Converts the increase over `steps` steps to rates.
    fn rates(&self, steps: usize) -> TrafficRates {
        let seconds = steps.max(1) as f64 * STEP_MS as f64 / 1000.0;
        let rate = |count: u64| count as f64 / seconds;
        TrafficRates {
            rate: rate(self.count),
            errors: rate(self.errors),
            dropped: rate(self.dropped),
            up: rate(self.up),
            down: rate(self.down),
            statuses: self.statuses.map(rate),
            times: self.times.clone(),
            failing_since: None,
            latest: LatestOutcomes::default(),
            cache: self.cache.per_second(seconds),
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Rounds to the three significant digits that are displayed, so that invisible changes are not
/// streamed.
pub(super) fn round_significant(value: f64) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return value;
    }
    let unit = 10f64.powi(2 - value.abs().log10().floor() as i32);
    (value * unit).round() / unit
}

#[cfg(test)]
mod tests {
    use super::*;

    fn web_key() -> SeriesKey {
        SeriesKey { rule: "web".into(), route: None, limit: None }
    }

    fn totals(count: u64) -> TrafficCounters {
        TrafficCounters { count, errors: count / 10, ..TrafficCounters::default() }
    }

    #[test]
    fn counters_become_rates_and_points() {
        let mut history = TrafficHistory::default();
        history.record(100, [(web_key(), totals(5000))]);
        let latest = |history: &TrafficHistory| history.current_rates().next().unwrap().1;
        assert_eq!(latest(&history).rate, 0.0, "the first sample is a baseline");
        for step in 1..=10 {
            history.record(100 + step, [(web_key(), totals(5000 + 20 * step))]);
        }
        assert_eq!((latest(&history).rate, latest(&history).errors), (10.0, 1.0));
        // Three steps are missed, and the next one includes their traffic.
        history.record(114, [(web_key(), totals(5300))]);
        let (_, points) = history.time_series().next().unwrap();
        assert_eq!(
            points.rate.iter().rev().take(5).copied().collect::<Vec<_>>(),
            [Some(50.0), None, None, None, Some(10.0)]
        );
        let new_rule = SeriesKey { rule: "later".into(), ..web_key() };
        history.record(115, [(web_key(), totals(5300)), (new_rule, totals(10))]);
        let lengths: Vec<_> = history.time_series().map(|(_, points)| points.rate.len()).collect();
        assert_eq!(lengths, [MAX_STEPS, MAX_STEPS], "all series cover the same period");
        history.record(116, []);
        assert_eq!(history.time_series().count(), 0, "a removed rule loses its series");
    }

    /// Each 2 s step has 100 requests. The error rate first reaches 2% in step 6, at 12 s, and
    /// falls below it once the errors have left the three-step window.
    #[test]
    fn failing_since_marks_threshold_crossing() {
        let mut history = TrafficHistory::default();
        let record = |history: &mut TrafficHistory, step, errors| {
            let totals =
                TrafficCounters { count: 100 * step, errors, ..TrafficCounters::default() };
            history.record(step, [(web_key(), totals)]);
            history.current_rates().next().unwrap().1.failing_since
        };
        assert_eq!((1..=5).find_map(|step| record(&mut history, step, step)), None);
        assert_eq!(record(&mut history, 6, 50), Some(12.0));
        assert_eq!(record(&mut history, 7, 90), Some(12.0));
        let recovered = (8..=11).map(|step| record(&mut history, step, 90)).collect::<Vec<_>>();
        assert_eq!(
            recovered,
            [Some(12.0), Some(12.0), None, None],
            "the failure ends with the window"
        );

        let mut sum = TrafficRates { failing_since: Some(20.0), ..TrafficRates::default() };
        sum.add(&TrafficRates { failing_since: Some(12.0), ..TrafficRates::default() });
        sum.add(&TrafficRates::default());
        assert_eq!(sum.failing_since, Some(12.0));
    }

    /// A histogram with `requests` in the bucket that ends at `ms`.
    fn latency_histogram(ms: u64, requests: u64) -> LatencyCounts {
        let mut histogram = LatencyCounts::default();
        let index = [(1, 9), (10, 16), (100, 23)].iter().find(|(bound, _)| *bound == ms).unwrap().1;
        histogram.add(std::iter::repeat_n(0, index).chain([requests]));
        histogram
    }

    #[test]
    fn only_rules_with_latencies_have_latency_series() {
        let mut history = TrafficHistory::default();
        let mut cumulative = LatencyCounts::default();
        history.record(1, [(web_key(), TrafficCounters::default())]);
        for (step, ms, requests) in [(2, 10, 98), (3, 100, 2), (4, 10, 0), (5, 10, 0), (6, 10, 0)] {
            cumulative.add(latency_histogram(ms, requests).iter());
            let totals =
                TrafficCounters { times: cumulative.clone(), ..TrafficCounters::default() };
            history.record(step, [(web_key(), totals)]);
        }
        let (_, points) = history.time_series().next().unwrap();
        let is_just_below = |points: &VecDeque<Option<f32>>, max: &[f32]| {
            let values = points.iter().map(|point| point.unwrap_or(0.0));
            points.len() == max.len()
                && values.zip(max).all(|(ms, max)| ms <= *max && ms >= 0.7 * max)
        };
        assert!(is_just_below(&points.p50, &[10.0, 10.0, 10.0, 100.0, 0.0]), "{:?}", points.p50);
        assert!(is_just_below(&points.p99, &[10.0, 100.0, 100.0, 100.0, 0.0]), "{:?}", points.p99);

        let mut tcp = TrafficHistory::default();
        (1..=9).for_each(|step| tcp.record(step, [(web_key(), totals(step))]));
        let (_, points) = tcp.time_series().next().unwrap();
        assert!(points.p50.is_empty() && points.p99.is_empty() && !points.rate.is_empty());
    }

    #[test]
    fn status_series_exists_only_while_it_has_responses() {
        let mut history = TrafficHistory::default();
        let mut record = |step: u64, not_found| {
            let statuses = [0, 4 * step, 0, not_found, 0];
            history.record(
                step,
                [(web_key(), TrafficCounters { statuses, ..TrafficCounters::default() })],
            );
            (
                history.time_series().next().unwrap().1.clone(),
                history.current_rates().next().unwrap().1,
            )
        };
        record(1, 0);
        record(2, 0);
        record(3, 6);
        let (points, rates) = record(4, 6);
        assert_eq!(rates.statuses, [0.0, 2.0, 0.0, 1.0, 0.0]);
        assert_eq!(points.statuses.keys().collect::<Vec<_>>(), ["2xx", "4xx"]);
        assert_eq!(points.statuses["4xx"], [Some(3.0), Some(0.0)]);

        let mut sum = points.clone();
        sum.add(&points);
        assert_eq!(sum.statuses["4xx"], [Some(6.0), Some(0.0)]);

        let (new_rule, _) = (5..=4 + MAX_STEPS as u64).map(|step| record(step, 6)).last().unwrap();
        assert_eq!(new_rule.statuses.keys().collect::<Vec<_>>(), ["2xx"]);
    }

    #[test]
    fn series_length_is_bounded() {
        let mut history = TrafficHistory::default();
        let totals = |step| TrafficCounters { times: latency_histogram(10, step), ..totals(step) };
        (1..=1800).for_each(|step| history.record(step, [(web_key(), totals(step))]));
        let (_, points) = history.time_series().next().unwrap();
        let lengths = [&points.rate, &points.errors, &points.p50, &points.p99].map(VecDeque::len);
        assert_eq!(lengths, [MAX_STEPS; 4]);
    }

    #[test]
    fn routes_are_omitted_first_when_series_exceed_the_budget() {
        let mut history = TrafficHistory::default();
        let series_key = |rule: &str, route: Option<&str>, limit| SeriesKey {
            rule: rule.into(),
            route: route.map(Into::into),
            limit,
        };
        let keys = [
            series_key("b", Some("r"), None),
            series_key("a", Some("r"), None),
            series_key("a", None, Some(0)),
            series_key("b", None, None),
            series_key("a", None, None),
        ];
        history.record(1, keys.map(|key| (key, totals(1))));
        let keys_within = |budget| -> Vec<_> {
            let points = history.series_within_budget(budget);
            points.map(|(key, _)| (&*key.rule, key.route.is_some())).collect()
        };
        assert_eq!(keys_within(usize::MAX), [("a", false), ("b", false), ("a", true), ("b", true)]);
        let first_three: Vec<_> = history.series_within_budget(usize::MAX).take(3).collect();
        let budget = serde_json::to_string(&first_three).unwrap().len();
        assert_eq!(keys_within(budget), [("a", false), ("b", false), ("a", true)]);
        assert_eq!(keys_within(budget - 2), [("a", false), ("b", false)]);
        assert_eq!(keys_within(0), []);
    }

    #[test]
    fn merges_node_series_by_step() {
        let points = |step, rate: &[f32]| TimeSeries {
            step,
            rate: rate.iter().copied().map(Some).collect(),
            p99: rate.iter().copied().map(Some).collect(),
            ..TimeSeries::default()
        };
        let mut sum = TimeSeries::default();
        sum.add(&points(10, &[1.0, 2.0, 3.0]));
        sum.add(&points(11, &[10.0, 20.0, 30.0]));
        sum.add(&points(9, &[100.0, 200.0, 300.0]));
        assert_eq!(sum.step, 10);
        let rates: Vec<_> = sum.rate.iter().map(|point| point.unwrap_or(-1.0)).collect();
        assert_eq!(rates, [100.0, 201.0, 312.0, 23.0]);
        let slowest: Vec<_> = sum.p99.iter().flatten().copied().collect();
        assert_eq!(
            slowest,
            [100.0, 200.0, 300.0, 20.0],
            "percentiles use the maximum, not the sum"
        );
    }

    #[test]
    fn unused_series_share_their_points_until_they_have_traffic() {
        let keys = ["a", "b"].map(|rule| SeriesKey { rule: rule.into(), route: None, limit: None });
        let mut history = TrafficHistory::default();
        for (step, count) in [(1, 0), (2, 0), (3, 6)] {
            let totals = [0, count].map(|count| TrafficCounters { count, ..Default::default() });
            history.record(step, keys.clone().into_iter().zip(totals));
            let [a, b] = keys.each_ref().map(|key| &history.series[key]);
            assert_eq!(Arc::ptr_eq(a, b), count == 0);
            assert_eq!((a.current_rates().rate, b.current_rates().rate), (0.0, count as f64 / 6.0));
        }
    }
}
