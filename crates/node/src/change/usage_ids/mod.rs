//! Keeps the salt and the IDs of rate limits across edits, so that their usage stays valid.
//!
//! ```text
//! usage file or old process ── inherit ──▶ UsageIds ── follow_edit ──▶ limiters of the next snapshot
//!                                            ▲
//!                          peers ── adopt ───┘
//! ```
//!
//! A renamed rule or route keeps the ID of its former name. Nodes with the old and the new
//! configuration therefore share one counter throughout a rollout.

mod agreement;
mod lists;
mod pairing;
mod previous;
mod sync;
#[cfg(test)]
mod tests;

use std::collections::HashMap;

use tidegate_base::common::LimitId;
use tidegate_limits::usage_ids::UsageIds;

pub(crate) use self::pairing::follow_edit;
pub(crate) use self::previous::{PreviousUsage, derived_salt, inherit};
pub(crate) use self::sync::UsageIdSync;

/// The ID in use for each configured list ID.
#[derive(Default)]
pub(crate) struct ListIds(HashMap<LimitId, LimitId>);

impl ListIds {
    pub(crate) fn new(ids: &UsageIds) -> Self {
        let changed = ids.lists.iter().filter(|list| list.id != list.configured);
        ListIds(changed.map(|list| (list.configured, list.id)).collect())
    }

    pub(crate) fn get(&self, configured: LimitId) -> LimitId {
        self.0.get(&configured).copied().unwrap_or(configured)
    }
}
