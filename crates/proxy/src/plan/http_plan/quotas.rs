//! Request costs, overrides and shared rate limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_base::common::LimitId;
use tidegate_limits::request_limits::{OverridePlan, RequestLimitPlan};

/// How the requests of a rule or route count against rate limits.
#[derive(Clone, Debug, PartialEq)]
pub struct QuotaSettings {
    /// The tokens that a request takes from each limit.
    pub cost: u32,
    /// Exceptions to `cost`, for a request that counts toward the limits of several routes.
    pub limit_costs: BTreeMap<LimitId, u32>,
    /// The overrides of each limit in the plan, in the same order.
    pub overrides: Vec<Option<Arc<OverridePlan>>>,
    /// The rule's shared limits that apply, as indexes.
    pub shared_limits: Vec<usize>,
    /// Whether the route is exempt from the inherited limits that need authentication.
    pub skips_user_limits: bool,
}

impl Default for QuotaSettings {
    fn default() -> Self {
        QuotaSettings {
            cost: 1,
            limit_costs: BTreeMap::new(),
            overrides: Vec::new(),
            shared_limits: Vec::new(),
            skips_user_limits: false,
        }
    }
}

impl QuotaSettings {
    /// Whether `limit`, which belongs to the rule or to the parent route, applies to this route.
    pub fn inherits(&self, limit: &RequestLimitPlan) -> bool {
        !(self.skips_user_limits && limit.needs_auth())
    }
}

/// A named limit, which counts the requests of all routes that use it together.
#[derive(Clone, Debug, PartialEq)]
pub struct SharedLimit {
    /// The limit.
    pub plan: RequestLimitPlan,
    /// The keys that have their own quota.
    pub overrides: Option<Arc<OverridePlan>>,
}
