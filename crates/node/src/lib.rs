//! A node connects the proxy and the cluster. This crate handles startup, reloads, listening
//! sockets and graceful shutdown, and implements the admin API's view of the node.
//!
//! ```text
//! plan ─┬─ pools, limiters (carried over when unchanged) ─┐
//!       ├─ listeners (carried over by address)            ├─ Snapshot ── published ── workers
//!       └─ cluster: usage ⇄ levels, verdicts ⇄ votes ─────┘
//! ```
//!
//! Only `run` touches process-wide state (signals and logging), so the demo and the tests can run
//! several nodes in one process.

#![forbid(unsafe_code)]
// Proving that the future of an HTTP connection is `Send` exceeds the default depth.
#![recursion_limit = "256"]

pub mod admin;
mod admission;
mod availability;
pub mod backup;
mod barrier;
mod change;
mod descriptors;
mod events;
#[cfg(test)]
mod fixtures;
mod instance;
pub mod lifecycle;
mod listeners;
mod metrics;
mod overrides;
mod peers;
mod pool_group;
mod replicated;
pub mod services;
mod shared_config;
mod sign_in;
mod state;
mod storage;

pub use admin::explain::explain_offline;
pub use admission::{INVITED_MARKER, reencode_restore_marker};
pub use change::edit_checks::check_edit_of_last_rules;
pub use change::reload::ReloadOutcome;
pub use events::history::reencode_history;
pub use instance::Node;
pub use lifecycle::boot_error::BootError;
pub use lifecycle::drain::DrainOutcome;
pub use lifecycle::run::print_failure;
pub use lifecycle::run::run;
pub use lifecycle::run::{MIN_FILE_LIMIT, control_runtime};
pub use lifecycle::service_manager::{NotifyAddress, NotifyAddressError};
pub use lifecycle::signals::StopSignals;
pub use lifecycle::upgrade::is_started_by_upgrade;
pub use services::flow_copies::reencode_flow_records;
pub use services::jwt_keys::probe_oidc_client;
pub use services::memory::{MemorySample, MemorySource};
pub use shared_config::{SharedConfigError, revision_store, with_stored_rules};
pub use storage::default_dir::essential_state;
pub use storage::registry;
