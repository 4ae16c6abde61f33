//! Applies the limits of a request's rule and route atomically: either all of them admit the
//! request, or it takes a token from none.
//!
//! Admissions are reported through counters that only increase, so a token cannot be returned. The
//! shards of all the request's keys are therefore locked and checked before any token is taken.
//!
//! ```text
//!   admit ─ lock a ─ a.check ─ lock b ─ b.check ─┬─ all admit ─ b.take, unlock b ─ a.take, unlock a
//!                                                ├─ one refuses ─ unlock both
//!                                                └─ a key's owner has to be asked ─ AwaitedRequest
//! ```
//!
//! An exact limit needs a reservation from the key's owner. No lock is held during that query, and
//! reserved tokens are taken last. If another limit rejects the request, they are released.

mod authorization_header;
mod awaited;
mod identity;
mod limit;
mod per_user;
mod refused;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub use self::awaited::AwaitedRequest;
pub use self::identity::{PreviousLimits, load_limits};
pub use self::limit::{RequestLimit, RequestLimitPlan};
pub use self::refused::ShadowRefusals;
use super::limiter::table::TableKey;
use super::limiter::{Decision, Grant, Remaining};
use super::{Action, LimitSubject, OwnerRequest};

/// Maximum number of limits on one request.
pub const MOST_REQUEST_LIMITS: usize = 8;

/// The limits that a request has to pass.
#[derive(Clone, Debug, Default)]
pub struct RequestLimits {
    /// In the order in which they are locked.
    limits: Box<[Arc<RequestLimit>]>,
    /// Whether any limit is advertised in every response.
    told: bool,
}

/// A request's key for each of its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestKeys([Option<TableKey>; MOST_REQUEST_LIMITS]);

/// The decision about a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RequestDecision {
    /// The request is admitted, and counted by all limits.
    Admit,
    /// The request is rejected, and takes no token from any limit.
    Refuse(LimitExceeded),
    /// A key's owner must be queried. Continue with [`RequestLimits::wait`].
    Ask {
        /// The limit, see [`RequestLimits::get`].
        limit: usize,
        /// The request to the owner.
        request: OwnerRequest,
    },
}

/// A rejection by a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitExceeded {
    /// The limit with the longest wait, as an index for [`RequestLimits::get`].
    pub limit: usize,
    /// The time until all limits would admit the request, if no other request takes the tokens.
    pub retry_after: Duration,
}

/// A client's remaining quota, for the `RateLimit-Policy` (`q`, `w`) and `RateLimit` (`r`, `t`)
/// headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaLeft {
    /// The limit, see [`RequestLimits::get`].
    pub limit: usize,
    /// `q`: requests per window, or the size of the bucket.
    pub quota: u64,
    /// `w`: the window in seconds, or how long an empty bucket takes to fill.
    pub window: u64,
    /// `r`: requests left.
    pub remaining: u64,
    /// `t`: seconds until the window ends, or the bucket is full.
    pub reset: u64,
}

/// What the owners of a request's keys have replied so far.
#[derive(Clone, Copy, Debug, Default)]
struct Replies {
    granted: [Option<Grant>; MOST_REQUEST_LIMITS],
    /// No owner replied, so the local table decides.
    alone: [bool; MOST_REQUEST_LIMITS],
}

impl RequestLimits {
    /// Combines `limits`, given in any order. Duplicates, and any limits beyond
    /// [`MOST_REQUEST_LIMITS`], are dropped.
    pub fn new(limits: impl IntoIterator<Item = Arc<RequestLimit>>) -> Self {
        let mut limits: Vec<_> = limits.into_iter().take(MOST_REQUEST_LIMITS).collect();
        limits.sort_by_key(|limit| limit.limiter().lock_order());
        // A duplicate would lock the same shard twice.
        limits.dedup_by(|a, b| a.limiter().shares_state_with(b.limiter()));
        let told = limits.iter().any(|limit| limit.plan().told);
        RequestLimits { limits: limits.into(), told }
    }

    /// Whether responses to admitted requests advertise any of the limits.
    pub fn are_told(&self) -> bool {
        self.told
    }

    /// Whether there are no limits.
    pub fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    /// Returns the limit at the index given in a decision.
    pub fn get(&self, limit: usize) -> &RequestLimit {
        &self.limits[limit]
    }

