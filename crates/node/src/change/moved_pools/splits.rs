//! Copies splits to the routes and upstreams that take over their requests.

use std::borrow::Cow;

use tidegate_base::common::time;
use tidegate_config::Plan;

use super::follow::{LOG_TARGET, MovedPools};
use crate::change::moved_splits::{SplitChange, Splits};
use crate::change::pool_map::{PlanChange, PoolMap};
use crate::overrides::split_overrides;

impl MovedPools {
    /// The plan from which the pools are built after `change`. It includes the splits that
    /// [`MovedPools::copy_splits_at_reload`] will issue.
    pub(crate) fn plan_for_build<'a>(&self, change: &PlanChange<'a>) -> Cow<'a, Plan> {
        let plan = self.pool_overrides.plan_for_build(change.new);
        split_overrides::apply(plan, change.new, &self.split_copies(change))
    }

    /// Copies the splits whose requests `change` moves. The caller must switch to the new plan
    /// immediately, because the nodes end a split whose route no node has.
    pub(crate) fn copy_splits_at_reload(&self, change: &PlanChange<'_>) {
        self.issue_splits(&self.split_copies(change));
    }

    /// Copies the splits whose requests move in a restart or an upgrade, or on a new node. A node
    /// must start with its file, so it can only log the splits that do not follow.
    pub(super) fn copy_splits_at_startup(&self, map: &PoolMap) {
        let stored = self.pool_overrides.splits_and_resets();
        let change = SplitChange::new(map, &stored);
        self.issue_splits(&change.copies());
        // An assumed layout lacks the groups that it cannot know.
        if map.old.requests.is_empty() {
            return;
        }
        for effect in change.check().unwrap_or_else(|error| vec![error]) {
            tracing::warn!(target: LOG_TARGET, %effect, "the new configuration affects a split");
        }
    }

    fn split_copies(&self, change: &PlanChange<'_>) -> Splits {
        // Most reloads need no map.
        if self.pool_overrides.splits().is_empty() {
            return Splits::new();
        }
        SplitChange::new(change.map(), &self.pool_overrides.splits_and_resets()).copies()
    }

    fn issue_splits(&self, copies: &Splits) {
        for (route, copy) in copies {
            if let Err(error) = self.overrides.issue_split(time::now(), copy.since_ms, &copy.split)
            {
                tracing::error!(target: LOG_TARGET, %route, %error, "cannot copy a split");
            }
        }
    }
}
