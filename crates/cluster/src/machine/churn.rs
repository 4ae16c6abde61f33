//! Detects waves of membership changes, which show that a large cluster is short of CPU time or
//! soon will be.
//!
//! All nodes see the same changes, so they all react. A node's own lag is no substitute: the nodes
//! that get enough CPU time would keep their pace, and declare the others dead.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use crate::membership::roster::{MemberChange, MemberState};

/// A wave consists of the same change of this many members within `WAVE_WINDOW`.
const WAVE_MEMBERS: usize = 5;
const WAVE_WINDOW: Duration = Duration::from_secs(3);

/// The latest membership changes of each kind.
#[derive(Debug, Default)]
pub(super) struct Churn {
    pub(super) joins: Changes,
    pub(super) suspicions: Changes,
    /// Suspects that have turned out to be alive. Dead members cause none.
    pub(super) refutations: Changes,
}

/// The last `WAVE_MEMBERS` distinct members that have changed, oldest first.
#[derive(Debug, Default)]
pub(super) struct Changes(VecDeque<(Instant, Actor)>);

impl Churn {
    pub(super) fn record(&mut self, now: Instant, change: &MemberChange) {
        let member = change.identity.actor;
        if change.is_new {
            self.joins.record(now, member);
        } else if change.state == MemberState::Suspect {
            self.suspicions.record(now, member);
        } else if change.is_refutation() {
            self.refutations.record(now, member);
        }
    }
}

impl Changes {
    /// Whether many members have just changed.
    pub(super) fn is_wave(&self, now: Instant) -> bool {
        self.0.len() == WAVE_MEMBERS && now < self.0[0].0 + WAVE_WINDOW
    }

    /// Whether any member has just changed.
    pub(super) fn has_recent(&self, now: Instant) -> bool {
        self.0.back().is_some_and(|(at, _)| now < *at + WAVE_WINDOW)
    }

    fn record(&mut self, now: Instant, member: Actor) {
        self.0.retain(|(_, other)| *other != member);
        if self.0.len() == WAVE_MEMBERS {
            self.0.pop_front();
        }
        self.0.push_back((now, member));
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId, time};

    use super::*;

    #[test]
    fn wave_needs_five_distinct_members_within_three_seconds() {
        let (start, mut changes) = (time::now(), Changes::default());
        let at = |ms| start + Duration::from_millis(ms);
        let member = |id| Actor { node: NodeId(id), boot: BootId::new(id) };
        for id in [1, 2, 3, 4, 4, 1] {
            changes.record(start, member(id));
        }
        assert!(!changes.is_wave(start), "a member that changes twice counts once");
        changes.record(at(1000), member(5));
        assert_eq!([2999, 3000].map(|ms| changes.is_wave(at(ms))), [true, false]);
        assert_eq!([3999, 4000].map(|ms| changes.has_recent(at(ms))), [true, false]);
    }
}
