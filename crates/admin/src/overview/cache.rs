//! The HTTP cache in the overview: the sum over all nodes.

use serde::{Deserialize, Serialize};

use super::NodeReport;
use super::history::cache::CacheActivity;
use super::history::round_significant;
use crate::api_types::CacheStats;

/// The cache of one rule on all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CacheRow {
    /// The current size, and the counters since each node started.
    #[serde(flatten)]
    pub totals: CacheStats,
    /// The share of recent lookups that were hits, from 0 to 1; `None` without recent lookups.
    pub hit_ratio: Option<f64>,
    /// Hits per second.
    pub hit_rate: f64,
    /// Lookups per second.
    pub lookup_rate: f64,
    /// Evictions per second.
    pub eviction_rate: f64,
}

impl CacheRow {
    /// Sums the caches of `rule`, whose `rates` are already summed. Returns `None` if no node
    /// reports a cache for the rule.
    pub(super) fn sum(
        rule: &str,
        reports: &[(String, &NodeReport)],
        rates: CacheActivity,
    ) -> Option<CacheRow> {
        let mut caches = reports.iter().filter_map(|(_, report)| report.caches.get(rule));
        let mut totals = *caches.next()?;
        caches.for_each(|stats| totals.add(stats));
        Some(CacheRow {
            totals,
            hit_ratio: (rates.lookups > 0.0).then(|| round_significant(rates.hits / rates.lookups)),
            hit_rate: round_significant(rates.hits),
            lookup_rate: round_significant(rates.lookups),
            eviction_rate: round_significant(rates.evictions),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::aggregate::{LocalViews, ReportResponse, build_overview, merge_time_series};
    use super::super::history::{SeriesKey, TrafficCounters, TrafficHistory};
    use super::*;
    use crate::fake::FakeNode;

    /// The report of a node that sampled these `(hits, lookups, evictions)` in consecutive steps.
    fn report(samples: &[(u64, u64, u64)]) -> NodeReport {
        let key = SeriesKey { rule: "web".into(), route: None, limit: None };
        let mut history = TrafficHistory::default();
        let mut stats =
            CacheStats { bytes: 10, max_bytes: 100, responses: 1, ..Default::default() };
        for (step, sample) in (1..).zip(samples) {
            (stats.hits, stats.lookups, stats.evictions) = *sample;
            let counters = TrafficCounters { cache: stats.into(), ..TrafficCounters::default() };
            history.record(step, [(key.clone(), counters)]);
        }
        let report = NodeReport {
            traffic: history.current_rates().collect(),
            points: history.time_series().map(|(key, all)| (key.clone(), all.clone())).collect(),
            caches: [("web".to_owned(), stats)].into(),
            ..NodeReport::default()
        };
        serde_json::from_str(&serde_json::to_string(&report).unwrap()).unwrap()
    }

    fn cache_row(reports: Vec<NodeReport>) -> Option<CacheRow> {
        let views = LocalViews { rules: FakeNode::sample().rules, ..LocalViews::default() };
        let response =
            |(index, report)| ReportResponse { node: format!("n{index}"), report: Ok(report) };
        let responses: Vec<_> = reports.into_iter().enumerate().map(response).collect();
        build_overview(&views, &responses, 0).rules[0].cache
    }

    #[test]
    fn hit_ratio_is_weighted_by_the_lookups_of_each_node() {
        let busy = report(&[(0, 0, 0), (40, 40, 0), (90, 90, 6)]);
        let cold = report(&[(0, 0, 0), (0, 0, 0), (0, 30, 6)]);
        let series = &merge_time_series([&busy, &cold].into_iter())["web"];
        assert_eq!(series.cache_hits, [Some(20.0), Some(25.0)]);
        assert_eq!(series.cache_lookups, [Some(20.0), Some(40.0)]);
        let totals = CacheStats {
            bytes: 20,
            max_bytes: 200,
            responses: 2,
            evictions: 12,
            hits: 90,
            lookups: 120,
        };
        let expected = CacheRow {
            totals,
            hit_ratio: Some(0.75),
            hit_rate: 15.0,
            lookup_rate: 20.0,
            eviction_rate: 2.0,
        };
        assert_eq!(cache_row(vec![busy, cold]), Some(expected));
    }

    #[test]
    fn nodes_without_a_cache_contribute_nothing() {
        let json = r#"{"traffic": [[{"rule": "web", "route": null, "limit": null},
            {"rate": 5.0, "errors": 0.0, "up": 0.0, "down": 0.0, "times": []}]]}"#;
        let uncached: NodeReport = serde_json::from_str(json).unwrap();
        assert_eq!(cache_row(vec![uncached.clone()]), None);
        let idle = cache_row(vec![uncached, report(&[(3, 4, 0)])]).unwrap();
        assert_eq!((idle.hit_ratio, idle.totals.hits, idle.totals.max_bytes), (None, 3, 100));
    }

    #[test]
    fn removing_a_route_keeps_the_ratio_in_range() {
        let row = cache_row(vec![report(&[(0, 50, 0), (60, 70, 0), (5, 5, 0)])]).unwrap();
        assert_eq!(row.hit_ratio, Some(1.0));
    }
}
