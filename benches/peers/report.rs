//! The report as a table or JSON, with medians and per-round ratios.

use std::fmt::Write;

use serde_json::{Value, json};

/// One peer's results. A value is `None` where the metric does not apply, such as CPU time without
/// a proxy.
pub(crate) struct Column {
    /// The peer.
    pub peer: &'static str,
    /// One value per metric for each round.
    pub rounds: Vec<Vec<Option<f64>>>,
}

impl Column {
    /// Creates an empty column.
    pub(crate) fn new(peer: &'static str) -> Column {
        Column { peer, rounds: Vec::new() }
    }

    /// The median of `metric` over all rounds.
    pub(crate) fn median(&self, metric: usize) -> Option<f64> {
        median(self.rounds.iter().filter_map(|round| round[metric]).collect())
    }

    /// The median of the ratios of each round to the same round of `baseline`.
    pub(crate) fn ratio(&self, baseline: &Column, metric: usize) -> Option<f64> {
        let rounds = self.rounds.iter().zip(&baseline.rounds);
        median(
            rounds
                .filter_map(|(values, baseline)| {
                    Some(values[metric]? / baseline[metric].filter(|value| *value > 0.0)?)
                })
                .collect(),
        )
    }
}

/// The results of one case.
pub(crate) struct CaseResult {
    /// For `--case`.
    pub name: &'static str,
    /// A description of the client's workload.
    pub title: &'static str,
    /// The baseline peer for ratios.
    pub baseline: &'static str,
    /// The name, decimal places and target of each metric.
    pub metrics: Vec<(&'static str, usize, &'static str)>,
    /// The peers.
    pub columns: Vec<Column>,
}

impl CaseResult {
    fn baseline(&self) -> Option<&Column> {
        self.columns.iter().find(|column| column.peer == self.baseline)
    }
}

/// The results of all cases.
pub(crate) struct Report {
    /// The output of `host::describe`.
    pub host: Value,
    /// The results, in the order in which the cases ran.
    pub cases: Vec<CaseResult>,
}

impl Report {
    /// Renders Markdown that is readable in a terminal and can be pasted into the documentation.
    pub(crate) fn to_markdown(&self) -> String {
        let mut text = String::new();
        let host = &self.host;
        let to_text =
            |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let _ = writeln!(
            text,
            "host: {} × {}, {} MiB, Linux {}; {} rounds{}, medians; (×n) is the median of each round's ratio",
            to_text(&host["cpus"]),
            to_text(&host["cpu"]),
            to_text(&host["memory_mib"]),
            to_text(&host["kernel"]),
            to_text(&host["rounds"]),
            if host["quick"] == true { " (quick run; do not cite)" } else { "" },
        );
        if let Some(versions) = host["versions"].as_object() {
            text.push('\n');
            for (program, version) in versions {
                let _ = writeln!(text, "- {program}: {}", to_text(version));
            }
        }
        for case in &self.cases {
            let _ = writeln!(text, "\n**{}** — {}\n", case.name, case.title);
            let peers: Vec<&str> = case.columns.iter().map(|column| column.peer).collect();
            let _ = writeln!(text, "| | {} | target |", peers.join(" | "));
            let _ = writeln!(text, "| --- |{} --- |", " ---: |".repeat(peers.len()));
            for (index, (name, digits, target)) in case.metrics.iter().enumerate() {
                let cells: Vec<String> = case
                    .columns
                    .iter()
                    .map(|column| format_cell(case, column, index, *digits))
                    .collect();
                let _ = writeln!(text, "| {name} | {} | {target} |", cells.join(" | "));
            }
        }
        text
    }

    /// Renders JSON that also includes the values of every round.
    pub(crate) fn to_json(&self) -> Value {
        let cases: Vec<Value> = self
            .cases
            .iter()
            .map(|case| {
                let metrics: Vec<Value> = case
                    .metrics
                    .iter()
                    .enumerate()
                    .map(|(index, (name, _, target))| {
                        let peers: serde_json::Map<String, Value> = case
                            .columns
                            .iter()
                            .map(|column| {
                                let rounds: Vec<Option<f64>> = column.rounds.iter().map(|round| round[index]).collect();
                                let ratio = case.baseline().and_then(|baseline| column.ratio(baseline, index));
                                let value = json!({ "median": column.median(index), "ratio": ratio, "rounds": rounds });
                                (column.peer.to_owned(), value)
                            })
                            .collect();
                        json!({ "metric": name, "bar": target, "ratio_to": case.baseline, "peers": peers })
                    })
                    .collect();
                json!({ "case": case.name, "title": case.title, "metrics": metrics })
            })
            .collect();
        json!({ "machine": self.host, "cases": cases })
    }
}

/// Formats a column's median for `metric`, with its ratio to the baseline if there is one.
fn format_cell(case: &CaseResult, column: &Column, metric: usize, digits: usize) -> String {
    let Some(value) = column.median(metric) else { return "–".to_owned() };
    match case.baseline().and_then(|baseline| column.ratio(baseline, metric)) {
        Some(ratio) => format!("{value:.digits$} (×{ratio:.2})"),
        None => format!("{value:.digits$}"),
    }
}

/// Returns the median. For an even count, it is the mean of the two middle values.
fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let (above, below) = (values.len() / 2, values.len().checked_sub(1)? / 2);
    Some(f64::midpoint(values[above], values[below]))
}
