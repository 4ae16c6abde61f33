//! Access control, rate limits, connection caps and bandwidth limits. This code is pure: it takes
//! `now` as an argument, and uses no sockets or tasks.
//!
//! ```text
//!   client ─ Bans ─ Access ─ ConnectionCaps ─ Limiter ─ relay, paced by Pacer and ClientPacers
//!            networks        permits          │ meter: token bucket or fixed window
//!                                             │ table: one slot per key, fixed memory
//!                                             └ LimiterRegistry: reports out, levels in ─ cluster
//! ```

#![forbid(unsafe_code)]

pub mod cluster_api;
pub mod plan;

mod access;
mod authorization;
pub mod auto_ban;
mod bandwidth;
mod caps;
mod client_key;
pub mod limiter;
mod metrics;
pub mod refusals;
pub mod request_limits;
mod retry_budget;
#[cfg(test)]
mod test_support;
mod turnover;
pub mod usage_ids;
pub mod usage_layout;
mod wakeup;

pub use access::Access;
pub use access::bans::Bans;
pub use authorization::{
    Authorization, AuthorizationPlan, AuthorizationRule, AuthzDecision, Destination, NameFault,
    Permission, ShorthandError, check_name, doubtful_sign, parse_short,
};
pub use bandwidth::client_pacers::{ClientPacer, ClientPacers, HeldBack, HeldBackClients};
pub use bandwidth::shared_pacers::{BandwidthDemand, PacerControl, SharedPacers};
pub use caps::adaptive::LowPriorityCap;
pub use caps::adaptive::{AdaptiveCap, Ending, LearnedLimit, Tells};
pub use caps::fair_order;
pub use caps::inherited::{CapUsage, Recount};
pub use caps::permits::UsedPermits;
pub use caps::permits::spare_permits;
pub use caps::permits::waitlist::{PermitQueue, RELEASE_GRACE, Rank, Waiters};
pub use caps::permits::{CapKey, PermitControl, PermitStore, PermitUsage, SharedCap};
pub use caps::queue::{CapQueueEntry, CapQueuePlan};
pub use caps::{CapDenial, CapReached, ConnectionCaps, Permit};
pub use client_key::{ClientOptions, client_network, client_subnet};
pub use cluster_api::{
    ClusterSize, LevelSink, LevelUpdate, LimitSpec, NoCluster, UsageReport, UsageSource,
};
pub use limiter::cluster::awaited_levels::LevelWait;
pub use limiter::cluster::lease_gate::LeaseGrant;
pub use limiter::cluster::owner_client::{OwnerClient, OwnerFuture, OwnerReply, OwnerRequest};
pub use limiter::cluster::slow_leases::{LeaseAck, MAX_SLOW_LEASE, slow_lease_size};
pub use limiter::cluster::{lease_sizes::LeaseSizes, owner_client::TokenTerms};
pub use limiter::counts::LimitCounts;
pub use limiter::queue::QueuePlace;
pub use limiter::registry::LimiterRegistry;
pub use limiter::subject::LimitSubject;
pub use limiter::table::Fetch;
pub use limiter::{ClockOrigin, Decision, Limiter};
pub use plan::{
    AccessPlan, Action, Algorithm, BandwidthPlan, CapsPlan, Consistency, IPV6_PREFIX, LimitKey,
    LimitPlan, LimitScope, MAX_KEYS, OnIsolated, OnPartition, Quota, Rates, Sharing,
};
pub use retry_budget::RetryBudget;
pub use tidegate_base::networks::geoip;
pub use tidegate_base::networks::{list::NetworkList, set::NetworkSet};
#[doc(inline)]
pub use tidegate_base::pacing::Pacer;
pub use turnover::Turnover;
