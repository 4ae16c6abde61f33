//! The progress of a starting node in fetching the state that it needs before it serves clients.

use super::GossipMachine;

/// How far a starting node has synchronized with its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartupSync {
    /// No peer has responded yet.
    #[default]
    Searching,
    /// A peer is reachable, but its state has not arrived completely.
    Fetching,
    /// The node has its peers' state, or knows of no peers.
    Complete,
}

impl GossipMachine {
    /// Returns how far this node has synchronized with its peers.
    pub fn startup_sync(&self) -> StartupSync {
        let expects_peers = self.setup.has_seeds || self.saved_peer_count() > 0;
        if self.protocols.overrides.is_in_sync() {
            StartupSync::Complete
        } else if self.joining.peer_reachable {
            StartupSync::Fetching
        } else if expects_peers {
            StartupSync::Searching
        } else {
            StartupSync::Complete
        }
    }
}
