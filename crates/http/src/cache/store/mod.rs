//! The cache of one rule: lookup, insertion and eviction within a memory limit.

mod ceiling;
mod downloads;
mod index;
mod purging;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::RandomState;
use std::sync::{Arc, Weak};
use std::time::Instant;

pub use downloads::Pressure;
pub(super) use index::{FillId, Index};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};
use tidegate_base::common::memory::MemoryAccount;
use tidegate_base::common::time;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::entry::{Entry, Stored};
use super::history::PurgeHistory;
use super::key::CacheKey;
use super::resource::Resource;
use super::stats::{RouteCounters, StoreUsage};
use super::uncacheable::{RequestProfile, UncacheableResponse, UncacheableUrls};
use crate::cache_rules::ignored::IgnoredNames;
use crate::message::header_list::Fields;

/// Maximum number of fetches that are started without a client that waits for them.
const MAX_BACKGROUND_FETCHES: usize = 256;
/// Maximum number of fetches that continue after their clients have disconnected.
const MAX_ABANDONED_FETCHES: usize = 64;
/// The most memory, in eighths of the limit, that stored responses give up for other bodies.
const MAX_UNSTORED_EIGHTHS: usize = 5;
/// The largest body that may use the last of these eighths.
const SMALL_BODY: u64 = 64 * 1024;
/// The share of the memory for responses that were requested more than once. quick_cache derives it
/// again whenever the capacity changes, which is exact for this fraction of a multiple of 8.
const HOT_SHARE: f64 = 7.0 / 8.0;

type Resources = Cache<Arc<str>, Arc<Resource>, ResourceSize, RandomState, Evicted>;

/// The stored responses of one rule.
pub struct Store {
    /// Hits use only this field.
    resources: Resources,
    /// Every change to `resources` holds this lock, which keeps the two consistent.
    pub(super) index: Mutex<Index>,
    evicted: Evicted,
    /// Notified when memory is short, and a response is evicted that a client is downloading.
    evicted_download: Arc<Notify>,
    pub(super) account: MemoryAccount,
    pub(super) history: Arc<PurgeHistory>,
    pub(super) uncacheable: UncacheableUrls,
    background_fetches: Arc<Semaphore>,
    abandoned_fetches: Arc<Semaphore>,
    counters: Mutex<HashMap<String, Weak<RouteCounters>>>,
    /// The `ignore_query` lists that routes are using, by ID.
    ignored_queries: Mutex<HashMap<String, Weak<IgnoredNames>>>,
    /// The digests of the routes that have used this store.
    route_digests: Mutex<HashSet<u64>>,
}

impl Store {
    pub(super) fn new(max_size: u64, history: Arc<PurgeHistory>) -> Store {
        let evicted = Evicted::default();
        // With more shards, each would have its own share of the capacity, and drop larger objects.
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity(1024)
            .weight_capacity(1024)
            .hot_allocation(HOT_SHARE)
            // A full cache keeps a new response only if its URL is still remembered when it is
            // requested again. Remember as many evicted URLs as there are stored ones.
            .ghost_allocation(1.0)
            .build()
            .expect("the options are constant and valid");
        let store = Store {
            resources: Cache::with_options(
                options,
                ResourceSize,
                RandomState::new(),
                evicted.clone(),
            ),
            index: Mutex::default(),
            evicted,
            evicted_download: Arc::default(),
            account: MemoryAccount::default(),
            history,
            uncacheable: UncacheableUrls::new(),
            background_fetches: Arc::new(Semaphore::new(MAX_BACKGROUND_FETCHES)),
            abandoned_fetches: Arc::new(Semaphore::new(MAX_ABANDONED_FETCHES)),
            counters: Mutex::default(),
            ignored_queries: Mutex::default(),
            route_digests: Mutex::default(),
        };
        store.set_max_size(max_size);
        store
    }

    /// Changes the memory limit, and evicts responses if necessary.
    pub fn set_max_size(&self, max_size: u64) {
        let mut index = self.index.lock();
        index.max_size = usize::try_from(max_size).unwrap_or(usize::MAX);
        self.evict(&mut index, 0);
    }

    /// The responses for a resource URL. This counts as a use for eviction.
    #[inline]
    pub fn get(&self, url: &str) -> Option<Arc<Resource>> {
        self.resources.get(url)
    }

    /// Like [`Store::get`], without an effect on eviction.
    pub fn peek(&self, url: &str) -> Option<Arc<Resource>> {
        self.resources.peek(url)
    }

