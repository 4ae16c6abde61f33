//! Tells a node's services which peers have a different state, so that they need not poll.
//!
//! Each service publishes a digest of its replicated state under a topic number. The digests travel
//! in the datagram that already carries the digest of the member list. A service then exchanges its
//! state with the peers that differ, using its own messages.
//!
//! A missing digest differs from every published digest. A peer whose version sends no digests is
//! therefore reported with each of its periodic datagrams, and the services poll it at that rate.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::common::NodeId;
use tokio::sync::Notify;

/// Maximum number of differing peers that are remembered for a topic. Further peers are found by
/// later comparisons.
const MAX_DIFFERING_PEERS: usize = 8;

/// The digests of this node's services.
#[derive(Debug, Default)]
pub struct ServiceDigests {
    topics: Mutex<BTreeMap<u8, Arc<ServiceDigest>>>,
}

/// The digest of one service, and the peers that have reported another one.
#[derive(Debug, Default)]
pub struct ServiceDigest {
    comparison: Mutex<Comparison>,
    has_differing_peers: Notify,
}

#[derive(Debug, Default)]
struct Comparison {
    local: Option<u64>,
    /// Each peer with the digest that it has reported, oldest first.
    differing: Vec<(NodeId, Option<u64>)>,
}

impl ServiceDigests {
    /// Returns the digest of the service that uses the number `topic` on the wire.
    pub fn topic(&self, topic: u8) -> Arc<ServiceDigest> {
        Arc::clone(self.topics.lock().entry(topic).or_default())
    }

    /// Returns the published digests with their topics.
    pub(crate) fn rows(&self) -> Vec<(u8, u64)> {
        let topics = self.topics.lock();
        let row = |(topic, digest): (&u8, &Arc<ServiceDigest>)| {
            Some((*topic, digest.comparison.lock().local?))
        };
        topics.iter().filter_map(row).collect()
    }

    /// Compares the `rows` of `peer` with the published digests. Returns whether any of them differs.
    pub(crate) fn compare(&self, peer: NodeId, rows: &[(u8, u64)]) -> bool {
        let mut differs = false;
        for (topic, digest) in self.topics.lock().iter() {
            let remote = rows.iter().find(|row| row.0 == *topic).map(|row| row.1);
            differs |= digest.compare(peer, remote);
        }
        differs
    }
}

impl ServiceDigest {
    /// Publishes the digest of the local state. With `None`, the service needs no comparisons.
    pub fn publish(&self, digest: Option<u64>) {
        let mut comparison = self.comparison.lock();
        comparison.local = digest;
        // One exchange usually provides the state of several peers.
        comparison.differing.retain(|(_, remote)| digest.is_some() && *remote != digest);
    }

    /// Takes a peer whose last digest differs from the published one.
    pub fn take_differing_peer(&self) -> Option<NodeId> {
        let differing = &mut self.comparison.lock().differing;
        (!differing.is_empty()).then(|| differing.remove(0).0)
    }

    /// Waits until [`ServiceDigest::take_differing_peer`] has a peer. This is cancellation safe.
    pub async fn differs(&self) {
        while self.comparison.lock().differing.is_empty() {
            self.has_differing_peers.notified().await;
        }
    }

    fn compare(&self, peer: NodeId, remote: Option<u64>) -> bool {
        let Comparison { local, differing } = &mut *self.comparison.lock();
        let differs = local.is_some() && remote != *local;
        match differing.iter().position(|(known, _)| *known == peer) {
            Some(index) if differs => differing[index].1 = remote,
            Some(index) => _ = differing.remove(index),
            None if differs && differing.len() < MAX_DIFFERING_PEERS => {
                differing.push((peer, remote));
                self.has_differing_peers.notify_one();
            }
            None => {}
        }
        differs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(digest: &ServiceDigest) -> Vec<u64> {
        std::iter::from_fn(|| digest.take_differing_peer()).map(|peer| peer.0).collect()
    }

    #[test]
    fn other_and_missing_digests_differ_from_a_published_one() {
        let digests = ServiceDigests::default();
        let (published, unused) = (digests.topic(1), digests.topic(2));
        published.publish(Some(7));
        assert!(!digests.compare(NodeId(1), &[(1, 7), (2, 5), (3, 5)]));
        assert!(digests.compare(NodeId(2), &[(1, 8)]));
        assert!(digests.compare(NodeId(3), &[]));
        assert!(digests.compare(NodeId(2), &[(1, 9)]));
        assert_eq!((take_all(&published), take_all(&unused)), (vec![2, 3], vec![]));
        assert_eq!(digests.rows(), [(1, 7)]);
    }

    #[test]
    fn peer_is_dropped_once_either_side_has_caught_up() {
        let digests = ServiceDigests::default();
        let digest = digests.topic(1);
        digest.publish(Some(7));
        for (peer, remote) in [(1, 8), (2, 9), (3, 6), (3, 7)] {
            digests.compare(NodeId(peer), &[(1, remote)]);
        }
        digest.publish(Some(8));
        assert_eq!(take_all(&digest), [2]);
    }

    #[test]
    fn differing_peers_are_bounded() {
        let digests = ServiceDigests::default();
        digests.topic(1).publish(Some(7));
        (1..100).for_each(|peer| assert!(digests.compare(NodeId(peer), &[])));
        assert_eq!(take_all(&digests.topic(1)).len(), MAX_DIFFERING_PEERS);
    }
}
