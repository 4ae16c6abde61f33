//! The limits that a request has to pass, its rule's and its route's: all of them admit it, or it
//! takes from none.
//!
//! What was admitted is reported to the cluster by counters that only grow, so nothing can be given
//! back. Therefore the shards of all the request's keys are locked, each limit is asked whether it
//! would admit, and only then are tokens taken.
//!
//! ```text
//!   admit ─ lock a ─ a.check ─ lock b ─ b.check ─┬─ all admit ─ b.take, unlock b ─ a.take, unlock a
//!                                                ├─ one refuses ─ unlock both
//!                                                └─ a key's owner has to be asked ─ AwaitedRequest
//! ```
//!
//! Where owners have to be asked, no lock is held meanwhile, and what they grant is taken last. When
//! another limit refuses then, the next request of the key on this node takes the granted token; if
//! none comes, it goes back to the owner.

mod authorization_header;
mod awaited;
mod limit;
mod per_user;
mod refused;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub use self::awaited::AwaitedRequest;
pub use self::limit::{RequestLimit, RequestLimitPlan};
pub use self::refused::ShadowRefusals;
use super::limiter::table::TableKey;
use super::limiter::{Decision, Grant, Remaining};
use super::{Action, LimitSubject, OwnerRequest};

/// Limits that one request may have at most.
pub const MOST_REQUEST_LIMITS: usize = 8;

/// The limits that a request has to pass.
#[derive(Clone, Debug, Default)]
pub struct RequestLimits {
    /// In the order in which they are locked.
    limits: Box<[Arc<RequestLimit>]>,
    /// Whether one of them is told of with every answer.
    told: bool,
}

/// What a request counts by, for each of its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestKeys([Option<TableKey>; MOST_REQUEST_LIMITS]);

/// The decision about a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RequestDecision {
    /// It is admitted, and counted by all limits.
    Admit,
    /// It is refused, and no limit has counted it.
    Refuse(LimitExceeded),
    /// A key's owner has to be asked: [`RequestLimits::wait`].
    Ask {
        /// The limit, see [`RequestLimits::get`].
        limit: usize,
        /// The request to the owner.
        request: OwnerRequest,
    },
}

/// A refusal by a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitExceeded {
    /// The limit that refuses for the longest, see [`RequestLimits::get`].
    pub limit: usize,
    /// When all limits would admit the request, if no other takes the tokens.
    pub retry_after: Duration,
}

/// What a client has left of a limit, as the fields `RateLimit-Policy` (`q`, `w`) and `RateLimit`
/// (`r`, `t`) say it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaLeft {
    /// The limit, see [`RequestLimits::get`].
    pub limit: usize,
    /// `q`: requests per window, or those of a full bucket.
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
    /// Nobody replied, and this node decides alone.
    alone: [bool; MOST_REQUEST_LIMITS],
}

impl RequestLimits {
    /// `limits` in any order, [`MOST_REQUEST_LIMITS`] of them at most: what is beyond is left out,
    /// and so is a limit that is there already.
    pub fn new(limits: impl IntoIterator<Item = Arc<RequestLimit>>) -> Self {
        let mut limits: Vec<_> = limits.into_iter().take(MOST_REQUEST_LIMITS).collect();
        limits.sort_by_key(|limit| limit.limiter().lock_order());
        // Its shard cannot be locked twice.
        limits.dedup_by(|a, b| a.limiter().shares_state_with(b.limiter()));
        let told = limits.iter().any(|limit| limit.plan().told);
        RequestLimits { limits: limits.into(), told }
    }

    /// Whether answers to admitted requests tell of one of them.
    pub fn are_told(&self) -> bool {
        self.told
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    /// The limit that a decision names.
    pub fn get(&self, limit: usize) -> &RequestLimit {
        &self.limits[limit]
    }

    /// What a request of `client` counts by; `header` looks up the value of a header by its name, in
    /// lower case.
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

    /// Is the request admitted? Takes a token of each limit if so, else of none. Allocates nothing,
    /// and waits for nothing but other decisions about the same shards.
    pub fn admit(&self, keys: &RequestKeys, now: Instant) -> RequestDecision {
        self.admit_noting(keys, now, &mut ShadowRefusals::default())
    }

    /// As [`RequestLimits::admit`]; notes the limits in shadow mode that would have refused.
    pub fn admit_noting(
        &self,
        keys: &RequestKeys,
        now: Instant,
        shadowed: &mut ShadowRefusals,
    ) -> RequestDecision {
        if self.limits.is_empty() {
            return RequestDecision::Admit;
        }
        self.finish(self.decide(0, keys, None, (RequestDecision::Admit, shadowed), now))
    }

    /// After [`RequestDecision::Ask`]: has the owners' replies, until there is a decision.
    pub fn wait(&self, keys: &RequestKeys, now: Instant) -> AwaitedRequest<'_> {
        AwaitedRequest::new(self, *keys, now)
    }

    /// What the client has left of each limit, those that it is exempt from left out.
    pub fn quotas(&self, keys: &RequestKeys, now: Instant) -> impl Iterator<Item = QuotaLeft> {
        let keys = keys.0.into_iter().zip(&self.limits).enumerate();
        keys.filter_map(move |(limit, (key, of))| {
            let Remaining { quota, window, tokens, reset } = of.limiter().remaining(key?, now);
            let (window, reset) = (whole_seconds(window), whole_seconds(reset));
            Some(QuotaLeft { limit, quota, window, remaining: tokens, reset })
        })
    }

    /// Decides by the limits from `at` on, `decision` being what those before say; shadows that would
    /// refuse are noted. Each holds its lock until all have decided.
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
            key = key.alone();
        }
        let grant = replies.and_then(|replies| replies.granted[at].as_ref());
        let own = if grant.is_some() { Decision::Admit } else { key.check() };
        let shadowed = limiter.plan().shadow && own != Decision::Admit;
        let so_far = if shadowed { decision } else { decision.and(at, own) };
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

    /// Counts a refusal; that of a client that may wait in a queue is counted there.
    fn finish(&self, decision: RequestDecision) -> RequestDecision {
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
    /// This and what `limit` says: a refusal counts for more than a question, and of two refusals
    /// the longer one.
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
    /// `Retry-After`: whole seconds, after which the request would be admitted.
    pub fn retry_after_seconds(&self) -> u64 {
        whole_seconds(self.retry_after)
    }
}

/// Rounded up, so that nobody comes too early.
fn whole_seconds(span: Duration) -> u64 {
    span.as_secs() + u64::from(span.subsec_nanos() > 0)
}

#[cfg(test)]
mod tests;
