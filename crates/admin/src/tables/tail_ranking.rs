//! The ranking of `tidegate tail --group-by`.

use serde::Serialize;

use super::layout::{Table, Width};
use crate::humanize;

/// The busiest groups since the start of a tail.
#[derive(Debug, Serialize)]
pub struct TailRanking {
    /// The duration of the tail.
    pub seconds: f64,
    /// The requests and connections of all groups, including those that are not listed.
    pub count: u64,
    /// Whether the figures are extrapolated, because the nodes have dropped entries.
    pub estimated: bool,
    /// The busiest group comes first.
    pub groups: Vec<TailGroup>,
}

/// The traffic that has one value in common.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TailGroup {
    /// The value, or `None` for the entries that lack one.
    pub key: Option<String>,
    /// Requests and connections.
    pub count: u64,
    /// Responses with a status of 400 or above.
    pub errors: u64,
    /// The sum of the durations.
    pub total_ms: f64,
    /// The bytes that were sent to clients.
    pub bytes_down: u64,
}

/// `tidegate tail --group-by`.
pub fn render_tail_ranking(ranking: &TailRanking, width: Width) -> String {
    let mut table =
        Table::new(&[">COUNT", ">SHARE", ">PER SEC", ">ERRORS", ">MEAN TIME", ">SENT", "~GROUP"]);
    for group in &ranking.groups {
        let count = group.count as f64;
        table.rows.push(vec![
            humanize::count(group.count),
            format!("{:.0}%", 100.0 * count / ranking.count as f64),
            humanize::rate(count / ranking.seconds),
            humanize::count(group.errors),
            format!("{:.1} ms", group.total_ms / count),
            humanize::bytes(group.bytes_down),
            group.key.clone().unwrap_or_else(|| "(unknown)".to_owned()),
        ]);
    }
    let note = if ranking.estimated { ", estimated from a sample" } else { "" };
    let (count, time) = (humanize::count(ranking.count), humanize::seconds(ranking.seconds));
    format!("{}total: {count} in {time}{note}\n", table.render(width))
}
