//! State that persists across restarts in `state_dir`: the node ID, the highest generation
//! used, known peers, departed members, and the cluster's overrides.
//!
//! ```text
//!   machine ── Output::Persist ──▶ agent ── newest state ──▶ StateWriter ── temp file, fsync, rename ──▶ disk
//! ```
//!
//! The node waits for the disk only at startup and briefly at shutdown. All other writes run on a
//! dedicated thread. A failed write is logged, counted and retried, and does not stop the node.

mod activity;
mod dir;
mod loss;
mod standalone;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

pub use activity::DiskActivity;
pub use dir::{DirLockedError, EXPIRED_FILE, SavedState, StateDir};
pub use loss::{WatchedFile, set_aside};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::{Deserialize, Serialize};
pub use standalone::StandaloneStore;
use tidegate_base::common::NodeId;
pub(crate) use writer::OverrideSaver;
pub use writer::{StateWriter, WriterStatus};

use crate::wire::records::InactiveMember;

/// Maximum number of remembered peers. Beyond it, the least recently seen are dropped.
pub const MAX_SAVED_PEERS: usize = 256;
/// A peer that has not been seen for this many milliseconds is no longer contacted.
pub const PEER_RETENTION_MS: u64 = 30 * 24 * 3600 * 1000;

/// The part of the saved state that the cluster state machine provides.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Highest generation used, or 0 if none.
    pub generation: u64,
    /// When each peer was last seen, in Unix milliseconds.
    pub peers: BTreeMap<SocketAddr, u64>,
    /// When each peer that shut down gracefully was last seen, in Unix milliseconds. These peers are
    /// contacted, but do not count toward the cluster's size.
    pub contacts: BTreeMap<SocketAddr, u64>,
    /// Members that had failed or left.
    pub departed: DepartedMembers,
    /// Whether the node has no `cluster` section.
    pub is_standalone: bool,
}

/// A snapshot of the members that had failed or left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DepartedMembers {
    /// Time of the snapshot, in Unix milliseconds.
    pub at_ms: u64,
    /// The members.
    pub rows: Vec<InactiveMember>,
}

impl State {
    /// Whether another node could have changed the overrides since this state was saved.
    fn has_other_members(&self) -> bool {
        let knows_peers = !self.known_peers(&[]).is_empty() || !self.contacts.is_empty();
        knows_peers && !self.is_standalone
    }

    /// Whether `other` has the same generation, and the same members in the same states.
    fn differs_only_in_times(&self, other: &State) -> bool {
        self.without_times() == other.without_times()
    }

    fn without_times(&self) -> State {
        let mut state = self.clone();
        for seen_ms in state.peers.values_mut() {
            // The time of a live peer is the time of the snapshot.
            if *seen_ms == self.departed.at_ms {
                *seen_ms = 0;
            }
        }
        state.departed.at_ms = 0;
        state.departed.rows.iter_mut().for_each(|member| member.ago_ms = 0);
        state
    }

    /// The gossip addresses of the `seeds` and of all saved members, unless they were forgotten.
    pub fn known_peers(&self, seeds: &[SocketAddr]) -> BTreeSet<SocketAddr> {
        let mut known = BTreeSet::from_iter(seeds.iter().copied());
        for member in &self.departed.rows {
            if member.forgotten {
                known.remove(&member.identity.address);
            } else {
                known.insert(member.identity.address);
            }
        }
        known.extend(self.peers.keys());
        known
    }

    /// The peers that were live when the node at `own_address` took this snapshot.
    pub fn live_peers(&self, own_address: SocketAddr) -> impl Iterator<Item = SocketAddr> {
        // `GossipMachine::state` gives the same time to the live peers and to the departed members.
        let live = self.peers.iter().filter(|(_, seen_ms)| **seen_ms == self.departed.at_ms);
        live.map(|(peer, _)| *peer).filter(move |peer| *peer != own_address)
    }

    /// Drops the expired and the excess peers and contacts.
    pub fn prune(&mut self, unix_ms: u64) {
        prune_addresses(&mut self.peers, unix_ms);
        prune_addresses(&mut self.contacts, unix_ms);
    }

    /// Records that the peer at `address` has left. Returns whether it was a saved peer.
    pub(crate) fn demote_to_contact(&mut self, address: SocketAddr, unix_ms: u64) -> bool {
        if self.peers.remove(&address).is_none() {
            return false;
        }
        self.contacts.insert(address, unix_ms);
        prune_addresses(&mut self.contacts, unix_ms);
        true
    }
}

pub(crate) fn random_u64() -> io::Result<u64> {
    SysRng.try_next_u64().map_err(io::Error::other)
}

/// Returns a random node ID.
pub(crate) fn new_node_id() -> io::Result<NodeId> {
    // Setting one bit ensures that the ID is never 0, which is not a valid node ID.
    Ok(NodeId((random_u64()? | 1).rotate_left(17)))
}

/// Drops expired addresses, then the least recently seen ones beyond `MAX_SAVED_PEERS`.
fn prune_addresses(addresses: &mut BTreeMap<SocketAddr, u64>, unix_ms: u64) {
    addresses.retain(|_, last_seen| unix_ms.saturating_sub(*last_seen) < PEER_RETENTION_MS);
    while addresses.len() > MAX_SAVED_PEERS {
        let oldest =
            addresses.iter().min_by_key(|(_, last_seen)| **last_seen).map(|(peer, _)| *peer);
        oldest.map(|peer| addresses.remove(&peer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prune_drops_expired_and_least_recently_seen_peers() {
        let address = |n: u16| SocketAddr::from(([10, 0, 0, 1], n));
        let now = PEER_RETENTION_MS * 2;
        let mut state = State::default();
        state.peers.insert(address(1), now - PEER_RETENTION_MS);
        for n in 0..=MAX_SAVED_PEERS as u16 {
            state.peers.insert(address(100 + n), now - u64::from(n));
        }
        state.contacts = state.peers.clone();
        state.prune(now);
        assert_eq!(state.contacts, state.peers);
        assert_eq!(state.peers.len(), MAX_SAVED_PEERS);
        assert!(!state.peers.contains_key(&address(1)));
        assert!(!state.peers.contains_key(&address(100 + MAX_SAVED_PEERS as u16)));
    }
}
