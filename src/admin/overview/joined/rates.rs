//! Adds up the traffic that nodes report for each backend, and the traffic of each node.

use std::collections::{BTreeMap, HashMap};

use crate::admin::overview::history::{STATUS_CLASSES, Traffic, round_significant};
use crate::admin::overview::{BackendRow, MetricsCoverage, NodePart, NodeRow};

/// Fills in the traffic fields of `rows`. They stay `None` if no node reports backend traffic.
pub(super) fn add_to_backends(rows: &mut [BackendRow], parts: &[(String, &NodePart)]) {
    let reports: Vec<_> = parts.iter().filter_map(|(_, part)| part.backends.as_ref()).collect();
    if reports.is_empty() {
        return;
    }
    let mut sums: HashMap<(&str, &str), Traffic> = HashMap::new();
    for (pool, address, traffic) in reports.iter().flat_map(|report| report.rates()) {
        sums.entry((pool, address)).or_default().add(&traffic);
    }
    let idle = Traffic::default();
    for row in rows {
        let sum = sums.get(&(row.rule.as_str(), row.address.as_str())).unwrap_or(&idle);
        let ms = |quantile| {
            Some(round_significant(sum.times.quantile(quantile)?.as_secs_f64() * 1000.0))
        };
        let (rate, errors, p50, p99) =
            (round_significant(sum.rate), round_significant(sum.errors), ms(0.5), ms(0.99));
        let statuses = statuses(sum);
        (row.rate, row.errors, row.p50, row.p99) = (Some(rate), Some(errors), p50, p99);
        row.statuses = statuses;
    }
}

/// Fills in the traffic fields of the nodes that responded.
pub(super) fn add_to_nodes(rows: &mut [NodeRow], parts: &[(String, &NodePart)]) {
    let parts: HashMap<&str, &NodePart> =
        parts.iter().map(|(node, part)| (node.as_str(), *part)).collect();
    for row in rows {
        let Some(part) = parts.get(row.name.as_str()) else { continue };
        let (mut requests, mut connections, mut errors) = (0.0, 0.0, 0.0);
        for (subject, traffic) in &part.traffic {
            if subject.route.is_some() || subject.limit.is_some() {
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
        row.metrics = Some(match &part.backends {
            None => MetricsCoverage::Basic,
            Some(report) if report.truncated => MetricsCoverage::Truncated,
            Some(_) => MetricsCoverage::Full,
        });
    }
}

/// Responses per second by status class, without the classes that had none.
pub(super) fn statuses(traffic: &Traffic) -> BTreeMap<String, f64> {
    let classes = STATUS_CLASSES.into_iter().zip(traffic.statuses).filter(|(_, rate)| *rate > 0.0);
    classes.map(|(class, rate)| (class.to_owned(), round_significant(rate))).collect()
}