    /// Whether a request with `key` can be expected to get an uncacheable response.
    pub fn is_uncacheable(&self, key: &CacheKey, profile: RequestProfile, now: Instant) -> bool {
        self.uncacheable.contains(key, profile, now)
    }

    /// The last response for a resource URL, if it was not stored.
    pub fn last_uncacheable(&self, url: &str) -> Option<UncacheableResponse> {
        self.uncacheable.last_response(url)
    }

    /// Whether a response for a resource URL is being fetched.
    pub fn is_fetching(&self, url: &str) -> bool {
        self.index.lock().fill_ids(&url.into()).next().is_some()
    }

    /// Whether a tag of `entry` may have been purged since it was fetched.
    pub fn has_purged_tag(&self, entry: &Entry) -> bool {
        !entry.tags.is_empty() && self.history.is_tag_purged_since(&entry.tags, entry.fetched_at)
    }

    /// Whether a peer's `response` for `url` may have been purged or invalidated on this node since
    /// the peer fetched it.
    pub fn is_purged(&self, url: &str, response: Fields<'_>, fetched_at: Instant) -> bool {
        self.history.is_purged_since(url, response, fetched_at)
    }

    /// Like [`Store::is_purged`], for soft purges since the response was last fetched or revalidated.
    pub fn is_soft_purged(&self, url: &str, response: Fields<'_>, validated_at: Instant) -> bool {
        self.history.soft().is_some_and(|soft| soft.is_purged_since(url, response, validated_at))
    }

    /// Like [`Store::has_purged_tag`], but soft purges count too, unless one has marked the entry.
    pub fn has_outdated_tag(&self, entry: &Entry) -> bool {
        let is_purged =
            |soft: &PurgeHistory| soft.is_tag_purged_since(&entry.tags, entry.fetched_at);
        self.has_purged_tag(entry)
            || entry.purged_at_age_us().is_none() && self.history.soft().is_some_and(is_purged)
    }

    /// Evicts responses to make up for the memory that was just charged for a body of `length` bytes.
    /// Returns `false` if too much memory is in use outside the stored responses: half of the limit,
    /// or a little more for a small body, so that large downloads cannot stop all caching. The caller
    /// must then stop retaining the body.
    pub fn make_room(&self, length: u64) -> bool {
        let mut index = self.index.lock();
        let eighths = if length <= SMALL_BODY { MAX_UNSTORED_EIGHTHS } else { 4 };
        let fits = self.unstored_bytes() <= index.limit() / 8 * eighths;
        if fits {
            self.evict(&mut index, 0);
        }
        fits
    }

    /// Updates the size of a resource after a compressed form was added to it.
    pub fn update_size(&self, url: &str) {
        let mut index = self.index.lock();
        if let Some(resource) = self.resources.peek(url) {
            self.replace(&mut index, &url.into(), Resource::new(resource.variants().to_vec()));
        }
    }

