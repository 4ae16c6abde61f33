//! Test helpers: a default plan, and a reference implementation of one client's bucket or window.

use std::time::Duration;

use super::plan::{
    Action, Algorithm, Consistency, LimitKey, LimitPlan, LimitScope, Quota, Sharing,
};
use tidegate_base::common::LimitId;

/// An optimistic cluster-wide limit, keyed by address.
pub(super) fn plan(algorithm: Algorithm) -> LimitPlan {
    LimitPlan {
        id: LimitId(1),
        algorithm,
        scope: LimitScope::Cluster,
        key: LimitKey::Client,
        action: Action::Reject,
        ipv6_prefix: 64,
        exempt: Vec::new(),
        shadow: false,
        max_keys: 1024,
        sharing: Sharing { consistency: Consistency::Optimistic, ..Sharing::default() },
    }
}

/// One client's bucket or window.
#[derive(Clone, Copy, Default)]
pub(super) struct ReferenceBucket {
    pub(super) spent: f64,
    updated_at: Duration,
}

impl ReferenceBucket {
    /// Refills the bucket up to `now`, and returns the tokens left.
    pub(super) fn tokens_left(&mut self, algorithm: Algorithm, now: Duration) -> f64 {
        let capacity = match algorithm {
            Algorithm::TokenBucket(Quota { rate, burst }) => {
                let refilled = rate * (now - self.updated_at).as_secs_f64();
                self.spent = (self.spent - refilled).max(0.0);
                burst
            }
            Algorithm::FixedWindow { limit, window } => {
                if now.as_nanos() / window.as_nanos()
                    > self.updated_at.as_nanos() / window.as_nanos()
                {
                    self.spent = 0.0;
                }
                f64::from(limit.get())
            }
        };
        self.updated_at = now;
        capacity - self.spent
    }
}
