//! Logs the changes made by overrides from peers or from disk. The log of a node that rejects a
//! client then shows why, even if the ban was issued on another node.

use std::time::{Duration, Instant};

use super::entry::{Override, OverrideKey, OverrideValue, format_client};
use super::split::Split;

const LOG_TARGET: &str = "tidegate::cluster::overrides::change_log";

/// Maximum number of overrides logged individually per batch.
const MAX_LOGGED_CHANGES: usize = 20;

/// The changes of one merge.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    lines: Vec<String>,
    omitted: usize,
}

impl ChangeLog {
    /// Records that the node `issuer` changed `key` from `before` to `after`. An override that is
    /// inactive both before and after is skipped, because a joining node also receives lifted and
    /// expired ones.
    pub(super) fn add(
        &mut self,
        key: &OverrideKey,
        before: Option<&Override>,
        after: Option<&Override>,
        issuer: &str,
        now: Instant,
    ) {
        // A pool logs its active backend itself, because the row has no address.
        if key.pool_of_choice().is_some() {
            return;
        }
        // Lifting the row of a split changes nothing.
        if after.is_none() && (before.is_none() || Split::from_key(key).is_some()) {
            return;
        }
        if self.lines.len() == MAX_LOGGED_CHANGES {
            self.omitted += 1;
            return;
        }
        // `issuer` is safe to log, because rows with unprintable names are rejected.
        self.lines.push(format!("{}, issued on {issuer}", describe(key, after, now)));
    }

    /// Logs the changes. Do not call this while holding a lock.
    pub(super) fn log(self) {
        self.lines.iter().for_each(|text| tracing::info!(target: LOG_TARGET, "override: {text}"));
        if self.omitted > 0 {
            tracing::info!(target: LOG_TARGET, "override: {} more changes in the same batch", self.omitted);
        }
    }
}

/// Returns the log text for the new state of `key`. `after` is `None` if no override applies
/// now.
fn describe(key: &OverrideKey, after: Option<&Override>, now: Instant) -> String {
    if let Some(split) = Split::from_key(key) {
        return split.to_string();
    }
    let remaining =
        after.and_then(|entry| entry.expires_at).map(|ends| ends.saturating_duration_since(now));
    let value = after.map_or(OverrideValue::Lifted, |entry| entry.value);
    match (key, value) {
        (OverrideKey::Client(client), OverrideValue::Ban { close_connections }) => {
            let remaining =
                remaining.map(|remaining| Duration::from_secs_f64(remaining.as_secs_f64().round()));
            let remaining = remaining
                .map(|remaining| format!(" for {}", humantime::format_duration(remaining)));
            let close_note = if close_connections { ", open connections are closed" } else { "" };
            format!(
                "{} is banned{}{close_note}",
                format_client(*client),
                remaining.unwrap_or_default()
            )
        }
        (OverrideKey::Client(client), _) => {
            format!("{} is no longer banned", format_client(*client))
        }
        (OverrideKey::Drain(target), OverrideValue::Drain { .. }) => {
            format!("{} is drained in {}", target.backend, target.rule)
        }
        (OverrideKey::Drain(target), _) => {
            format!("{} is no longer drained in {}", target.backend, target.rule)
        }
        (OverrideKey::Backend(target), OverrideValue::Remove { .. }) => {
            format!("{} is no longer a backend of {}", target.backend, target.rule)
        }
        (
            OverrideKey::Backend(target),
            OverrideValue::Add { weight } | OverrideValue::Weight { weight, .. },
        ) => {
            format!("{} is a backend of {} with weight {weight}", target.backend, target.rule)
        }
        (OverrideKey::Backend(target), _) => {
            format!("{} in {} is reset to its configured state", target.backend, target.rule)
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{Actor, BootId, NodeId, NodeName, time};

    use super::super::entry::BackendRef;
    use super::super::store::OverrideStore;
    use super::*;

    /// Returns the log lines of a node that receives another node's overrides.
    fn log_lines_for(overrides: &[(OverrideKey, OverrideValue, Option<Duration>)]) -> Vec<String> {
        let now = time::now();
        let new_store = |id| {
            let writer = Actor { node: NodeId(id), boot: BootId::new(0) };
            OverrideStore::new(writer, &NodeName::from("n2"))
        };
        let (mut remote, mut local) = (new_store(2), new_store(1));
        let mut change_log = ChangeLog::default();
        for (key, value, duration) in overrides {
            remote.issue(now, 0, key, *value, *duration).unwrap();
            for row in remote.rows(now) {
                local.merge_and_log(now, &row, &mut change_log);
            }
        }
        change_log.lines
    }

    #[test]
    fn remote_override_is_logged_once_on_arrival() {
        let client = OverrideKey::Client("203.0.113.0/24".parse().unwrap());
        let target = BackendRef { rule: "web".into(), backend: "10.0.0.1:80".parse().unwrap() };
        let (drain, backend) = (OverrideKey::Drain(target.clone()), OverrideKey::Backend(target));
        let lines = log_lines_for(&[
            (
                client.clone(),
                OverrideValue::Ban { close_connections: true },
                Some(Duration::from_secs(600)),
            ),
            (client, OverrideValue::Lifted, None),
            (
                drain.clone(),
                OverrideValue::Drain { fingerprint: 7, close_connections: false },
                None,
            ),
            (drain, OverrideValue::Lifted, None),
            (backend.clone(), OverrideValue::Add { weight: 3 }, None),
            (backend, OverrideValue::Remove { fingerprint: 7 }, None),
        ]);
        let expected = [
            "203.0.113.0/24 is banned for 10m, open connections are closed, issued on n2",
            "203.0.113.0/24 is no longer banned, issued on n2",
            "10.0.0.1:80 is drained in web, issued on n2",
            "10.0.0.1:80 is no longer drained in web, issued on n2",
            "10.0.0.1:80 is a backend of web with weight 3, issued on n2",
            "10.0.0.1:80 is no longer a backend of web, issued on n2",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn already_lifted_override_is_not_logged() {
        let client = OverrideKey::Client("203.0.113.7/32".parse().unwrap());
        assert_eq!(log_lines_for(&[(client, OverrideValue::Lifted, None)]), [""; 0]);
    }
}
