//! Nodes that do not answer. A node that got several requests and has sent nothing at all since is
//! taken for dead long before the members agree that it is; any datagram from it ends that. A node
//! that did not run itself has received nothing, and judges no other by that.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::base::Actor;

/// Least silence after which a node is taken for dead.
pub const LONG: Duration = Duration::from_millis(400);
/// Least number of unanswered requests after which a node is taken for dead: 5 % of loss looks like
/// this once in a million times.
const OFTEN: u32 = 6;

/// By node: since when, and how many requests it has not answered.
#[derive(Debug, Default)]
pub struct Unresponsive(HashMap<Actor, (Instant, u32)>);

impl Unresponsive {
    /// Records that `peer` was sent something that it answers.
    pub fn record_request(&mut self, now: Instant, peer: Actor) {
        self.0.entry(peer).or_insert((now, 0)).1 += 1;
    }

    /// Records that `peer` sent something.
    pub fn record_contact(&mut self, peer: Actor) {
        self.0.remove(&peer);
    }

    /// Whether `peer` may be dead: more than one request is open.
    pub fn doubted(&self, peer: Actor) -> bool {
        self.0.get(&peer).is_some_and(|(_, times)| *times > 1)
    }

    /// Whether `peer` is taken for dead.
    pub fn contains(&self, now: Instant, peer: Actor) -> bool {
        self.0.get(&peer).is_some_and(|(since, times)| {
            *times >= OFTEN && now.saturating_duration_since(*since) >= LONG
        })
    }

    /// Forgets all but those that `stay`.
    pub fn retain(&mut self, stay: impl Fn(Actor) -> bool) {
        self.0.retain(|peer, _| stay(*peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{BootId, NodeId, time};

    #[test]
    fn a_peer_without_answers_is_unresponsive_until_it_sends_something() {
        let peer = Actor { node: NodeId(1), boot: BootId::new(1) };
        let (mut unresponsive, now) = (Unresponsive::default(), time::now());
        unresponsive.record_request(now, peer);
        assert!(!unresponsive.contains(now + LONG, peer), "one datagram may be lost");
        assert!(!unresponsive.doubted(peer));
        (0..OFTEN).for_each(|_| unresponsive.record_request(now, peer));
        assert!(unresponsive.doubted(peer) && !unresponsive.contains(now + LONG / 2, peer));
        assert!(unresponsive.contains(now + LONG, peer));
        unresponsive.record_contact(peer);
        assert!(!unresponsive.contains(now + LONG, peer));
    }
}
