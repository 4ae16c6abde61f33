//! Shared configuration: connects the replication protocol to the network, the disk and the running
//! plan.
//!
//! ```text
//! admin API ─▶ apply ── peers ──▶ participant ─┐
//!                                              ├─▶ Replica ─▶ activation ─▶ running plan
//! timer, startup ─▶ sync ── peers ─────────────┘
//! ```
//!
//! All writes to `state_dir` and all activations happen under `Node::reload_lock`.

mod activation;
mod apply;
mod participant;
mod peers;
mod report;
mod startup;
mod state;
mod sync;
mod view;

pub(super) use state::SharedConfig;
pub use state::SharedConfigError;
