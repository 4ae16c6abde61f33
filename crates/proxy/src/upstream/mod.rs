//! Backend pools: discovery, health checks, selection and connections.
//!
//! ```text
//! checks, DNS, maintenance (control runtime) ──→ PoolState ──→ BackendSet ─┐ published atomically
//!                                                    ↑ ejects              ↓
//! client → Pool::dial (any worker) → Selection (order, queue) → connect → Dialed { stream, lease }
//! ```
//!
//! A dial reads the last published set and takes a slot with one atomic operation. It takes a lock
//! only to queue, after a failed connect, or for a sample that compares the backends (`sampling`).
//! [`tidegate_base::health::failover`] decides in which order backends are tried, when they are ejected, and
//! how long a client waits for a restart (`restart_wait`).
//!
//! Backends come from sources such as the configuration, DNS and the admin API (`sources`). With a
//! circuit breaker, request results open and close each backend's circuit (`inner::circuits`), and
//! an ordinary request serves as the probe (`probe`).
//!
//! An HTTP request can reuse an existing connection:
//!
//! ```text
//! Pool::acquire_connection ─→ Selection ─→ Lease ─→ reuse or connect ─→ exchange
//!                                 ↑                                        ↓
//!                                 └──── retry on another backend ──── Lease::report ─→ idle pool
//! ```
//!
//! With HTTP/2 backends, a request takes a stream of a shared connection (`shared`). Connections
//! that have carried NTLM or Negotiate stay with their client (`private`).

mod backend;
mod backend_set;
#[cfg(feature = "node")]
mod backend_usage;
mod carryover;
mod connect;
mod connections;
mod deps;
mod dial;
mod error;
mod groups;
mod health_checks;
#[cfg(feature = "node")]
mod inherited;
mod inner;
mod memo;
mod metrics;
mod overload;
mod passive_health;
pub mod plan;
mod pool;
mod recheck;
mod selection;
mod sources;
mod state;
mod status;
mod waiting;

pub use backend::Lease;
#[cfg(feature = "node")]
pub use backend_usage::BackendUsage;
pub use carryover::{Carryover, SavedHealth, SavedLimits, SharedCarryover};
pub(crate) use connect::Opening;
pub use connect::Preamble;
pub(crate) use connections::idle_quota::IdleQuota;
pub(crate) use connections::private::{ConnectionOwner, PrivateConnections, PrivateScope};
pub(crate) use connections::{ConnectionLookup, ConnectionRequirements, WorkerConnections};
pub use deps::PoolDeps;
pub(crate) use dial::AcquiredConnection;
pub use dial::Dialed;
#[cfg(feature = "node")]
pub(crate) use dial::{forwarded::AttemptResult, keep_port::Reached};
pub use error::DialError;
pub use groups::Groups;
pub use health_checks::checker::Checker;
#[cfg(feature = "node")]
pub use inherited::InheritedLoad;
pub use memo::PoolMemo;
pub(crate) use passive_health::feedback::is_failure_status;
pub(crate) use passive_health::sampling::Sample;
pub(crate) use passive_health::session_health::CutReason;
pub use plan::{
    BackendPlan, BackendProtocol, CheckRequest, CheckTls, PoolPlan, QueuePlan, ResetPolicy,
};
pub use pool::{Pool, Predecessor};
pub use selection::WaitContext;
pub use selection::WaitingDialError;
#[cfg(feature = "node")]
pub(crate) use selection::adoption::Standing;
pub(crate) use selection::drain_timeout::DrainTimeout;
pub use selection::drain_timeout::STICKY_DRAIN_TIMEOUT_SECS;
pub(crate) use selection::sticky_backend::StickyBackend;
pub use selection::subset::BackendFilter;
pub(crate) use selection::{FlowBackend, FlowBackends, SelectionParams};
pub use sources::discovery::{Discovery, Instance, ServiceState};
pub use sources::dns::BackendNames;
pub use sources::lists::Source;
pub use sources::lookups::Lookups;
pub use status::{BackendState, BackendStatus, CircuitStatus, EjectionStatus, PoolStatus};
pub(crate) use waiting::queue::QueueEntry;
pub(crate) use waiting::restart_wait::{FailedRound, RestartWaiter};
pub(crate) use waiting::ticket::{QueueClient, Ticket};

#[cfg(test)]
mod tests;
