//! A state or key file either loads or yields a descriptive error. Saved overrides merge safely.

use tidegate_base::common::time;
use tidegate_cluster::overrides::{MAX_BACKEND_OVERRIDES, MAX_BANS, Overrides};
use tidegate_cluster::state::{MAX_SAVED_PEERS, SavedState};
use tidegate_cluster::transport::keyring::{Keyring, MAX_KEYS};
use tidegate_node::reencode_restore_marker;

/// Parses `file` as a node's saved state, as a gossip key file, and as the marker of a restore.
pub fn fuzz(file: &[u8]) {
    check_saved_state(file);
    check_key_file(&String::from_utf8_lossy(file));
    check_restore_marker(&String::from_utf8_lossy(file));
}

/// Checks that a marker stays the same when nodes pass it on.
fn check_restore_marker(text: &str) {
    if let Some(marker) = reencode_restore_marker(text) {
        assert_eq!(reencode_restore_marker(&marker), Some(marker));
    }
}

/// Decodes `file` as a node's saved state, and checks that its peers and overrides are bounded.
fn check_saved_state(file: &[u8]) {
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

/// Checks that saving a keyring preserves its keys and its history.
fn check_key_file(text: &str) {
    match Keyring::parse(text) {
        Ok(keyring) => {
            assert!(keyring.ids().len() <= MAX_KEYS && keyring.retired().len() <= MAX_KEYS);
            assert_eq!(Keyring::parse(&keyring.to_text()), Ok(keyring));
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}
