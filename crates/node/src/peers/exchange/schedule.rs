//! Decides with which peers a service exchanges its state, and when. It reads no clock.
//!
//! In a small cluster, a node contacts each peer that joins, and all peers after each local change.
//! That would be quadratic in a large cluster, so changes spread there from one differing peer to
//! the next, in a number of rounds that is logarithmic in the cluster size.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{NodeId, NodeName};
use tidegate_cluster::MemberView;

use crate::peers::fanout;

/// Minimum interval between rounds. It is a little less than two ticks.
const ROUND_INTERVAL: Duration = Duration::from_millis(900);
/// Maximum number of announcing or differing peers in one round of a large cluster.
const MAX_DIFFERING_PEERS: usize = 2;
/// In a large cluster, all nodes together poll an unsettled peer at about this interval.
const POLL_INTERVAL_PER_PEER: Duration = Duration::from_millis(500);

/// The result of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// A small cluster repeats the exchange. A large cluster continues with other peers.
    Failed,
    /// The peer lacks the service, and is not contacted until it restarts or is upgraded.
    Unsupported,
}

/// The reasons for exchanges that have arisen since the last round.
#[derive(Default)]
pub(super) struct Hints {
    /// The peers whose digest differs, oldest first.
    pub(super) differing: Vec<NodeId>,
    pub(super) announcing: Vec<NodeName>,
    pub(super) unsettled: Vec<NodeName>,
}

pub(super) struct Schedule {
    repeat_interval: Duration,
    digest: Option<u64>,
    peers: Vec<Peer>,
    last_round: Option<Instant>,
}

/// One process of an active peer.
struct Peer {
    member: MemberView,
    /// Whether an exchange has started since the local digest last changed, and has not failed.
    is_informed: bool,
    last_exchange: Option<Instant>,
    last_outcome: Option<Outcome>,
}

impl Schedule {
    pub(super) fn new(repeat_interval: Duration) -> Self {
        Schedule { repeat_interval, digest: None, peers: Vec::new(), last_round: None }
    }

    /// Replaces the active peers. A peer that has been away, or has restarted, counts as new.
    pub(super) fn set_peers(&mut self, members: Vec<MemberView>) {
        let mut known: HashMap<_, _> =
            self.peers.drain(..).map(|peer| (peer.member.node_id, peer)).collect();
        for member in members {
            self.peers.push(match known.remove(&member.node_id) {
                Some(peer) if is_same_process(&peer.member, &member) => Peer { member, ..peer },
                _ => Peer { member, is_informed: false, last_exchange: None, last_outcome: None },
            });
        }
    }

    pub(super) fn set_digest(&mut self, digest: Option<u64>) {
        if self.digest != digest {
            self.digest = digest;
            self.peers.iter_mut().for_each(|peer| peer.is_informed = false);
        }
    }

    /// `slowdown` is the cluster's current factor for background work.
    pub(super) fn may_start_round(&self, now: Instant, slowdown: u32) -> bool {
        let interval = ROUND_INTERVAL * slowdown;
        self.digest.is_some() && self.last_round.is_none_or(|last| now >= last + interval)
    }

    /// Returns the peers to contact now, in that order.
    pub(super) fn start_round(&mut self, now: Instant, hints: &Hints) -> Vec<MemberView> {
        let indexes = if fanout::is_large(self.peers.len()) {
            self.select_few(now, hints)
        } else {
            self.select_all_due(now, hints)
        };
        let mut due = Vec::new();
        for index in indexes {
            let peer = &mut self.peers[index];
            (peer.is_informed, peer.last_exchange) = (true, Some(now));
            due.push(peer.member.clone());
            self.last_round = Some(now);
        }
        due
    }

    pub(super) fn record(&mut self, node: NodeId, outcome: Outcome) {
        for peer in self.peers.iter_mut().filter(|peer| peer.member.node_id == node) {
            peer.is_informed &= outcome != Outcome::Failed;
            peer.last_outcome = Some(outcome);
        }
    }

    fn select_all_due(&self, now: Instant, hints: &Hints) -> Vec<usize> {
        let mut due = Vec::new();
        for (index, peer) in self.peers.iter().enumerate() {
            let MemberView { node_id, name, .. } = &peer.member;
            let has_news = !peer.is_informed || hints.announcing.contains(name);
            let differs = hints.differing.contains(node_id) || hints.unsettled.contains(name);
            let interval = if has_news { Duration::ZERO } else { self.repeat_interval };
            if (has_news || differs) && peer.is_available(now, interval) {
                due.push(index);
            }
        }
        // An unreachable peer must not delay the others.
        due.sort_by_key(|index| self.peers[*index].last_outcome == Some(Outcome::Failed));
        due
    }

    /// Selects the announcing peers, then the latest differing peers, and finally the unsettled peer
    /// that has waited longest.
    fn select_few(&self, now: Instant, hints: &Hints) -> Vec<usize> {
        let mut due = Vec::new();
        for name in &hints.announcing {
            let is_due = |peer: &Peer| peer.member.name == *name && peer.is_supported();
            due.extend(self.peers.iter().position(is_due));
        }
        for node in hints.differing.iter().rev() {
            let index = self.peers.iter().position(|peer| {
                peer.member.node_id == *node && peer.is_available(now, self.repeat_interval)
            });
            due.extend(index.filter(|index| !due.contains(index)));
        }
        due.truncate(MAX_DIFFERING_PEERS);
        let interval = self.repeat_interval.max(POLL_INTERVAL_PER_PEER * self.peers.len() as u32);
        let unsettled = self.peers.iter().enumerate().filter(|(index, peer)| {
            hints.unsettled.contains(&peer.member.name)
                && peer.is_available(now, interval)
                && !due.contains(index)
        });
        let longest_waiting = unsettled.min_by_key(|(_, peer)| peer.last_exchange);
        due.extend(longest_waiting.map(|(index, _)| index));
        due
    }
}

