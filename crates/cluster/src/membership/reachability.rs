//! Decides when a node is cut off from its peers, for the partition policies of rate limits.
//!
//! A node whose probes fail waits much longer before it declares peers failed, because the cause
//! may be its own overload. The other side of a partition does not wait, and reduces its share of
//! the limits. The policies therefore use the normal timeouts. A wrong result affects no other
//! node, and ends as soon as the peers respond.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::roster::MemberState;
use crate::pace::MAINTENANCE_INTERVAL;
use crate::plan::profile::Profile;

/// A check that is this late indicates that the process was paused.
const STALL_THRESHOLD: Duration = Duration::from_millis(250);

/// The members that this node cannot reach, although it has not declared them failed.
#[derive(Debug)]
pub(crate) struct Reachability {
    profile: Profile,
    peer_count: usize,
    suspects: BTreeMap<Actor, Suspect>,
    /// When any peer last sent a datagram.
    last_contact: Instant,
    /// No peer has sent anything for as long as the detection of a failure takes. Suspicions alone
    /// would show that too late, because a node probes only one peer at a time.
    is_isolated: bool,
    last_check: Instant,
    /// When this node last stalled or lagged. Silence before that time proves nothing.
    healthy_since: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Suspect {
    /// The start of the suspicion, or the suspect's last datagram since then.
    since: Instant,
    /// The suspect has been silent for the normal timeout.
    is_overdue: bool,
}

impl Reachability {
    pub(crate) fn new(now: Instant, profile: Profile) -> Self {
        Reachability {
            profile,
            peer_count: 0,
            suspects: BTreeMap::new(),
            last_contact: now,
            is_isolated: false,
            last_check: now,
            healthy_since: now,
        }
    }

    /// The number of peers that count as being on another side of a partition.
    pub(crate) fn unreachable_count(&self) -> usize {
        if self.is_isolated {
            return self.peer_count;
        }
        self.suspects.values().filter(|suspect| suspect.is_overdue).count()
    }

    /// Sets the peers that share the limits.
    pub(crate) fn set_peers(
        &mut self,
        now: Instant,
        peers: impl Iterator<Item = (Actor, MemberState)>,
    ) {
        // A node without peers has had no reason to expect a datagram.
        if std::mem::take(&mut self.peer_count) == 0 {
            (self.last_contact, self.is_isolated) = (now, false);
        }
        let previous = std::mem::take(&mut self.suspects);
        for (peer, state) in peers {
            self.peer_count += 1;
            if state == MemberState::Suspect {
                let new = Suspect { since: now, is_overdue: false };
                self.suspects.insert(peer, previous.get(&peer).copied().unwrap_or(new));
            }
        }
    }

    /// Records a datagram from `peer`.
    pub(crate) fn record_contact(&mut self, now: Instant, peer: Actor) {
        (self.last_contact, self.is_isolated) = (now, false);
        // In an overloaded cluster, datagrams arrive, but too late for probes and refutations.
        if let Some(suspect) = self.suspects.get_mut(&peer) {
            suspect.since = now;
        }
    }

    /// Applies the timeouts. Call it with each maintenance. `is_lagging` is whether the failure
    /// detector has slowed down for lack of CPU time.
    pub(crate) fn check(&mut self, now: Instant, is_lagging: bool) {
        let last_check = std::mem::replace(&mut self.last_check, now);
        if is_lagging || now > last_check + MAINTENANCE_INTERVAL + STALL_THRESHOLD {
            self.healthy_since = now;
        }
        let healthy_since = self.healthy_since;
        let has_lasted = |since: Instant, timeout| now >= since.max(healthy_since) + timeout;
        let timeout = self.profile.suspicion_timeout_for(self.peer_count + 1);
        for suspect in self.suspects.values_mut() {
            suspect.is_overdue |= has_lasted(suspect.since, timeout);
        }
        // After the last ack, one probe period passes until the next probe, and another one until
        // that probe has failed.
        self.is_isolated |=
            has_lasted(self.last_contact, 2 * self.profile.probe_period() + timeout);
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId, time};

    use super::MemberState::{Alive, Suspect};
    use super::*;

    fn peer(id: u64) -> Actor {
        Actor { node: NodeId(id), boot: BootId::new(1) }
    }

    struct Node {
        reachability: Reachability,
        now: Instant,
    }

    impl Node {
        fn with_peers(states: [MemberState; 2]) -> Node {
            let now = time::now();
            let mut node = Node { reachability: Reachability::new(now, Profile::Lan), now };
            node.set_peers(states);
            node
        }

        fn set_peers(&mut self, states: [MemberState; 2]) {
            self.reachability.set_peers(self.now, (1..).map(peer).zip(states));
        }

        /// Runs for `tenths` of a second, and returns the number of unreachable peers.
        fn run(&mut self, tenths: u32, is_lagging: bool) -> usize {
            for _ in 0..tenths {
                self.now += MAINTENANCE_INTERVAL;
                self.reachability.check(self.now, is_lagging);
            }
            self.reachability.unreachable_count()
        }
    }

    #[test]
    fn suspect_is_unreachable_from_the_normal_timeout_until_it_refutes() {
        let mut node = Node::with_peers([Alive, Suspect]);
        assert_eq!([14, 1].map(|tenths| node.run(tenths, false)), [0, 1]);
        node.set_peers([Alive, Alive]);
        assert_eq!(node.run(1, false), 0);
    }

    #[test]
    fn suspect_that_keeps_sending_is_reachable() {
        let mut node = Node::with_peers([Alive, Suspect]);
        for _ in 0..10 {
            assert_eq!(node.run(10, false), 0);
            node.reachability.record_contact(node.now, peer(2));
        }
    }

    #[test]
    fn silence_makes_all_peers_unreachable_until_a_datagram_arrives() {
        let mut node = Node::with_peers([Alive, Alive]);
        assert_eq!([24, 1].map(|tenths| node.run(tenths, false)), [0, 2]);
        assert_eq!(node.run(10, true), 2, "a lag does not end the isolation");
        node.reachability.record_contact(node.now, peer(1));
        assert_eq!(node.run(1, false), 0);
    }

    #[test]
    fn stalls_and_lag_restart_the_timeouts() {
        let mut node = Node::with_peers([Alive, Suspect]);
        node.now += Duration::from_secs(60);
        assert_eq!(node.run(10, false), 0);
        assert_eq!(node.run(600, true), 0);
        assert_eq!([14, 1, 10].map(|tenths| node.run(tenths, false)), [0, 1, 2]);
    }
}
