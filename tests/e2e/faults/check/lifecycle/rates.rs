//! Invariant 4 for leased limits, with the bounds of `docs/reference/rate-limits.md`.

use crate::faults::check::connections::may_be_split;
use crate::faults::check::{Invariant, Violation};
use crate::faults::history::History;
use crate::faults::lifecycle::bursts::{BURST, RATE};
use crate::faults::lifecycle::record::Burst;
use crate::faults::step::Fault;

const TOLERANCE: f64 = 0.1;

/// A healthy cluster admits as much as one bucket. While nodes fail, the limit applies to each node.
pub(super) fn check(history: &History) -> Option<Violation> {
    let message = history.lifecycle.bursts.iter().find_map(|burst| find_error(history, burst))?;
    Some(Violation(Invariant::Limits, message))
}

fn find_error(history: &History, burst: &Burst) -> Option<String> {
    let at = burst.span.start;
    let bucket = BURST as f64 + RATE as f64 * (burst.span.end - at);
    let max = (bucket * (1.0 + TOLERANCE)) as usize;
    if may_be_split(history, burst.span) {
        // A restart refills the node's bucket.
        let mut running = (0..history.size).filter(|n| !history.has_fault(*n, Fault::restarts));
        let node = running.find(|node| burst.admitted_by(*node) > max)?;
        return Some(format!("n{node} admitted more than {max} of the burst at {at:.2}"));
    }
    let outcomes = || burst.outcomes.iter().flatten();
    let count = |outcome| outcomes().filter(|other| **other == outcome).count();
    let min = ((bucket * (1.0 - TOLERANCE)) as usize).min(outcomes().count());
    let (admitted, min) = (count(Some(true)), min.saturating_sub(count(None)));
    let message = format!("the burst at {at:.2} got {admitted} admissions, not {min} to {max}");
    (!(min..=max).contains(&admitted)).then_some(message)
}

mod tests {
    use super::*;
    use crate::faults::check::examples::{healthy, span};

    /// Each of two nodes gets 100 requests in 2 s, of which one bucket admits 60.
    fn admitting(counts: [usize; 2]) -> History {
        let outcomes = counts.map(|count| (0..100).map(|index| Some(index < count)).collect());
        let mut history = healthy(20);
        history.lifecycle.bursts.push(Burst { span: span(5, 7), outcomes: outcomes.into() });
        history
    }

    #[test]
    fn healthy_cluster_is_within_ten_percent_of_one_bucket() {
        let accepted = (0..70).filter(|count| check(&admitting([30, *count])).is_none());
        assert!(accepted.eq(24..=36));
    }

    #[test]
    fn each_side_of_a_partition_has_one_bucket() {
        let partitioned =
            |counts| check(&admitting(counts).with_fault(0, Fault::Isolate, span(1, 9)));
        assert_eq!(partitioned([60, 60]), None);
        assert!(partitioned([60, 67]).is_some());
    }
}
