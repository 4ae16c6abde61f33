//! Replaces the limiters after an edit that can move requests between limits.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::LimiterRegistry;
use crate::cluster_api::UsageSource as _;
use crate::limiter::Limiter;
use crate::limiter::reload::transfers::{Heirs, usage_of};
use crate::usage_layout::UsageTransfer;

impl LimiterRegistry {
    /// Like [`LimiterRegistry::replace`], and also copies the local usage along the `transfers`. The
    /// usage of a removed limit is kept until it expires, in case a later edit continues it.
    #[doc(hidden)]
    pub fn replace_after_edit(
        &self,
        limiters: Vec<Arc<Limiter>>,
        transfers: &[UsageTransfer],
        now: Instant,
    ) {
        let pairs = || transfers.iter().map(|transfer| (transfer.from, transfer.to));
        if self.catalog.lock().is_none() {
            // The sources are the limits of the previous process, whose usage may arrive later.
            self.initial.lock().heirs = Heirs::new(pairs());
            return self.replace(limiters);
        }
        let (old, mut heirs) = (self.all_limiters.lock().clone(), Heirs::new(pairs()));
        // A limit can both give and take requests, so all sources are read before any copy.
        let sources = old.iter().filter(|limiter| heirs.has_source(limiter.family()));
        let inherited = usage_of(sources.map(Arc::as_ref), now);
        let admissions = self.admissions();
        self.replace(limiters);
        // The usage is saved only if this sum changes, and a removed limit must not undo a change.
        let offset =
            admissions.saturating_sub(self.admissions()) + u64::from(!inherited.is_empty());
        self.edit_offset.fetch_add(offset, Ordering::Relaxed);

        let mut initial = self.initial.lock();
        let new = self.all_limiters.lock().clone();
        for saved in &inherited {
            heirs.copy(saved, &new);
        }
        let added = new.limits().map(|limit| limit.plan.id).filter(|id| old.find(*id).is_none());
        let mut returning = Heirs::new(added.map(|id| (id, id)));
        initial.retained.retain(now, |saved| {
            heirs.copy(saved, &new);
            !returning.copy(saved, &new)
        });

        let states: HashSet<_> = new.limits().map(|limit| Arc::as_ptr(&limit.state)).collect();
        let removed = old.limits().filter(|limit| {
            limit.is_configured()
                && !states.contains(&Arc::as_ptr(&limit.state))
                && new.find(limit.plan.id).is_none()
        });
        let removed = removed.flat_map(|limit| old.tiers_of(limit.plan.id).chain([limit]));
        for saved in usage_of(removed.map(Arc::as_ref), now) {
            initial.retained.push(saved);
        }
    }

    /// Sets the transfers that are open because some node has yet to make their edit. The cluster
    /// completes each transfer that a call omits.
    #[doc(hidden)]
    pub fn set_open_transfers(&self, transfers: impl Iterator<Item = UsageTransfer>) {
        let pairs = BTreeSet::from_iter(transfers.map(|transfer| (transfer.from, transfer.to)));
        self.open_transfers.lock().push(pairs);
        // The cluster looks for changes only when the catalog is replaced.
        let mut catalog = self.catalog.lock();
        *catalog = catalog.as_deref().cloned().map(Arc::new);
        drop(catalog);
        self.exact.wakeup.notify();
    }
}

impl Limiter {
    /// Whether this is the `rate_limit` of a rule or route, and not a counter of automatic bans.
    fn is_configured(&self) -> bool {
        self.rule_id.is_some() || self.alternate_ids().is_some()
    }
}