    /// Computes the keys of a request from `client`. `header` looks up a header's value by its
    /// lowercase name.
    pub fn keys<'h>(
        &self,
        client: LimitSubject<'_>,
        header: impl Fn(&str) -> Option<&'h [u8]>,
    ) -> RequestKeys {
        let mut keys = [None; MOST_REQUEST_LIMITS];
        for (key, limit) in keys.iter_mut().zip(&self.limits) {
            *key = limit.key(client, &header);
            if let Some(key) = *key {
                limit.limiter().prefetch(key);
            }
        }
        RequestKeys(keys)
    }

    /// Decides whether to admit the request, taking a token from every limit or from none. Blocks
    /// only on shard locks, and allocates only when a table grows.
    pub fn admit(&self, keys: &RequestKeys, now: Instant) -> RequestDecision {
        self.admit_noting(keys, now, &mut ShadowRefusals::default())
    }

    /// Like [`RequestLimits::admit`], and records the shadow limits that would have rejected the
    /// request.
    pub fn admit_noting(
        &self,
        keys: &RequestKeys,
        now: Instant,
        shadowed: &mut ShadowRefusals,
    ) -> RequestDecision {
        if self.limits.is_empty() {
            return RequestDecision::Admit;
        }
        let decision = self.decide(0, keys, None, (RequestDecision::Admit, shadowed), now);
        self.finish(decision, keys, now)
    }

    /// After [`RequestDecision::Ask`], collects the owners' replies until there is a decision.
    pub fn wait(&self, keys: &RequestKeys, now: Instant) -> AwaitedRequest<'_> {
        AwaitedRequest::new(self, *keys, now)
    }

    /// The client's remaining quota for each limit that it is not exempt from.
    pub fn quotas(&self, keys: &RequestKeys, now: Instant) -> impl Iterator<Item = QuotaLeft> {
        let keys = keys.0.into_iter().zip(&self.limits).enumerate();
        keys.filter_map(move |(limit, (key, of))| {
            let Remaining { quota, window, tokens, reset } = of.limiter().remaining(key?, now);
            let (window, reset) = (whole_seconds(window), whole_seconds(reset));
            Some(QuotaLeft { limit, quota, window, remaining: tokens, reset })
        })
    }

    /// Recursively evaluates the limits from index `at`, given the `decision` of the earlier ones,
    /// and records shadow rejections. Each limit stays locked until all have decided.
    fn decide(
        &self,
        at: usize,
        keys: &RequestKeys,
        replies: Option<&Replies>,
        (decision, shadowed_by): (RequestDecision, &mut ShadowRefusals),
        now: Instant,
    ) -> RequestDecision {
        let Some(limit) = self.limits.get(at) else { return decision };
        let Some(key) = keys.0[at] else {
            return self.decide(at + 1, keys, replies, (decision, shadowed_by), now);
        };
        let limiter = limit.limiter();
        let mut key = limiter.lock(key, now);
        if replies.is_some_and(|replies| replies.alone[at]) {
            key = key.without_owner();
        }
        let grant = replies.and_then(|replies| replies.granted[at].as_ref());
        let own = if grant.is_some() { Decision::Admit } else { key.check() };
        let shadowed = limiter.plan().shadow && own != Decision::Admit;
        let so_far = match (decision, own) {
            _ if shadowed => decision,
            (RequestDecision::Ask { limit: other, .. }, Decision::Ask(request))
                if limiter.query_order() < self.get(other).limiter().query_order() =>
            {
                RequestDecision::Ask { limit: at, request }
            }
            _ => decision.and(at, own),
        };
        let decision = self.decide(at + 1, keys, replies, (so_far, &mut *shadowed_by), now);
        match (decision, grant) {
            (RequestDecision::Admit, _) if shadowed => {
                limiter.count_refused();
                shadowed_by.add(at);
            }
            (RequestDecision::Admit, Some(grant)) => _ = key.take_granted(grant),
            (RequestDecision::Admit, None) => _ = key.take(),
            _ => {}
        }
        decision
    }

    /// Completes a rejection and counts it, unless the request may still wait in a queue.
    fn finish(
        &self,
        mut decision: RequestDecision,
        keys: &RequestKeys,
        now: Instant,
    ) -> RequestDecision {
        if matches!(decision, RequestDecision::Refuse(_)) && self.limits.len() > 1 {
            // The owners of the other exact limits were not queried. `Retry-After` must still cover
            // those that are known to be exhausted.
            for (index, (limit, key)) in self.limits.iter().zip(keys.0).enumerate() {
                if let Some(key) = key.filter(|_| !limit.plan().limit.shadow) {
                    let cached = limit.limiter().lock(key, now).without_owner().check();
                    decision = decision.and(index, cached);
                }
            }
        }
        if let RequestDecision::Refuse(LimitExceeded { limit, .. }) = decision {
            let limiter = self.get(limit).limiter();
            if !matches!(limiter.plan().action, Action::Delay { .. }) {
                limiter.count_refused();
            }
        }
        decision
    }
}

impl RequestDecision {
    /// Combines this decision with that of `limit`. A rejection takes precedence over an owner
    /// query, and the longer of two rejections wins.
    fn and(self, limit: usize, own: Decision) -> Self {
        match (self, own) {
            (RequestDecision::Refuse(exceeded), Decision::Refuse { retry_after })
                if exceeded.retry_after >= retry_after =>
            {
                self
            }
            (_, Decision::Refuse { retry_after }) => {
                RequestDecision::Refuse(LimitExceeded { limit, retry_after })
            }
            (RequestDecision::Admit, Decision::Ask(request)) => {
                RequestDecision::Ask { limit, request }
            }
            _ => self,
        }
    }
}

impl LimitExceeded {
    /// The `Retry-After` value: whole seconds until the request would be admitted.
    pub fn retry_after_seconds(&self) -> u64 {
        whole_seconds(self.retry_after)
    }
}

/// Rounds up, so that clients do not retry too early.
fn whole_seconds(span: Duration) -> u64 {
    span.as_secs() + u64::from(span.subsec_nanos() > 0)
}

#[cfg(test)]
mod tests;
