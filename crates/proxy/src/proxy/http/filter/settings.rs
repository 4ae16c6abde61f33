//! The settings from which filters are built.

use std::sync::Arc;

use crate::base::LimitId;
use crate::http::rewrite::Rewrite;
use crate::http::route::Condition;
use crate::proxy::http::route::CacheSettings;
use crate::proxy::http_plan::HttpPlan;
use crate::traffic::auto_ban::AutoBanPlan;
use crate::traffic::request_limits::{OverridePlan, RequestLimitPlan};

use super::cors::CorsPolicy;
use super::sign_in::SignInUrl;

/// The settings of a route that are not in its `RoutePlan`. The plan types are released with public
/// fields and cannot gain any, so new filters are configured here.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FilterSettings {
    /// The CORS policy. `None` leaves CORS to the backend.
    pub cors: Option<Arc<CorsPolicy>>,
    /// `None` if the route does not use the cache.
    pub cache: Option<CacheSettings>,
    /// The cost of a request, and the overrides and shared limits that apply to it.
    pub quotas: QuotaSettings,
    /// The `auto_ban` entries of the rule, followed by the route's.
    pub auto_bans: Vec<Arc<AutoBanPlan>>,
    /// `tls.forward_client_cert`, which is the same for all routes of a rule.
    pub forwards_client_cert: bool,
    /// The application's cookie, if sticky sessions follow it.
    pub session_cookie: Option<Arc<str>>,
    /// Where a client goes to sign in after a 401 from the auth service.
    pub sign_in: Option<Arc<SignInUrl>>,
    /// The conditions of the route's `match` that its plan cannot hold. A rule has none.
    pub conditions: Vec<Condition>,
    /// The route's `rewrite`. Its plan then has no prefixes.
    pub rewrite: Option<Rewrite>,
    /// `rewrite_responses`.
    pub rewrites_responses: bool,
    /// `http.request_buffer` in bytes. 0 streams every body.
    pub request_buffer: usize,
}

/// The filter settings of a rule and of its routes.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RuleFilterSettings {
    /// For the rule's own backends, and for requests that match no route.
    pub rule: FilterSettings,
    /// In the order of the plan's routes, with inheritance resolved. A route without an entry uses
    /// the rule's settings.
    pub routes: Vec<FilterSettings>,
    /// The `max_size` of the rule's cache. `None` if no route uses it.
    pub cache_size: Option<u64>,
    /// The limits that routes can share.
    pub shared_limits: Vec<SharedLimit>,
}

impl RuleFilterSettings {
    /// The settings of the route at `index`.
    pub fn route(&self, index: usize) -> &FilterSettings {
        self.routes.get(index).unwrap_or(&self.rule)
    }

    /// The names of the headers that the routes of `plan` match on.
    pub(in crate::proxy::http) fn matched_headers<'a>(
        &'a self,
        plan: &'a HttpPlan,
    ) -> impl Iterator<Item = &'a str> {
        let exact = plan.routes.iter().flat_map(|route| &route.matches.headers);
        let conditions = self.routes.iter().flat_map(|route| &route.conditions);
        exact.map(|(name, _)| name.as_str()).chain(conditions.filter_map(Condition::header_name))
    }
}

/// The rate limit settings of a rule or route that are not in its plan.
#[derive(Clone, Debug, PartialEq)]
pub struct QuotaSettings {
    /// The tokens that a request takes from each limit.
    pub cost: u32,
    /// The overrides of each limit in the plan, in the same order.
    pub overrides: Vec<Option<Arc<OverridePlan>>>,
    /// The rule's shared limits that apply, as indexes.
    pub shared_limits: Vec<usize>,
}

impl Default for QuotaSettings {
    fn default() -> Self {
        QuotaSettings { cost: 1, overrides: Vec::new(), shared_limits: Vec::new() }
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

/// The rate limits and `auto_ban` entries that every route inherits from its rule.
#[derive(Default)]
pub(in crate::proxy::http) struct InheritedLimits {
    pub(in crate::proxy::http) limit_ids: Vec<LimitId>,
    pub(in crate::proxy::http) auto_ban_count: usize,
}

impl InheritedLimits {
    pub(in crate::proxy::http) fn new(plan: &HttpPlan, settings: &RuleFilterSettings) -> Self {
        InheritedLimits {
            limit_ids: plan.rate_limits.iter().map(|plan| plan.limit.id).collect(),
            auto_ban_count: settings.rule.auto_bans.len(),
        }
    }
}
