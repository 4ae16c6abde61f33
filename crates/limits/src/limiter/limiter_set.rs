//! A node's limiters, indexed by ID and by parent.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;

use super::Limiter;
use super::tiers::tier_name;
use crate::plan::Algorithm;
use tidegate_base::common::LimitId;

/// Limiters in configuration order. Each override quota is a limiter, so there can be tens of
/// thousands, and a lookup must not scan them.
#[derive(Default)]
pub(super) struct LimiterSet {
    all: Vec<Arc<Limiter>>,
    by_id: HashMap<LimitId, usize>,
    /// The limiters without a parent are listed under `None`.
    by_parent: HashMap<Option<LimitId>, Vec<usize>>,
}

impl LimiterSet {
    pub(super) fn new(all: Vec<Arc<Limiter>>) -> Self {
        let mut set = LimiterSet { all, ..LimiterSet::default() };
        for (index, limiter) in set.all.iter().enumerate() {
            set.by_id.entry(limiter.plan.id).or_insert(index);
            set.by_parent.entry(limiter.parent).or_default().push(index);
        }
        set
    }

    /// The limit or tier with this ID.
    pub(super) fn find(&self, id: LimitId) -> Option<&Arc<Limiter>> {
        Some(&self.all[*self.by_id.get(&id)?])
    }

    /// The limiters that are not tiers.
    pub(super) fn limits(&self) -> impl Iterator<Item = &Arc<Limiter>> {
        self.with_parent(None)
    }

    /// The limit whose tier for `quota` would have the ID `tier`. That tier need not exist.
    pub(super) fn parent_of(&self, tier: LimitId, quota: Algorithm) -> Option<&Arc<Limiter>> {
        let name = tier_name(quota);
        self.limits().find(|limiter| limiter.plan.id.part(&name) == tier)
    }

    pub(super) fn tiers_of(&self, limit: LimitId) -> impl Iterator<Item = &Arc<Limiter>> {
        self.with_parent(Some(limit))
    }

    fn with_parent(&self, parent: Option<LimitId>) -> impl Iterator<Item = &Arc<Limiter>> {
        self.by_parent.get(&parent).into_iter().flatten().map(|index| &self.all[*index])
    }
}

impl Deref for LimiterSet {
    type Target = [Arc<Limiter>];

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}
