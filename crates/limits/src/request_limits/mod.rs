//! Applies the limits of a request's rule and route atomically: either all of them admit the
//! request, or it takes a token from none.
//!
//! [`RequestLimits::keys`] computes the request's keys, and [`RequestLimits::admit`] decides about
//! them. If the request must wait for the owner of a key or for a token, a [`PendingAdmission`]
//! repeats the decision until it is final.

mod accounts;
mod authorization_header;
pub mod charge;
mod decision;
mod identity;
mod key_parts;
mod limit;
mod lookup;
mod pending;
mod per_user;
mod plans;
mod refund;
mod rejections;
mod reservation;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use self::identity::{
    PreviousLimits, counter_name, key_name, list_identities, load_limits, period_secs, stable_id,
};
pub use self::key_parts::COMBINATION_SEPARATOR;
pub use self::limit::overrides::{
    KeyOverride, KeySyntax, OverridePlan, OverrideQuota, OverrideSyntax,
};
pub use self::limit::{RequestLimit, RequestLimitPlan};
pub use self::lookup::KeyBucket;
pub use self::pending::{AdmissionStep, OwnerQuery, PendingAdmission};
use self::plans::PlanIndex;
pub use self::plans::{MAX_PLANS, PlanSource, Plans, Principal};
pub use self::rejections::ShadowRejections;
pub use self::reservation::{MAX_CHARGE, Reservation};
pub use super::limiter::reload::renames::find_counterparts;
use super::limiter::table::TableKey;
use super::limiter::{LockedKey, Remaining};
use super::{Action, LevelWait, LimitSubject, Limiter};
use tidegate_base::common::LimitId;

/// Maximum number of limits on one request.
pub const MAX_REQUEST_LIMITS: usize = 8;

/// Maximum number of tokens that one request takes. Peers exchange reservations as 16-bit numbers.
pub const MAX_COST: u32 = u16::MAX as u32;

/// The wait that a blocked key is given. Only an operator can end a block, so no window predicts it.
const BLOCKED_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// The limits that a request has to pass.
#[derive(Clone, Debug)]
pub struct RequestLimits {
    /// In the order in which they are locked.
    limits: Box<[Arc<RequestLimit>]>,
    /// Whether any limit is advertised in every response.
    is_advertised: bool,
    is_metered: bool,
    /// The tokens that a request takes from each limit.
    costs: [u32; MAX_REQUEST_LIMITS],
}

impl Default for RequestLimits {
    fn default() -> Self {
        RequestLimits::new([])
    }
}

/// A request's key and plan for each of its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestKeys {
    /// `None` where the request is exempt from the limit.
    hashes: [Option<TableKey>; MAX_REQUEST_LIMITS],
    plans: [PlanIndex; MAX_REQUEST_LIMITS],
}

impl RequestKeys {
    /// The keys that differ from those in `other`, or `None` if all are equal. They have no plans.
    pub fn difference(&self, other: &RequestKeys) -> Option<RequestKeys> {
        let differing =
            |index: usize| self.hashes[index].filter(|key| Some(*key) != other.hashes[index]);
        (self.hashes != other.hashes).then(|| RequestKeys {
            hashes: std::array::from_fn(differing),
            plans: Default::default(),
        })
    }
}

/// The decision about a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RequestDecision {
    /// The request is admitted, and counted by all limits.
    Admit,
    /// The request is rejected, and takes no token from any limit.
    Reject(LimitExceeded),
    /// The owner of a key must be queried. Continue with a [`PendingAdmission`].
    QueryOwners,
    /// The request may wait for its tokens. Continue with a [`PendingAdmission`].
    Delay(LimitExceeded),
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
pub struct RemainingQuota {
    /// The limit's index for [`RequestLimits::get`].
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

impl RequestLimits {
    /// Combines `limits`, given in any order. Duplicates, and any limits beyond
    /// [`MAX_REQUEST_LIMITS`], are dropped.
    pub fn new(limits: impl IntoIterator<Item = Arc<RequestLimit>>) -> Self {
        let mut limits: Vec<_> = limits.into_iter().take(MAX_REQUEST_LIMITS).collect();
        limits.sort_by_key(|limit| limit.limiter().lock_order());
        // A duplicate would lock the same shard twice.
        limits.dedup_by(|a, b| a.limiter().shares_state_with(b.limiter()));
        let is_advertised = limits.iter().any(|limit| limit.plan().advertise_quota);
        let is_metered = limits.iter().any(|limit| limit.reserve().is_some());
        RequestLimits {
            limits: limits.into(),
            is_advertised,
            is_metered,
            costs: [1; MAX_REQUEST_LIMITS],
        }
    }

    /// Makes each request take `cost` tokens from every limit.
    pub fn with_cost(self, cost: u32) -> Self {
        RequestLimits { costs: [cost.clamp(1, MAX_COST); MAX_REQUEST_LIMITS], ..self }
    }

    /// Gives the limits that are listed in `costs` their own cost.
    pub fn with_limit_costs(mut self, costs: &BTreeMap<LimitId, u32>) -> Self {
        for (cost, limit) in self.costs.iter_mut().zip(&self.limits) {
            if let Some(listed) = costs.get(&limit.plan().limit.id) {
                *cost = (*listed).clamp(1, MAX_COST);
            }
        }
        self
    }

    /// The tokens that a request takes from each limit. If the costs differ, this is the highest.
    pub fn cost(&self) -> u32 {
        self.costs.into_iter().fold(1, u32::max)
    }

