//! Invariant 17: connected nodes use the same active backend, and leave it only if it fails.

use crate::faults::check::{Invariant, Violation};
use crate::faults::history::{History, Span};

/// In seconds: two failed health checks, the decision and the next sample, with some slack.
const FAILOVER_TIME: f64 = 7.0;
/// A stall of this many seconds can fail the health checks of all nodes.
const LONG_STALL: f64 = 1.0;

pub(super) fn find_unrecovered(history: &History, healed: f64) -> Option<Violation> {
    let latest_port = |node| {
        history.lifecycle.samples_of(node).rfind(|sample| sample.span.start > healed)?.active_port
    };
    let ports: Vec<_> = (0..history.size).map(latest_port).collect();
    if ports.iter().all(|port| port.is_some() && *port == ports[0]) {
        return None;
    }
    Some(Violation(Invariant::ActiveBackend, format!("the nodes use the backends {ports:?}")))
}

/// Checks that a healthy cluster leaves a failed backend.
pub(super) fn check_failover(history: &History) -> Option<Violation> {
    history.lifecycle.outages.iter().find_map(|(port, outage)| {
        let period = Span { end: outage.start + FAILOVER_TIME, ..*outage };
        if !history.is_undisturbed() || !outage.contains(period) {
            return None;
        }
        let has_moved = |node: &usize| {
            let mut samples = history.lifecycle.samples_of(*node);
            samples.any(|s| period.overlaps(s.span) && s.active_port.is_some_and(|p| p != *port))
        };
        let node = (0..history.size).find(|node| !has_moved(node))?;
        let message = format!("n{node} did not leave the backend {port} by {:.2}", period.end);
        Some(Violation(Invariant::ActiveBackend, message))
    })
}

/// Checks that no node leaves a backend that has not failed, which includes every failback.
pub(super) fn check_no_failback(history: &History) -> Option<Violation> {
    if may_choose_again(history) {
        return None;
    }
    let record = &history.lifecycle;
    for node in 0..history.size {
        let mut previous = record.initial_active_port;
        for sample in record.samples_of(node) {
            let (Some(port), Span { end, .. }) = (sample.active_port, sample.span) else {
                continue;
            };
            let Some(left) = previous.replace(port).filter(|left| *left != port) else { continue };
            if !record.outages.iter().any(|(failed, span)| *failed == left && span.start < end) {
                let message = format!("n{node} left the healthy backend {left} at {end:.2}");
                return Some(Violation(Invariant::ActiveBackend, message));
            }
        }
    }
    None
}

/// Whether the deciding nodes may have seen a healthy backend down, or may have lost their choice.
fn may_choose_again(history: &History) -> bool {
    let has_cut = history.failures().any(|failure| failure.fault.cuts_backends());
    let has_lost_disk = (0..history.size).any(|node| history.lost_disk(node));
    // A node saves the choice up to a second after a change.
    let has_unsaved_choice = !history.lifecycle.outages.is_empty()
        && history.failures().any(|failure| failure.fault.is_crash());
    // The survivor of two nodes decides alone.
    has_cut && history.size == 2
        || (has_cut || has_lost_disk || has_unsaved_choice) && history.failures().count() > 1
        || history.stalls.iter().any(|stall| stall.end - stall.start > LONG_STALL)
}

mod tests {
    use super::*;
    use crate::faults::check::examples::{healthy, span};
    use crate::faults::lifecycle::record::Sample;
    use crate::faults::step::Fault;

    /// Backend 1 is down from 2 s to 10 s. Node 0 moves at 5 s, and node 1 for `period`.
    fn failover(period: Span) -> History {
        let use_standby = |sample: &mut Sample| sample.active_port = Some(2);
        let history = healthy(20).with_samples(0, span(5, 20), use_standby);
        let mut history = history.with_samples(1, period, use_standby);
        history.lifecycle.outages.push((1, span(2, 10)));
        history
    }

    #[test]
    fn all_nodes_must_move_to_the_same_backend() {
        assert_eq!(check_failover(&failover(span(6, 20))), None);
        assert_eq!(find_unrecovered(&failover(span(6, 20)), 10.0), None);
        assert!(check_failover(&failover(span(10, 20))).is_some());
        assert!(find_unrecovered(&failover(span(30, 30)), 10.0).is_some());
    }

    #[test]
    fn recovered_backend_must_stay_a_standby() {
        assert_eq!(check_no_failback(&failover(span(6, 20))), None);
        assert!(check_no_failback(&failover(span(6, 14))).is_some());
    }

    #[test]
    fn old_state_changes_the_choice_only_if_the_peers_fail_too() {
        let history = healthy(20).with_samples(1, span(8, 8), |s| s.active_port = Some(2));
        let history = history.with_fault(1, Fault::Restore, span(5, 7));
        assert!(check_no_failback(&history).is_some());
        assert_eq!(check_no_failback(&history.with_fault(0, Fault::Kill, span(5, 9))), None);
    }
}
