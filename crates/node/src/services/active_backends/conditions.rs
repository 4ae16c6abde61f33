//! Delays the report of a condition, because nodes disagree briefly in every failover.

use std::collections::BTreeMap;
use std::time::Instant;

/// The description of each current condition, and the time from which it is reported.
#[derive(Default)]
pub(super) struct Conditions(BTreeMap<String, Instant>);

impl Conditions {
    /// Replaces the conditions. A condition that continues keeps its earlier time.
    pub(super) fn update(&mut self, current: Vec<(String, Instant)>) {
        let previous = std::mem::take(&mut self.0);
        for (description, due_at) in current {
            let due_at = previous.get(&description).copied().unwrap_or(due_at);
            self.0.insert(description, due_at);
        }
    }

    /// Describes the conditions that have lasted long enough.
    pub(super) fn describe(&self, now: Instant) -> Option<String> {
        let due = self.0.iter().filter(|(_, due_at)| **due_at <= now);
        let descriptions: Vec<_> = due.map(|(description, _)| description.as_str()).collect();
        (!descriptions.is_empty()).then(|| descriptions.join("; "))
    }
}
