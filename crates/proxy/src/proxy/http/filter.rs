//! Filters: the steps that a route applies to its requests and responses.
//!
//! Each route has a list of filters, built when the configuration is loaded. A filter has up to
//! three hooks, and each hook runs in list order:
//!
//! 1. `Filter::on_headers` runs while the head is read. It cannot wait.
//! 2. `Filter::on_request` runs if no filter has rejected the head. It may wait, and may reply
//!    instead of the backend.
//! 3. `Filter::on_response` runs for every final response, whether proxied or local. It also runs
//!    if an earlier filter ended the request before this filter's other hooks.
//!
//! `RuleFilters::on_route` runs before these hooks, for decisions that involve all routes of a rule.

mod access;
mod auth;
mod auto_ban;
mod cache;
mod client_cert;
mod compression;
mod concurrency;
mod context;
pub mod cors;
mod grpc;
mod headers;
mod hooks;
mod kind;
mod rate_limit;
mod response;
mod rewrite_responses;
pub mod sign_in;
mod sticky;

use std::sync::Arc;

use crate::base::LimitId;
use crate::http::rewrite::Rewrite;
use crate::http::route::Condition;
use crate::proxy::http_plan::{HttpPlan, RoutePlan};
use crate::traffic::auto_ban::AutoBanPlan;

use super::route::{CacheSettings, RouteParts, RuleCache};
use access::AccessFilter;
use auth::AuthFilter;
use auto_ban::AutoBanFilter;
use cache::CacheFilter;
use compression::CompressionFilter;
#[cfg(test)]
pub(super) use compression::Compressor;
use concurrency::ConcurrencyFilter;
pub(super) use context::{HeadersContext, RequestContext};
use cors::{CorsFilter, CorsPolicy, Preflights};
pub(super) use hooks::RoutingContext;
pub(super) use kind::FilterKind;
use rate_limit::RateLimitFilter;
pub use rate_limit::{QuotaSettings, SharedLimit};
pub(super) use response::{Response, ResponseSource};
use rewrite_responses::RewriteResponsesFilter;
use sign_in::SignInUrl;
pub(super) use sticky::sticky_pool;

/// The settings of a route that are not in its [`RoutePlan`]. The plan types are released with public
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
    pub(super) fn matched_headers<'a>(
        &'a self,
        plan: &'a HttpPlan,
    ) -> impl Iterator<Item = &'a str> {
        let exact = plan.routes.iter().flat_map(|route| &route.matches.headers);
        let conditions = self.routes.iter().flat_map(|route| &route.conditions);
        exact.map(|(name, _)| name.as_str()).chain(conditions.filter_map(Condition::header_name))
    }
}

/// The filters of a rule that belong to no route.
#[derive(Default)]
pub(super) struct RuleFilters {
    /// The filters for the responses to requests that match no route. Only
    /// [`Filter::on_response`] runs for them.
    pub(super) unrouted: Box<[Filter]>,
    preflights: Option<Preflights>,
    /// Whether any route of the rule matches on `Origin`.
    matches_origin: bool,
    pub(super) cache: Option<RuleCache>,
    pub(super) inherited: InheritedLimits,
}

/// The rate limits and `auto_ban` entries that every route inherits from its rule.
#[derive(Default)]
pub(super) struct InheritedLimits {
    pub(super) limit_ids: Vec<LimitId>,
    pub(super) auto_ban_count: usize,
}

impl InheritedLimits {
    pub(super) fn new(plan: &HttpPlan, settings: &RuleFilterSettings) -> Self {
        InheritedLimits {
            limit_ids: plan.rate_limits.iter().map(|plan| plan.limit.id).collect(),
            auto_ban_count: settings.rule.auto_bans.len(),
        }
    }
}

impl RuleFilters {
    pub(super) fn new(
        plan: &HttpPlan,
        settings: &RuleFilterSettings,
        cache: Option<RuleCache>,
    ) -> Self {
        let matches_origin = cors::matches_origin(plan, settings);
        let cors = CorsFilter::new(&settings.rule, matches_origin).map(Filter::Cors);
        let auto_ban = AutoBanFilter::new(&settings.rule.auto_bans).map(Filter::AutoBan);
        RuleFilters {
            unrouted: cors.into_iter().chain(auto_ban).chain([Filter::Grpc]).collect(),
            preflights: Preflights::new(plan, settings),
            matches_origin,
            cache,
            inherited: InheritedLimits::new(plan, settings),
        }
    }
}

/// One filter of a route.
pub(super) enum Filter {
    Access(AccessFilter),
    RateLimit(RateLimitFilter),
    Auth(AuthFilter),
    Concurrency(ConcurrencyFilter),
    Sticky,
    Headers,
    ClientCert,
    RewriteResponses(RewriteResponsesFilter),
    Cache(CacheFilter),
    Compression(CompressionFilter),
    Cors(CorsFilter),
    AutoBan(AutoBanFilter),
    Grpc,
}

impl Filter {
    /// The filters of a route, in the order in which they run.
    pub(super) fn for_route(
        plan: &RoutePlan,
        parts: &RouteParts,
        settings: &FilterSettings,
        rule_filters: &RuleFilters,
    ) -> Box<[Filter]> {
        let options = &plan.options;
        let build = |kind| match kind {
            FilterKind::Access => Some(Filter::Access(AccessFilter::new(plan))),
            FilterKind::RateLimit => {
                RateLimitFilter::new(options, parts, &settings.quotas).map(Filter::RateLimit)
            }
            FilterKind::Auth => AuthFilter::new(options, parts, settings).map(Filter::Auth),
            FilterKind::Concurrency => {
                parts.caps.clone().map(ConcurrencyFilter).map(Filter::Concurrency)
            }
            FilterKind::Sticky => options.sticky.is_some().then_some(Filter::Sticky),
            FilterKind::Headers => Some(Filter::Headers),
            FilterKind::ClientCert => (settings.forwards_client_cert
                && client_cert::is_wanted(plan))
            .then_some(Filter::ClientCert),
            FilterKind::RewriteResponses => {
                RewriteResponsesFilter::new(plan, settings).map(Filter::RewriteResponses)
            }
            FilterKind::Cache => {
                rule_filters.cache.as_ref().map(CacheFilter::new).map(Filter::Cache)
            }
            FilterKind::Compression => {
                options.compression.clone().map(CompressionFilter).map(Filter::Compression)
            }
            FilterKind::Cors => {
                CorsFilter::new(settings, rule_filters.matches_origin).map(Filter::Cors)
            }
            FilterKind::AutoBan => AutoBanFilter::new(&settings.auto_bans).map(Filter::AutoBan),
            FilterKind::Grpc => Some(Filter::Grpc),
        };
        FilterKind::ALL.into_iter().filter_map(build).collect()
    }
}
