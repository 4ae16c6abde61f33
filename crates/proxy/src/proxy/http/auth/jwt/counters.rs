//! The JWT metrics of a rule.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::auth::jwt::TokenError;
use crate::base::metrics::Sink;

/// Counters that the routes of a rule share. They persist across reloads.
#[derive(Default)]
pub(in crate::proxy) struct JwtCounters {
    verifications: AtomicU64,
    rejections: [AtomicU64; TokenError::ALL.len()],
}

impl JwtCounters {
    pub(super) fn count_verification(&self) {
        self.verifications.fetch_add(1, Relaxed);
    }

    pub(in crate::proxy::http) fn count_rejection(&self, error: TokenError) {
        self.rejections[error as usize].fetch_add(1, Relaxed);
    }

    pub(in crate::proxy) fn collect(&self, rule: &str, out: &mut dyn Sink) {
        let help = "Tokens that were not cached and needed a signature check.";
        let count = self.verifications.load(Relaxed);
        out.counter("tidegate_jwt_verifications_total", help, &[("rule", rule)], count);
        let help = "Requests rejected by JWT authentication, by reason.";
        for (error, count) in TokenError::ALL.iter().zip(&self.rejections) {
            let labels = &[("rule", rule), ("reason", error.label())];
            out.counter("tidegate_jwt_rejections_total", help, labels, count.load(Relaxed));
        }
    }
}
