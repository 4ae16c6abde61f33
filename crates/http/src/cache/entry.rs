//! The head of a stored response, and the requests that it may serve.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use tidegate_base::common::memory::{MemoryAccount, MemoryCharge};

use super::blocks::allocation_size;
use super::content::Content;
use super::key::CacheKey;
use super::purge::hash_tag;
use crate::cache_rules::credentials::Credentials;
use crate::cache_rules::directives::Directives;
use crate::cache_rules::freshness::{Freshness, Usability};
use crate::cache_rules::request::{Audience, Requester};
use crate::cache_rules::stored_head::StoredHead;
use crate::cache_rules::tags::tags;
use crate::cache_rules::vary;
use crate::message::header_list::Fields;

/// Minimum interval between background revalidations of one entry.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// How long after its last failure or retry a backend is assumed to be still failing.
const FAILURE_MEMORY: Duration = Duration::from_secs(10);
/// How long an expired response keeps its place in a full cache for the sake of a revalidation.
const REVALIDATION_GRACE: Duration = Duration::from_secs(60);
/// The memory that a URL takes in the hash table, the eviction queues and the sorted indexes.
const INDEX_OVERHEAD: usize = 416;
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
    /// The result of [`vary::header_names`].
    pub vary: String,
}

/// When the requests for a response were sent to a backend, possibly by another node.
#[derive(Clone, Copy, Debug)]
pub struct FetchTimes {
    /// The last request, from which the age counts.
    pub head: Instant,
    /// The request that returned the body. It is earlier if a 304 has confirmed the body since.
    pub body: Instant,
    /// When another node had received all of the response. `None` if it is arriving now.
    pub arrival: Option<Instant>,
}

impl From<Instant> for FetchTimes {
    /// The times of a response that one request returned.
    fn from(sent_at: Instant) -> Self {
        FetchTimes { head: sent_at, body: sent_at, arrival: None }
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
    /// Until when the backend is assumed to be failing, in milliseconds after `fetched_at`. 0 unless
    /// the last revalidation failed.
    failing_until: AtomicU64,
    /// A revalidation has returned a newer response, which could not be stored.
    is_outdated: AtomicBool,
    /// Like `is_outdated`, but set by and applied to requests with credentials.
    is_outdated_for_credentials: AtomicBool,
    /// See [`Entry::age_offset`]. It is in microseconds.
    age_offset: AtomicU64,
    /// The age at which a soft purge ended the lifetime, in microseconds, or else `u64::MAX`.
    purged_at_age: AtomicU64,
    charge: MemoryCharge,
}

impl Entry {
    /// Creates the entry for a response to a request with `key` and these backend `request` headers.
    pub(super) fn new(
        FetchedHead { head, freshness, times, vary }: FetchedHead,
        key: &CacheKey,
        request: &Fields<'_>,
        account: &MemoryAccount,
    ) -> Entry {
        let selection = vary::selection(&vary, request);
        let tags: Box<[u64]> = tags(head.fields.iter()).map(hash_tag).collect();
        // The extra 16 bytes are the reference counts of an `Arc`.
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
            failing_until: AtomicU64::new(0),
            is_outdated: AtomicBool::new(false),
            is_outdated_for_credentials: AtomicBool::new(false),
            age_offset: AtomicU64::new(0),
            purged_at_age: AtomicU64::new(u64::MAX),
            charge: account.charge(size),
        }
    }

    /// The age at `now`.
    #[inline]
    pub fn age(&self, now: Instant) -> Duration {
        self.freshness.reported_age + self.elapsed(now).saturating_sub(self.age_offset())
    }

    /// The value of the `Age` header. It includes the lifetime that a soft purge has cut off, so that
    /// downstream caches also treat the response as stale.
    #[inline]
    pub fn downstream_age(&self, now: Instant) -> Duration {
        self.age(now) + (self.freshness.lifetime - self.current_freshness().lifetime)
    }

    /// The time after `fetched_at` that does not count toward the age.
    #[inline]
    pub fn age_offset(&self) -> Duration {
        Duration::from_micros(self.age_offset.load(Relaxed))
    }

    /// Records the arrival of the head or of the end of the body, which starts a `default_ttl`.
    pub fn record_arrival(&self, at: Instant) {
        if self.freshness.is_default {
            self.age_offset.store(self.elapsed(at).as_micros() as u64, Relaxed);
        }
    }

    /// How long the response may be reused, given the soft purges so far.
    #[inline]
    pub fn current_freshness(&self) -> Freshness {
        let max_lifetime = Duration::from_micros(self.purged_at_age.load(Relaxed));
        Freshness { lifetime: self.freshness.lifetime.min(max_lifetime), ..self.freshness }
    }

    /// Ends the lifetime at `at`, unless it has ended earlier. The `stale-*` periods follow.
    pub(super) fn mark_stale(&self, at: Instant) {
        self.mark_stale_at_age(self.age(at).as_micros() as u64);
    }

    /// Ends the lifetime at an age in microseconds, unless it has ended earlier.
    pub fn mark_stale_at_age(&self, age_us: u64) {
        self.purged_at_age.fetch_min(age_us, Relaxed);
    }

    /// The age of the response at its first soft purge, in microseconds.
    pub fn purged_at_age_us(&self) -> Option<u64> {
        match self.purged_at_age.load(Relaxed) {
            u64::MAX => None,
            age => Some(age),
        }
    }

    /// What the response can be used for at `now`. After a failed revalidation, `stale-if-error`
    /// behaves like `stale-while-revalidate`, so that clients do not wait for a failing backend.
    #[inline]
    pub fn usability(&self, now: Instant, request: &Directives) -> Usability {
        self.usability_for(Requester::default(), now, request)
    }

