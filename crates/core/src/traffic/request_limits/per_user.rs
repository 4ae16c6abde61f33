//! Keys for limits with `key: user`.
//!
//! Such a limit has three kinds of counters, which never share a key:
//!
//! - one for each authenticated user;
//! - one for each client IP address, for requests that are allowed without a user. These are the
//!   keys that [`RequestLimits::keys`] returns;
//! - one for each client IP address, for failed logins.

use std::time::Instant;

use super::{LimitExceeded, RequestKeys, RequestLimit, RequestLimits};
use crate::traffic::limiter::Decision;
use crate::traffic::limiter::table::TableKey;
use crate::traffic::{Action, LimitKey};

impl RequestLimits {
    /// Whether any limit counts by user, so that admission must follow authentication.
    pub fn has_user_limit(&self) -> bool {
        self.limits.iter().any(|limit| limit.plan().per_user)
    }

    /// Returns the keys of a request that authenticated as `user`.
    pub fn keys_for_user(&self, anonymous: &RequestKeys, user: &str) -> RequestKeys {
        self.map_user_keys(anonymous, |limit, _| {
            limit.unless_exempt(limit.key_of_value(user.as_bytes()))
        })
    }

    /// Returns the keys of a failed login. User limits count it by client IP address, unless
    /// another limit already does that.
    pub fn keys_for_failed_login(&self, anonymous: &RequestKeys) -> RequestKeys {
        let is_active_ip_limit =
            |(limit, key): (_, Option<TableKey>)| key.is_some() && is_ip_limit(limit);
        if self.limits.iter().map(|limit| &**limit).zip(anonymous.0).any(is_active_ip_limit) {
            return self.keys_without_user_limits(anonymous);
        }
        self.map_user_keys(anonymous, |limit, ip_key| Some(limit.failed_login_key(ip_key)))
    }

    /// Returns the keys of a request that no user limit counts.
    pub fn keys_without_user_limits(&self, anonymous: &RequestKeys) -> RequestKeys {
        self.map_user_keys(anonymous, |_, _| None)
    }

    /// Checks whether a client may attempt a login, given the keys of a failed one. It takes no
    /// token and queries no other node.
    ///
    /// # Errors
    /// A limit is known to be exhausted. The rejection is counted.
    pub fn check_login(&self, keys: &RequestKeys, now: Instant) -> Result<(), LimitExceeded> {
        let exhausted = self.limits.iter().enumerate().filter_map(|(index, limit)| {
            let plan = limit.plan();
            let key = keys.0[index].filter(|_| !plan.limit.shadow)?;
            let cached = self.lock(index, key, now).without_owner().check();
            let Decision::Refuse { retry_after } = cached else {
                return None;
            };
            // A request waits for its token after authentication. A successful login takes no token
            // from the counter of failed logins, so that counter has to reject instead.
            let can_wait =
                matches!(plan.limit.action, Action::Delay { max, .. } if retry_after <= max);
            (plan.per_user || !can_wait).then_some(LimitExceeded { limit: index, retry_after })
        });
        let Some(exceeded) = exhausted.max_by_key(|exceeded| exceeded.retry_after) else {
            return Ok(());
        };
        self.get(exceeded.limit).limiter().count_rejection();
        Err(exceeded)
    }

    /// Records that the user limit at `index` rejected a request of `user`.
    pub fn record_user_rejection(&self, index: usize, user: &str, now: Instant) {
        let (limit, user) = (self.get(index), user.as_bytes());
        let Some(name) = limit.plan().value_name() else { return };
        let key = limit.key_of_value(user);
        limit.limiter_for(key).record_rejected_value(key, (name, Some(user)), now);
    }

    /// Replaces the key of each user limit. An exempt client stays exempt.
    fn map_user_keys(
        &self,
        anonymous: &RequestKeys,
        replace: impl Fn(&RequestLimit, TableKey) -> Option<TableKey>,
    ) -> RequestKeys {
        let mut keys = *anonymous;
        for (key, limit) in keys.0.iter_mut().zip(&self.limits) {
            if limit.plan().per_user {
                *key = key.and_then(|ip_key| replace(limit, ip_key));
            }
        }
        keys
    }
}

impl RequestLimit {
    /// The key that counts the failed logins of the address with the key `ip_key`.
    pub(super) fn failed_login_key(&self, ip_key: TableKey) -> TableKey {
        let salt = self.limiter().salt_for("failed login");
        self.limiter().key_of_value(salt, &ip_key.hash().to_be_bytes())
    }
}

/// Whether `limit` is enforced for each client IP address.
fn is_ip_limit(limit: &RequestLimit) -> bool {
    let plan = limit.plan();
    plan.limit.key == LimitKey::Client && plan.value_name().is_none() && !plan.limit.shadow
}
