//! Elects the holder of each floating IP.
//!
//! ```text
//!   peers ◀─ heartbeats ─▶ protocol ─▶ FloatingIps ◀─▶ node: leases, announcements, hooks
//!                                      (one Election per address)
//! ```
//!
//! The elections do not use SWIM's failure detection, which takes seconds. They also need no
//! quorum, so each side of a partition elects a holder. `docs/internals/cluster.md` describes the
//! protocol.

mod election;
mod plan;
mod protocol;
mod shared;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

pub use self::election::{Cause, HEARTBEAT_INTERVAL, Holding, MoveError, SavedElection};
pub use self::plan::FloatingIpPlan;
pub(super) use self::protocol::FloatingIpProtocol;
pub use self::shared::{ElectionView, FloatingIps, Successor};
pub use super::wire::records::{Fitness, MAX_FLOATING_IPS};
