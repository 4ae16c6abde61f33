//! Shared configuration: connects the replication protocol to the network, the disk and the running
//! plan.
//!
//! ```text
//! admin API ─▶ apply ── peers ──▶ participant ─┐
//!                                              ├─▶ Replica ─▶ activation ─▶ running plan
//! timer, startup ─▶ sync ── peers ─────────────┘
//!
//! apply, voters ─▶ proposer ── peers ──▶ voting ─▶ Acceptor ─▶ decided revision ─▶ Replica
//! ```
//!
//! All activations, and all writes to `state_dir` except votes, happen under the `ReloadLock`.

mod activation;
mod apply;
mod disk;
mod earlier_files;
mod lifecycle;
mod older_revisions;
mod overlap_index;
mod participant;
mod peers;
mod proposer;
mod removal;
mod repair;
mod report;
mod request_scope;
mod resignation;
mod restored_access;
mod revision_diff;
mod services;
mod startup;
mod state;
mod stored_rules;
mod sync;
mod traffic_guard;
mod view;
mod voters;
mod voting;

pub(crate) use self::activation::Replicator;
pub(crate) use self::apply::not_enabled;
pub(crate) use self::lifecycle::SharedConfigService;
pub(crate) use self::sync::SEED_NAME_TIMEOUT;
pub(crate) use state::{SharedConfig, stored_revisions};
pub use state::{SharedConfigError, revision_store};
pub use stored_rules::with_stored_rules;
