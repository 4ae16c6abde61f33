//! Logs the changes made by overrides from peers or from disk. The log of a node that rejects a
//! client then shows why, even if the ban was issued on another node.

use std::time::{Duration, Instant};

use super::entry::{Override, OverrideKey, OverrideValue, format_client};

/// Maximum number of overrides logged individually per batch.
const MOST_LOGGED: usize = 20;

/// The changes of one merge.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    told: Vec<String>,
    more: usize,
}

impl Arrivals {
    /// Records that node `by` changed `key` from `before` to `after`. An override that is inactive
    /// both before and after is skipped, because a joining node also receives lifted and expired
    /// ones.
    pub(super) fn add(
        &mut self,
        key: &OverrideKey,
        before: Option<&Override>,
        after: Option<&Override>,
        by: &str,
        now: Instant,
    ) {
        if before.is_none() && after.is_none() {
            return;
        }
        if self.told.len() == MOST_LOGGED {
            self.more += 1;
            return;
        }
        // `by` is safe to log, because rows with unprintable names are rejected.
        self.told.push(format!("{}, issued on {by}", describe(key, after, now)));
    }

    /// Logs the changes. Do not call this while holding a lock.
    pub(super) fn log(self) {
        self.told.iter().for_each(|text| tracing::info!("override: {text}"));
        if self.more > 0 {
            tracing::info!("override: {} more changes in the same batch", self.more);
        }
    }
}

fn describe(key: &OverrideKey, after: Option<&Override>, now: Instant) -> String {
    let left = after.and_then(|entry| entry.ends).map(|ends| ends.saturating_duration_since(now));
    let value = after.map_or(OverrideValue::Lifted, |entry| entry.value);
    match (key, value) {
        (OverrideKey::Client(client), OverrideValue::Ban { cut }) => {
            let left = left.map(|left| Duration::from_secs_f64(left.as_secs_f64().round()));
            let left = left.map(|left| format!(" for {}", humantime::format_duration(left)));
            let cut = if cut { ", open connections are closed" } else { "" };
            format!("{} is banned{}{cut}", format_client(*client), left.unwrap_or_default())
        }
        (OverrideKey::Client(client), _) => {
            format!("{} is no longer banned", format_client(*client))
        }
        (OverrideKey::Drain(at), OverrideValue::Drain { .. }) => {
            format!("{} is drained in {}", at.backend, at.rule)
        }
        (OverrideKey::Drain(at), _) => {
            format!("{} is no longer drained in {}", at.backend, at.rule)
        }
        (OverrideKey::Backend(at), OverrideValue::Remove { .. }) => {
            format!("{} is no longer a backend of {}", at.backend, at.rule)
        }
        (
            OverrideKey::Backend(at),
            OverrideValue::Add { weight } | OverrideValue::Weight { weight, .. },
        ) => {
            format!("{} is a backend of {} with weight {weight}", at.backend, at.rule)
        }
        (OverrideKey::Backend(at), _) => {
            format!("{} in {} is reset to its configured state", at.backend, at.rule)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::BackendRef;
    use super::super::store::OverrideStore;
    use super::*;
    use crate::base::{Actor, BootId, NodeId, NodeName, time};

    /// Returns the log lines of a node that receives another node's overrides.
    fn arriving(orders: &[(OverrideKey, OverrideValue, Option<Duration>)]) -> Vec<String> {
        let now = time::now();
        let store = |id| {
            let writer = Actor { node: NodeId(id), boot: BootId::new(0) };
            OverrideStore::new(writer, &NodeName::from("n2"))
        };
        let (mut there, mut here) = (store(2), store(1));
        let mut arrivals = Arrivals::default();
        for (key, value, length) in orders {
            there.issue(now, 0, key, *value, *length).unwrap();
            for row in there.rows(now) {
                here.merge_telling(now, &row, &mut arrivals);
            }
        }
        arrivals.told
    }

    #[test]
    fn an_order_of_another_node_is_told_once_when_it_arrives() {
        let client = OverrideKey::Client("203.0.113.0/24".parse().unwrap());
        let at = BackendRef { rule: "web".into(), backend: "10.0.0.1:80".parse().unwrap() };
        let (drain, backend) = (OverrideKey::Drain(at.clone()), OverrideKey::Backend(at));
        let told = arriving(&[
            (client.clone(), OverrideValue::Ban { cut: true }, Some(Duration::from_secs(600))),
            (client, OverrideValue::Lifted, None),
            (drain.clone(), OverrideValue::Drain { fingerprint: 7, cut: false }, None),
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
        assert_eq!(told, expected);
    }

    #[test]
    fn what_was_lifted_long_ago_is_no_news() {
        let client = OverrideKey::Client("203.0.113.7/32".parse().unwrap());
        assert_eq!(arriving(&[(client, OverrideValue::Lifted, None)]), [""; 0]);
    }
}