    /// Like [`Entry::usability`], for a `requester` that may have to wait for the revalidation.
    #[inline]
    pub fn usability_for(
        &self,
        requester: Requester,
        now: Instant,
        request: &Directives,
    ) -> Usability {
        let must_wait = || {
            // A request with `no-store` starts no background revalidation.
            (requester.no_store && !self.is_failing(now))
                || self.is_outdated.load(Relaxed)
                || (requester.audience == Audience::Credentials
                    && self.is_outdated_for_credentials.load(Relaxed))
        };
        let (age, freshness) = (self.age(now), self.current_freshness());
        let usability = match freshness.usability(age, request) {
            Usability::WhileRevalidating if must_wait() => {
                Freshness { stale_while_revalidate: Duration::ZERO, ..freshness }
                    .usability(age, request)
            }
            usability => usability,
        };
        match usability {
            // While the backend is failing, clients do not wait for another attempt.
            Usability::OnError if self.is_failing(now) => Usability::WhileRevalidating,
            usability => usability,
        }
    }

    /// Whether the last revalidation failed.
    pub fn has_failed(&self) -> bool {
        self.failing_until.load(Relaxed) != 0
    }

    /// Whether the last revalidation failed so recently that the next one probably would too.
    pub fn is_failing(&self, now: Instant) -> bool {
        self.millis_at(now) < self.failing_until.load(Relaxed)
    }

    /// The [`CacheKey::context`] of the requests that this response may serve.
    pub fn context(&self) -> &[u8] {
        &self.context
    }

    /// The request headers that select this response, joined by commas.
    pub fn vary(&self) -> &str {
        &self.vary
    }

    /// Whether a request that selects this response may get it despite its `credentials`.
    #[inline]
    pub fn admits(&self, credentials: &Credentials) -> bool {
        credentials.conflict(&self.freshness, &self.vary).is_none()
    }

    /// Whether the response is the variant for these backend `request` headers.
    pub fn is_selected_by(&self, request: &Fields<'_>) -> bool {
        *vary::selection(&self.vary, request) == *self.selection
    }

    /// Returns whether the caller should revalidate the entry in the background. That is the case for
    /// one caller per interval.
    pub fn claim_refresh(&self, now: Instant) -> bool {
        let (current, next) = (self.millis_at(now), self.millis_at(now + REFRESH_INTERVAL));
        let claim = |due| (current >= due).then_some(next);
        let is_claimed = self.next_refresh.fetch_update(Relaxed, Relaxed, claim).is_ok();
        if is_claimed {
            // A retry can take as long as a timeout, and clients must not start to wait for it.
            let extend = |until| (current < until).then(|| self.millis_at(now + FAILURE_MEMORY));
            let _ = self.failing_until.fetch_update(Relaxed, Relaxed, extend);
        }
        is_claimed
    }

    /// Records that a revalidation has failed, and delays the next one.
    pub fn record_failure(&self, now: Instant) {
        self.next_refresh.store(self.millis_at(now + REFRESH_INTERVAL), Relaxed);
        self.failing_until.store(self.millis_at(now + FAILURE_MEMORY), Relaxed);
    }

    /// Records that a working backend has returned a response that does not replace this one. If that
    /// response `is_newer`, this one can then only cover for a later failure. A response to
    /// credentials has that effect only on requests with credentials.
    pub fn record_unstored_response(&self, audience: Audience, is_newer: bool) {
        self.failing_until.store(0, Relaxed);
        let is_outdated = match audience {
            Audience::Credentials => &self.is_outdated_for_credentials,
            Audience::Anonymous | Audience::Identified => &self.is_outdated,
        };
        is_outdated.fetch_or(is_newer, Relaxed);
    }

    /// The time from which the response is evicted before unexpired responses. A response that
    /// `is_reused` also keeps its place while it can be served stale or revalidated.
    pub(super) fn expires_at(&self, is_reused: bool) -> Instant {
        let Freshness { lifetime, stale_while_revalidate, stale_if_error, .. } =
            self.current_freshness();
        let can_revalidate = self.head.validators().next().is_some();
        let grace = if can_revalidate { REVALIDATION_GRACE } else { Duration::ZERO };
        // A response without a lifetime was stored only to be used while it is stale.
        let max_age = if is_reused || lifetime.is_zero() {
            lifetime + stale_while_revalidate.max(stale_if_error).max(grace)
        } else {
            lifetime
        };
        self.fetched_at + self.age_offset() + max_age.saturating_sub(self.freshness.reported_age)
    }

    /// Whether `expires_at` has passed, so that the response is among the first to be evicted.
    pub(super) fn is_expired(&self, now: Instant) -> bool {
        now >= self.expires_at(self.last_used.load(Relaxed) > 0)
    }

    /// Records a use. It writes at most once a second, so that workers can share the cache line.
    pub(super) fn touch(&self, now: Instant) {
        let seconds = self.elapsed(now).as_secs() + 1;
        if self.last_used.load(Relaxed) < seconds {
            self.last_used.store(seconds, Relaxed);
        }
    }

    /// Orders the variants of a URL for eviction. Expired ones come first, and then those that were
    /// never used, so that a client that invents variants cannot displace the popular ones.
    pub(super) fn eviction_rank(&self, now: Instant) -> (bool, bool, Instant) {
        let seconds = self.last_used.load(Relaxed);
        (!self.is_expired(now), seconds > 0, self.fetched_at + Duration::from_secs(seconds))
    }

    /// Converts `at` to milliseconds after `fetched_at`, the form in which deadlines are stored.
    fn millis_at(&self, at: Instant) -> u64 {
        self.elapsed(at).as_millis() as u64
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
