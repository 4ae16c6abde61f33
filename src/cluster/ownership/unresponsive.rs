//! Nodes that do not answer. A node that got several requests and has sent nothing at all since is
//! taken for dead long before the members agree that it is; any datagram from it ends that. A node
//! that did not run itself has received nothing, and judges no other by that.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::base::Actor;

/// Least silence after which a node is taken for dead.
pub(in crate::cluster) const MIN_SILENCE: Duration = Duration::from_millis(400);
/// Least number of unanswered requests after which a node is taken for dead: 5 % of loss looks like
/// this once in a million times.
const MIN_UNANSWERED: u32 = 6;

/// By node: since when, and how many requests it has not answered.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Unresponsive(HashMap<Actor, (Instant, u32)>);

impl Unresponsive {
    /// Records that `peer` was sent something that it answers.
    pub(in crate::cluster) fn record_request(&mut self, now: Instant, peer: Actor) {
        self.0.entry(peer).or_insert((now, 0)).1 += 1;
    }

    /// Records that `peer` sent something.
    pub(in crate::cluster) fn record_contact(&mut self, peer: Actor) {
        self.0.remove(&peer);
    }

    /// Whether `peer` may be dead: more than one request is open.
    pub(in crate::cluster) fn doubted(&self, peer: Actor) -> bool {
        self.0.get(&peer).is_some_and(|(_, times)| *times > 1)
    }

    /// Whether `peer` is taken for dead.
    pub(in crate::cluster) fn contains(&self, now: Instant, peer: Actor) -> bool {
        self.0.get(&peer).is_some_and(|(since, times)| {
            *times >= MIN_UNANSWERED && now.saturating_duration_since(*since) >= MIN_SILENCE
        })
    }

    /// Forgets all but those that `stay`.
    pub(in crate::cluster) fn retain(&mut self, stay: impl Fn(Actor) -> bool) {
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
        assert!(!unresponsive.contains(now + MIN_SILENCE, peer), "one datagram may be lost");
        assert!(!unresponsive.doubted(peer));
        (0..MIN_UNANSWERED).for_each(|_| unresponsive.record_request(now, peer));
        assert!(unresponsive.doubted(peer) && !unresponsive.contains(now + MIN_SILENCE / 2, peer));
        assert!(unresponsive.contains(now + MIN_SILENCE, peer));
        unresponsive.record_contact(peer);
        assert!(!unresponsive.contains(now + MIN_SILENCE, peer));
    }
}
