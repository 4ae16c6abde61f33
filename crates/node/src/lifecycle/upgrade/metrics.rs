//! Adds the traffic metrics of old processes to those of the current process, so that counters
//! continue across an upgrade.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};
use tidegate_base::common::PhaseHistogram;
use tidegate_base::common::metrics::{Labels, Sample, Sink};

/// The gauges that are summed over processes. The other gauges describe the configuration or the
/// current process, or already include old processes.
const ADDITIVE_GAUGES: [&str; 4] = [
    "tidegate_live_connections",
    "tidegate_http2_connections_active",
    "tidegate_http3_connections_active",
    "tidegate_queued_connections",
];

/// The labels that name a part of the configuration.
const CONFIG_LABELS: [&str; 3] = ["rule", "route", "backend"];

/// The additive metrics of one or more processes. As a [`Sink`], it records those of this process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<(Series, Total)>", into = "Vec<(Series, Total)>")]
pub(super) struct MetricTotals(HashMap<Series, Total>);

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Series {
    name: String,
    labels: Vec<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Total {
    Counter(u64),
    Gauge(f64),
    Histogram { counts: Vec<u64>, sum: f64 },
}

impl MetricTotals {
    /// Adds the metrics of another process.
    pub(super) fn add(&mut self, other: &MetricTotals) {
        other.0.iter().for_each(|(series, total)| self.add_series(series.clone(), total.clone()));
    }

    /// Adds the metrics of a process that has exited, and therefore has no open connections.
    pub(super) fn add_final(&mut self, mut other: MetricTotals) {
        other.0.retain(|_, total| !matches!(total, Total::Gauge(_)));
        self.add(&other);
    }

    /// Calls `collect`, and reports its metrics to `out` with these totals added. Series of rules,
    /// routes and backends that no longer exist are omitted.
    pub(super) fn merge_into(self, out: &mut dyn Sink, collect: impl FnOnce(&mut dyn Sink)) {
        if self.0.is_empty() {
            return collect(out);
        }
        let mut merger = Merger {
            inherited_names: self.0.keys().map(|series| series.name.clone()).collect(),
            remaining: self.0,
            out,
            counters: HashMap::new(),
            subjects: HashSet::new(),
        };
        collect(&mut merger);
        merger.report_remaining();
    }

    /// Adds `total` to the sum for `series`. It is ignored if the series already has another metric
    /// type.
    fn add_series(&mut self, series: Series, total: Total) {
        match (self.0.entry(series), total) {
            (Entry::Vacant(entry), total) => _ = entry.insert(total),
            (Entry::Occupied(entry), total) => match (entry.into_mut(), total) {
                (Total::Counter(sum), Total::Counter(value)) => *sum += value,
                (Total::Gauge(sum), Total::Gauge(value)) => *sum += value,
                (
                    Total::Histogram { counts, sum },
                    Total::Histogram { counts: more, sum: value },
                ) => {
                    add_histogram((counts, sum), (&more, value));
                }
                _ => {}
            },
        }
    }
}

impl Sink for MetricTotals {
    /// Records a sample if it can be summed over processes, and ignores it otherwise.
    fn record(&mut self, name: &'static str, _: &'static str, labels: Labels, sample: Sample) {
        let total = match sample {
            Sample::Counter(value) => Total::Counter(value),
            Sample::Gauge(value) if ADDITIVE_GAUGES.contains(&name) => Total::Gauge(value),
            Sample::Histogram(histogram) => {
                // A scrape keeps only the first of duplicate histograms.
                let total =
                    Total::Histogram { counts: histogram.counts.clone(), sum: histogram.sum };
                self.0.entry(Series::new(name, labels)).or_insert(total);
                return;
            }
            Sample::FloatCounter(_) | Sample::Gauge(_) | Sample::Flag(_) => return,
        };
        self.add_series(Series::new(name, labels), total);
    }
}

impl From<Vec<(Series, Total)>> for MetricTotals {
    fn from(list: Vec<(Series, Total)>) -> Self {
        MetricTotals(list.into_iter().collect())
    }
}

impl From<MetricTotals> for Vec<(Series, Total)> {
    fn from(totals: MetricTotals) -> Self {
        totals.0.into_iter().collect()
    }
}

impl Series {
    fn new(name: &str, labels: Labels) -> Self {
        let labels = labels.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Series { name: name.to_owned(), labels: labels.collect() }
    }

    /// The rule, route or backend that the series describes.
    fn subject(&self) -> Vec<(String, String)> {
        self.labels.iter().filter(|(name, _)| CONFIG_LABELS.contains(&&**name)).cloned().collect()
    }
}

struct Merger<'a> {
    /// The series of old processes that the current process has not reported.
    remaining: HashMap<Series, Total>,
    /// The metrics of old processes. Checking the name first avoids allocating for unused series.
    inherited_names: HashSet<String>,
    out: &'a mut dyn Sink,
    /// The help text and label names of each counter that the current process has reported.
    counters: HashMap<&'static str, (&'static str, Vec<&'static str>)>,
    subjects: HashSet<Vec<(String, String)>>,
}

