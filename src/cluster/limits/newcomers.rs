//! Tracks members that recently started sharing limits. Their keys are still being handed over, so
//! each key's backup briefly responds in their place.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::base::Actor;

/// How long a member counts as new.
const NEW: Duration = Duration::from_secs(1);

/// The members that share limits, and when each one joined.
#[derive(Debug)]
pub struct Newcomers {
    own: Actor,
    arrivals: BTreeMap<Actor, Arrival>,
}

#[derive(Clone, Copy, Debug)]
struct Arrival {
    /// When the member first appeared, or `None` if it was already established then.
    new_at: Option<Instant>,
    /// The member's start time in Unix milliseconds, by its own clock.
    generation: u64,
}

impl Newcomers {
    /// Creates the tracker for the node `own`, with no members.
    pub fn new(own: Actor) -> Self {
        Newcomers { own, arrivals: BTreeMap::new() }
    }

    /// Sets the members that share limits, including this node, with their generations.
    pub fn set_members(&mut self, now: Instant, members: &[(Actor, u64)]) {
        let own = members.iter().find(|(actor, _)| *actor == self.own);
        let own_start = own.map_or(0, |(_, generation)| *generation);
        let has_peers = self.arrivals.len() > 1;
        let known = std::mem::take(&mut self.arrivals);
        let arrival = |&(actor, generation): &(Actor, u64)| {
            let known = known.get(&actor).filter(|_| has_peers || actor != self.own);
            // A joining node sees every member for the first time. It treats a member as new only
            // if that member started at about the same time or later.
            let started = generation.saturating_add(NEW.as_millis() as u64);
            let new = has_peers || started > own_start;
            let new_at = known.map_or(new.then_some(now), |known| known.new_at);
            (actor, Arrival { new_at, generation })
        };
        self.arrivals = members.iter().map(arrival).collect();
    }

    /// Whether `backup` responds instead of `primary` because `primary` is new. If both are new,
    /// the one that started first responds, so nodes with the same members agree.
    pub fn defers(&self, now: Instant, primary: Actor, backup: Actor) -> bool {
        let is_new = |arrival: &Arrival| {
            arrival.new_at.is_some_and(|at| now.saturating_duration_since(at) < NEW)
        };
        match (self.arrivals.get(&primary), self.arrivals.get(&backup)) {
            (Some(primary), Some(backup)) if is_new(primary) => {
                !is_new(backup) || backup.generation < primary.generation
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{BootId, NodeId, time};

    fn member(node: u64, generation: u64) -> (Actor, u64) {
        (Actor { node: NodeId(node), boot: BootId::new(generation) }, generation)
    }

    #[test]
    fn a_node_that_joins_a_cluster_answers_for_no_key_for_a_moment() {
        let now = time::now();
        let [old, older, new] = [member(1, 50_000), member(2, 10_000), member(3, 90_000)];
        let mut there = Newcomers::new(old.0);
        there.set_members(now, &[old]);
        there.set_members(now, &[old, older]);
        let later = now + 2 * NEW;
        there.set_members(later, &[old, older, new]);
        let mut come = Newcomers::new(new.0);
        come.set_members(later, &[new]);
        come.set_members(later, &[new, old, older]);
        for view in [&there, &come] {
            assert!(view.defers(later, new.0, old.0) && view.defers(later, new.0, older.0));
            assert!(!view.defers(later, old.0, new.0) && !view.defers(later, old.0, older.0));
            assert!(!view.defers(later + NEW, new.0, old.0), "it has its records by then");
        }
    }

    #[test]
    fn nodes_that_start_together_agree_which_of_them_answers() {
        let now = time::now();
        let members = [member(1, 10_003), member(2, 10_001), member(3, 10_002)];
        for own in members {
            let mut view = Newcomers::new(own.0);
            view.set_members(now, &[own]);
            view.set_members(now, &members);
            for (primary, backup) in [(0, 1), (1, 0), (1, 2), (2, 1), (0, 2), (2, 0)] {
                let [primary, backup] = [members[primary], members[backup]];
                let earlier = backup.1 < primary.1;
                assert_eq!(view.defers(now, primary.0, backup.0), earlier, "{own:?}");
            }
        }
    }
}
