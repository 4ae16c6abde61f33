//! Provides backend pools with the peers' health votes and the nodes that share the checks.

use std::sync::Arc;

use super::SILENT_MS;
use crate::base::BackendKey;
use crate::cluster::status::AgentStatus;
use crate::health::{CheckSharing, Vote, VoteSource};

/// The peers' votes, as the agent last published them.
pub(super) struct PeerVotes {
    pub(super) status: Arc<AgentStatus>,
    pub(super) all_below: usize,
}

impl PeerVotes {
    fn silent(&self) -> bool {
        self.status.silent_ms() > SILENT_MS
    }
}

impl VoteSource for PeerVotes {
    fn votes(&self, backend: &BackendKey) -> Vec<Vote> {
        if self.silent() {
            return Vec::new();
        }
        self.status.votes.load().votes.get(&backend.id()).cloned().unwrap_or_default()
    }

    fn check_sharing(&self) -> CheckSharing {
        if self.silent() {
            return CheckSharing::alone();
        }
        let nodes = Arc::clone(&self.status.votes.load().checking);
        match nodes.first() {
            Some(&own) => CheckSharing { own, nodes, all_below: self.all_below },
            None => CheckSharing::alone(),
        }
    }
}
