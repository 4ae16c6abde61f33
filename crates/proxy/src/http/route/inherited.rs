//! The limits that no route of a rule can evade.

use tidegate_base::common::LimitId;

use crate::plan::http_plan::HttpPlan;

/// The rate limits and `auto_ban` entries that every route inherits from its rule.
#[derive(Default)]
pub(in crate::http) struct InheritedLimits {
    pub(super) limit_ids: Vec<LimitId>,
    pub(super) auto_ban_count: usize,
}

impl InheritedLimits {
    pub(in crate::http) fn new(plan: &HttpPlan) -> Self {
        let mut limits = Vec::from_iter(&plan.rate_limits);
        limits.retain(|limit| plan.routes.iter().all(|route| route.quotas.inherits(limit)));
        InheritedLimits {
            limit_ids: limits.iter().map(|plan| plan.limit.id).collect(),
            auto_ban_count: plan.options.auto_bans.len(),
        }
    }
}
