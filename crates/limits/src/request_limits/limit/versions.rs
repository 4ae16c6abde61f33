//! Counts the requests that an outdated version of a limit admits in the tiers that replace it.
//!
//! Workers use the old version while a reload copies the usage, and a request in flight can use it
//! for much longer. During the copy, each such request repeats the copy of its own key, which gives
//! the same result in any order. After the copy, it adds its tokens instead.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;

use super::RequestLimit;
use crate::Limiter;
use crate::limiter::reload::incoming::CopyObserver;
use crate::limiter::table::TableKey;

/// The versions of one limit that assign keys to different tiers. It persists across reloads.
#[derive(Default)]
pub(super) struct Versions {
    /// The number of the newest version, which a rejected reload may have built.
    built: AtomicU64,
    /// The number of the newest version whose copy has started.
    registered: AtomicU64,
    latest: Mutex<LatestVersions>,
}

#[derive(Clone, Default)]
struct LatestVersions {
    /// The newest version that has all usage.
    active: Weak<RequestLimit>,
    /// The version that is receiving the usage.
    incoming: Weak<RequestLimit>,
}

impl RequestLimit {
    /// Makes this limit the next version. It replaces the others when its limiters are registered.
    pub(super) fn into_next_version(mut self) -> Arc<Self> {
        self.version = self.versions.built.fetch_add(1, Relaxed) + 1;
        let next = Arc::new(self);
        next.limiter().set_copy_observer(Arc::<Self>::downgrade(&next));
        next
    }

    /// Whether a reload has started to copy this version's usage. The copy locks each shard later, so
    /// an admission that precedes a result of `false` is part of it.
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.versions.registered.load(Relaxed) > self.version
    }

    /// The newer version that has taken over this version's usage, if any.
    pub(crate) fn active_successor(&self) -> Option<Arc<Self>> {
        let active = self.is_outdated().then(|| self.versions.latest.lock().active.upgrade());
        active.flatten().filter(|active| active.version > self.version)
    }

    /// Counts the `tokens` that `key` has just used under this version in the newer ones.
    #[cold]
    pub(super) fn count_in_successors(&self, key: TableKey, tokens: u32, now: Instant) {
        let LatestVersions { active, incoming } = self.versions.latest.lock().clone();
        let active = active.upgrade().filter(|active| active.version > self.version);
        for target in active.iter().flat_map(|active| active.added_limiters(self, key)) {
            target.lock(key, now).with_cost(tokens).mirror();
        }
        let Some(incoming) = incoming.upgrade() else { return };
        let previous = active.as_deref().unwrap_or(self);
        for target in incoming.added_limiters(previous, key) {
            let sources = previous.limiters_counting(key);
            let sources = sources.filter(|source| target.lasts_as_long_as(source));
            for source in sources.chain([previous.usage_source(previous.limiter_for(key), target)])
            {
                target.copy_key(source, key, now);
            }
        }
    }

    /// The limiters that count `key` here, but not in `previous`. Limiters with owners are omitted,
    /// because the owners merge the usage of all tiers.
    fn added_limiters<'a>(
        &'a self,
        previous: &'a Self,
        key: TableKey,
    ) -> impl Iterator<Item = &'a Arc<Limiter>> {
        self.limiters_counting(key).filter(move |limiter| {
            !limiter.has_owners()
                && !previous.limiters_counting(key).any(|old| old.shares_state_with(limiter))
        })
    }

    /// The distinct limiters that count each request of `key`.
    fn limiters_counting(&self, key: TableKey) -> impl Iterator<Item = &Arc<Limiter>> {
        let own = self.limiter_for(key);
        std::iter::once(own).chain(self.other_plans(own))
    }
}

impl CopyObserver for RequestLimit {
    fn copy_started(self: Arc<Self>) {
        self.versions.latest.lock().incoming = Arc::downgrade(&self);
        self.versions.registered.store(self.version, Relaxed);
    }

    fn copy_finished(self: Arc<Self>) {
        *self.versions.latest.lock() =
            LatestVersions { active: Arc::downgrade(&self), incoming: Weak::new() };
    }
}
