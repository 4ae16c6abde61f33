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
pub mod backend_server;
pub mod bench;
mod boot;
mod build;
pub mod certs;
mod changes;
mod check;
pub mod client;
mod cluster_events;
mod commands;
mod connections;
mod demo;
mod disk_writes;
pub mod doctor;
mod drain;
mod events;
mod expiry;
mod fault_times;
pub mod init;
mod instance;
pub mod keys;
mod last_good;
mod limited_clients;
mod links;
mod listeners;
mod logging;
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
mod startup_wait;
mod tickets;
mod turn;
mod user;

pub use boot::BootError;
pub use check::check;
pub use demo::demo;
pub use instance::Node;
pub use reload::Reload;
pub use run::run;
pub use service_manager::{NotifyAddress, NotifyAddressError};