impl Sink for Merger<'_> {
    /// Passes on a sample of the current process, with the old processes' total for the same series
    /// added. Also notes its labels and help text for `report_remaining`.
    fn record(&mut self, name: &'static str, help: &'static str, labels: Labels, sample: Sample) {
        let series = Series::new(name, labels);
        self.subjects.insert(series.subject());
        if matches!(sample, Sample::Counter(_)) {
            let label_names = || labels.iter().map(|(name, _)| *name).collect();
            self.counters.entry(name).or_insert_with(|| (help, label_names()));
        }
        let mut merged: PhaseHistogram;
        let sample = match (sample, self.remaining.remove(&series)) {
            (Sample::Counter(value), Some(Total::Counter(old))) => Sample::Counter(value + old),
            (Sample::Gauge(value), Some(Total::Gauge(old))) => Sample::Gauge(value + old),
            (Sample::Histogram(histogram), Some(Total::Histogram { counts, sum })) => {
                merged = histogram.clone();
                add_histogram((&mut merged.counts, &mut merged.sum), (&counts, sum));
                Sample::Histogram(&merged)
            }
            (sample, _) => sample,
        };
        self.out.record(name, help, labels, sample);
    }

    /// Records a series if the current process or any old process has used it.
    fn record_if_used(
        &mut self,
        is_used: bool,
        (name, help): (&'static str, &'static str),
        labels: Labels,
        sample: Sample,
    ) {
        let is_inherited = || {
            self.inherited_names.contains(name)
                && self.remaining.contains_key(&Series::new(name, labels))
        };
        if is_used || is_inherited() {
            self.record(name, help, labels, sample);
        }
    }
}

impl Merger<'_> {
    /// Reports the counters that only old processes have, such as a close reason that has not
    /// occurred since the upgrade.
    fn report_remaining(self) {
        for (series, total) in &self.remaining {
            let Total::Counter(value) = total else { continue };
            let Some((name, (help, label_names))) = self.counters.get_key_value(&*series.name)
            else {
                continue;
            };
            let has_same_labels = series.labels.iter().map(|(name, _)| name).eq(label_names);
            if has_same_labels && self.subjects.contains(&series.subject()) {
                let values = series.labels.iter().map(|(_, value)| value.as_str());
                let labels: Vec<_> = label_names.iter().copied().zip(values).collect();
                self.out.counter(name, help, &labels, *value);
            }
        }
    }
}

/// Adds one histogram to another, unless a different version has changed the number of buckets.
fn add_histogram((counts, sum): (&mut [u64], &mut f64), (more, value): (&[u64], f64)) {
    if counts.len() == more.len() {
        counts.iter_mut().zip(more).for_each(|(count, more)| *count += more);
        *sum += value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(collect: impl FnOnce(&mut dyn Sink)) -> MetricTotals {
        let mut totals = MetricTotals::default();
        collect(&mut totals);
        totals
    }

    fn closed(out: &mut dyn Sink, rule: &str, reason: &str, count: u64) {
        out.counter("closed_total", "", &[("rule", rule), ("reason", reason)], count);
    }

    fn latency(out: &mut dyn Sink, counts: &[u64], sum: f64) {
        let histogram =
            PhaseHistogram { counts: counts.to_vec(), sum, ..PhaseHistogram::default() };
        out.histogram("seconds", "", &[], &histogram);
    }

    #[test]
    fn series_are_summed_unless_their_rule_is_gone() {
        let old = totals(|out| {
            closed(out, "web", "ok", 5);
            closed(out, "web", "ban_cut", 1);
            closed(out, "removed", "ok", 9);
            latency(out, &[1, 2], 0.5);
            out.gauge(ADDITIVE_GAUGES[0], "", &[], 2.0);
        });
        let current = |out: &mut dyn Sink| {
            closed(out, "web", "ok", 2);
            latency(out, &[10, 0], 1.0);
            out.gauge(ADDITIVE_GAUGES[0], "", &[], 1.0);
        };
        let expected = |open| {
            totals(|out| {
                closed(out, "web", "ok", 7);
                closed(out, "web", "ban_cut", 1);
                latency(out, &[11, 2], 1.5);
                out.gauge(ADDITIVE_GAUGES[0], "", &[], open);
            })
        };
        assert_eq!(totals(|out| old.clone().merge_into(out, current)), expected(3.0));

        let mut exited = MetricTotals::default();
        exited.add_final(old);
        assert_eq!(totals(|out| exited.merge_into(out, current)), expected(1.0));
    }
}
