//! Membership by SWIM: foca, its driver, and the members as the rest of the node sees them.

pub mod broadcasts;
pub mod codec;
pub mod death_reports;
pub mod driver;
pub mod identity;
mod lag;
pub mod local_health;
pub(crate) mod quarantine;
pub(crate) mod reachability;
pub mod rejoin;
pub mod roster;
pub mod round_trips;
pub mod timers;
pub mod tombstones;
