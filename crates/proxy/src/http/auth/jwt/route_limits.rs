//! The claims that the rate limits of a request's route read.

use std::net::IpAddr;
use std::sync::Arc;

use tidegate_limits::request_limits::{PlanSource, RequestLimit};

/// The rate limits that apply to a request, and its client.
#[derive(Clone, Copy)]
pub(in crate::http) struct RouteLimits<'a> {
    pub(in crate::http) limits: &'a [Arc<RequestLimit>],
    pub(in crate::http) client: IpAddr,
}

impl<'a> RouteLimits<'a> {
    /// The claims that are the keys of limits that can reject the client.
    pub(super) fn enforced_keys(self) -> impl Iterator<Item = &'a str> {
        self.limits.iter().filter_map(move |limit| {
            let claim = limit.key_claim()?;
            (!limit.plan().limit.shadow && !limit.exempts(self.client)).then_some(claim)
        })
    }

    /// The claims that any limit counts by, or takes its plan from.
    pub(super) fn used_claims(self) -> impl Iterator<Item = &'a str> {
        let plans = self.limits.iter().filter_map(|limit| limit.plan().plans.as_ref());
        let plan_claims = plans.filter_map(|plans| match &plans.source {
            PlanSource::Claim(path) => Some(&**path),
            PlanSource::AuthHeader(_) => None,
        });
        self.limits.iter().filter_map(|limit| limit.key_claim()).chain(plan_claims)
    }
}
