//! Invariant 14: an edit of a backend ends its override, and a rollback does not restore it.

use crate::faults::check::{Invariant, Violation};
use crate::faults::history::History;
use crate::faults::step::Fault;

pub(super) fn check(history: &History) -> Option<Violation> {
    let record = &history.lifecycle;
    // Nodes keep the override while a peer does not respond.
    if let Some(at) = record.ineffective_edit
        && history.is_undisturbed()
    {
        let message = format!("the edit at {at:.2} did not end the override");
        return Some(Violation(Invariant::Overrides, message));
    }
    let revived = record.samples.iter().find(|sample| {
        let is_recovered = history.recovered.is_some_and(|(at, _)| at < sample.span.start);
        // A restarted node may have to learn from its peers that the override has ended.
        sample.has_override
            && (is_recovered || !history.has_fault(sample.node, Fault::restarts))
            && record.ended_overrides.iter().any(|period| period.contains(sample.span))
    })?;
    let message = format!("n{} has an ended override at {:.2}", revived.node, revived.span.start);
    Some(Violation(Invariant::Overrides, message))
}

mod tests {
    use super::*;
    use crate::faults::check::examples::{healthy, span};

    #[test]
    fn ended_override_must_not_return() {
        let listed = |period| {
            let mut history = healthy(20).with_samples(1, period, |s| s.has_override = true);
            history.lifecycle.ended_overrides.push(span(5, 99));
            history
        };
        assert_eq!(check(&listed(span(1, 4))), None);
        assert!(check(&listed(span(9, 20))).is_some());
        assert!(check(&listed(span(9, 20)).with_fault(0, Fault::Restore, span(7, 8))).is_some());
    }

    #[test]
    fn only_a_failure_delays_the_end_of_an_override() {
        let mut history = healthy(20);
        history.lifecycle.ineffective_edit = Some(5.0);
        assert!(check(&history).is_some());
        assert_eq!(check(&history.with_fault(1, Fault::Freeze, span(4, 12))), None);
    }
}
