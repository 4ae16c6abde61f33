//! The status of a backend.

use tidegate_base::common::{BackendAddr, Endpoint};
use tidegate_base::health::{HealthReport, Vote};
use tidegate_proxy::RequestCounts;
use tidegate_proxy::upstream::{self as internal, BackendState, CircuitStatus};

/// The current state of a backend.
#[derive(Clone, Debug)]
pub struct BackendStatus {
    /// The endpoint as configured.
    pub name: Endpoint,
    /// The resolved address; `None` for an unresolved name.
    pub address: Option<BackendAddr>,
    /// Whether the backend receives traffic.
    pub state: BackendState,
    /// Configured weight.
    pub weight: u32,
    /// Used only if no primary backend is usable.
    pub backup: bool,
    /// Open and opening connections on this node.
    pub active: u32,
    /// Connections on the other nodes, as last reported.
    pub elsewhere: u32,
    /// The current limit on concurrent connections or requests.
    pub limit: Option<u32>,
    /// Successful connects from this node since startup.
    pub connections: u64,
    /// Failed connects from this node since startup.
    pub connect_failures: u64,
    /// Requests from this node since startup, with their time to first byte. A request without a
    /// response counts as `5xx`.
    pub requests: RequestCounts,
    /// A description of the last check result; empty before the first check.
    pub last_check: String,
    /// The result of this node's health checks.
    pub own: Option<HealthReport>,
    /// The results of the peers' health checks.
    pub votes: Vec<Vote>,
    /// This node checks the backend instead of delegating the check to peers.
    pub checked_here: bool,
    /// The state of the backend's circuit; `None` without a circuit breaker.
    pub circuit: Option<CircuitStatus>,
}

impl BackendStatus {
    pub(crate) fn from_internal(status: internal::BackendStatus) -> Self {
        BackendStatus {
            name: status.name,
            address: status.address.map(|address| BackendAddr(address.to_library())),
            state: status.state,
            weight: status.weight,
            backup: status.backup,
            active: status.active,
            elsewhere: status.elsewhere,
            limit: status.limit,
            connections: status.connections,
            connect_failures: status.connect_failures,
            requests: status.requests,
            last_check: status.last_check,
            own: status.own,
            votes: status.votes,
            checked_here: status.checked_here,
            circuit: status.circuit,
        }
    }
}
