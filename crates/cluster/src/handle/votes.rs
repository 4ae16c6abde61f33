//! Provides backend pools with the peers' health votes and the nodes that share the checks.

use std::sync::Arc;

use tidegate_base::common::BackendKey;
use tidegate_base::health::{CheckSharing, CheckerZones, Vote, VoteSource};

use super::MAX_AGENT_STALL_MS;
use crate::agent::status::AgentStatus;

/// The peers' votes, as the agent last published them.
pub(super) struct PeerVotes {
    pub(super) status: Arc<AgentStatus>,
    pub(super) probe_all_below: usize,
}

impl PeerVotes {
    fn is_agent_stalled(&self) -> bool {
        self.status.ms_since_last_run() > MAX_AGENT_STALL_MS
    }
}

impl VoteSource for PeerVotes {
    /// Returns the peers' votes on `backend`, or none if the agent has stalled and cannot expire
    /// them.
    fn votes(&self, backend: &BackendKey) -> Vec<Vote> {
        if self.is_agent_stalled() {
            return Vec::new();
        }
        self.status.votes.load().votes.get(&backend.id()).cloned().unwrap_or_default()
    }

    /// Returns the nodes that divide the health checks among themselves. This node checks every
    /// backend itself if the agent has stalled or has published nothing yet.
    fn check_sharing(&self) -> CheckSharing {
        if self.is_agent_stalled() {
            return CheckSharing::alone();
        }
        let nodes = Arc::clone(&self.status.votes.load().checking_nodes);
        match nodes.first() {
            // The list always starts with this node.
            Some(&local) => CheckSharing { own: local, nodes, all_below: self.probe_all_below },
            None => CheckSharing::alone(),
        }
    }

    fn checker_zones(&self) -> Option<Arc<CheckerZones>> {
        self.status.votes.load().checker_zones.clone()
    }
}
