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
//! [`crate::health::failover`] decides in which order backends are tried, when they are ejected, and
//! how long a client waits for a restart (`restart_wait`).
//!
//! Backends come from sources such as the configuration, DNS and the admin API (`source`). With a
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

mod activity;
mod backend;
mod backend_set;
mod capped_idle;
mod carryover;
mod check;
mod check_slots;
mod checker;
mod connect;
mod connections;
mod delivery;
mod deps;
mod dial;
mod discovery;
mod error;
mod feedback;
mod idle;
mod idle_quota;
#[cfg(feature = "node")]
mod inherited;
mod inner;
mod lookups;
mod memo;
mod metrics;
pub mod plan;
mod pool;
mod private;
mod probe;
mod probe_permit;
mod queue;
mod request_cap;
mod restart_wait;
mod sampler;
mod sampling;
mod selection;
mod selection_order;
mod session_health;
mod shared;
mod source;
mod state;
mod status;
mod sticky;
mod subset;
mod target;
mod verdict_entry;
mod waiting_room;
mod zone_demand;

pub use backend::Lease;
#[doc(hidden)]
pub use carryover::{Carryover, SavedHealth, SharedCarryover};
#[doc(hidden)]
pub use checker::Checker;
pub use connect::Preamble;
pub(crate) use connections::{ConnectionLookup, ConnectionRequirements, WorkerConnections};
pub use deps::PoolDeps;
pub(crate) use dial::AcquiredConnection;
pub use dial::Dialed;
#[doc(hidden)]
pub use discovery::{Discovery, Instance, ServiceState};
pub use error::DialError;
pub(crate) use feedback::is_failure_status;
pub(crate) use idle_quota::IdleQuota;
#[cfg(feature = "node")]
#[doc(hidden)]
pub use inherited::InheritedLoad;
#[doc(hidden)]
pub use lookups::Lookups;
pub use memo::PoolMemo;
pub use plan::{BackendPlan, BackendProtocol, CheckTls, OnDown, PoolPlan, QueuePlan};
pub use pool::{Pool, Predecessor};
pub(crate) use private::{ConnectionOwner, PrivateConnections, PrivateScope};
pub(crate) use queue::QueueEntry;
pub(crate) use restart_wait::FailedRound;
pub(crate) use sampling::Sample;
pub(crate) use selection::{
    FlowBackend, FlowBackends, SelectionParams, WaitContext, WaitingDialError,
};
pub(crate) use session_health::CutReason;
#[doc(hidden)]
pub use source::Source;
pub use status::{BackendState, BackendStatus, CircuitStatus, PoolStatus};
pub(crate) use sticky::StickyBackend;
pub use subset::BackendFilter;

#[cfg(test)]
mod tests;
