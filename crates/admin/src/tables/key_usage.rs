//! The results of `tidegate limits show` and `tidegate limits reset`.

use super::layout::{Table, Width, truncate};
use crate::api::key_usage::{BucketUsage, KeyAction, KeyUsage};
use crate::humanize;

/// Renders one row per bucket, followed by the nodes that did not respond.
pub fn render_key_usage(usage: &KeyUsage, action: KeyAction, width: Width) -> String {
    let (counts, missing_label): (&[&'static str], _) = match action {
        KeyAction::Show => (&[">USED", ">LEFT", ">FULL IN"], "missing"),
        KeyAction::Reset => (&[">CLEARED"], "not confirmed"),
    };
    let header = [&["LIMIT", "~BY", "KEY", "SCOPE", "RATE"][..], counts].concat();
    let mut table = Table::new(&header);
    table.rows.extend(usage.limits.iter().map(|bucket| cells(bucket)[..header.len()].to_vec()));
    let mut text = table.render(width);
    for missing in &usage.missing {
        text +=
            &truncate(&format!("{missing_label}: {} {}", missing.node, missing.why), usize::MAX);
        text.push('\n');
    }
    text
}

/// Returns the cells of one rate limit bucket, in the column order of `limits show`. An exempt key
/// has no usage, so its counts are dashes.
fn cells(bucket: &BucketUsage) -> [String; 8] {
    let mut rate = match (bucket.exempt, bucket.overridden) {
        (true, _) => "exempt".to_owned(),
        (false, true) => format!("{} (override)", bucket.rate_text),
        (false, false) => bucket.rate_text.clone(),
    };
    if let Some(plan) = &bucket.plan {
        rate = format!("{rate} (plan {plan})");
    }
    if bucket.current {
        rate += ", current";
    }
    if bucket.metered && !bucket.exempt {
        rate += ", metered";
    }
    let if_limited = |text: String| if bucket.exempt { "-".to_owned() } else { text };
    [
        bucket.limit.clone(),
        bucket.by.clone(),
        bucket.key.clone(),
        bucket.node.as_ref().map_or_else(|| "cluster".to_owned(), |node| format!("node {node}")),
        rate,
        if_limited(bucket.used.to_string()),
        if_limited(bucket.remaining.to_string()),
        if_limited(humanize::seconds(bucket.reset_s.ceil())),
    ]
}
