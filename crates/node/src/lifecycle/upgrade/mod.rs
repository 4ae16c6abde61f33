//! `tidegate upgrade`: replaces the running binary without refusing or resetting a connection.
//!
//! ```text
//!   running process                          new process
//!     starts the binary ──────────────────▶
//!     Hello ──────────────────────────────▶
//!     Prepare: sockets, lock, tickets ────▶    loads the configuration, runs health checks
//!     suspends commands and gossip
//!     TakeOver: overrides, usage, counts ─▶    resumes gossip
//!     sends MAINPID=
//!     Commit ─────────────────────────────▶    starts accepting
//!     Flows: UDP flows and their sockets ─▶    continues the flows
//!     stops accepting
//!     drains as an old process ◀── Report ─    enforces bans and limits for both
//! ```
//!
//! Before `Commit`, any failure kills the new process, and the running process continues. After it,
//! the new process is the *current* process, and every process that it has replaced is *old*.

mod accounting;
mod command_gate;
mod flows;
mod frame;
mod handover;
mod launch;
mod limits;
mod link;
mod metrics;
mod monitor;
mod old_process;
mod old_processes;
mod process_tree;
mod protocol;
mod records;
mod retired;
mod rules;
mod state;
mod successor;
mod supervisor;
mod takeover;

pub(crate) use self::accounting::ProcessGroup;
pub(crate) use self::command_gate::{CHANGE_IN_PROGRESS, CommandGate};
pub(crate) use self::flows::FlowTransfer;
pub(crate) use self::handover::Upgrader;
pub use self::launch::is_started_by_upgrade;
pub(crate) use self::launch::{Role, run_launcher};
pub(crate) use self::limits::delegate::TokenDelegate;
pub(crate) use self::limits::delegated::DelegatedLimits;
pub(crate) use self::limits::permits::PermitBroker;
pub(crate) use self::monitor::ProcessMonitor;
pub(crate) use self::old_processes::OldProcesses;
pub(crate) use self::protocol::Prepared;
pub(crate) use self::records::relay;
pub(crate) use self::retired::RetiredDeps;
pub(crate) use self::successor::Successor;
pub(crate) use self::supervisor::check_environment;
pub(crate) use self::takeover::Takeover;
