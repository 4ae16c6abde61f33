//! The state of a store that hits never touch: the indexes for purging, and the fetches in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use crate::cache::outcome::OutcomeSender;
use crate::cache::resource::Resource;

/// Distinguishes the fetches for one URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cache) enum FillId {
    /// A fetch that no other request joins.
    Unshared(usize),
    /// The fetch for all requests with this context and `Vary` selection.
    Shared(Arc<[u8]>),
}

#[derive(Default)]
pub(in crate::cache) struct Index {
    pub(super) urls: BTreeSet<Arc<str>>,
    /// Each hashed tag with the URLs that have it.
    pub(super) tags: BTreeSet<(u64, Arc<str>)>,
    /// The times at which each URL may expire.
    expiries: BTreeSet<(Instant, Arc<str>)>,
    /// A purge removes the fetches for its URLs, which keeps their responses out of the store.
    pub(in crate::cache) fills: BTreeMap<(Arc<str>, FillId), Arc<OutcomeSender>>,
    pub(super) max_size: usize,
    /// The limit for the stored responses while the node is short of memory.
    pub(super) ceiling: Option<usize>,
    pub(super) responses: u64,
    pub(super) evictions: u64,
    pub(super) purged: u64,
}

impl Index {
    pub(super) fn add(&mut self, url: &Arc<str>, resource: &Resource) {
        self.urls.insert(Arc::clone(url));
        self.expiries.extend(resource.expiries.iter().flatten().map(|at| (*at, Arc::clone(url))));
        self.tags.extend(resource.tags().map(|tag| (tag, Arc::clone(url))));
        self.responses += resource.variants().len() as u64;
    }

    pub(super) fn remove(&mut self, url: &Arc<str>, resource: &Resource) {
        self.urls.remove(url);
        for at in resource.expiries.iter().flatten() {
            self.expiries.remove(&(*at, Arc::clone(url)));
        }
        for tag in resource.tags() {
            self.tags.remove(&(tag, Arc::clone(url)));
        }
        self.responses -= resource.variants().len() as u64;
    }

    /// Takes the next URL that may have expired by `now`.
    pub(super) fn pop_expiry(&mut self, now: Instant) -> Option<Arc<str>> {
        let (earliest, _) = self.expiries.first()?;
        if *earliest > now {
            return None;
        }
        self.expiries.pop_first().map(|(_, url)| url)
    }

    /// The fetches for `url`.
    pub(super) fn fill_ids(&self, url: &Arc<str>) -> impl Iterator<Item = &FillId> {
        // `Unshared(0)` is the lowest ID, so the range starts at the first fetch for this URL.
        let from_url = self.fills.range((Arc::clone(url), FillId::Unshared(0))..);
        from_url.map_while(move |((other, id), _)| (other == url).then_some(id))
    }
}
