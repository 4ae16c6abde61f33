//! The head of a stored response, and the requests that it may serve.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::blocks::allocation_size;
use super::content::Content;
use super::key::CacheKey;
use super::purge::hash_tag;
use crate::base::memory::{MemoryAccount, MemoryCharge};
use crate::http::cache::directives::Directives;
use crate::http::cache::freshness::{Freshness, Usability};
use crate::http::cache::stored_head::StoredHead;
use crate::http::cache::tags::tags;
use crate::http::cache::vary;
use crate::http::header_list::Fields;

/// Minimum interval between background revalidations of one entry.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The memory that a URL takes in the hash table, the eviction queues and the sorted index.
const INDEX_OVERHEAD: usize = 320;
/// The memory that a tag takes in the tag index.
const TAG_OVERHEAD: usize = 56;

/// A complete stored response.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The head.
    pub entry: Arc<Entry>,
    /// The body.
    pub content: Arc<Content>,
}

/// A storable response head, as it was fetched.
#[derive(Debug)]
pub struct FetchedHead {
    /// The head.
    pub head: StoredHead,
    /// How long it may be reused.
    pub freshness: Freshness,
    /// When it was fetched.
    pub times: FetchTimes,
}

/// When the requests for a response were sent to a backend, possibly by another node.
#[derive(Clone, Copy, Debug)]
pub struct FetchTimes {
    /// The last request, from which the age counts.
    pub head: Instant,
    /// The request that returned the body. It is earlier if a 304 has confirmed the body since.
    pub body: Instant,
}

impl From<Instant> for FetchTimes {
    /// The times of a response that one request returned.
    fn from(sent_at: Instant) -> Self {
        FetchTimes { head: sent_at, body: sent_at }
    }
}

/// The head of a stored response.
#[derive(Debug)]
pub struct Entry {
    /// The head as the backend sent it, without hop-by-hop headers and `Content-Length`.
    pub head: StoredHead,
    /// How long it may be reused.
    pub freshness: Freshness,
    /// See [`FetchTimes::head`].
    pub fetched_at: Instant,
    /// See [`FetchTimes::body`].
    pub body_fetched_at: Instant,
    pub(super) context: Box<[u8]>,
    /// The result of [`vary::header_names`].
    pub(super) vary: Box<str>,
    /// The result of [`vary::selection`] for the request that fetched it.
    pub(super) selection: Box<[u8]>,
    pub(super) tags: Box<[u64]>,
    /// When it was last used, in seconds after `fetched_at`, rounded up. 0 if it never was.
    last_used: AtomicU64,
    /// When it may next be revalidated in the background, in milliseconds after `fetched_at`.
    next_refresh: AtomicU64,
    /// The last revalidation failed.
    has_failed: AtomicBool,
    charge: MemoryCharge,
}

impl Entry {
    /// Creates the entry for a response to a request with `key` and these backend `request` headers.
    pub(super) fn new(
        FetchedHead { head, freshness, times }: FetchedHead,
        key: &CacheKey,
        request: &Fields<'_>,
        account: &MemoryAccount,
    ) -> Entry {
        let vary = vary::header_names(head.fields.iter()).unwrap_or_default();
        let selection = vary::selection(&vary, request);
        let tags: Box<[u64]> = tags(head.fields.iter()).map(hash_tag).collect();
        let allocations = [
            size_of::<Entry>() + 16,
            head.fields.allocated(),
            head.reason.len(),
            key.url.len() + 16,
            key.context.len(),
            vary.len(),
            selection.len(),
        ];
        let size = allocations.map(allocation_size).iter().sum::<usize>()
            + INDEX_OVERHEAD
            + tags.len() * TAG_OVERHEAD;
        Entry {
            head,
            freshness,
            fetched_at: times.head,
            body_fetched_at: times.body,
            context: key.context.as_slice().into(),
            vary: vary.as_str().into(),
            selection: selection.as_slice().into(),
            tags,
            last_used: AtomicU64::new(0),
            next_refresh: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            charge: account.charge(size),
        }
    }

    /// The age at `now`.
    #[inline]
    pub fn age(&self, now: Instant) -> Duration {
        self.freshness.reported_age + self.elapsed(now)
    }

    /// What the response can be used for at `now`. After a failed revalidation, `stale-if-error`
    /// behaves like `stale-while-revalidate`, so that clients do not wait for a failing backend.
    #[inline]
    pub fn usability(&self, now: Instant, request: &Directives) -> Usability {
        match self.freshness.usability(self.age(now), request) {
            Usability::OnError if self.has_failed() => Usability::WhileRevalidating,
            usability => usability,
        }
    }

    /// Whether the last revalidation failed.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }

    /// The [`CacheKey::context`] of the requests that this response may serve.
    pub fn context(&self) -> &[u8] {
        &self.context
    }

    /// The request headers that select this response, joined by commas.
    pub fn vary(&self) -> &str {
        &self.vary
    }

    /// Whether the response is the variant for these backend `request` headers.
    pub fn is_selected_by(&self, request: &Fields<'_>) -> bool {
        *vary::selection(&self.vary, request) == *self.selection
    }

    /// Returns whether the caller should revalidate the entry in the background. That is the case for
    /// one caller per interval.
    pub fn claim_refresh(&self, now: Instant) -> bool {
        let elapsed = self.elapsed(now);
        let next = (elapsed + REFRESH_INTERVAL).as_millis() as u64;
        let claim = |due: u64| (elapsed.as_millis() as u64 >= due).then_some(next);
        self.next_refresh.fetch_update(Relaxed, Relaxed, claim).is_ok()
    }

    /// Records that a revalidation has failed, and delays the next one.
    pub fn record_failure(&self, now: Instant) {
        self.next_refresh.store((self.elapsed(now) + REFRESH_INTERVAL).as_millis() as u64, Relaxed);
        self.has_failed.store(true, Relaxed);
    }

    /// Records a use. It writes at most once a second, so that workers can share the cache line.
    pub(super) fn touch(&self, now: Instant) {
        let seconds = self.elapsed(now).as_secs() + 1;
        if self.last_used.load(Relaxed) < seconds {
            self.last_used.store(seconds, Relaxed);
        }
    }

    /// Orders the variants of a URL for eviction: those that were never used come first, so that a
    /// client that invents variants cannot displace the popular ones.
    pub(super) fn eviction_rank(&self) -> (bool, Instant) {
        let seconds = self.last_used.load(Relaxed);
        (seconds > 0, self.fetched_at + Duration::from_secs(seconds))
    }

    #[inline]
    fn elapsed(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.fetched_at)
    }
}

impl Stored {
    /// The memory of the head, the body and its compressed forms.
    pub fn size(&self) -> usize {
        self.entry.charge.bytes() + self.content.size()
    }
}
