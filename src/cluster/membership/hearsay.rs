//! Decides whether to believe a peer's report that a member is dead.
//!
//! A suspicion reaches all nodes well before the suspect is declared dead. If this node saw no
//! suspicion, the reporting peer was probably partitioned and declared everyone else dead. This
//! node then notifies the member, which takes a new generation so that the peer sees it again. If
//! the member does not, a repeated report is believed.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use foca::{Member, State};

use super::identity::Identity;
use crate::base::Actor;
use crate::cluster::MOST_MEMBERS;

/// Minimum age of a suspicion, or of the first report of a death, before the death is believed.
/// Every profile gives members longer than this to refute.
const GRACE: Duration = Duration::from_millis(500);

/// Peers' reports that other members are dead.
#[derive(Debug, Default)]
pub struct Hearsay {
    /// Members reported dead that this node considers active, and the time of the first report.
    said_dead: HashMap<Identity, Instant>,
    /// Members that announced that they are leaving.
    leaving: HashSet<Actor>,
}

impl Hearsay {
    /// Discards reports about `sender`, which is evidently alive.
    pub fn record_contact(&mut self, sender: Actor) {
        self.said_dead.retain(|member, _| member.actor != sender);
    }

    /// Records that a member is leaving, so that reports of its death are believed.
    pub fn record_leaving(&mut self, member: Actor) {
        if self.leaving.len() >= MOST_MEMBERS {
            self.leaving.clear();
        }
        self.leaving.insert(member);
    }

    /// Returns the active members (`there`) whose death, as `told` by `sender`, is not believed
    /// yet. Belief requires a suspicion or a first report at least [`GRACE`] old.
    pub fn doubted(
        &mut self,
        now: Instant,
        (sender, told): (Actor, &[Member<Identity>]),
        there: &[Identity],
        suspected_since: impl Fn(&Identity) -> Option<Instant>,
    ) -> Vec<Identity> {
        let age = |since: Instant| now.saturating_duration_since(since);
        self.said_dead.retain(|_, since| age(*since) < 4 * GRACE);
        let alive = told.iter().filter(|member| member.state() != State::Down).map(Member::id);
        let alive: Vec<&Identity> = alive.chain(there).collect();
        let mut doubted = Vec::new();
        for dead in told.iter().filter(|member| member.state() == State::Down).map(Member::id) {
            let moved = |at: &&Identity| at.actor == dead.actor && at.address != dead.address;
            let sure = dead.actor == sender
                || self.leaving.contains(&dead.actor)
                || alive.iter().any(moved)
                || suspected_since(dead).is_some_and(|since| age(since) >= GRACE);
            if there.contains(dead)
                && !sure
                && age(*self.said_dead.entry(*dead).or_insert(now)) < GRACE
            {
                doubted.push(*dead);
            }
        }
        doubted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{BootId, NodeId, time};

    fn identity(node: u64, address: u8) -> Identity {
        let actor = Actor { node: NodeId(node), boot: BootId::new(node) };
        Identity { actor, address: ([10, 0, 0, address], 9090).into(), generation: 7 }
    }

    /// Returns whether node 1's report of node 2's death is doubted at each of the given times.
    fn doubted(hearsay: &mut Hearsay, suspected: Option<Duration>, after: &[u64]) -> Vec<bool> {
        let (start, two) = (time::now(), identity(2, 2));
        let dead = [Member::new(two, 0, State::Down)];
        let mut say = |after: u64| {
            let now = start + Duration::from_millis(after);
            let told = (identity(1, 1).actor, &dead[..]);
            let since = |_: &Identity| suspected.map(|suspected| start + suspected);
            !hearsay.doubted(now, told, &[two, identity(3, 3)], since).is_empty()
        };
        after.iter().map(|after| say(*after)).collect()
    }

    #[test]
    fn a_death_that_nothing_announced_is_believed_when_it_is_said_again() {
        let said = doubted(&mut Hearsay::default(), None, &[0, 100, 499, 500, 600]);
        assert_eq!(said, [true, true, true, false, false]);
        // The first report has expired by then.
        assert_eq!(doubted(&mut Hearsay::default(), None, &[0, 2000]), [true, true]);
    }

    #[test]
    fn a_suspect_is_believed_to_be_dead_at_once() {
        let since = Some(Duration::ZERO);
        assert_eq!(doubted(&mut Hearsay::default(), since, &[1500]), [false]);
        assert_eq!(doubted(&mut Hearsay::default(), since, &[100]), [true], "it may still refute");
    }

    #[test]
    fn who_leaves_or_has_moved_is_gone() {
        let mut hearsay = Hearsay::default();
        hearsay.record_leaving(identity(2, 2).actor);
        assert_eq!(doubted(&mut hearsay, None, &[0]), [false]);
        let (two, sender) = (identity(2, 2), identity(1, 1).actor);
        let told = [Member::new(two, 0, State::Down), Member::new(identity(2, 9), 0, State::Alive)];
        let say = |sender, told| {
            Hearsay::default().doubted(time::now(), (sender, told), &[two], |_| None)
        };
        assert_eq!(say(sender, &told[..1]), [two]);
        assert_eq!(say(sender, &told), []);
        assert_eq!(say(two.actor, &told[..1]), [], "it says so itself");
    }

    #[test]
    fn who_speaks_is_not_dead() {
        let mut hearsay = Hearsay::default();
        let (now, two) = (time::now(), identity(2, 2));
        let dead = [Member::new(two, 0, State::Down)];
        let mut say = |now, speaks: bool| {
            if speaks {
                hearsay.record_contact(two.actor);
            }
            hearsay.doubted(now, (identity(1, 1).actor, &dead), &[two], |_| None).len()
        };
        assert_eq!((say(now, false), say(now + GRACE, true), say(now + GRACE, false)), (1, 1, 1));
        assert_eq!(say(now + 2 * GRACE, false), 0);
    }
}
