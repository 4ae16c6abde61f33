//! The status of a pool, for the admin API and metrics.

use std::time::{Duration, Instant};

use tidegate_base::common::{BackendSocket, Endpoint};
use tidegate_base::health::{CircuitState, HealthReport, ServerRole, Vote};
use tidegate_http::RequestCounts;

/// The current state of a pool.
#[derive(Clone, Debug, Default)]
pub struct PoolStatus {
    /// In configured order, followed by added backends. A name has one entry per address, or one
    /// entry without an address while it is unresolved.
    pub backends: Vec<BackendStatus>,
    /// The number of healthy backends that are neither drained nor standbys.
    pub usable: usize,
    /// The number of healthy standbys.
    pub standbys: usize,
    /// The total number of backends.
    pub total: usize,
    /// Panic mode: too few backends are healthy, so all are used.
    pub panic: bool,
    /// The number of queued connections.
    pub queued: u32,
    /// How long the oldest queued connection has waited.
    pub longest_wait: Duration,
}

/// The current state of a backend.
#[derive(Clone, Debug)]
pub struct BackendStatus {
    /// The endpoint as configured.
    pub name: Endpoint,
    /// The backend's `name` in the configuration, if it has one.
    pub label: Option<std::sync::Arc<str>>,
    /// The resolved address; `None` for an unresolved name.
    pub address: Option<BackendSocket>,
    /// Whether the backend receives traffic.
    pub state: BackendState,
    /// The role that the server reports, if the pool has a `role`.
    pub role: Option<ServerRole>,
    /// The backend is up, but receives no clients. [`BackendState`] is part of the stable API.
    pub is_standby: bool,
    /// Configured weight.
    pub weight: u32,
    /// The configured or discovered zone.
    pub zone: Option<std::sync::Arc<str>>,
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
    /// The current ejection. An open circuit does not count as one.
    pub ejection: Option<EjectionStatus>,
    /// Ejections by this node since the backend was added.
    pub ejections: u64,
}

impl BackendStatus {
    /// Whether the backend is up, has a positive weight and is not a standby.
    pub fn is_usable(&self) -> bool {
        self.state == BackendState::Up && self.weight > 0 && !self.is_standby
    }

    /// The state in the admin API and in metrics. A backend counts as down until its first check.
    pub fn state_label(&self) -> &'static str {
        match self.state {
            BackendState::Up if self.is_standby => "standby",
            BackendState::Unchecked => BackendState::Down.label(),
            state => state.label(),
        }
    }
}

/// Why and since when a backend is ejected.
#[derive(Clone, Debug)]
pub struct EjectionStatus {
    /// A description of the failures.
    pub reason: String,
    /// When the backend left the rotation.
    pub since: Instant,
    /// The backend still serves its tied clients, and outranks the backups.
    pub keeps_clients: bool,
}

/// The state of a backend's circuit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CircuitStatus {
    /// The backend receives requests.
    Closed,
    /// The backend receives only probes.
    Open(CircuitState),
}

/// Whether a backend receives connections, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendState {
    /// Receives connections.
    Up,
    /// Fails its health checks.
    Down,
    /// Temporarily excluded after failed connects or requests.
    Ejected,
    /// Drained by an operator or by service discovery, and receives no new connections.
    Draining,
    /// Has no health check result yet.
    Unchecked,
}

impl BackendState {
    /// The name in the admin API.
    pub fn label(self) -> &'static str {
        match self {
            BackendState::Up => "up",
            BackendState::Down => "down",
            BackendState::Ejected => "ejected",
            BackendState::Draining => "drain",
            BackendState::Unchecked => "unchecked",
        }
    }
}
