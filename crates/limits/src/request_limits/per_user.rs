//! Keys for limits with `key: user`, a claim as their key, or plans.
//!
//! Such a limit has three kinds of counters, which never share a key:
//!
//! - one for each authenticated user;
//! - one for each client IP address, for requests that are allowed without a user. These are the
//!   keys that [`RequestLimits::keys`] returns;
//! - one for each client IP address, for failed logins.

use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Instant;

use super::plans::PlanIndex;
use super::{LimitExceeded, Principal, RequestKeys, RequestLimit, RequestLimits};
use crate::limiter::Verdict;
use crate::limiter::table::TableKey;
use crate::{Action, LimitKey};

impl RequestLimits {
    /// Whether any limit depends on the user, so that admission must follow authentication.
    pub fn has_user_limit(&self) -> bool {
        self.limits.iter().any(|limit| limit.plan().needs_auth())
    }

    /// Returns the keys and plans of a request that authenticated as `principal`.
    pub fn keys_for_principal(
        &self,
        anonymous: &RequestKeys,
        principal: &impl Principal,
    ) -> RequestKeys {
        let mut keys =
            self.map_user_keys(anonymous, |limit, key| match limit.value_of(principal) {
                Some(value) => limit.unless_exempt(limit.key_of_value(value.as_bytes())),
                // Counting by address would give the user a second quota.
                None if limit.key_claim().is_some_and(|claim| principal.withholds(claim)) => None,
                None => Some(key),
            });
        for (index, limit) in self.limits.iter().enumerate() {
            if let Some(plans) = &limit.plan().plans {
                keys.plans[index] = plans.find(|name| principal.has_plan(&plans.source, name));
                // A key's own override or block takes precedence over an exempt plan.
                if plans.is_exempt(keys.plans[index]) {
                    keys.hashes[index]
                        .take_if(|key| limit.tier_of(*key).is_none() && !limit.is_blocked(*key));
                }
            }
            // If a plan or an override exempts the request, its cost is still measured for billing.
            let applies =
                anonymous.hashes[index].is_some() || anonymous.plans[index].is_unlimited();
            if applies && keys.hashes[index].is_none() {
                keys.plans[index].mark_unlimited();
            }
        }
        keys
    }

    /// The distinct names of the plans in `keys`, sorted and separated by commas.
    pub fn plan_names(&self, keys: &RequestKeys) -> String {
        let plans = self.limits.iter().zip(keys.plans);
        let mut names: Vec<&str> =
            plans.filter_map(|(limit, plan)| limit.plan().plans.as_ref()?.name(plan)).collect();
        names.sort_unstable();
        names.dedup();
        names.join(",")
    }

    /// Returns the keys of a failed login. User limits count it by client IP address, unless
    /// another limit already does that. Metered limits never count it, because a few reservations
    /// would lock out the address for the whole window.
    pub fn keys_for_failed_login(&self, anonymous: &RequestKeys) -> RequestKeys {
        let is_active_ip_limit =
            |(limit, key): (_, Option<TableKey>)| key.is_some() && is_ip_limit(limit);
        if self.limits.iter().map(|limit| &**limit).zip(anonymous.hashes).any(is_active_ip_limit) {
            return self.keys_without_user_limits(anonymous);
        }
        self.map_user_keys(anonymous, RequestLimit::failed_login_key)
    }

    /// Returns the keys of a request that no user limit counts.
    pub fn keys_without_user_limits(&self, anonymous: &RequestKeys) -> RequestKeys {
        self.map_user_keys(anonymous, |_, _| None)
    }

    /// Returns `keys` without those of the limits for which `is_exempt` is true.
    pub fn keys_without(
        &self,
        keys: &RequestKeys,
        is_exempt: impl Fn(&RequestLimit) -> bool,
    ) -> RequestKeys {
        let mut keys = *keys;
        for (index, limit) in self.limits.iter().enumerate() {
            if is_exempt(limit) {
                (keys.hashes[index], keys.plans[index]) = (None, PlanIndex::default());
            }
        }
        keys
    }

