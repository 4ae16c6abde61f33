//! The registry's copy of the [`UsageIds`], which it saves with the usage.

use std::time::Duration;

use super::LimiterRegistry;
use crate::cluster_api::SavedBuckets;
use crate::usage_ids::UsageIds;

#[derive(Default)]
pub(super) struct CurrentIds {
    ids: Option<UsageIds>,
    /// The admissions that the salt's weight includes.
    admissions: u64,
}

impl CurrentIds {
    /// Adds the admissions since the last call to the salt's weight.
    pub(super) fn weigh(&mut self, admissions: u64) -> Option<UsageIds> {
        // The count falls when a reload removes a limit.
        let added = admissions.saturating_sub(std::mem::replace(&mut self.admissions, admissions));
        let ids = self.ids.as_mut()?;
        ids.salt = ids.salt.after(added);
        Some(ids.clone())
    }
}

impl LimiterRegistry {
    /// The IDs that were set last. The salt's weight may be outdated.
    pub fn usage_ids(&self) -> Option<UsageIds> {
        self.usage_ids.lock().ids.clone()
    }

    /// Replaces the IDs. The weight of an unchanged salt never falls.
    pub fn set_usage_ids(&self, mut ids: UsageIds) {
        let mut current = self.usage_ids.lock();
        if let Some(old) = current.ids.as_ref().filter(|old| old.salt.value == ids.salt.value) {
            ids.salt.weight = ids.salt.weight.max(old.salt.weight);
        }
        current.ids = Some(ids);
    }

    /// Declares that the usage to be restored comes from a standalone node, so that no owner has
    /// counted it. `period` must differ between nodes, and be equal in each attempt of one node.
    pub fn expect_standalone_usage(&self, period: u64) {
        let _ = self.standalone_period.set(period);
    }

    /// Describes the buckets of a standalone node as admissions under node scope.
    pub(super) fn standalone_admissions(&self, saved: &SavedBuckets) -> Option<SavedBuckets> {
        let period = *self.standalone_period.get()?;
        saved.node_period.is_none().then(|| SavedBuckets {
            used: saved.used.iter().map(|(key, used)| (*key, used.ceil())).collect(),
            window_left: Duration::ZERO,
            node_period: Some(period),
            ..*saved
        })
    }
}
