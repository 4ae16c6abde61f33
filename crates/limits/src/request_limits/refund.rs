//! Returns the long-term quota of a request that failed before any backend received it.

use std::time::Instant;

use super::{RequestKeys, RequestLimits, ShadowRejections};

impl RequestLimits {
    /// Returns the tokens of an admitted request to each limit with a period of a day or more. Call
    /// it at most once, with the `shadow_rejections` of the admission.
    pub fn refund(
        &self,
        keys: &RequestKeys,
        shadow_rejections: ShadowRejections,
        started_at: Instant,
        now: Instant,
    ) {
        for (index, limit) in self.limits.iter().enumerate() {
            let Some(hash) = keys.hashes[index] else { continue };
            let _account = limit.accounts().map(|accounts| accounts.lock(hash));
            let key = self.lock(keys, index, hash, now);
            let took_tokens = shadow_rejections.limits().all(|rejecting| rejecting != index);
            if !took_tokens || !key.is_refundable(started_at) {
                continue;
            }
            key.refund();
            for other in limit.other_plans(self.limiter(keys, index, hash)) {
                other.lock(hash, now).with_cost(self.cost_of(index)).credit();
            }
        }
    }
}
