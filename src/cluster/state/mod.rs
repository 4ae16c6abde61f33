//! State that persists across restarts in `cluster.state_dir`: the node ID, the highest generation
//! used, known peers, members that are gone, and the cluster's overrides.
//!
//! ```text
//!   machine ── Output::Persist ──▶ agent ── newest state ──▶ StateWriter ── temp file, fsync, rename ──▶ disk
//! ```
//!
//! The node waits for the disk only at startup and briefly at shutdown. All other writes run on a
//! dedicated thread. A failed write is logged, counted and retried, and does not stop the node.

mod dir;
mod writer;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::cluster::wire::records::Gone;

pub use dir::{DirError, SavedState, StateDir};
pub use writer::{StateWriter, WriterStatus};

/// Maximum number of remembered peers. Beyond it, the least recently seen are dropped.
pub const MOST_PEERS: usize = 256;
/// A peer that has not been seen for this many milliseconds is no longer contacted.
pub const FORGOTTEN_MS: u64 = 30 * 24 * 3600 * 1000;

/// The machine's part of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Highest generation used, or 0 if none.
    pub generation: u64,
    /// When each peer was last seen, in Unix milliseconds.
    pub peers: BTreeMap<SocketAddr, u64>,
    /// Members that were gone.
    pub gone: SavedGone,
}

/// A snapshot of the members that had failed or left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedGone {
    /// Time of the snapshot, in Unix milliseconds.
    pub at_ms: u64,
    /// The members.
    pub rows: Vec<Gone>,
}

impl State {
    /// Drops expired peers, then the least recently seen peers beyond `MOST_PEERS`.
    pub fn prune(&mut self, unix_ms: u64) {
        self.peers.retain(|_, seen| unix_ms.saturating_sub(*seen) < FORGOTTEN_MS);
        while self.peers.len() > MOST_PEERS {
            let longest = self.peers.iter().min_by_key(|(_, seen)| **seen).map(|(peer, _)| *peer);
            longest.map(|peer| self.peers.remove(&peer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_not_seen_for_long_are_forgotten_and_of_many_the_longest_unseen() {
        let address = |n: u16| SocketAddr::from(([10, 0, 0, 1], n));
        let now = FORGOTTEN_MS * 2;
        let mut state = State::default();
        state.peers.insert(address(1), now - FORGOTTEN_MS);
        for n in 0..=MOST_PEERS as u16 {
            state.peers.insert(address(100 + n), now - u64::from(n));
        }
        state.prune(now);
        assert_eq!(state.peers.len(), MOST_PEERS);
        assert!(!state.peers.contains_key(&address(1)));
        assert!(!state.peers.contains_key(&address(100 + MOST_PEERS as u16)));
    }
}
