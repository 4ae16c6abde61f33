//! Tracks which peers take part in ordering certificates. It does no I/O and reads no clock.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use crate::record::RecordId;

/// How long a live member that does not respond can delay an order.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The latest knowledge about each peer process.
#[derive(Debug, Default)]
pub struct PeerTable {
    peers: HashMap<Actor, Peer>,
}

/// The records for which a peer runs tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Candidacy {
    /// The same records as this node. This is assumed until the peer has responded.
    #[default]
    Same,
    /// Only these records.
    Only(HashSet<RecordId>),
    /// No records, because the peer is stopping or has no gossip keys.
    None,
}

#[derive(Debug, Default)]
struct Peer {
    candidacy: Candidacy,
    unresponsive_since: Option<Instant>,
}

impl PeerTable {
    /// Forgets the peers that are not in `live`.
    pub fn retain(&mut self, live: &HashSet<Actor>) {
        self.peers.retain(|actor, _| live.contains(actor));
    }

    /// Records the outcome of a request to `peer`.
    pub fn record_contact(&mut self, peer: Actor, is_unresponsive: bool, now: Instant) {
        let since = &mut self.peers.entry(peer).or_default().unresponsive_since;
        *since = is_unresponsive.then(|| since.unwrap_or(now));
    }

    /// Records the result of a comparison.
    pub fn set_candidacy(&mut self, peer: Actor, candidacy: Candidacy) {
        self.peers.entry(peer).or_default().candidacy = candidacy;
    }

    /// Whether the last request to `peer` got no response.
    pub fn is_unresponsive(&self, peer: Actor) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.unresponsive_since.is_some())
    }

    /// Whether `peer` has not responded for the whole grace period, so that nothing waits for it.
    pub fn is_skipped(&self, peer: Actor, now: Instant) -> bool {
        let since = self.peers.get(&peer).and_then(|peer| peer.unresponsive_since);
        since.is_some_and(|since| now.saturating_duration_since(since) >= GRACE_PERIOD)
    }

    /// Whether `peer` is expected to run the tasks of `record` when it has the highest score.
    pub fn is_candidate(&self, peer: Actor, record: RecordId, now: Instant) -> bool {
        !self.is_skipped(peer, now)
            && self.peers.get(&peer).is_none_or(|peer| match &peer.candidacy {
                Candidacy::Same => true,
                Candidacy::Only(records) => records.contains(&record),
                Candidacy::None => false,
            })
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId, time};

    use super::*;

    fn peer() -> Actor {
        Actor { node: NodeId(1), boot: BootId::new(1) }
    }

    #[test]
    fn peer_is_a_candidate_until_it_reports_other_records() {
        let (mut table, now) = (PeerTable::default(), time::now());
        assert!(table.is_candidate(peer(), RecordId(1), now));
        table.set_candidacy(peer(), Candidacy::Only([RecordId(2)].into()));
        assert!(!table.is_candidate(peer(), RecordId(1), now));
        assert!(table.is_candidate(peer(), RecordId(2), now));
    }

    #[test]
    fn unresponsive_peer_is_skipped_after_the_grace_period_until_it_responds() {
        let (mut table, start) = (PeerTable::default(), time::now());
        let (almost, end) = (start + GRACE_PERIOD - Duration::from_secs(1), start + GRACE_PERIOD);
        table.record_contact(peer(), true, start);
        table.record_contact(peer(), true, almost);
        assert!(table.is_candidate(peer(), RecordId(1), almost));
        assert!(!table.is_candidate(peer(), RecordId(1), end));
        assert!(table.is_unresponsive(peer()));
        table.record_contact(peer(), false, end);
        assert!(!table.is_unresponsive(peer()));
        assert!(table.is_candidate(peer(), RecordId(1), end));
    }
}
