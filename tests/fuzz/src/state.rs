//! A state file either loads or yields a descriptive error. Saved overrides merge safely.

use tidegate::base::time;
use tidegate::cluster::overrides::{MOST_BACKENDS, MOST_BANS, Overrides};
use tidegate::cluster::state::{MOST_PEERS, SavedState};

/// The input is a state file.
pub fn take(file: &[u8]) {
    match SavedState::of(file) {
        Ok(saved) => {
            assert!(saved.node.0 != 0 && saved.state.peers.len() <= MOST_PEERS);
            let overrides = Overrides::empty();
            overrides.merge(time::now(), &saved.overrides);
            assert!(overrides.rows(time::now()).len() <= MOST_BANS + MOST_BACKENDS);
        }
        Err(why) => assert!(!why.is_empty()),
    }
}
