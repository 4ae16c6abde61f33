//! The node: joins the proxy and the cluster. Boot, build the next snapshot, reload by one publish,
//! drain.
//!
//! ```text
//! plan ─┬─ pools, limiters (carried over when unchanged) ─┐
//!       ├─ listeners (carried over by address)            ├─ Snapshot ── published ── workers
//!       └─ cluster: usage ⇄ levels, verdicts ⇄ votes ─────┘
//! ```
//!
//! Nothing here is process-wide but what `run` does for the command line (signals, the log): the
//! demo and the tests run several nodes in one process.

mod admin_view;
mod boot;
mod build;
mod changes;
mod cluster_events;
mod commands;
mod connections;
mod disk_writes;
mod drain;
mod events;
mod expiry;
mod problems;
mod instance;
mod last_good;
mod limited_clients;
mod links;
mod listeners;
pub(crate) mod logging;
mod overlay;
mod overrides;
mod overview;
mod peer_calls;
mod reload;
mod reload_status;
mod resolved_names;
mod run;
mod service_manager;
mod shared_clients;
mod shown_config;
mod tickets;
mod round_robin;

pub use boot::BootError;
pub use instance::Node;
pub use reload::Reload;
pub use run::run;
pub(crate) use run::{StopSignals, control_runtime, print_failure};
pub use service_manager::{NotifyAddress, NotifyAddressError};