    /// The tokens that a request needs from the limit at `index`.
    pub fn cost_of(&self, index: usize) -> u32 {
        self.get(index).reserve().unwrap_or(self.costs[index])
    }

    /// Whether responses to admitted requests advertise any of the limits.
    pub fn any_advertised(&self) -> bool {
        self.is_advertised
    }

    /// Whether there are no limits.
    pub fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    /// Returns the limit at the index given in a decision.
    pub fn get(&self, limit: usize) -> &RequestLimit {
        &self.limits[limit]
    }

    /// The names of the values that the limits enforced on `client` look up.
    pub fn enforced_names(&self, client: IpAddr) -> impl Iterator<Item = &str> {
        let limits = self
            .limits
            .iter()
            .filter(move |limit| !limit.plan().limit.shadow && !limit.limiter().is_exempt(client));
        limits.flat_map(|limit| limit.value_names())
    }

    /// Computes the keys of a request from `client`. `header` looks up a header's value by its
    /// lowercase name, and a cookie or query parameter by `cookie:NAME` or `query:NAME`.
    pub fn keys<'h>(
        &self,
        client: LimitSubject<'_>,
        header: impl Fn(&str) -> Option<&'h [u8]>,
    ) -> RequestKeys {
        let mut keys = [None; MAX_REQUEST_LIMITS];
        let mut plans = [PlanIndex::default(); MAX_REQUEST_LIMITS];
        for ((key, plan), limit) in keys.iter_mut().zip(&mut plans).zip(&self.limits) {
            *key = limit.key(client, &header);
            if let Some(key) = *key {
                limit.limiter_for(key).prefetch(key);
            // An override exempts this key, but its cost is still measured for billing.
            } else if !limit.exempts(client.address) {
                plan.mark_unlimited();
            }
        }
        RequestKeys { hashes: keys, plans }
    }

    /// Decides whether to admit the request, taking a token from every limit or from none. Blocks
    /// only on shard locks, and allocates only when a table grows.
    pub fn admit(&self, keys: &RequestKeys, now: Instant) -> RequestDecision {
        self.admit_recording_shadows(keys, now, &mut ShadowRejections::default())
    }

    /// Like [`RequestLimits::admit`], and records the shadow limits that would have rejected the
    /// request.
    pub fn admit_recording_shadows(
        &self,
        keys: &RequestKeys,
        now: Instant,
        shadow_rejections: &mut ShadowRejections,
    ) -> RequestDecision {
        self.decide(keys, None, shadow_rejections, now)
    }

    /// How long a request may wait for a token of the limit at `index`, if it may wait at all.
    pub fn max_delay(&self, index: usize) -> Option<Duration> {
        match self.get(index).limiter().plan().action {
            Action::Delay { max, .. } => Some(max),
            Action::Reject | Action::Drop => None,
        }
    }

    /// The client's remaining quota for each limit that it is not exempt from.
    pub fn quotas(&self, keys: &RequestKeys, now: Instant) -> impl Iterator<Item = RemainingQuota> {
        let plans = keys.plans;
        let keys = keys.hashes.into_iter().zip(&self.limits).enumerate();
        keys.filter_map(move |(limit, (key, request_limit))| {
            let key = key?;
            let Remaining { quota, window, tokens, reset } =
                request_limit.limiter_in_plan(key, plans[limit]).remaining(key, now);
            if request_limit.is_blocked(key) {
                let (window, reset) = (ceil_seconds(window), BLOCKED_RETRY_AFTER.as_secs());
                return Some(RemainingQuota { limit, quota: 0, window, remaining: 0, reset });
            }
            let held = request_limit.accounts().map_or(0, |accounts| accounts.lock(key).held());
            let tokens = tokens.saturating_sub(held);
            let (window, reset) = (ceil_seconds(window), ceil_seconds(reset));
            Some(RemainingQuota { limit, quota, window, remaining: tokens, reset })
        })
    }

    /// The waits after which [`RequestLimits::quotas`] has the cluster's count of every advertised
    /// limit.
    pub fn level_waits(&self, keys: &RequestKeys, now: Instant) -> Vec<LevelWait> {
        let wait = |index: usize| {
            let key = keys.hashes[index]?;
            self.limiter(keys, index, key).level_wait(key, now)
        };
        (0..self.limits.len()).filter_map(wait).collect()
    }

    /// Locks the bucket of `key` in the limit at `index`, for a request with this route's cost.
    #[inline(always)]
    fn lock(&self, keys: &RequestKeys, index: usize, key: TableKey, now: Instant) -> LockedKey<'_> {
        self.limiter(keys, index, key).lock(key, now).with_cost(self.cost_of(index))
    }

    /// The limiter that counts `key` in the limit at `index`, under the plan in `keys`.
    fn limiter(&self, keys: &RequestKeys, index: usize, key: TableKey) -> &Limiter {
        self.get(index).limiter_in_plan(key, keys.plans[index])
    }
}

impl LimitExceeded {
    /// The `Retry-After` value: whole seconds until the request would be admitted.
    pub fn retry_after_seconds(&self) -> u64 {
        ceil_seconds(self.retry_after)
    }
}

/// Rounds up, so that clients do not retry too early.
fn ceil_seconds(span: Duration) -> u64 {
    span.as_secs() + u64::from(span.subsec_nanos() > 0)
}

#[cfg(test)]
mod tests;
