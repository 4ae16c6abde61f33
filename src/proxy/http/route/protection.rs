//! The protections that a route enforces. A request must not evade a protection by matching another
//! route with a path that its backend reads as the protected one.

use std::net::IpAddr;
use std::sync::Arc;

use crate::proxy::auth_plan::{AuthMethod, AuthPlan};
use crate::proxy::http::filter::{FilterSettings, RuleFilters};
use crate::proxy::http_plan::{RouteAction, RoutePlan};
use crate::traffic::request_limits::RequestLimit;
use crate::traffic::{Access, AccessPlan, AuthorizationPlan};

/// A restriction that a route enforces, and that another route of its rule may lack.
pub(super) enum Protection {
    /// The route responds with an error status.
    Blocked,
    Access(Access),
    Auth(Arc<AuthPlan>),
    Authorization(AuthorizationPlan),
    RateLimits(Vec<Arc<RequestLimit>>),
    /// A request takes this many tokens, which is more than one.
    Cost(u32),
    /// The route has its own `auto_ban` entries, which count no other route's responses.
    AutoBan,
}

impl Protection {
    /// The protections of the route of `plan`, which has these rate `limits`.
    pub(super) fn for_route(
        plan: &RoutePlan,
        limits: &[Arc<RequestLimit>],
        settings: &FilterSettings,
        rule_filters: &RuleFilters,
    ) -> Vec<Protection> {
        let quotas = &settings.quotas;
        let has_auto_ban = settings.auto_bans.len() > rule_filters.auto_ban_count;
        let has_limits = !plan.rate_limits.is_empty() || !quotas.shared_limits.is_empty();
        let is_limited = limits.iter().any(|limit| !limit.plan().limit.shadow);
        let is_blocked = matches!(plan.action, RouteAction::Respond { status: 400.., .. });
        let has_access = plan.access != AccessPlan::default();
        let protections = [
            is_blocked.then_some(Protection::Blocked),
            has_access.then(|| Protection::Access(Access::new(&plan.access))),
            plan.options.auth.clone().map(Protection::Auth),
            plan.authorization.clone().map(Protection::Authorization),
            // The rule's limits alone apply to every route, so they cannot be evaded.
            has_limits.then(|| Protection::RateLimits(limits.to_vec())),
            (is_limited && quotas.cost > 1).then_some(Protection::Cost(quotas.cost)),
            has_auto_ban.then_some(Protection::AutoBan),
        ];
        protections.into_iter().flatten().collect()
    }

    /// Whether `client` would bypass this restriction if its request were served by another route,
    /// which enforces only `other_protections` and the rate `limits`.
    pub(super) fn is_evaded(
        &self,
        other_protections: &[Protection],
        limits: &[Arc<RequestLimit>],
        client: IpAddr,
    ) -> bool {
        match self {
            Protection::Blocked | Protection::AutoBan => true,
            Protection::Access(access) => !access.allows(client),
            Protection::Auth(auth) => !other_protections
                .iter()
                .any(|other| matches!(other, Protection::Auth(other) if implies(other, auth))),
            Protection::Authorization(plan) => !other_protections
                .iter()
                .any(|other| matches!(other, Protection::Authorization(other) if other == plan)),
            Protection::Cost(cost) => !other_protections
                .iter()
                .any(|other| matches!(other, Protection::Cost(other) if other >= cost)),
            Protection::RateLimits(required_limits) => required_limits.iter().any(|limit| {
                !limit.plan().limit.shadow && !limits.iter().any(|other| Arc::ptr_eq(other, limit))
            }),
        }
    }
}

/// Whether `auth` admits only requests that `required` admits. The realm and `hide_credentials` do
/// not affect that.
fn implies(auth: &AuthPlan, required: &AuthPlan) -> bool {
    let has_same_users = match (&auth.by, &required.by) {
        (AuthMethod::Basic { file, .. }, AuthMethod::Basic { file: required, .. }) => {
            file.path == required.path
        }
        (method, required) => method == required,
    };
    has_same_users && (required.allow_preflight || !auth.allow_preflight)
}