impl Peer {
    fn is_supported(&self) -> bool {
        self.last_outcome != Some(Outcome::Unsupported)
    }

    /// Whether the peer has the service, and has not been contacted within `interval`.
    fn is_available(&self, now: Instant, interval: Duration) -> bool {
        self.is_supported() && self.last_exchange.is_none_or(|last| now >= last + interval)
    }
}

/// The name and the version of a new member can arrive after its identity.
fn is_same_process(a: &MemberView, b: &MemberView) -> bool {
    a.boot_id == b.boot_id && a.version == b.version && a.name == b.name
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::time;

    use super::*;
    use crate::fixtures::member;

    const SECOND: Duration = Duration::from_secs(1);

    /// A schedule with the peers 1 to `count`, and a clock that advances by 1 s in each round.
    struct Rounds(Schedule, Instant);

    impl Rounds {
        fn new(count: u8) -> Self {
            let mut schedule = Schedule::new(2 * SECOND);
            schedule.set_peers((1..=count).map(member).collect());
            schedule.set_digest(Some(1));
            Rounds(schedule, time::now())
        }

        fn next(&mut self, hints: &Hints) -> Vec<u64> {
            self.1 += SECOND;
            assert!(self.0.may_start_round(self.1, 1));
            let due = self.0.start_round(self.1, hints);
            assert_eq!(self.0.may_start_round(self.1, 1), due.is_empty());
            due.iter().map(|peer| peer.node_id.0).collect()
        }
    }

    fn differing(nodes: &[u64]) -> Hints {
        Hints { differing: nodes.iter().copied().map(NodeId).collect(), ..Hints::default() }
    }

    #[test]
    fn small_cluster_contacts_each_peer_once_per_change() {
        let (mut rounds, none) = (Rounds::new(2), Hints::default());
        assert_eq!([rounds.next(&none), rounds.next(&none)], [vec![1, 2], vec![]]);
        rounds.0.set_digest(Some(2));
        assert_eq!(rounds.next(&none), [1, 2]);
        assert_eq!(rounds.next(&Hints { announcing: vec!["n2".into()], ..Hints::default() }), [2]);
        rounds.0.set_peers((1..=3).map(member).collect());
        assert_eq!([rounds.next(&none), rounds.next(&none)], [vec![3], vec![]]);
        rounds.0.set_digest(None);
        assert!(!rounds.0.may_start_round(rounds.1, 1));
    }

    #[test]
    fn slowdown_delays_the_next_round() {
        let mut rounds = Rounds::new(2);
        rounds.next(&Hints::default());
        let may_start =
            [3, 4].map(|seconds| rounds.0.may_start_round(rounds.1 + seconds * SECOND, 4));
        assert_eq!(may_start, [false, true]);
    }

    #[test]
    fn peer_that_keeps_differing_is_polled_at_the_repeat_interval() {
        let mut rounds = Rounds::new(2);
        let counts = [(); 5].map(|()| rounds.next(&differing(&[1])).len());
        assert_eq!(counts, [2, 0, 1, 0, 1]);
    }

    #[test]
    fn failure_is_retried_last_and_a_peer_without_the_service_only_after_a_restart() {
        let mut rounds = Rounds::new(3);
        rounds.next(&Hints::default());
        rounds.0.record(NodeId(1), Outcome::Failed);
        rounds.0.record(NodeId(2), Outcome::Unsupported);
        assert_eq!(rounds.next(&Hints::default()), [1]);
        rounds.0.set_digest(Some(2));
        assert_eq!(rounds.next(&differing(&[2])), [3, 1]);
        rounds.0.set_peers(vec![MemberView { version: "9.0.0".into(), ..member(2) }]);
        assert_eq!(rounds.next(&Hints::default()), [2]);
    }

    #[test]
    fn large_cluster_contacts_only_a_few_differing_or_unsettled_peers() {
        let mut rounds = Rounds::new(99);
        assert!(rounds.next(&Hints::default()).is_empty());
        assert_eq!(rounds.next(&differing(&[5, 6, 7, 200])), [7, 6]);
        let unsettled = Hints { unsettled: vec!["n7".into(), "n8".into()], ..Hints::default() };
        let polled: Vec<_> = (0..60).flat_map(|_| rounds.next(&unsettled)).collect();
        assert_eq!(polled, [8, 7, 8]);
    }

    #[test]
    fn large_cluster_contacts_announcing_peers_first() {
        let mut rounds = Rounds::new(99);
        let hints = |nodes: &[u64]| Hints { announcing: vec!["n9".into()], ..differing(nodes) };
        assert_eq!(rounds.next(&hints(&[5, 6, 9])), [9, 6]);
        // An announcement does not wait for the repeat interval.
        assert_eq!(rounds.next(&hints(&[])), [9]);
    }
}
