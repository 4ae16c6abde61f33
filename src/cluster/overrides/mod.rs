//! Overrides: what operators change at runtime in the whole cluster, beside the configuration.
//! Bans, drains, backends added, removed or given another weight.
//!
//! An override is a register: of two writes to one key the later wins, by version and then by
//! writer, so that contradictory writes on two nodes come to one result everywhere, whatever order
//! they arrive in. Undoing is a write as well (*lifted*), which is remembered longer than any node
//! is likely to be away, so that a node that comes back with the old override does not restore it.
//!
//! ```text
//!   operator ─▶ Overrides::issue ─┬─▶ machine: to all peers at once, repeated, then compared by digest
//!   peers    ─▶ Overrides::merge ─┤
//!   disk     ─▶ Overrides::merge ─┴─▶ node: bans published, drains and backends handed to the pools
//! ```
//!
//! [`OverrideStore`] is pure; [`Overrides`] shares one between the admin listener, the gossip agent
//! and the writer of the state. No worker ever touches either: they read what the node publishes.

mod arrivals;
mod entry;
mod protocol;
mod row;
mod shared;
mod store;
mod sums;

pub use entry::{BackendRef, Override, OverrideKey, OverrideValue, format_client};
pub(super) use protocol::OverrideProtocol;
pub use row::OverrideRow;
pub use shared::Overrides;
pub use store::{MEMORY, MOST_BACKENDS, MOST_BANS, OverrideStore, StoreFull};
pub use sums::Digest;

pub use crate::cluster::wire::overrides::{
    BackendRow, BanRow, Change, DrainRow, OverridesDigest, PullOverrides, Stamp,
};
