//! Invariants 11 and 12: all nodes agree on the members and on the gossip key.

use crate::faults::check::{Invariant, Violation};
use crate::faults::history::History;
use crate::faults::lifecycle::record::Sample;

/// Returns a node that does not list exactly the current nodes as members in service and as voters.
pub(super) fn find_unrecovered(history: &History, healed: f64) -> Option<Violation> {
    let names = &history.lifecycle.names;
    (0..history.size).find_map(|node| {
        let latest = history.lifecycle.samples_of(node).rfind(|sample| sample.span.start > healed);
        let message = match latest {
            Some(Sample { members, voters, .. }) if members == names && voters == names => {
                return None;
            }
            Some(Sample { members, voters, .. }) => {
                format!("n{node} has the members {members:?} and voters {voters:?}, not {names:?}")
            }
            None => format!("n{node} does not respond"),
        };
        Some(Violation(Invariant::Membership, message))
    })
}

/// Checks that no node has a key after the rotation that has replaced it.
pub(super) fn check_keys(history: &History) -> Option<Violation> {
    let record = &history.lifecycle;
    record.samples.iter().find_map(|sample| {
        let (node, at) = (sample.node, sample.span.start);
        let mut retired = record.retired_keys.iter();
        let message = match retired.find(|(key, end)| *end < at && sample.keys.contains(key)) {
            Some((key, end)) => {
                format!("n{node} has the key {key} at {at:.2}, retired at {end:.2}")
            }
            None if sample.is_ready && sample.keys.is_empty() => {
                format!("n{node} has no key at {at:.2}")
            }
            None => return None,
        };
        Some(Violation(Invariant::Rotation, message))
    })
}

mod tests {
    use super::*;
    use crate::faults::check::examples::{healthy, span};

    #[test]
    fn replaced_node_must_be_forgotten_and_its_successor_must_vote() {
        let after =
            |change| find_unrecovered(&healthy(20).with_samples(0, span(0, 20), change), 10.0);
        assert_eq!(after(|_| {}), None);
        assert!(after(|sample| sample.members.push("n1-5 failed".into())).is_some());
        assert!(after(|sample| sample.voters.truncate(1)).is_some());
    }

    #[test]
    fn retired_key_must_not_remain_or_return() {
        let rotated = |first_new| {
            let replace = |sample: &mut Sample| sample.keys = vec!["new".into()];
            let history = healthy(20).with_samples(0, span(4, 20), replace);
            let mut history = history.with_samples(1, span(first_new, 20), replace);
            history.lifecycle.retired_keys.push(("old".into(), 4.5));
            history
        };
        assert_eq!(check_keys(&rotated(5)), None);
        assert!(check_keys(&rotated(6)).is_some());
        let reverted = rotated(5).with_samples(1, span(15, 15), |s| s.keys.push("old".into()));
        assert!(check_keys(&reverted).is_some());
        assert!(check_keys(&rotated(5).with_samples(1, span(9, 9), |s| s.keys.clear())).is_some());
    }
}
