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
//! `RuleFilters::on_route` and `block::check` run before these hooks, for decisions that involve all
//! routes of a rule.

mod access;
mod alt_svc;
pub(super) mod ambiguity;
pub(super) mod auth;
mod auto_ban;
pub(super) mod block;
mod cache;
mod client_cert;
mod compression;
mod concurrency;
mod context;
mod cors;
mod fair_queue;
mod grpc;
mod headers;
mod hooks;
mod kind;
mod rate_limit;
mod response;
mod rewrite_responses;
mod sign_in;
mod sticky;

use access::AccessFilter;
use alt_svc::AltSvcFilter;
use auth::AuthFilter;
use auto_ban::AutoBanFilter;
use compression::CompressionFilter;
#[cfg(test)]
pub(super) use compression::Compressor;
use concurrency::ConcurrencyFilter;
pub(super) use context::{HeadersContext, RequestContext, RoutingContext};
use cors::{CorsFilter, Preflights};
pub(super) use fair_queue::ticket_for_address;
pub(super) use kind::FilterKind;
use rate_limit::RateLimitFilter;
pub(super) use rate_limit::{quota_wait, refund_quota, shows_quota};
pub(super) use response::{Response, ResponseSource};
use rewrite_responses::RewriteResponsesFilter;
pub(super) use sticky::sticky_pool;

use super::route::{InheritedLimits, RouteParts, RuleCache};
use crate::plan::http_plan::{HttpPlan, RoutePlan};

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
    /// Whether any route has a cache with `scope: cluster`.
    pub(super) has_cluster_cache: bool,
    pub(super) inherited: InheritedLimits,
}

impl RuleFilters {
    pub(super) fn new(plan: &HttpPlan, cache: Option<RuleCache>) -> Self {
        let matches_origin = cors::matches_origin(plan);
        let cors = CorsFilter::new(&plan.options, matches_origin).map(Filter::Cors);
        let auto_ban = AutoBanFilter::new(&plan.options.auto_bans).map(Filter::AutoBan);
        let alt_svc = AltSvcFilter::new(&plan.options, &plan.response_headers).map(Filter::AltSvc);
        let options = plan.routes.iter().map(|route| &route.options).chain([&plan.options]);
        let mut caches = options.filter_map(|options| options.cache.as_ref());
        RuleFilters {
            unrouted: cors
                .into_iter()
                .chain(auto_ban)
                .chain(alt_svc)
                .chain([Filter::Grpc])
                .collect(),
            preflights: Preflights::new(plan),
            matches_origin,
            cache,
            has_cluster_cache: caches.any(|cache| cache.has_cluster_scope),
            inherited: InheritedLimits::new(plan),
        }
    }
}

/// One filter of a route.
pub(super) enum Filter {
    Access(AccessFilter),
    RateLimit(RateLimitFilter),
    Auth(AuthFilter),
    Concurrency(ConcurrencyFilter),
    FairQueue,
    Sticky,
    Headers,
    ClientCert,
    RewriteResponses(RewriteResponsesFilter),
    Cache,
    Compression(CompressionFilter),
    Cors(CorsFilter),
    AutoBan(AutoBanFilter),
    AltSvc(AltSvcFilter),
    Grpc,
}

impl Filter {
    /// The filters of a route, in the order in which they run.
    pub(super) fn for_route(
        plan: &RoutePlan,
        parent: Option<&RoutePlan>,
        parts: &RouteParts,
        rule_filters: &RuleFilters,
    ) -> Box<[Filter]> {
        let options = &plan.options;
        let build = |kind| match kind {
            FilterKind::Access => Some(Filter::Access(AccessFilter::new(plan, parent))),
            FilterKind::RateLimit => {
                RateLimitFilter::new(options, parts, &plan.quotas).map(Filter::RateLimit)
            }
            FilterKind::Auth => AuthFilter::new(plan, parts).map(Filter::Auth),
            FilterKind::Concurrency => {
                ConcurrencyFilter::new(&plan.name, parts).map(Filter::Concurrency)
            }
            FilterKind::FairQueue => {
                let is_fair = parts.pools.iter().any(|pool| pool.plan().has_fair_queue);
                is_fair.then_some(Filter::FairQueue)
            }
            FilterKind::Sticky => {
                (options.sticky.is_some() || options.hash_by.is_some()).then_some(Filter::Sticky)
            }
            FilterKind::Headers => Some(Filter::Headers),
            FilterKind::ClientCert => (options.forwards_client_cert
                && client_cert::is_wanted(plan))
            .then_some(Filter::ClientCert),
            FilterKind::RewriteResponses => {
                RewriteResponsesFilter::new(plan).map(Filter::RewriteResponses)
            }
            FilterKind::Cache => rule_filters.cache.is_some().then_some(Filter::Cache),
            FilterKind::Compression => {
                options.compression.clone().map(CompressionFilter).map(Filter::Compression)
            }
            FilterKind::Cors => {
                CorsFilter::new(options, rule_filters.matches_origin).map(Filter::Cors)
            }
            FilterKind::AutoBan => AutoBanFilter::new(&options.auto_bans).map(Filter::AutoBan),
            FilterKind::AltSvc => {
                AltSvcFilter::new(options, &plan.response_headers).map(Filter::AltSvc)
            }
            FilterKind::Grpc => Some(Filter::Grpc),
        };
        FilterKind::ALL.into_iter().filter_map(build).collect()
    }
}
