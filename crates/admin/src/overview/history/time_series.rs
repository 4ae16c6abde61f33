//! The points of a chart, and how the points of several nodes are merged.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Add as _;

use serde::{Deserialize, Serialize};
use tidegate_proxy::LatencyCounts;

use super::{MAX_STEPS, STATUS_CLASSES, STEP_MS, TrafficCounters, round_significant};

/// Time series, oldest point first. `None` marks a step without a measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TimeSeries {
    /// The step of the last point, counted from the Unix epoch.
    pub step: u64,
    /// As in [`TrafficCounters`], per second.
    pub rate: VecDeque<Option<f32>>,
    /// As in [`TrafficCounters`], per second.
    pub errors: VecDeque<Option<f32>>,
    /// Median latency in milliseconds; empty for TCP rules. Percentiles cannot be summed, so merged
    /// series use the slowest node, which is an upper bound.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub p50: VecDeque<Option<f32>>,
    /// p99 latency in milliseconds, merged like `p50`.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub p99: VecDeque<Option<f32>>,
    /// HTTP responses per second by status class. A series starts with the first response of its
    /// class, and is removed when it has only zeros left.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub statuses: BTreeMap<String, VecDeque<Option<f32>>>,
    /// Cache hits per second; empty before the first lookup. Unlike a ratio, it can be summed.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub cache_hits: VecDeque<Option<f32>>,
    /// Cache lookups per second, for the same steps as `cache_hits`.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub cache_lookups: VecDeque<Option<f32>>,
}

impl TimeSeries {
    /// Appends one point to each series (rate, errors, latency, status classes, cache). `increase`
    /// is the counter increase during the sampling step, or `None` if the step was missed.
    pub(super) fn push(&mut self, increase: Option<&TrafficCounters>, latencies: &LatencyCounts) {
        let rate = |count: u64| (count as f64 * 1000.0 / STEP_MS as f64) as f32;
        let quantile_ms = |quantile| {
            Some(round_significant(latencies.quantile(quantile)?.as_secs_f64() * 1000.0) as f32)
        };
        push_bounded(&mut self.rate, increase.map(|increase| rate(increase.count)));
        push_bounded(&mut self.errors, increase.map(|increase| rate(increase.errors)));
        // The remaining series start with their first measurement, so unused series stay empty.
        for (points, quantile) in [(&mut self.p50, 0.5), (&mut self.p99, 0.99)] {
            let point = quantile_ms(quantile);
            if point.is_some() || !points.is_empty() {
                push_bounded(points, point);
            }
        }
        for (index, class) in STATUS_CLASSES.into_iter().enumerate() {
            let point = increase.map(|increase| rate(increase.statuses[index]));
            if let Some(points) = self.statuses.get_mut(class) {
                push_bounded(points, point);
            } else if point > Some(0.0) {
                self.statuses.insert(class.to_owned(), [point].into());
            }
        }
        self.statuses.retain(|_, points| points.iter().rev().any(|point| *point > Some(0.0)));
        let cache = increase.map(|increase| increase.cache.per_second(STEP_MS as f64 / 1000.0));
        if cache.is_some_and(|cache| cache.lookups > 0.0) || !self.cache_lookups.is_empty() {
            push_bounded(&mut self.cache_hits, cache.map(|cache| cache.hits as f32));
            push_bounded(&mut self.cache_lookups, cache.map(|cache| cache.lookups as f32));
        }
    }

    /// Merges the series of another node, aligned by step. Rates are summed. Percentiles cannot be
    /// summed, so the higher one is kept.
    pub fn add(&mut self, other: &TimeSeries) {
        if self.rate.is_empty() {
            self.step = other.step;
        }
        let steps = (self.step, other.step);
        merge_points(&mut self.rate, &other.rate, steps, |local, other| local + other);
        merge_points(&mut self.errors, &other.errors, steps, |local, other| local + other);
        merge_points(&mut self.p50, &other.p50, steps, f32::max);
        merge_points(&mut self.p99, &other.p99, steps, f32::max);
        merge_points(&mut self.cache_hits, &other.cache_hits, steps, f32::add);
        merge_points(&mut self.cache_lookups, &other.cache_lookups, steps, f32::add);
        for (class, points) in &other.statuses {
            let local = self.statuses.entry(class.clone()).or_default();
            merge_points(local, points, steps, |local, other| local + other);
        }
    }
}

/// Appends `point`, and drops the oldest points beyond `MAX_STEPS`. The first call allocates the
/// full capacity.
fn push_bounded(points: &mut VecDeque<Option<f32>>, point: Option<f32>) {
    points.drain(..points.len().saturating_sub(MAX_STEPS - 1));
    points.reserve_exact(MAX_STEPS - points.len());
    points.push_back(point);
}

/// Merges `other`, which ends at step `other_end`, into `local`, which ends at step `local_end`.
fn merge_points(
    local: &mut VecDeque<Option<f32>>,
    other: &VecDeque<Option<f32>>,
    (local_end, other_end): (u64, u64),
    combine: fn(f32, f32) -> f32,
) {
    // Iterate backward from the latest point, skipping steps that this node has not reached.
    let steps_ahead = other_end.saturating_sub(local_end) as usize;
    let steps_behind = local_end.saturating_sub(other_end) as usize;
    for (steps_back, point) in other.iter().rev().skip(steps_ahead).enumerate() {
        let steps_back = steps_back + steps_behind;
        if steps_back >= MAX_STEPS {
            break;
        }
        while local.len() <= steps_back {
            local.push_front(None);
        }
        let index = local.len() - 1 - steps_back;
        local[index] = match (local[index], point) {
            (Some(local), Some(point)) => Some(combine(local, *point)),
            (local, point) => local.or(*point),
        };
    }
}
