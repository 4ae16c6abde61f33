//! Invariant 4 for the connection limit, with the bounds of `docs/internals/accuracy.md`.

use super::{Invariant, Violation};
use crate::faults::history::{Admission, History, Span};
use crate::faults::rules::CONNECTION_LIMIT;

/// The seconds after a failure in which nodes may still count separately.
const REJOIN_TIME: f64 = 8.0;

/// A healthy cluster admits no connection beyond the limit, even during upgrades and applies. While
/// nodes fail, join or are partitioned, the limit applies to each node.
pub(super) fn check(history: &History) -> Option<Violation> {
    let mut admissions = history.connections.iter().filter(|(_, a)| a.span.start >= history.start);
    admissions.find_map(|(id @ (node, _), admission)| {
        let is_split = may_be_split(history, admission.span);
        let open = others_open(history, *id, admission).filter(|n| !is_split || n == node).count();
        let at = admission.span.end;
        let message = format!("n{node} admitted a connection at {at:.2} while {open} were open");
        (open >= CONNECTION_LIMIT).then_some(Violation(Invariant::Limits, message))
    })
}

/// Whether nodes may have counted separately during `span`.
pub(super) fn may_be_split(history: &History, span: Span) -> bool {
    let failures = history.faults.iter().filter(|i| i.fault.halts() || i.fault.partitions());
    let mut failures = failures.map(|i| i.span).chain(history.stalls.iter().copied());
    failures.any(|failure| failure.extended(REJOIN_TIME).overlaps(span))
}

/// Whether an admission after `since` has filled the limit, which shows that no slot has leaked.
pub(super) fn reached_limit(history: &History, since: f64) -> bool {
    history.connections.iter().filter(|(_, new)| new.span.start > since).any(|(id, new)| {
        let admitted = Admission { span: Span { start: new.span.end, ..new.span }, ..*new };
        others_open(history, *id, &admitted).count() + 1 >= CONNECTION_LIMIT
    })
}

/// The node of each other connection that was certainly open throughout an admission.
fn others_open(
    history: &History,
    id: (usize, usize),
    new: &Admission,
) -> impl Iterator<Item = usize> {
    let open = history.connections.iter().filter(move |(other_id, other)| {
        **other_id != id && other.span.end <= new.span.start && other.open_until >= new.span.end
    });
    open.map(|((node, _), _)| *node)
}

mod tests {
    use super::super::examples::{healthy, span};
    use super::*;
    use crate::faults::step::Fault;

    /// The limit is in use until 30 s, and node 0 admits further connections.
    fn with_extra(count: usize, span: Span) -> History {
        let mut history = healthy(30);
        let admission = Admission { span, open_until: 40.0 };
        history.connections.extend((0..count).map(|id| ((0, 100 + id), admission)));
        history
    }

    #[test]
    fn only_a_certain_overlap_exceeds_the_limit() {
        assert!(check(&with_extra(1, span(20, 21))).is_some());
        assert_eq!(check(&with_extra(1, span(29, 31))), None);
    }

    #[test]
    fn each_side_of_a_partition_has_the_limit() {
        let partitioned = |count, end| {
            check(&with_extra(count, span(20, 20)).with_fault(0, Fault::Isolate, span(1, end)))
        };
        assert_eq!(partitioned(3, 25), None);
        assert!(partitioned(4, 25).is_some());
        assert!(partitioned(1, 5).is_some());
    }

    #[test]
    fn leaked_slot_is_noticed() {
        let mut history = healthy(30);
        assert!(reached_limit(&history, 10.0));
        history.connections.pop_first();
        assert!(!reached_limit(&history, 10.0));
    }
}
