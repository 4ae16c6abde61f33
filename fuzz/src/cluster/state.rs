//! A state file either loads or yields a descriptive error. Saved overrides merge safely.

use tidegate::base::time;
use tidegate::cluster::overrides::{MAX_BACKEND_OVERRIDES, MAX_BANS, Overrides};
use tidegate::cluster::state::{MAX_SAVED_PEERS, SavedState};

/// Decodes `file` as a node's saved state, and checks that its peers and overrides are bounded.
pub fn fuzz(file: &[u8]) {
    match SavedState::decode(file) {
        Ok(saved) => {
            assert!(saved.node.0 != 0 && saved.state.peers.len() <= MAX_SAVED_PEERS);
            let overrides = Overrides::empty();
            overrides.merge(time::now(), &saved.overrides);
            assert!(overrides.rows(time::now()).len() <= MAX_BANS + MAX_BACKEND_OVERRIDES);
        }
        Err(error) => assert!(!error.is_empty()),
    }
}
