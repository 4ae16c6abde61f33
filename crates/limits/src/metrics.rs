//! Metrics of rate limits and of cluster-wide concurrency permits.

use super::{Algorithm, Limiter, PermitStore};
use crate::limiter::calendar::max_length;
use tidegate_base::common::metrics::Sink;

impl Limiter {
    /// Reports the metrics of this limit, with `name` as the `rule` label.
    #[doc(hidden)]
    pub fn collect(&self, name: &str, out: &mut dyn Sink) {
        let (plan, counts) = (self.plan(), self.counts());
        let labels = &[("rule", name)];
        let rate = match plan.algorithm {
            Algorithm::TokenBucket(quota) => quota.rate,
            Algorithm::FixedWindow { limit, window } => {
                f64::from(limit.get()) / max_length(window).as_secs_f64()
            }
        };
        out.gauge("tidegate_limit_rate", "Configured rate limit, per second.", labels, rate);
        let help = "Requests or connections that the rate limit admitted on this node.";
        out.counter("tidegate_limit_admitted_total", help, labels, counts.admitted);
        let help = "Requests or connections that the rate limit rejected on this node, or would \
                    have rejected in shadow mode.";
        out.counter("tidegate_limit_refused_total", help, labels, counts.refused);
        let help = "Keys in the rate limit's table.";
        out.gauge("tidegate_limit_keys", help, labels, counts.keys as f64);
        let help = "Maximum number of keys in the rate limit's table.";
        out.gauge("tidegate_limit_max_keys", help, labels, u64::from(plan.max_keys) as f64);
        let help = "Keys evicted with their usage, because the table of keys was full.";
        out.counter("tidegate_limit_untracked_total", help, labels, counts.untracked);

        let help = "Tokens deducted from this node's buckets because other nodes used them.";
        out.counter("tidegate_limit_spent_elsewhere_total", help, labels, counts.spent_elsewhere);
        let help = "Levels (a key's remaining tokens across the cluster) received from key owners.";
        out.counter("tidegate_limit_levels_told_total", help, labels, counts.told);
        let help = "Sum of the differences between this node's buckets and the levels it received.";
        out.counter("tidegate_limit_level_error_tokens_total", help, labels, counts.level_error);
        let help = "Tokens that this node had used but the owner had not yet counted, summed over \
                    all levels received.";
        out.counter("tidegate_limit_unsynced_tokens_total", help, labels, counts.unsynced);
    }
}

impl PermitStore {
    /// Reports the permits that this node holds.
    pub fn collect(&self, out: &mut dyn Sink) {
        let (held, used) = self.sums();
        let help = "Permits for cluster-wide concurrency limits that this node holds, by state: \
                    used or free.";
        for (state, count) in [("used", used), ("free", held.saturating_sub(used))] {
            out.gauge("tidegate_permits", help, &[("state", state)], count as f64);
        }
        let help = "Connections admitted on this node's equal share, because neither the owner \
                    nor the backup responded.";
        out.counter("tidegate_permits_unasked_total", help, &[], self.unconfirmed());
    }
}
