//! Invariant 16: the webhook reports a lost node, resolves every problem, and ignores maintenance.

use std::collections::BTreeMap;

use crate::faults::check::{Invariant, Violation};
use crate::faults::history::{History, Injection, Span};

/// Allows for the longest delay between two attempts, which is 60 s.
pub(super) const DEADLINE: f64 = 90.0;
/// In seconds: the failure of the sender (10), the rule's `after` (3) and the wait for related
/// problems (5).
const REPORTED_OUTAGE: f64 = 18.0;

/// Returns a message that the receiver is still waiting for.
pub(super) fn find_unrecovered(history: &History) -> Option<Violation> {
    let latest: BTreeMap<_, _> = history.lifecycle.alerts.iter().map(|a| (&a.key, a)).collect();
    let message = match latest.values().find(|alert| !alert.is_resolved) {
        Some(alert) => format!("the problem {} from {:.2} is not resolved", alert.key, alert.at),
        None => format!("the failure of n{} was not reported", find_unreported(history)?),
    };
    Some(Violation(Invariant::Webhooks, message))
}

/// Checks that stopping or killing a node in maintenance causes no message about it.
pub(super) fn check_maintenance(history: &History) -> Option<Violation> {
    history.lifecycle.maintenance.iter().find_map(|(node, period)| {
        // After any other failure, the sender may not know about the maintenance.
        let is_planned = |failure: &Injection| {
            failure.node == *node && failure.fault.halts() && period.start < failure.span.start
        };
        let is_false = history.failures().all(is_planned) && is_reported(history, *node, *period);
        let message = format!("n{node} was reported during its maintenance");
        is_false.then_some(Violation(Invariant::Webhooks, message))
    })
}

/// Returns a node whose long crash was the only fault of the round, and has not been reported.
fn find_unreported(history: &History) -> Option<usize> {
    let [crash] = history.current_faults().collect::<Vec<_>>()[..] else { return None };
    let stalled: f64 = history.stalls.iter().map(|stall| stall.end - stall.start).sum();
    let is_long = crash.span.end - crash.span.start - stalled >= REPORTED_OUTAGE;
    let is_missing = !is_reported(history, crash.node, crash.span.extended(DEADLINE));
    (crash.fault.is_crash() && is_long && is_missing).then_some(crash.node)
}

fn is_reported(history: &History, node: usize, period: Span) -> bool {
    let mut started = history.lifecycle.alerts.iter().filter(|alert| !alert.is_resolved);
    started.any(|alert| alert.node == node && (period.start..period.end).contains(&alert.at))
}

mod tests {
    use super::*;
    use crate::faults::check::examples::{healthy, span};
    use crate::faults::lifecycle::record::Alert;
    use crate::faults::step::Fault;

    /// Adds a message about node 1 at 8 s for each element of `resolved`.
    fn with_alerts(mut history: History, resolved: &[bool]) -> History {
        for &is_resolved in resolved {
            let key = "node/n1/".into();
            history.lifecycle.alerts.push(Alert { at: 8.0, node: 1, key, is_resolved });
        }
        history
    }

    #[test]
    fn long_crash_must_be_reported_and_resolved() {
        let after = |end, resolved| {
            let history = healthy(30).with_fault(1, Fault::Replace, span(1, end));
            find_unrecovered(&with_alerts(history, resolved))
        };
        assert_eq!(after(20, &[false, true]), None);
        assert_eq!(after(9, &[]), None);
        assert!(after(20, &[]).is_some());
        assert!(after(20, &[false]).is_some());
        assert!(after(20, &[false, true, false]).is_some());
    }

    #[test]
    fn crash_in_maintenance_must_not_be_reported() {
        let history = healthy(20).with_maintenance().with_fault(1, Fault::Kill, span(3, 9));
        assert_eq!(check_maintenance(&history), None);
        let reported = with_alerts(history, &[false, true]);
        assert!(check_maintenance(&reported).is_some());
        assert_eq!(check_maintenance(&reported.with_fault(1, Fault::Isolate, span(0, 9))), None);
    }
}
