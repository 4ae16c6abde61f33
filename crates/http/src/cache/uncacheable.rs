//! Remembers the URLs whose last response was not stored, so that their requests do not wait for each
//! other, and so that `tidegate cache explain` can name the reason.
//!
//! One client's response says little about those of other clients. It therefore affects only identical
//! requests, until a different request has also had an uncacheable response. Even then it affects only
//! the kinds of client that were observed, because a backend may treat a few crawlers specially.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use quick_cache::sync::Cache;
use tidegate_base::common::stable_hash;

use super::key::CacheKey;
use crate::cache_rules::credentials::Credentials;
use crate::cache_rules::freshness::is_error_status;
use crate::cache_rules::request::is_condition_or_range;
use crate::cache_rules::storable::Uncacheable;
use crate::message::field_name::is_alias;
use crate::message::header_list::Fields;

/// Maximum number of URLs. They take about 2 MiB, which does not count toward `max_size`.
const MAX_URLS: usize = 8192;
/// How long after an uncacheable response requests are not coalesced.
const DURATION: Duration = Duration::from_secs(60);

/// Headers that differ in every request.
const UNIQUE_HEADERS: [&str; 2] = ["x-request-id", "traceparent"];
/// Headers that distinguish kinds of client.
const CLIENT_KIND_HEADERS: [&str; 3] = ["user-agent", "accept", "accept-language"];
/// Once this many kinds of client have had an uncacheable response, all others are expected to.
const MAX_CLIENT_KINDS: u32 = 8;

/// The properties of a request that predict whether its response is uncacheable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestProfile {
    /// The request has cookies or an API key.
    pub is_personal: bool,
    /// A hash of these headers, or else of all headers.
    values: u64,
    /// One bit for each header name. Several names share a bit.
    names: u64,
    /// A hash of the [`CLIENT_KIND_HEADERS`], or 0 for a personal request.
    client_kind: u64,
}

impl RequestProfile {
    /// Summarizes the backend `request` headers as hashes, so that similar requests can be
    /// recognized.
    pub fn new(request: Fields<'_>, credentials: &Credentials) -> Self {
        let is_personal = request.clone().any(|field| credentials.is_cookie_or_key(field.name));
        let mut profile = RequestProfile { is_personal, values: 0, names: 0, client_kind: 0 };
        for field in request {
            let is_relevant = if is_personal {
                credentials.is_cookie_or_key(field.name)
            } else {
                !varies_between_requests(field.name)
            };
            if !is_relevant {
                continue;
            }
            let name = stable_hash(0, field.name.to_ascii_lowercase().as_bytes());
            profile.values = stable_hash(profile.values ^ name, field.value);
            // `names` is a Bloom filter in which each header name sets one of 64 bits.
            profile.names |= 1 << (name % 64);
            if CLIENT_KIND_HEADERS.iter().any(|known| is_alias(field.name, known)) {
                profile.client_kind ^= stable_hash(name, field.value);
            }
        }
        profile
    }

    fn client_kind_bit(self) -> u64 {
        1 << (self.client_kind % 64)
    }
}

/// Whether the header `name` can differ between one client's requests for the same content.
fn varies_between_requests(name: &str) -> bool {
    is_condition_or_range(name) || UNIQUE_HEADERS.iter().any(|known| is_alias(name, known))
}

/// A response that was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UncacheableResponse {
    /// Why it was not stored.
    pub reason: Uncacheable,
    /// Its status.
    pub status: u16,
    /// When it arrived.
    pub at: Instant,
    /// The request had credentials, a range or `no-store`, unlike the other requests for the URL.
    pub is_special_request: bool,
    /// The other properties of the request.
    pub profile: RequestProfile,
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
        self.is_representative() && !self.profile.is_personal
    }
}

/// The requests for a URL that are expected to get an uncacheable response.
#[derive(Clone, Copy, Debug)]
struct Prediction {
    /// The hash of their key's context.
    context: u64,
    /// Their [`RequestProfile::values`], as long as all observed requests agree.
    values: Option<u64>,
    /// The [`RequestProfile::names`] that all observed requests had.
    names: u64,
    /// One bit for each observed kind of client. Several kinds share a bit.
    client_kinds: u64,
    until: Instant,
}

/// The last uncacheable response for each URL, and predictions for anonymous and personal requests.
#[derive(Debug)]
pub(super) struct UncacheableUrls {
    hasher: RandomState,
    responses: Cache<u64, ([Option<Prediction>; 2], UncacheableResponse)>,
}

impl UncacheableUrls {
    pub(super) fn new() -> Self {
        UncacheableUrls { hasher: RandomState::new(), responses: Cache::new(MAX_URLS) }
    }

    /// Remembers that the `response` for `key` was not stored. A representative response also
    /// starts or widens the prediction of which requests will get such a response.
    pub(super) fn record(&self, key: &CacheKey, response: UncacheableResponse) {
        let (url, context) = (self.hash(&key.url), self.hasher.hash_one(&key.context));
        let UncacheableResponse { profile, at, .. } = response;
        let mut predictions = self.responses.peek(&url).map_or([None; 2], |(earlier, _)| earlier);
        let slot = &mut predictions[usize::from(profile.is_personal)];
        let earlier = slot.filter(|earlier| earlier.context == context && at < earlier.until);
        if response.is_representative() {
            let mut prediction = Prediction {
                context,
                values: Some(profile.values),
                names: profile.names,
                client_kinds: profile.client_kind_bit(),
                until: at + DURATION,
            };
            if let Some(earlier) = earlier {
                // After two different requests, the prediction extends beyond identical requests.
                if earlier.values != prediction.values {
                    prediction.values = None;
                }
                prediction.names &= earlier.names;
                prediction.client_kinds |= earlier.client_kinds;
            }
            *slot = Some(prediction);
        } else if earlier.is_some() {
            // The earlier response explains better why the URL is not stored.
            return;
        }
        self.responses.insert(url, (predictions, response));
    }

    pub(super) fn forget(&self, url: &str) {
        self.responses.remove(&self.hash(url));
    }

    /// Whether a request with `key` can be expected to get an uncacheable response.
    pub(super) fn contains(&self, key: &CacheKey, profile: RequestProfile, now: Instant) -> bool {
        let Some((predictions, _)) = self.responses.get(&self.hash(&key.url)) else { return false };
        // The request must have every header name of the prediction. Its kind of client must have
        // been seen too, unless so many kinds were seen that the prediction applies to all.
        predictions[usize::from(profile.is_personal)].is_some_and(|prediction| {
            prediction.context == self.hasher.hash_one(&key.context)
                && now < prediction.until
                && prediction.values.is_none_or(|values| values == profile.values)
                && prediction.names & !profile.names == 0
                && (prediction.client_kinds & profile.client_kind_bit() != 0
                    || prediction.client_kinds.count_ones() >= MAX_CLIENT_KINDS)
        })
    }

    pub(super) fn last_response(&self, url: &str) -> Option<UncacheableResponse> {
        self.responses.peek(&self.hash(url)).map(|(_, response)| response)
    }

    fn hash(&self, url: &str) -> u64 {
        self.hasher.hash_one(url)
    }
}
