//! The cumulative totals of removed limits, in case the removal is undone.
//!
//! An owner that merges two copies of a key reads the difference between their totals as
//! admissions. The total of a key with usage must therefore continue without a gap. For example,
//! if a total of 40 continued at 1,000,000, an owner would count the same 40 requests again.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::former_usage::FormerUsage;
use crate::limiter::table::Table;
use crate::limiter::{Limiter, LimiterState};
use tidegate_base::common::LimitId;

/// The state of each removed limit. It is not copied, because requests in flight still add costs.
#[derive(Default)]
pub(in crate::limiter) struct FormerTotals(HashMap<LimitId, Arc<LimiterState>>);

impl FormerTotals {
    /// Follows a reload from the `previous` limiters to `next`, whose keys have been restored from
    /// `former`. A removed limit is kept for as long as `former` has its usage.
    pub(in crate::limiter) fn update(
        &mut self,
        previous: &HashMap<LimitId, Arc<Limiter>>,
        next: &HashMap<LimitId, Arc<Limiter>>,
        former: &FormerUsage,
    ) {
        let previous_states: HashSet<_> =
            previous.values().map(|old| Arc::as_ptr(&old.state)).collect();
        for (id, limiter) in next {
            let Some(removed) = self.0.remove(id) else { continue };
            let has_totals = Arc::ptr_eq(&removed, &limiter.state)
                || previous_states.contains(&Arc::as_ptr(&limiter.state));
            if !has_totals {
                copy_totals(&removed.table, &limiter.state.table);
            }
        }
        let removed = previous.iter().filter(|(id, _)| !next.contains_key(*id));
        self.0.extend(removed.map(|(id, limiter)| (*id, Arc::clone(&limiter.state))));
        let with_usage = former.limits();
        self.0.retain(|id, _| with_usage.contains(id));
    }
}

/// Copies the totals of the keys that both tables have.
fn copy_totals(source: &Table, target: &Table) {
    for mut source_shard in source.shards() {
        for (key, old) in source_shard.entries() {
            let location = target.locate(key);
            let mut shard = target.lock(location);
            if let Some(mut entry) = shard.find(location, key) {
                entry.start_at(old.slot.total);
            }
        }
    }
}
