//! Finds out whether a new node of a large cluster reaches a majority.
//!
//! If all new nodes queried all peers, a cold start would take a quadratic number of calls. A
//! datagram from a peer shows as well as a response that no partition separates the two nodes, so
//! the node counts both. It queries only a few of the remaining peers in each round.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use rand::Rng;
use rand::seq::SliceRandom as _;
use tidegate_base::common::NodeId;
use tidegate_cluster::{Contact, MemberView};

use crate::peers::fanout::MAX_DIRECT_PEERS;

/// How long a peer counts as reached. An idle node of a 100-node cluster receives datagrams from only
/// about five peers per second, so it needs much of this time to collect a majority.
const REACHED_LIFETIME: Duration = Duration::from_secs(30);
const QUERIES_PER_ROUND: usize = 2;

/// The peers that this node has reached recently.
#[derive(Default)]
pub(super) struct Enrollment {
    reached: HashMap<NodeId, Instant>,
    responses: usize,
}

impl Enrollment {
    /// Also drops the peers that were reached too long ago, because a partition may have followed.
    pub(super) fn record_datagrams(&mut self, now: Instant, contacts: &[Contact]) {
        for contact in contacts {
            if let Some(received) = contact.last_received {
                let reached_at = self.reached.entry(contact.node).or_insert(received);
                *reached_at = received.max(*reached_at);
            }
        }
        self.reached.retain(|_, reached_at| now < *reached_at + REACHED_LIFETIME);
    }

    pub(super) fn record_response(&mut self, now: Instant, peer: NodeId) {
        self.reached.insert(peer, now);
        self.responses += 1;
    }

    /// Keeps only this node and the peers that it has reached.
    pub(super) fn retain_reached(&self, members: &mut Vec<MemberView>) {
        members.retain(|member| member.is_local || self.has_reached(member.node_id));
    }

    /// The peers to query in this round. The first round has more of them, because one register
    /// may be that of another new node.
    pub(super) fn select_peers<'a>(
        &self,
        running: &'a [MemberView],
        rng: &mut impl Rng,
    ) -> Vec<&'a MemberView> {
        let mut peers: Vec<_> = running.iter().filter(|member| !member.is_local).collect();
        peers.shuffle(rng);
        peers.sort_by_key(|peer| self.has_reached(peer.node_id));
        peers.truncate(if self.responses == 0 { MAX_DIRECT_PEERS } else { QUERIES_PER_ROUND });
        peers
    }

    fn has_reached(&self, peer: NodeId) -> bool {
        self.reached.contains_key(&peer)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use rand::SeedableRng as _;
    use rand::rngs::StdRng;
    use tidegate_base::common::time;

    use super::*;
    use crate::fixtures::member;

    #[test]
    fn only_peers_without_a_recent_datagram_or_a_response_are_queried() {
        let (start, mut rng) = (time::now(), StdRng::seed_from_u64(1));
        let (now, running) = (start + REACHED_LIFETIME, Vec::from_iter((1..=20).map(member)));
        let contact =
            |node, last_received| Contact { node: NodeId(node), last_received, round_trip: None };
        let mut contacts = vec![contact(1, None), contact(2, Some(start))];
        contacts.extend((4..=20).map(|node| contact(node, Some(start + REACHED_LIFETIME / 2))));
        let mut enrollment = Enrollment::default();
        enrollment.record_datagrams(now, &contacts);
        assert_eq!(enrollment.select_peers(&running, &mut rng).len(), MAX_DIRECT_PEERS);

        enrollment.record_response(now, NodeId(3));
        let peers = enrollment.select_peers(&running, &mut rng);
        let nodes: HashSet<_> = peers.iter().map(|peer| peer.node_id.0).collect();
        assert_eq!(nodes, HashSet::from([1, 2]));
    }

    #[test]
    fn listed_peer_does_not_count_until_it_is_reached() {
        let mut members = vec![MemberView { is_local: true, ..member(1) }, member(2), member(3)];
        let mut enrollment = Enrollment::default();
        enrollment.record_response(time::now(), NodeId(3));
        enrollment.retain_reached(&mut members);
        assert_eq!(Vec::from_iter(members.iter().map(|member| member.node_id.0)), [1, 3]);
    }

    #[test]
    fn reached_peer_expires_unless_it_is_reached_again() {
        let (start, mut enrollment) = (time::now(), Enrollment::default());
        enrollment.record_response(start, NodeId(1));
        enrollment.record_response(start, NodeId(2));
        let later = start + REACHED_LIFETIME / 2;
        let contact = Contact { node: NodeId(2), last_received: Some(later), round_trip: None };
        enrollment.record_datagrams(later, &[contact]);
        assert!(enrollment.has_reached(NodeId(1)));

        enrollment.record_datagrams(start + REACHED_LIFETIME, &[]);
        assert!(!enrollment.has_reached(NodeId(1)));
        assert!(enrollment.has_reached(NodeId(2)));
    }
}
