//! The node-wide services that a pool uses.

use std::sync::Arc;

use tidegate_base::balance::LoadTable;
use tidegate_base::common::events::EventSink;
use tidegate_base::health::{CircuitTable, LocalVerdicts, VoteSource};
use tidegate_limits::{PermitStore, SharedPacers};
use tidegate_net::Resolver;

use super::sources::discovery::Discovery;

/// Services that a pool shares with the rest of the node.
#[derive(Clone)]
pub struct PoolDeps {
    /// Resolves backend host names.
    pub resolver: Resolver,
    /// Lists the instances of services.
    pub discovery: Option<Arc<dyn Discovery>>,
    /// This node's health check results, which are sent to its peers.
    pub verdicts: Arc<LocalVerdicts>,
    /// The peers' health check results.
    pub peers: Arc<dyn VoteSource>,
    /// Permits for cluster-wide connection limits.
    pub permits: Arc<PermitStore>,
    /// Cluster-wide bandwidth limits.
    pub shared_pacers: Arc<SharedPacers>,
    /// Connection counts of this node and its peers.
    pub loads: Arc<LoadTable>,
    /// Circuit breaker state of this node and its peers.
    pub circuits: Arc<CircuitTable>,
    /// Receives backend events.
    pub events: EventSink,
}
