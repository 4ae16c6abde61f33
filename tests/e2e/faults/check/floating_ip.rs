//! Invariant 3: the floating IP is served in time if any healthy node can serve it.

use super::{Invariant, Violation};
use crate::faults::history::{History, Span};

/// In seconds, from `docs/failures.md`.
const DEADLINE: f64 = 10.0;
/// An outage ends with this many consecutive responses, so a flapping address is not served.
const STABLE_PROBES: usize = 3;

pub(super) fn check(history: &History) -> Option<Violation> {
    outages(history).find_map(|outage| {
        let (node, seconds) = unexcused(history, outage).filter(|(_, time)| *time > DEADLINE)?;
        let Span { start, end } = outage;
        let message = format!(
            "not served from {start:.2} to {end:.2}, although n{node} could serve for {seconds:.1} s"
        );
        Some(Violation(Invariant::FloatingIp, message))
    })
}

/// Whether an outage is in progress that can still become the round's first violation.
pub(in crate::faults) fn is_failing_over(history: &History) -> bool {
    !is_served(history)
        && outages(history).last().is_some_and(|outage| unexcused(history, outage).is_some())
        && check(history).is_none()
}

pub(super) fn is_served(history: &History) -> bool {
    history.probes.iter().rev().take(STABLE_PROBES).all(|(_, is_served)| *is_served)
}

/// For each failed probe, the outage up to that probe.
fn outages(history: &History) -> impl Iterator<Item = Span> {
    let (mut start, mut successes) = (0.0, STABLE_PROBES);
    history.probes.iter().filter_map(move |(span, is_served)| {
        if *is_served {
            successes += 1;
            return None;
        }
        if std::mem::take(&mut successes) >= STABLE_PROBES {
            start = span.start;
        }
        Some(Span { start, end: span.start })
    })
}

/// Returns a node that could serve at the end of `outage`, and for how long it could since the last
/// new fault. Its responses to local clients also show that the host was not too busy.
fn unexcused(history: &History, outage: Span) -> Option<(usize, f64)> {
    let faults = || history.faults.iter().filter(|injection| injection.span.start <= outage.end);
    let start = faults().map(|injection| injection.span.start).fold(outage.start, f64::max);
    let healthy_for = |node| {
        let disabling =
            faults().filter(|i| i.node == node && (i.fault.halts() || i.fault.cuts_backends()));
        let earlier = history.observations_of(node).rev().filter(|o| o.span.end <= outage.end);
        let serving = earlier.take_while(|seen| seen.is_ready && seen.backend_status == Some(200));
        let since = start.max(serving.last()?.span.end);
        let since = disabling.map(|injection| injection.span.end).fold(since, f64::max);
        let stalls = history.stalls.iter().filter(|s| s.overlaps(Span { start: since, ..outage }));
        let stalled: f64 = stalls.map(|stall| stall.end - stall.start).sum();
        (since <= outage.end).then_some((node, outage.end - since - stalled))
    };
    (0..history.size).filter_map(healthy_for).max_by(|a, b| a.1.total_cmp(&b.1))
}

mod tests {
    use super::super::examples::{healthy, span};
    use super::*;
    use crate::faults::step::Fault;

    /// Node 0 fails after 2 s, and the address is not served until the history ends.
    fn outage(seconds: u32) -> History {
        let mut history = healthy(seconds).with_fault(0, Fault::DeadPort, span(2, 99));
        history.probes[2..].iter_mut().for_each(|probe| probe.1 = false);
        history
    }

    #[test]
    fn outage_becomes_a_violation_at_the_deadline() {
        assert!(!is_failing_over(&healthy(13)));
        assert!(is_failing_over(&outage(13)) && check(&outage(13)).is_none());
        assert!(!is_failing_over(&outage(14)) && check(&outage(14)).is_some());
    }

    #[test]
    fn single_response_does_not_end_an_outage() {
        let mut history = outage(15);
        history.probes[8].1 = true;
        assert!(check(&history).is_some());
    }

    #[test]
    fn outage_is_excused_only_while_no_node_can_serve() {
        let with_standby = |fault| outage(30).with_fault(1, fault, span(1, 25));
        assert_eq!(check(&with_standby(Fault::Freeze)), None);
        assert!(check(&with_standby(Fault::FullDisk)).is_some());
        assert!(check(&with_standby(Fault::Isolate)).is_some());
        assert_eq!(check(&outage(30).with(1, span(0, 25), |seen| seen.is_ready = false)), None);
    }
}
