//! Remembers the URLs whose last response was not stored, so that their requests do not wait for each
//! other, and so that `tidegate cache explain` can name the reason.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use quick_cache::sync::Cache;

use super::key::CacheKey;
use crate::http::cache::freshness::is_error_status;
use crate::http::cache::storable::Uncacheable;

/// Maximum number of URLs. They take about 1 MiB, which does not count toward `max_size`.
const MAX_URLS: usize = 8192;
/// How long after an uncacheable response requests are not coalesced.
const DURATION: Duration = Duration::from_secs(60);

/// A response that was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UncacheableResponse {
    /// Why it was not stored.
    pub reason: Uncacheable,
    /// Its status.
    pub status: u16,
    /// When it arrived.
    pub at: Instant,
    /// The request had credentials or `no-store`, unlike the other requests for the URL.
    pub is_special_request: bool,
}

impl UncacheableResponse {
    /// Whether other requests are likely to get an uncacheable response too. That does not follow
    /// from a failure, or from a response to one client's credentials, conditions, range or rate.
    pub fn is_representative(&self) -> bool {
        !self.is_special_request
            && !matches!(self.reason, Uncacheable::NoRoom | Uncacheable::Truncated)
            && !matches!(self.status, 206 | 304 | 400 | 408 | 412 | 416 | 429 | 431)
            && !is_error_status(self.status)
    }

    /// Whether the stored response that it was to replace is obsolete.
    pub(super) fn supersedes_stored(&self) -> bool {
        self.is_representative() && self.reason != Uncacheable::Cookie
    }
}

/// The last uncacheable response for each URL, with the hash of its key's context.
#[derive(Debug)]
pub(super) struct UncacheableUrls {
    hasher: RandomState,
    responses: Cache<u64, (u64, UncacheableResponse)>,
}

impl UncacheableUrls {
    pub(super) fn new() -> Self {
        UncacheableUrls { hasher: RandomState::new(), responses: Cache::new(MAX_URLS) }
    }

    pub(super) fn record(&self, key: &CacheKey, response: UncacheableResponse) {
        // Conditional and range requests must not end the effect of an earlier response.
        if response.is_representative() || !self.contains(key, response.at) {
            let context = self.hasher.hash_one(&key.context);
            self.responses.insert(self.hash(&key.url), (context, response));
        }
    }

    pub(super) fn forget(&self, url: &str) {
        self.responses.remove(&self.hash(url));
    }

    /// Whether a request with `key` can be expected to get an uncacheable response.
    pub(super) fn contains(&self, key: &CacheKey, now: Instant) -> bool {
        self.responses.get(&self.hash(&key.url)).is_some_and(|(context, response)| {
            context == self.hasher.hash_one(&key.context)
                && response.is_representative()
                && now < response.at + DURATION
        })
    }

    pub(super) fn last_response(&self, url: &str) -> Option<UncacheableResponse> {
        self.responses.peek(&self.hash(url)).map(|(_, response)| response)
    }

    fn hash(&self, url: &str) -> u64 {
        self.hasher.hash_one(url)
    }
}
