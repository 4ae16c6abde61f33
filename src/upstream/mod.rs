//! Upstream: pools of backends, leases, connecting, checking, resolving.
//!
//! ```text
//! checker, resolver, keeper (control runtime) ─→ PoolState ──→ BackendSet ─┐ published whole
//!                                                    ↑ ejects              ↓
//! client → Pool::dial (any worker) → Selection (order, queue) → connect → Dialed { stream, lease }
//! ```
//!
//! A dial reads the last published set and takes a place by one atomic; it takes a lock only when
//! it has to queue, or when a connect failed to a backend that other nodes check, or so often that
//! the backend is ejected.
//!
//! Where a circuit breaker is, results of requests open and close the circuit of a backend
//! (`circuits`), and the first request after its time is the probe (`probe`).
//!
//! A request of HTTP may find a connection that was made before:
//!
//! ```text
//! Pool::reach ─→ Selection ─→ Lease ─→ WorkerConnections::find, else connect ─→ Reached ─→ exchange
//!                                                 next backend ── Lease::report ── put ──────┘
//! ```
//!
//! Where backends speak HTTP/2, it takes a stream of a connection that many share (`shared`).
//! Connections that have carried NTLM or Negotiate stay with their client (`private`).

mod backend;
mod backend_set;
mod capped_idle;
mod check;
mod checker;
mod circuits;
mod connections;
mod deps;
mod dial;
mod idle;
mod inner;
mod keeper;
mod kept;
mod measuring;
mod metrics;
pub mod plan;
mod pool;
mod private;
mod probe;
mod probe_right;
mod queue;
mod request_cap;
mod resolved_backends;
mod selection;
mod selection_order;
mod session_health;
mod shared;
mod state;
mod status;
mod subset;
mod verdict_entry;

pub use backend::Lease;
pub(crate) use connections::{Found, Wanted, WorkerConnections};
pub use deps::PoolDeps;
pub(crate) use dial::Reached;
pub use dial::{DialError, Dialed, Preamble};
pub(crate) use kept::KeptBackend;
pub use plan::{BackendPlan, BackendProtocol, OnDown, PoolPlan, QueuePlan};
pub use pool::Pool;
pub(crate) use private::{Owner, PrivateConnections, PrivateScope};
pub(crate) use queue::QueueEntry;
pub(crate) use selection::{Choice, Waiting, WaitingDialError};
pub(crate) use session_health::CutReason;
pub use status::{BackendState, BackendStatus, CircuitStatus, PoolStatus};
pub use subset::BackendFilter;

#[cfg(test)]
mod tests;
