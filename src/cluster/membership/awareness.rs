//! Local health, after Lifeguard (Dadgar et al., 2017). A node that receives nothing would declare
//! all peers down. So while probes of *several* peers fail, the node is itself suspected, or its
//! event loop stalls, it waits longer before declaring a peer down and withholds its verdicts. A
//! single dead peer does not affect the score, and so does not delay detection.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::base::Actor;

/// The worst score.
pub const WORST: u32 = 8;
/// At or above this score, local verdicts are not sent.
const MUTED: u32 = 4;

/// This node's health score, from 0 (healthy) to [`WORST`].
#[derive(Debug)]
pub struct LocalHealth {
    /// How long a failed probe counts.
    memory: Duration,
    points: u32,
    failed: VecDeque<(Instant, Actor)>,
}

impl LocalHealth {
    /// Creates a healthy score.
    pub fn new(memory: Duration) -> Self {
        LocalHealth { memory, points: 0, failed: VecDeque::new() }
    }

    /// Records that both the direct and the indirect probes of `peer` failed.
    pub fn probe_failed(&mut self, now: Instant, peer: Actor) {
        while self.failed.front().is_some_and(|(at, _)| now.duration_since(*at) > self.memory) {
            self.failed.pop_front();
        }
        self.failed.push_back((now, peer));
        if self.failed.len() > 32 {
            self.failed.pop_front();
        }
        if self.failed.iter().any(|(_, other)| *other != peer) {
            self.worse(1);
        }
    }

    /// Records successful probes, which show that earlier failures were not caused by this node.
    /// Otherwise one dead peer and one lost datagram would keep a small cluster's scores raised.
    pub fn probes_answered(&mut self, number: u32) {
        if number > 0 {
            self.failed.clear();
        }
        self.points = self.points.saturating_sub(number);
    }

    /// Peers suspect this node, or have declared it down.
    pub fn suspected(&mut self) {
        self.worse(1);
    }

    /// This node's event loop could not run for `lag`.
    pub fn stalled(&mut self, lag: Duration) {
        self.worse(if lag >= Duration::from_secs(1) { 3 } else { 1 });
    }

    /// Returns the score, from 0 (healthy) to [`WORST`].
    pub fn points(&self) -> u32 {
        self.points
    }

    /// Whether local verdicts should be withheld.
    pub fn muted(&self) -> bool {
        self.points >= MUTED
    }

    fn worse(&mut self, by: u32) {
        self.points = (self.points + by).min(WORST);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::now;
    use crate::base::{BootId, NodeId};

    fn peer(node: u64) -> Actor {
        Actor { node: NodeId(node), boot: BootId::new(1) }
    }

    #[test]
    fn one_dead_peer_says_nothing_of_this_node() {
        let (start, mut score) = (now(), LocalHealth::new(Duration::from_secs(5)));
        for second in 0..20 {
            score.probe_failed(start + Duration::from_secs(second), peer(1));
        }
        assert_eq!(score.points(), 0);
    }

    #[test]
    fn a_node_that_receives_nothing_mutes_itself_and_recovers_by_answers() {
        let (start, mut score) = (now(), LocalHealth::new(Duration::from_secs(5)));
        for n in 0..20 {
            score.probe_failed(start, peer(n));
        }
        assert_eq!(score.points(), WORST);
        assert!(score.muted());
        score.probes_answered(5);
        assert!(!score.muted());
    }

    #[test]
    fn one_dead_peer_and_a_lost_datagram_now_and_then_say_nothing_of_this_node() {
        let (start, mut score) = (now(), LocalHealth::new(Duration::from_secs(5)));
        for round in 0..20 {
            score.probe_failed(start + Duration::from_secs(round), peer(1));
            if round % 4 == 0 {
                score.probe_failed(start + Duration::from_secs(round), peer(2));
            }
            score.probes_answered(1);
            assert_eq!(score.points(), 0);
        }
    }

    #[test]
    fn failures_far_apart_do_not_add_up() {
        let (start, mut score) = (now(), LocalHealth::new(Duration::from_secs(5)));
        for n in 0..20 {
            score.probe_failed(start + Duration::from_secs(10 * n), peer(n));
        }
        assert_eq!(score.points(), 0);
    }
}
