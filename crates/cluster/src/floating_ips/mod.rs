//! Elects the holder of each floating IP.
//!
//! ```text
//!   peers ◀─ heartbeats ─▶ protocol ─▶ FloatingIps ◀─▶ node: leases, announcements, hooks
//!                                      (one Election per address, coupled in groups)
//! ```
//!
//! The elections do not use SWIM's failure detection, which takes seconds. They also need no
//! quorum, so each side of a split Ethernet elects a holder. `docs/internals/cluster.md` describes the
//! protocol.

#[cfg(test)]
mod blocked_gossip_tests;
mod connectivity;
mod coverage;
#[cfg(test)]
mod coverage_tests;
mod detours;
mod election;
#[cfg(test)]
mod group_simulation;
#[cfg(test)]
mod group_tests;
mod groups;
mod link_report;
#[cfg(test)]
mod partial_failure_tests;
mod plan;
mod protocol;
mod reroutes;
mod shared;
#[cfg(test)]
mod simulation;
mod stand_in;
mod tenure;
#[cfg(test)]
mod tests;

pub use self::connectivity::Observation;
pub use self::coverage::Pools;
pub use self::election::HEARTBEAT_INTERVAL;
pub use self::groups::{Group, Topology};
pub use self::link_report::{LINK_REPORT_LENGTH, LinkReport};
pub use self::plan::FloatingIpPlan;
pub(crate) use self::protocol::FloatingIpProtocol;
pub use self::shared::{ElectionView, FloatingIps, Hosts, Rating, Successor};
pub use self::tenure::{Cause, Holding, MoveError, SavedElection};
pub use crate::wire::records::{Fitness, MAX_FLOATING_IPS};
