//! Counts the requests that an old process admits after an upgrade. Until that process has loaded
//! the new rules, it requests tokens under quotas that may no longer exist.

use std::time::Instant;

use super::RequestLimit;
use crate::limiter::meter::Meter;
use crate::limiter::table::TableKey;
use crate::{Algorithm, Limiter, OwnerReply};
use tidegate_base::common::KeyHash;

impl RequestLimit {
    /// Takes `cost` tokens of `key` for a request that has `quota` in an old process. The reply
    /// [`OwnerReply::Nobody`] leaves the decision to that process.
    pub async fn grant_delegated(
        &self,
        quota: Algorithm,
        key: KeyHash,
        cost: u32,
        now: impl Fn() -> Instant,
    ) -> OwnerReply {
        let requested = Meter::new(quota, 0);
        let limiter = self.closest_limiter(&requested, key);
        let current = Meter::new(limiter.plan().algorithm, 0);
        // The old process caches the level in a bucket of its own size.
        let offset = requested.burst() - current.burst();
        match limiter.grant_delegated(key, cost, &now).await {
            OwnerReply::Granted { level } => {
                if !limiter.is_metered() {
                    self.mirror(limiter, key, cost, now());
                }
                OwnerReply::Granted { level: level + offset }
            }
            OwnerReply::Refused { level }
                if offset <= 0.0 && has_same_period(&current, &requested) =>
            {
                OwnerReply::Refused { level: level + offset }
            }
            // A stricter quota may belong to another plan, so it must not reject the request.
            OwnerReply::Refused { .. } | OwnerReply::Nobody => OwnerReply::Nobody,
        }
    }

    /// The override of `key`, or else the plan that is most similar to `requested`. The old process
    /// does not name the plan, but every plan counts the admission.
    fn closest_limiter(&self, requested: &Meter, key: KeyHash) -> &Limiter {
        if let Some((limiter, _)) = self.tier_of(TableKey::new(key.0)) {
            return limiter;
        }
        let closest = self.plan_limiters().min_by_key(|limiter| {
            let meter = Meter::new(limiter.plan().algorithm, 0);
            let growth = meter.burst() - requested.burst();
            // Prefer an equal quota, then an equal period, then a bucket that is not smaller, and
            // then the closest size.
            (
                meter != *requested,
                !has_same_period(&meter, requested),
                growth < 0.0,
                growth.abs() as u64,
            )
        });
        closest.unwrap_or(self.limiter())
    }
}

fn has_same_period(first: &Meter, second: &Meter) -> bool {
    first.lasts_as_long_as(second) && second.lasts_as_long_as(first)
}
