//! Clustering: SWIM membership (using foca), and the protocols that share state between nodes.
//!
//! ```text
//!            ┌────────────────────── machine ───────────────────────┐
//! socket ──▶ │ decrypt ─▶ receive budget ─┬─▶ membership, joins     │
//! (agent)    │                            ├─▶ rate limits           │
//!            │                            └─▶ protocols             │
//! socket ◀── │ send budget ◀─ encrypt ◀────── all of the above      │
//!            └──────────────────────────────────────────────────────┘
//! ```
//!
//! The [`machine`] does no I/O and reads no clock. [`Cluster`] runs it on a dedicated thread. Each
//! protocol has its own module and implements the `Protocol` trait.

mod acknowledgements;
mod advertise;
mod agent;
mod anti_entropy;
mod bandwidth;
mod cache_addresses;
pub mod calls;
mod circuits;
mod collect;
mod deps;
pub mod floating_ips;
pub mod handle;
mod interfaces;
mod io;
pub mod limits;
mod loads;
pub mod machine;
pub mod membership;
pub mod metrics;
pub mod overrides;
mod ownership;
pub mod permits;
pub mod plan;
pub mod profile;
mod protocol;
pub mod purges;
mod quarantine;
pub mod replication;
mod seeds;
pub mod state;
mod status;
pub mod tickets;
pub mod transport;
mod verdicts;
pub mod wire;

pub use agent::{InheritedIdentity, RECEIVE_BUFFER_SIZE, SuspendedState};
pub use calls::{CallError, PeerRequest, PeerRequestSender, PeerResponse};
pub use deps::ClusterDeps;
pub use handle::{Cluster, ClusterError};
pub use machine::{AbsentPeer, StartupSync};
pub use membership::roster::{Contact, MemberState, MemberView};
pub use metrics::ClusterMetrics;
pub use plan::{ClusterPlan, Keys, SyncAddress};
pub use profile::Profile;
pub use quarantine::Quarantine;
pub use seeds::{Seeds, resolve_seeds};
pub use transport::public_ip::is_public;

/// Maximum cluster size. Further joins are rejected and counted.
pub const MAX_MEMBERS: usize = 4096;
