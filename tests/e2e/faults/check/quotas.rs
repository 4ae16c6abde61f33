//! Invariant 4 for exact quotas, with the bounds of `docs/internals/accuracy.md`.
//!
//! After the recovery, each key is used until all nodes reject it. Its admissions must then add up to
//! its quota. The bounds for one failure apply to every round, because a busy host freezes nodes too.

use super::{Invariant, Violation};
use crate::faults::history::{History, Injection, Key, QuotaRequest};
use crate::faults::rules::{QUOTA, overridden_quota};
use crate::faults::step::Fault;

const MAX_LOST_PERCENT: usize = 5;
const MAX_EXTRA_PERCENT: usize = 3;
/// The seconds of usage that a crashed node may not have saved.
const UNSAVED_TIME: f64 = 10.0;

pub(super) fn check(history: &History) -> Vec<Violation> {
    history.keys().filter_map(|key| check_key(history, key)).collect()
}

fn check_key(history: &History, key: Key) -> Option<Violation> {
    let version = history.recovered?.1.rules?;
    let quota = if key == Key::Overridden { overridden_quota(version) } else { QUOTA };
    let requests =
        |outcome| history.requests.iter().filter(move |r| r.key == key && r.is_admitted == outcome);
    let count = |outcome| requests(outcome).filter(|r| r.at >= history.start).count();
    let (admitted, unknown) = (count(Some(true)), count(None));
    let is_reset = key == Key::Spent && history.resets.contains(&true);
    let (due, available) = match key {
        Key::Spent if history.resets.is_empty() => {
            (0, quota.saturating_sub(requests(Some(true)).count() - admitted))
        }
        Key::Spent if !is_reset => (0, quota),
        // Each side can admit the remaining quota. The other keys last until the usage is summed.
        Key::Greedy if may_split(history) => (quota, quota * history.size),
        // Each node's latest request may not be settled yet when the quota runs out.
        Key::Metered => (quota, quota + history.size),
        _ => (quota, quota),
    };
    let at_risk = || requests(Some(true)).filter(|request| may_forget(history, request));
    // The remaining nodes estimate this usage, so it can be missing or count twice.
    let (forgotten, doubled) =
        (at_risk().count(), at_risk().filter(|r| r.at >= history.start).count());
    let min = due.saturating_sub(quota * MAX_LOST_PERCENT / 100 + unknown + doubled);
    let max = available + quota * MAX_EXTRA_PERCENT / 100 + forgotten;
    let message = format!("the {key:?} key was admitted {admitted} times, not {min} to {max}");
    if is_reset && admitted < min {
        return Some(Violation(Invariant::Durability, format!("after its reset, {message}")));
    }
    (!(min..=max).contains(&admitted)).then_some(Violation(Invariant::Limits, message))
}

/// Whether some nodes may have decided without knowing the usage on others.
fn may_split(history: &History) -> bool {
    let is_relayed = |fault| matches!(fault, Fault::DropFrom(_)) && history.size > 2;
    history.failures().count() > 1
        || history.failures().any(|i| i.fault.partitions() && !is_relayed(i.fault))
}

/// Whether all copies of an admission may be gone. That takes a second failure besides a restart.
fn may_forget(history: &History, request: &QuotaRequest) -> bool {
    let forgets = |restart: &Injection| {
        let has_no_file =
            history.has_fault(restart.node, |f| f.erases_disk() || f == Fault::FullDisk);
        let is_unsaved = restart.fault.is_crash() && request.at > restart.span.start - UNSAVED_TIME;
        request.at < restart.span.end && (has_no_file || is_unsaved)
    };
    history.failures().count() > 1 && history.failures().filter(|i| i.fault.restarts()).any(forgets)
}

mod tests {
    use super::super::examples::{STATE, healthy, span};
    use super::*;

    /// Returns the lowest and highest number of admissions after the recovery that is accepted, if
    /// `earlier` requests were admitted at `at`.
    fn bounds(history: &History, key: Key, (earlier, at): (usize, f64)) -> (usize, usize) {
        let request = |at| QuotaRequest { at, node: 0, key, is_admitted: Some(true) };
        let accepts = |count: &usize| {
            let requests = [vec![request(at); earlier], vec![request(30.0); *count]].concat();
            let history = History { requests, recovered: Some((29.0, STATE)), ..history.clone() };
            check_key(&history, key).is_none()
        };
        ((0..300).find(accepts).unwrap(), (0..300).rfind(accepts).unwrap())
    }

    #[test]
    fn one_failure_costs_five_percent_or_adds_three() {
        let history = healthy(0).with_fault(0, Fault::Wipe, span(5, 6));
        assert_eq!(bounds(&history, Key::Greedy, (50, 1.0)), (45, 53));
        assert_eq!(bounds(&history, Key::Overridden, (50, 1.0)), (64, 73));
    }

    #[test]
    fn usage_is_summed_after_a_partition() {
        let history = healthy(0).with_fault(0, Fault::Isolate, span(0, 9));
        assert_eq!(bounds(&history, Key::Steady, (50, 1.0)), (45, 53));
        assert_eq!(bounds(&history, Key::Greedy, (0, 1.0)), (95, 203));
    }

    #[test]
    fn metered_key_can_exceed_its_quota_by_one_request_per_node() {
        let history = healthy(0).with_fault(0, Fault::Isolate, span(0, 9));
        assert_eq!(bounds(&history, Key::Metered, (50, 1.0)), (45, 55));
    }

    #[test]
    fn crash_of_all_nodes_affects_only_recent_usage() {
        let history = healthy(0).with_fault(0, Fault::Kill, span(15, 16));
        let history = history.with_fault(1, Fault::Kill, span(15, 16));
        assert_eq!(bounds(&history, Key::Steady, (50, 4.0)), (45, 53));
        assert_eq!(bounds(&history, Key::Steady, (50, 6.0)), (0, 103));
    }

    #[test]
    fn only_a_reset_restores_a_spent_quota() {
        let after = |resets| bounds(&History { resets, ..healthy(0) }, Key::Spent, (100, -1.0));
        assert_eq!(after(vec![]), (0, 3));
        assert_eq!(after(vec![false]), (0, 103));
        assert_eq!(after(vec![true]), (95, 103));
    }
}
