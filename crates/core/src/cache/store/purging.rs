//! Removes responses from a store. The work is proportional to the URLs that a purge covers, and hits
//! continue meanwhile.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::MutexGuard;

use super::{FillId, Index, Store};
use crate::cache::purge::{Purge, UrlRange, hash_tag};

/// How many URLs a purge handles before it lets a fetch store its response.
const BATCH_SIZE: usize = 128;

impl Store {
    /// Removes all responses for a resource URL, because a request has changed the resource.
    pub fn invalidate(&self, url: &str, now: Instant) {
        self.history.record_invalidation(url, now);
        self.remove_url(&mut self.index.lock(), &url.into());
    }

    /// Applies `purge`, and returns the number of responses that it removed.
    pub(in crate::cache) fn purge(&self, purge: &Purge) -> u64 {
        match purge {
            Purge::Url(url) => self.purge_range(&url.exact()),
            Purge::Prefix(prefix) => self.purge_range(&prefix.prefix()),
            Purge::All => self.purge_range(&UrlRange::default()),
            Purge::Tag(tag) => self.purge_tag(hash_tag(tag.as_bytes())),
        }
    }

    fn purge_range(&self, range: &UrlRange) -> u64 {
        let start = Arc::<str>::from(&*range.start);
        let mut index = self.index.lock();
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
                removed += self.remove_url(&mut index, url);
            }
            MutexGuard::bump(&mut index);
        }
    }

    fn purge_tag(&self, tag: u64) -> u64 {
        let mut index = self.index.lock();
        let (mut from, mut removed) = (Included((tag, Arc::from(""))), 0);
        loop {
            let tagged = index.tags.range((from, Unbounded)).take_while(|(other, _)| *other == tag);
            let batch = Vec::from_iter(tagged.take(BATCH_SIZE).cloned());
            let Some(last) = batch.last() else { return removed };
            from = Excluded(last.clone());
            for (_, url) in &batch {
                removed += self.remove_url(&mut index, url);
            }
            MutexGuard::bump(&mut index);
        }
    }

    /// Removes the responses for `url`, and returns their number. It also removes the URL's fills,
    /// one of which may be revalidating a removed response.
    fn remove_url(&self, index: &mut Index, url: &Arc<str>) -> u64 {
        for id in Vec::from_iter(index.fill_ids(url).cloned()) {
            index.fills.remove(&(Arc::clone(url), id));
        }
        let Some((_, resource)) = self.resources.remove(&**url) else { return 0 };
        index.remove(url, &resource);
        let removed = resource.variants().len() as u64;
        index.purged += removed;
        removed
    }
}
