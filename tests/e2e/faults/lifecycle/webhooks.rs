//! Reads the messages that the webhook's receiver has collected.

use std::time::SystemTime;

use serde_json::Value;

use super::record::Alert;
use super::sample::{items, text};
use crate::faults::features::Features;
use crate::faults::testbed::Testbed;

/// Moves the new messages into the history.
pub(in crate::faults) fn collect(bed: &Testbed, features: &Features) {
    for message in features.take_messages() {
        let (created, summary) = (text(&message["timestamp"]), text(&message["data"]["text"]));
        bed.note(bed.now(), format!("webhook message from {created}: {summary:?}"));
        bed.history.lock().lifecycle.alerts.extend(alerts(&message, bed.started_at));
    }
}

/// Returns only the problems of nodes, because those of traffic take minutes to resolve.
fn alerts(message: &Value, started_at: SystemTime) -> impl Iterator<Item = Alert> {
    let created = humantime::parse_rfc3339(&text(&message["timestamp"])).unwrap();
    let at = created.duration_since(started_at).unwrap_or_default().as_secs_f64();
    let is_resolved = message["type"] == "problem.resolved";
    items(&message["data"]["problems"]).filter_map(move |problem| {
        let key = text(&problem["key"]);
        // Every name starts with the node's number.
        let node = key.strip_prefix("node/n")?.get(..1)?.parse().ok()?;
        Some(Alert { at, node, key, is_resolved })
    })
}
