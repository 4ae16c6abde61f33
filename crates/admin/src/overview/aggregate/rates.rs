//! Adds up the traffic that nodes report for each backend, and the traffic of each node.

use std::collections::{BTreeMap, HashMap};

use crate::overview::history::{STATUS_CLASSES, TrafficRates, round_significant};
use crate::overview::{BackendRow, MetricsCoverage, NodeReport, NodeRow};

/// Fills in the traffic fields of `rows`. They stay `None` if no node has responded.
pub(super) fn fill_backend_rates(rows: &mut [BackendRow], node_reports: &[(String, &NodeReport)]) {
    if node_reports.is_empty() {
        return;
    }
    let mut sums: HashMap<(&str, &str), TrafficRates> = HashMap::new();
    for (pool, address, traffic) in
        node_reports.iter().flat_map(|(_, report)| report.backends.rates())
    {
        sums.entry((pool, address)).or_default().add(&traffic);
    }
    let idle = TrafficRates::default();
    for row in rows {
        let sum = sums.get(&(row.rule.as_str(), row.address.as_str())).unwrap_or(&idle);
        let quantile_ms = |quantile| {
            Some(round_significant(sum.times.quantile(quantile)?.as_secs_f64() * 1000.0))
        };
        let (rate, errors, p50, p99) = (
            round_significant(sum.rate),
            round_significant(sum.errors),
            quantile_ms(0.5),
            quantile_ms(0.99),
        );
        let statuses = status_rates(sum);
        (row.rate, row.errors, row.p50, row.p99) = (Some(rate), Some(errors), p50, p99);
        row.statuses = statuses;
    }
}

/// Fills in the traffic fields of the nodes that responded.
pub(super) fn fill_node_rates(rows: &mut [NodeRow], node_reports: &[(String, &NodeReport)]) {
    let node_reports: HashMap<&str, &NodeReport> =
        node_reports.iter().map(|(node, node_report)| (node.as_str(), *node_report)).collect();
    for row in rows {
        let Some(node_report) = node_reports.get(row.name.as_str()) else { continue };
        let (mut requests, mut connections, mut errors) = (0.0, 0.0, 0.0);
        for (key, traffic) in &node_report.traffic {
            // The series of a rule already covers the traffic of its routes and limits.
            if key.route.is_some() || key.limit.is_some() {
                continue;
            }
            // Only HTTP rules measure latency. The local configuration cannot identify them,
            // because the peer may run a different one.
            let is_http = traffic.times.iter().any(|count| count > 0);
            *(if is_http { &mut requests } else { &mut connections }) += traffic.rate;
            errors += traffic.errors;
        }
        row.request_rate = Some(round_significant(requests));
        row.connection_rate = Some(round_significant(connections));
        row.errors = Some(round_significant(errors));
        row.metrics = Some(if node_report.backends.truncated {
            MetricsCoverage::Truncated
        } else {
            MetricsCoverage::Full
        });
    }
}

/// Responses per second by status class, without the classes that had none.
pub(super) fn status_rates(traffic: &TrafficRates) -> BTreeMap<String, f64> {
    let classes = STATUS_CLASSES.into_iter().zip(traffic.statuses).filter(|(_, rate)| *rate > 0.0);
    classes.map(|(class, rate)| (class.to_owned(), round_significant(rate))).collect()
}
