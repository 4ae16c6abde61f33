//! The cluster: membership by SWIM (foca), limits and health shared between nodes.
//!
//! ```text
//!           ┌───────────────── machine (pure: now, input → output) ──────────────────┐
//! socket ─▶ │ wire ─▶ ReceiveBudget ─┬─ SWIM ────▶ Driver (foca) ─▶ Roster ──────────│─▶ members
//!  (agent)  │                        ├─ joins ───▶ challenge the address, then admit │
//!           │                        ├─ limits ──▶ LimitSync ─▶ OwnerTable ──────────│─▶ levels
//!           │                        ├─ permits ─▶ Lender, Borrower ─────────────────│─▶ permits
//!           │                        ├─ loads ───▶ LoadReceiver ─────────────────────│─▶ loads
//!           │                        └─ health ──▶ VerdictReceiver ──────────────────│─▶ votes
//! socket ◀─ │ wire ◀─ SendBudget ◀── all of these, and RejoinSchedule                │
//!           └────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! The [`machine`] knows neither socket nor clock; [`Cluster`] runs one on a thread of its own.

mod advertise;
mod agent;
pub mod backends;
pub mod calls;
mod deps;
pub mod handle;
mod interfaces;
pub mod limits;
pub mod machine;
pub mod membership;
pub mod metrics;
pub mod overrides;
pub mod permits;
pub mod plan;
pub mod profile;
mod seeds;
pub mod state;
mod status;
pub mod tickets;
pub mod transport;
pub mod wire;

pub use agent::RECEIVE_BUFFER;
pub use calls::{NoAnswer, PeerAnswer, PeerQuestion, QuestionSender};
pub use deps::ClusterDeps;
pub use handle::{Cluster, ClusterError};
pub use machine::{AbsentPeer, StartupSync};
pub use membership::roster::{Contact, MemberState, MemberView};
pub use metrics::ClusterMetrics;
pub use plan::{ClusterPlan, Keys, SyncAt};
pub use profile::Profile;
pub use transport::public_ip::is_public;

/// Most members of a cluster; joins beyond are refused and counted.
pub const MOST_MEMBERS: usize = 4096;
