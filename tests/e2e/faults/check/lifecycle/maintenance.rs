//! Invariant 13: a node stays in maintenance until the operator ends it, and acquires no floating IP.

use crate::faults::check::{Invariant, Violation};
use crate::faults::history::{History, Span};

/// In seconds. The previous holder removes the address shortly after its successor has added it.
const HANDOVER_TIME: f64 = 1.0;

pub(super) fn check(history: &History) -> Option<Violation> {
    let mut periods = history.lifecycle.maintenance.iter();
    let message = periods.find_map(|(node, period)| find_error(history, *node, *period))?;
    Some(Violation(Invariant::Maintenance, message))
}

fn find_error(history: &History, node: usize, period: Span) -> Option<String> {
    // The node keeps the address if no other node can take it.
    let may_keep_ip = history.current_faults().any(|injection| {
        let (fault, is_peer) = (injection.fault, injection.node != node);
        injection.span.start < period.start && (is_peer || fault.partitions())
    }) || !history.stalls.is_empty();
    let mut has_released = false;
    for sample in history.lifecycle.samples_of(node).filter(|sample| period.contains(sample.span)) {
        let at = sample.span.start;
        // A starting node has its admin API before it has loaded its state and opened its listeners.
        let has_started = sample.active_port.is_some();
        if sample.is_ready || has_started && !sample.is_in_maintenance {
            return Some(format!("n{node} is in service at {at:.2}"));
        }
        let is_overdue = !may_keep_ip && at > period.start + HANDOVER_TIME;
        if sample.has_floating_ip && (has_released || is_overdue) {
            return Some(format!("n{node} has the floating IP at {at:.2}"));
        }
        has_released |= !sample.has_floating_ip;
    }
    None
}

mod tests {
    use super::*;
    use crate::faults::check::examples::{healthy, span};
    use crate::faults::step::Fault;

    #[test]
    fn restart_does_not_end_the_maintenance() {
        let history = healthy(20).with_maintenance().with_fault(1, Fault::Kill, span(5, 6));
        assert_eq!(check(&history), None);
        let after = |change| check(&history.clone().with_samples(1, span(7, 7), change));
        assert!(after(|sample| sample.is_in_maintenance = false).is_some());
        assert!(after(|sample| sample.is_ready = true).is_some());
        assert_eq!(after(|s| (s.is_in_maintenance, s.active_port) = (false, None)), None);
    }

    #[test]
    fn failed_peer_excuses_keeping_the_floating_ip_but_not_acquiring_it() {
        let holding = |period| {
            healthy(20).with_maintenance().with_samples(1, period, |s| s.has_floating_ip = true)
        };
        let without_peer = |history: History| history.with_fault(0, Fault::Kill, span(1, 9));
        assert_eq!(check(&holding(span(0, 3))), None);
        assert!(check(&holding(span(0, 4))).is_some());
        assert_eq!(check(&without_peer(holding(span(0, 8)))), None);
        assert!(check(&without_peer(holding(span(6, 8)))).is_some());
    }
}