    /// Checks whether a client may attempt a login, given the keys of a failed one. It takes no
    /// token and queries no other node.
    ///
    /// # Errors
    /// A limit is known to be exhausted. The rejection is counted.
    pub fn check_login(&self, keys: &RequestKeys, now: Instant) -> Result<(), LimitExceeded> {
        let exhausted = self.limits.iter().enumerate().filter_map(|(index, limit)| {
            let plan = limit.plan();
            if plan.limit.shadow {
                return None;
            }
            let key = keys.hashes[index]?;
            let cached = self.lock(keys, index, key, now).skip_owner().check();
            let (Verdict::Delay(retry_after) | Verdict::Reject(retry_after)) = cached else {
                return None;
            };
            // A request waits for its token after authentication. A successful login takes no token
            // from the counter of failed logins, so that counter has to reject instead.
            let can_wait =
                matches!(plan.limit.action, Action::Delay { max, .. } if retry_after <= max);
            (plan.needs_auth() || !can_wait).then_some(LimitExceeded { limit: index, retry_after })
        });
        let Some(exceeded) = exhausted.max_by_key(|exceeded| exceeded.retry_after) else {
            return Ok(());
        };
        self.get(exceeded.limit).limiter().count_rejection();
        Err(exceeded)
    }

    /// Records that the limit at `index` rejected a request of `principal`. Returns `false` and
    /// records nothing if the limit counted the request under another key.
    pub fn record_user_rejection(
        &self,
        index: usize,
        keys: &RequestKeys,
        principal: &impl Principal,
        now: Instant,
    ) -> bool {
        let limit = self.get(index);
        let Some((name, value)) = limit.plan().value_name().zip(limit.value_of(principal)) else {
            return false;
        };
        let key = limit.key_of_value(value.as_bytes());
        self.limiter(keys, index, key).record_rejected_value(
            key,
            (name, Some(value.as_bytes())),
            now,
        );
        true
    }

    /// Replaces the key of each user limit. An exempt client stays exempt.
    fn map_user_keys(
        &self,
        anonymous: &RequestKeys,
        replace: impl Fn(&RequestLimit, TableKey) -> Option<TableKey>,
    ) -> RequestKeys {
        let mut keys = *anonymous;
        for (key, limit) in keys.hashes.iter_mut().zip(&self.limits) {
            if limit.plan().needs_auth() {
                *key = key.and_then(|ip_key| replace(limit, ip_key));
            }
        }
        keys
    }
}

impl RequestLimit {
    /// Whether the limit's `exempt` list covers `client`.
    pub fn exempts(&self, client: IpAddr) -> bool {
        self.limiter().is_exempt(client)
    }

    /// The path of the claim that the limit counts by, if any.
    pub fn key_claim(&self) -> Option<&str> {
        self.plan().claim.as_deref()?.strip_prefix("claim:")
    }

    /// The user name or claim that the limit counts `principal` by, if any.
    fn value_of<'p>(&self, principal: &'p impl Principal) -> Option<Cow<'p, str>> {
        if !self.plan().per_user {
            return None;
        }
        principal.key(self.key_claim()).filter(|value| !value.is_empty())
    }

    /// The key that counts the failed logins of the address with the key `ip_key`. A metered limit
    /// has no such key.
    pub(super) fn failed_login_key(&self, ip_key: TableKey) -> Option<TableKey> {
        let salt = self.limiter().salt_for("failed login");
        let key = || self.limiter().key_of_value(salt, &ip_key.hash().to_be_bytes());
        self.plan().charge.is_none().then(key)
    }
}

/// Whether `limit` is enforced for each client IP address. A metered limit does not qualify,
/// because it refunds failed logins.
fn is_ip_limit(limit: &RequestLimit) -> bool {
    let plan = limit.plan();
    plan.limit.key == LimitKey::Client
        && plan.value_name().is_none()
        && !plan.clients.has_groups()
        && !plan.needs_auth()
        && plan.charge.is_none()
        && !plan.limit.shadow
}
