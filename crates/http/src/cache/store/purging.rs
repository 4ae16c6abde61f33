//! Removes responses from a store. The work is proportional to the URLs that a purge covers, and hits
//! continue meanwhile.

use std::collections::HashSet;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::MutexGuard;

use super::{FillId, Index, Store};
use crate::cache::entry::Stored;
use crate::cache::key::{HOST_SEPARATOR, KeyPrefix};
use crate::cache::purge::{UrlRange, hash_tag, without_parameters};
use crate::cache::resource::Resource;
use crate::cache::{Purge, UrlPattern};
use crate::cache_rules::ignored::IgnoredNames;

/// How many URLs a purge handles before it lets a fetch store its response.
const BATCH_SIZE: usize = 128;
/// Maximum number of remembered route digests. Beyond it, every added route causes a scan.
const MAX_ROUTE_DIGESTS: usize = 65_536;

/// The effect of a purge on each URL that it selects.
#[derive(Clone, Copy)]
struct Action<'a> {
    issued_at: Instant,
    is_soft: bool,
    /// Limits the purge to the URLs that were stored by a route with this `ignore_query` list.
    ignored_query: Option<&'a IgnoredNames>,
}

impl Store {
    /// Makes purges and invalidations take a route's `ignore_query` list into account, for as long as
    /// the returned list exists.
    pub fn register_ignored_query(&self, names: &Arc<IgnoredNames>) -> Arc<IgnoredNames> {
        let mut lists = self.ignored_queries.lock();
        lists.get(names.id()).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Drop the lists that no route uses before the map has to grow.
            if lists.len() == lists.capacity() {
                lists.retain(|_, list| list.strong_count() > 0);
            }
            lists.insert(names.id().to_owned(), Arc::downgrade(names));
            Arc::clone(names)
        })
    }

    /// Registers the `digests` of routes that the running configuration lacks. If an earlier
    /// configuration had such a route, this scans the store and removes the route's responses.
    pub fn add_routes(&self, mut digests: HashSet<u64>) {
        let mut known = self.route_digests.lock();
        // Keep the digests that were seen before. Once the set is full, any digest may have been.
        digests.retain(|digest| known.len() >= MAX_ROUTE_DIGESTS || !known.insert(*digest));
        drop(known);
        if digests.is_empty() {
            return;
        }
        let is_kept = |stored: &Stored| {
            KeyPrefix::decode(stored.entry.context())
                .is_none_or(|(key, _)| !digests.contains(&key.route_digest))
        };
        let (mut index, mut from) = (self.index.lock(), Included(Arc::<str>::from("")));
        // A fetch of the earlier route may still be in flight, and must not store its response.
        index.fills.clear();
        loop {
            let batch =
                Vec::from_iter(index.urls.range((from, Unbounded)).take(BATCH_SIZE).cloned());
            let Some(last) = batch.last() else { return };
            from = Excluded(Arc::clone(last));
            for url in &batch {
                let affected = self.peek(url).filter(|all| !all.variants().iter().all(is_kept));
                if let Some(mut variants) = affected.map(|all| all.variants().to_vec()) {
                    variants.retain(is_kept);
                    self.replace(&mut index, url, Resource::new(variants));
                }
            }
            // Let waiting threads take the lock between batches.
            MutexGuard::bump(&mut index);
        }
    }

    /// Removes all responses for a resource URL, because a request has changed the resource.
    /// Returns whether there were any.
    pub fn invalidate(&self, url: &str, now: Instant) -> bool {
        let action = Action { issued_at: now, is_soft: false, ignored_query: None };
        self.history.record_invalidation(url, now);
        let mut removed = self.purge_url(&mut self.index.lock(), &url.into(), action);
        // Routes with `ignore_query` store the resource under a URL with fewer parameters.
        if url.contains('?')
            && !self.ignored_queries.lock().is_empty()
            && let Some((target, host)) = url.rsplit_once(HOST_SEPARATOR)
        {
            let purge = Purge::Url(UrlPattern::from_normalized(Some(host), target));
            removed += self.apply_without_parameters(&purge, action, |derived| {
                if let Purge::Url(url) = derived {
                    self.history.record_invalidation(url.target(), now);
                }
            });
        }
        removed > 0
    }

    /// Applies `purge`, and returns the number of responses that it removed or marked as stale.
    pub(in crate::cache) fn purge(&self, purge: &Purge, issued_at: Instant) -> u64 {
        let action = Action { issued_at, is_soft: false, ignored_query: None };
        let record = |derived: &Purge| self.history.record(derived, issued_at);
        self.apply(purge, action) + self.apply_without_parameters(purge, action, record)
    }

    /// Applies `purge` to the keys that routes with `ignore_query` derive from its URL. `record`
    /// adds each derived purge to the history.
    fn apply_without_parameters(
        &self,
        purge: &Purge,
        action: Action<'_>,
        record: impl Fn(&Purge),
    ) -> u64 {
        let lists = Vec::from_iter(self.ignored_queries.lock().values().filter_map(Weak::upgrade));
        let mut removed = 0;
        for names in &lists {
            for purge in without_parameters(purge, names) {
                record(&purge);
                removed += self.apply(&purge, Action { ignored_query: Some(names), ..action });
            }
        }
        removed
    }

    fn apply(&self, purge: &Purge, action: Action<'_>) -> u64 {
        match purge {
            Purge::Url(url) => self.purge_range(&UrlRange::exact(url), action),
            Purge::Prefix(prefix) => self.purge_range(&UrlRange::prefix(prefix), action),
            Purge::All => self.purge_range(&UrlRange::default(), action),
            Purge::Tag(tag) => self.purge_tag(hash_tag(tag.as_bytes()), action),
            Purge::Soft(purge) => self.apply(purge, Action { is_soft: true, ..action }),
        }
    }

    /// Purges the responses for all URLs in `range`, and returns their number.
    fn purge_range(&self, range: &UrlRange, action: Action<'_>) -> u64 {
        let start = Arc::<str>::from(&*range.start);
        let mut index = self.index.lock();
        // Unregister the fetches in flight, so that they cannot store an outdated response.
        let fills = index.fills.range((Arc::clone(&start), FillId::Unshared(0))..);
        let fills = fills.map(|(slot, _)| slot).take_while(|(url, _)| url.starts_with(&*start));
        for slot in Vec::from_iter(fills.filter(|(url, _)| range.contains(url)).cloned()) {
            index.fills.remove(&slot);
        }
        let (mut from, mut removed) = (Included(Arc::clone(&start)), 0);
        loop {
            let urls =
                index.urls.range((from, Unbounded)).take_while(|url| url.starts_with(&*start));
            let batch = Vec::from_iter(urls.take(BATCH_SIZE).cloned());
            let Some(last) = batch.last() else { return removed };
            from = Excluded(Arc::clone(last));
            for url in batch.iter().filter(|url| range.contains(url)) {
                removed += self.purge_url(&mut index, url, action);
            }
            // Let waiting threads take the lock between batches.
            MutexGuard::bump(&mut index);
        }
    }

    /// Purges all responses for the URLs that have the hashed `tag`, and returns their number.
    /// Waiting threads can take the lock between batches.
    fn purge_tag(&self, tag: u64, action: Action<'_>) -> u64 {
        let mut index = self.index.lock();
        let (mut from, mut removed) = (Included((tag, Arc::from(""))), 0);
        loop {
            let tagged = index.tags.range((from, Unbounded)).take_while(|(other, _)| *other == tag);
            let batch = Vec::from_iter(tagged.take(BATCH_SIZE).cloned());
            let Some(last) = batch.last() else { return removed };
            from = Excluded(last.clone());
            for (_, url) in &batch {
                removed += self.purge_url(&mut index, url, action);
            }
            MutexGuard::bump(&mut index);
        }
    }

    /// Purges the responses for `url`, and returns their number. It also removes the URL's fills,
    /// one of which may be revalidating a purged response.
    fn purge_url(&self, index: &mut Index, url: &Arc<str>, action: Action<'_>) -> u64 {
        for id in Vec::from_iter(index.fill_ids(url).cloned()) {
            index.fills.remove(&(Arc::clone(url), id));
        }
        let Some(resource) = self.peek(url) else { return 0 };
        let entries = resource.variants().iter().map(|stored| &stored.entry);
        let mut keys = entries.clone().filter_map(|entry| KeyPrefix::decode(entry.context()));
        // A purge that was derived by removing ignored parameters applies only if a response was
        // stored by a route that ignores the same parameters.
        if action
            .ignored_query
            .is_some_and(|names| keys.all(|(key, _)| key.ignored_query != names.id()))
        {
            return 0;
        }
        if action.is_soft {
            entries.for_each(|entry| entry.mark_stale(action.issued_at));
            return resource.variants().len() as u64;
        }
        self.resources.remove(&**url);
        index.remove(url, &resource);
        let removed = resource.variants().len() as u64;
        index.purged += removed;
        removed
    }
}
