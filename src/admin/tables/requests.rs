//! The table of HTTP requests that follows the tables of rules and backends.

use super::layout::{Table, Width};
use crate::admin::api_types::Requests;
use crate::admin::humanize;

/// Renders requests, errors and latency. `names` are the headings of the leading columns.
pub(super) fn render_requests<'a>(
    names: &[&'static str],
    lines: impl Iterator<Item = (Vec<String>, &'a Requests)>,
    width: Width,
) -> String {
    let mut table = Table::new(&[names, &[">REQUESTS", ">ERRORS", ">P50", ">P99"]].concat());
    let millis = |time: Option<f64>| time.map_or("-".to_owned(), |ms| format!("{ms:.1} ms"));
    for (mut line, requests) in lines {
        line.extend([
            humanize::count(requests.requests),
            humanize::count(requests.errors),
            millis(requests.latency_ms.p50),
            millis(requests.latency_ms.p99),
        ]);
        table.rows.push(line);
    }
    table.render(width)
}