    /// Permission to start a fetch that no client is waiting for.
    pub fn allow_background_fetch(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.background_fetches).try_acquire_owned().ok()
    }

    /// Permission for a fetch to continue after its clients have disconnected.
    pub fn allow_abandoned_fetch(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.abandoned_fetches).try_acquire_owned().ok()
    }

    /// The counters of the route called `name`. They persist as long as such a route exists.
    pub fn route_counters(&self, name: &str) -> Arc<RouteCounters> {
        let mut counters = self.counters.lock();
        counters.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            // Drop the entries of removed routes before the map has to grow.
            if counters.len() == counters.capacity() {
                counters.retain(|_, route| route.strong_count() > 0);
            }
            let created = Arc::<RouteCounters>::default();
            counters.insert(name.to_owned(), Arc::downgrade(&created));
            created
        })
    }

    /// The current size and the totals.
    pub fn usage(&self) -> StoreUsage {
        let index = self.index.lock();
        StoreUsage {
            bytes: self.account.used() as u64,
            max_bytes: index.max_size as u64,
            responses: index.responses,
            evictions: index.evictions,
            purged: index.purged,
        }
    }

    /// Adds a response, in place of those that the same backend `request` headers select.
    pub(super) fn insert(
        &self,
        index: &mut Index,
        url: &Arc<str>,
        stored: Stored,
        request: &Fields<'_>,
    ) {
        let previous = self.resources.peek(&**url).unwrap_or_default();
        let replaced =
            previous.select(&stored.entry.context, || request.clone(), stored.entry.fetched_at);
        // A slow fetch must not undo one that started later.
        if replaced.is_some_and(|replaced| replaced.entry.fetched_at > stored.entry.fetched_at) {
            return;
        }
        // The URL was requested before, so the new response counts as reused for eviction.
        if replaced.is_some() {
            stored.entry.touch(stored.entry.fetched_at);
        }
        let (resource, evicted) = previous.with(stored, request, index.max_size / 3);
        drop(previous);
        index.evictions += evicted as u64;
        self.replace(index, url, resource);
    }

    /// Stores `resource` for `url`, or removes the URL if `resource` is empty.
    pub(super) fn replace(&self, index: &mut Index, url: &Arc<str>, resource: Resource) {
        let previous_size = self.resources.peek(&**url).map_or(0, |previous| previous.size);
        self.evict(index, resource.size.saturating_sub(previous_size));
        let previous = self.resources.peek(&**url);
        if let Some(previous) = &previous {
            index.remove(url, previous);
        }
        if resource.variants().is_empty() {
            self.resources.remove(&**url);
        } else {
            index.add(url, &resource);
            self.resources.insert(Arc::clone(url), Arc::new(resource));
        }
        if let Some(previous) = previous {
            // quick_cache reports a replaced value as evicted.
            self.evicted.0.lock().retain(|(_, evicted)| !Arc::ptr_eq(evicted, &previous));
        }
        self.drop_evicted(index);
    }

    /// Limits the stored responses to the memory that fetches and slow clients leave. `incoming` is
    /// the charged memory that is about to be stored.
    fn evict(&self, index: &mut Index, incoming: usize) {
        // Evicting a response that is still being sent frees nothing, so another round may follow.
        for _ in 0..4 {
            let unstored = self
                .unstored_bytes()
                .saturating_sub(incoming)
                .min(index.max_size / 8 * MAX_UNSTORED_EIGHTHS);
            // The capacity must be a nonzero multiple of 8; see `HOT_SHARE`.
            let capacity = ((index.max_size - unstored).min(index.limit()) as u64 / 8).max(1) * 8;
            self.evict_expired(index, capacity.saturating_sub(incoming as u64), time::now());
            if capacity != self.resources.capacity() {
                self.resources.set_capacity(capacity);
            }
            if !self.drop_evicted(index) {
                break;
            }
        }
    }

    /// Evicts expired resources, oldest first, until the others take at most `max_weight`.
    fn evict_expired(&self, index: &mut Index, max_weight: u64, now: Instant) {
        let is_expired = |resource: Arc<Resource>| {
            resource.variants().iter().all(|stored| stored.entry.is_expired(now))
        };
        while self.resources.weight() > max_weight
            && let Some(url) = index.pop_expiry(now)
        {
            if self.peek(&url).is_some_and(is_expired) {
                let removed = self.resources.remove(&*url);
                self.evicted.0.lock().extend(removed);
            }
        }
    }

    /// Frees the evicted resources, and returns whether there were any.
    fn drop_evicted(&self, index: &mut Index) -> bool {
        let evicted = std::mem::take(&mut *self.evicted.0.lock());
        for (url, resource) in &evicted {
            index.remove(url, resource);
            index.evictions += resource.variants().len() as u64;
        }
        let mut variants = evicted.iter().flat_map(|(_, resource)| resource.variants());
        // An evicted body that is still being read keeps its memory. Signal this if such unstored
        // memory exceeds half of the cache.
        if self.unstored_bytes() > index.limit() / 2
            && variants.any(|stored| Arc::strong_count(&stored.content) > 1)
        {
            self.evicted_download.notify_waiters();
        }
        !evicted.is_empty()
    }

    /// The memory of fetches in progress, and of removed responses that are still being sent.
    fn unstored_bytes(&self) -> usize {
        self.account.used().saturating_sub(self.resources.weight() as usize)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("bytes", &self.account.used()).finish_non_exhaustive()
    }
}

#[derive(Clone)]
struct ResourceSize;

impl Weighter<Arc<str>, Arc<Resource>> for ResourceSize {
    fn weight(&self, _: &Arc<str>, resource: &Arc<Resource>) -> u64 {
        resource.size as u64
    }
}

/// Collects evicted resources, so that they are unindexed and freed outside quick_cache's lock.
#[derive(Clone, Default)]
struct Evicted(Arc<Mutex<Vec<UrlAndResource>>>);

type UrlAndResource = (Arc<str>, Arc<Resource>);

impl Lifecycle<Arc<str>, Arc<Resource>> for Evicted {
    type RequestState = ();

    fn on_evict(&self, _: &mut (), url: Arc<str>, resource: Arc<Resource>) {
        self.0.lock().push((url, resource));
    }
}
