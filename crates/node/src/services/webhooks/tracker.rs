//! Decides when problems have started or ended, and which of them share a message.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use tidegate_admin::overview::Overview;
use tidegate_admin::overview::summary::{Problem, node_key};

use super::ledger::Ledger;
use super::message::{Alert, EventType};

/// The runbook heading for failed deliveries.
pub(super) const DELIVERY_HELP: &str = "webhook-delivery";

/// How long a problem must be absent before it is resolved.
const RESOLVE_AFTER: Duration = Duration::from_secs(5);
/// Problems that start or end within this time share a message.
const GROUP_WINDOW: Duration = Duration::from_secs(5);
/// Only this many of the most severe problems are reported, so that they fit into the ledger.
const MAX_PROBLEMS: usize = 200;

/// The problems of the cluster at one time.
pub(super) struct Observation {
    /// Most severe first, with unique keys.
    problems: Vec<Problem>,
    keys: HashSet<String>,
    /// The key prefixes of the nodes that did not respond, and whose problems may continue.
    unknown: Vec<String>,
}

/// The sender's timers for the differences between the observed and the reported problems.
#[derive(Default)]
pub(super) struct Tracker {
    has_observed: bool,
    starting: Timers,
    ending: Timers,
}

/// When each pending change was first observed, by problem key.
#[derive(Default)]
struct Timers(HashMap<String, Instant>);

impl From<Overview> for Observation {
    fn from(overview: Overview) -> Observation {
        let (mut problems, mut unknown) = (overview.verdict.problems, Vec::new());
        for node in &overview.nodes {
            let key = node_key(&node.name);
            // A graceful shutdown is planned, and is part of a rolling restart.
            if node.why.as_deref().is_some_and(|why| why.starts_with("draining")) {
                problems.retain(|problem| problem.key != key);
            }
            if node.connections.is_none() && node.state != "left" && !node.maintenance {
                unknown.push(key);
            }
        }
        // A failed delivery must not cause further messages.
        problems.retain(|problem| problem.help != DELIVERY_HELP);
        let mut keys = HashSet::new();
        problems.retain(|problem| keys.insert(problem.key.clone()));
        problems.truncate(MAX_PROBLEMS);
        Observation { problems, keys, unknown }
    }
}

impl Observation {
    fn has_ended(&self, key: &str) -> bool {
        !self.keys.contains(key) && !self.unknown.iter().any(|prefix| key.starts_with(prefix))
    }
}

impl Tracker {
    /// Returns the groups of problems to report now. A problem that becomes more severe starts again.
    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        ledger: &Ledger,
        after: Duration,
        now: Instant,
    ) -> Vec<(EventType, Vec<Alert>)> {
        if !self.has_observed {
            self.has_observed = true;
            self.starting.backdate(&observation.problems, after, now);
        }
        let started = observation.problems.iter().filter(|problem| {
            ledger.open_alert(&problem.key).is_none_or(|alert| alert.level < problem.level)
        });
        let ended = ledger.open_alerts().filter(|alert| observation.has_ended(&alert.key));
        let mut events = vec![
            (EventType::Started, self.starting.due(started.map(Alert::from).collect(), after, now)),
            (EventType::Resolved, self.ending.due(ended.cloned().collect(), RESOLVE_AFTER, now)),
        ];
        events.retain(|(_, alerts)| !alerts.is_empty());
        events
    }
}

impl Timers {
    /// Credits each problem with its known age, so that a new sender does not repeat the delay.
    fn backdate(&mut self, problems: &[Problem], delay: Duration, now: Instant) {
        for problem in problems {
            let age =
                Duration::try_from_secs_f64(problem.since_s.unwrap_or(0.0)).unwrap_or_default();
            self.0.insert(problem.key.clone(), now.checked_sub(age.min(delay)).unwrap_or(now));
        }
    }

    /// Returns the changes that have been `pending` for `delay` without interruption. The oldest
    /// change waits for the others in its group.
    fn due(&mut self, mut pending: Vec<Alert>, delay: Duration, now: Instant) -> Vec<Alert> {
        let previous = std::mem::take(&mut self.0);
        for alert in &pending {
            self.0.insert(alert.key.clone(), previous.get(&alert.key).copied().unwrap_or(now));
        }
        let oldest = self.0.values().copied().min().unwrap_or(now);
        if self.0.values().any(|&start| start - oldest <= GROUP_WINDOW && now - start < delay) {
            return Vec::new();
        }
        pending.retain(|alert| now - self.0[&alert.key] >= delay);
        self.0.retain(|_, start| now - *start < delay);
        pending
    }
}
