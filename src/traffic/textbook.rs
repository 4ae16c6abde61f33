//! Test helpers: a default plan, and a reference implementation of one client's bucket or window.

use std::time::Duration;

use super::plan::{
    Action, Algorithm, Consistency, LimitKey, LimitPlan, LimitScope, Quota, Sharing,
};
use crate::base::LimitId;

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
pub(super) struct Central {
    pub(super) spent: f64,
    at: Duration,
}

impl Central {
    /// Tokens left.
    pub(super) fn left(&mut self, algorithm: Algorithm, now: Duration) -> f64 {
        let most = match algorithm {
            Algorithm::TokenBucket(Quota { rate, burst }) => {
                let back = rate * (now - self.at).as_secs_f64();
                self.spent = (self.spent - back).max(0.0);
                burst
            }
            Algorithm::FixedWindow { limit, window } => {
                if now.as_nanos() / window.as_nanos() > self.at.as_nanos() / window.as_nanos() {
                    self.spent = 0.0;
                }
                f64::from(limit.get())
            }
        };
        self.at = now;
        most - self.spent
    }
}
