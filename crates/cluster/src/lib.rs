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

#![forbid(unsafe_code)]

mod agent;
mod backends;
mod bandwidth;
pub mod cache;
pub mod calls;
pub mod crdt;
pub mod floating_ips;
mod grid;
pub mod handle;
mod io;
pub mod limits;
pub mod machine;
pub mod membership;
pub mod metrics;
pub mod overrides;
mod ownership;
mod pace;
pub mod permits;
pub mod plan;
mod protocol;
pub mod replication;
mod routes;
mod service_digests;
pub mod state;
pub mod tickets;
pub mod transport;
pub mod wire;

pub use agent::interfaces::route_source_address;
pub use agent::seeds::{Seeds, resolve_seeds};
pub use agent::{InheritedIdentity, RECEIVE_BUFFER_SIZE, SuspendedState};
pub use calls::{CallError, PeerRequest, PeerRequestSender, PeerResponse};
pub use handle::deps::ClusterDeps;
pub use handle::{Cluster, ClusterError};
pub use machine::{AbsentPeer, StartupSync};
pub use membership::quarantine::Quarantine;
pub use membership::roster::{Contact, MemberState, MemberView};
pub use metrics::ClusterMetrics;
pub use pace::Pace;
pub use plan::profile::Profile;
pub use plan::{ClusterPlan, Keys, SyncAddress};
pub use service_digests::{ServiceDigest, ServiceDigests};
pub use transport::public_ip::is_public;

/// Maximum cluster size. Further joins are rejected and counted.
pub const MAX_MEMBERS: usize = 4096;
