//! Makes the usage of rate limits follow their requests through edits.
//!
//! ```text
//! usage file or old process ── inherit ──▶ UsageIds ── follow_edit ──▶ limiters of the next snapshot
//!                                            ▲             │
//!                          peers ── adopt ───┘             └─ transfers ─▶ local tables and owners
//! ```
//!
//! A renamed rule or route keeps the ID of its former name. Nodes with the old and the new
//! configuration therefore share one counter throughout a rollout. A limit that takes over requests
//! under another ID gets a transfer instead.

mod agreement;
mod assumed;
mod comparison;
mod edit;
mod former_rules;
mod layout;
mod lists;
mod pairing;
mod previous;
#[cfg(test)]
mod random_edits;
mod rollout;
mod sync;
#[cfg(test)]
mod tests;
mod transfers;

use std::collections::HashMap;

use tidegate_base::common::LimitId;
use tidegate_limits::usage_ids::ListId;

pub(super) use self::comparison::{pair_rules, share_an_address, shared_routes};
pub(crate) use self::edit::EditCache;
#[cfg(test)]
pub(crate) use self::edit::follow_edit;
pub(super) use self::layout::{describe_match, describe_without_limits, router_entries};
pub(crate) use self::previous::{PreviousUsage, derived_salt, inherit};
pub(crate) use self::sync::UsageIdSync;

/// The ID in use for each configured list ID.
#[derive(Default)]
pub(crate) struct ListIds(HashMap<LimitId, LimitId>);

impl ListIds {
    pub(crate) fn of(lists: &[ListId]) -> Self {
        let changed = lists.iter().filter(|list| list.id != list.configured);
        ListIds(changed.map(|list| (list.configured, list.id)).collect())
    }

    pub(crate) fn get(&self, configured: LimitId) -> LimitId {
        self.0.get(&configured).copied().unwrap_or(configured)
    }
}
