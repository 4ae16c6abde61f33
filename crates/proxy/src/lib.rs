//! The data plane: accepts, admits, connects, relays and logs connections.
//!
//! ```text
//!   Workers ── one thread per core ──┐   Snapshot ── published atomically
//!     accept loop (per listener)     │      │ by_listener
//!       └─ serve: one connection ────┴──────▶ Rule ─ access, caps, limiter, pool
//!            └─ SessionRecord ──▶ RuleStats, AccessLog
//! ```
//!
//! `connection` runs the steps of a connection, which are implemented in `listener`, `tcp` and
//! `http`. They get their backends from the pools in [`upstream`].

#![forbid(unsafe_code)]
// Proving that the future of an HTTP connection is `Send` exceeds the default depth.
#![recursion_limit = "256"]

pub mod access_log;
mod connection;
#[cfg(feature = "node")]
mod copies;
pub mod explain;
pub mod http;
pub mod jwt_keys;
#[cfg(feature = "node")]
pub mod kernel;
mod listener;
mod memory;
mod metrics;
mod mirror_budget;
pub mod offenses;
pub mod otlp;
mod outcome;
pub mod plan;
mod quic;
mod request_admission;
mod rule;
mod session_record;
pub mod sessions;
mod stats;
mod survey;
mod tcp;
mod udp;
pub mod upstream;
mod worker;
mod workers;

pub use access_log::AccessLog;
#[cfg(feature = "node")]
pub use copies::{FlowCarrier, FlowChange, FlowCopy, FlowKey, SourceAddresses, Survival};
pub use http::{
    Authenticator, HttpPlanError, HttpRule, PasswordThreads, Route, RouteParts, ShadowedRoute,
};
pub use listener::admission::check_rate_limit;
pub use listener::pending_close::PendingClose;
pub use memory::control::{MemoryControl, MemoryHolder};
pub use memory::pressure::MemoryPressure;
pub use mirror_budget::MirrorBudget;
pub use outcome::{Level, Outcome, Reason, Side};
pub use plan::{AccessLogFormat, AccessLogOutput, AccessLogPlan, RuleSpec};
pub use quic::{
    QuicListener, QuicRoute, QuicRouter, QuicSockets, ResetPolicy, reencode_connection_id,
    reencode_forwarded,
};
pub use rule::pool_uses::PoolRole;
pub use rule::{Rule, RuleTls, Snapshot};
pub use stats::mirror::MirrorStats;
pub use stats::{Phase, RuleCounts, RuleStats};
#[cfg(feature = "node")]
pub use survey::listed_connection::Connection;
pub use survey::live_connection::{
    Activity, ConnectionId, ConnectionIdError, LiveConnection, Protocol,
};
pub use survey::{ConnectionFilter, ConnectionOrder, MOST_ROWS, SurveyAim, Surveyed};
pub use tcp::is_early_backend_close;
pub use tidegate_base::common::PhaseHistogram;
pub use tidegate_http::{LatencyCounts, RequestCounts, RequestStats};
pub use udp::{ExportedFlow, FlowState};
pub use worker::descriptors::DescriptorControl;
pub use worker::registry::{IdleMemory, IdleSockets};
pub use worker::udp_tasks::UdpSocketId;
pub use workers::Workers;
