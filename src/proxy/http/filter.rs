//! Filters: the steps that a route applies to its requests and responses.
//!
//! Each route has a list of filters, built when the configuration is loaded. A filter has up to
//! three hooks, and each hook runs in list order:
//!
//! 1. [`Filter::on_headers`] runs while the head is read. It cannot wait.
//! 2. [`Filter::on_request`] runs if no filter has rejected the head. It may wait, and may reply
//!    instead of the backend.
//! 3. [`Filter::on_response`] runs for every final response, whether proxied or local. It also runs
//!    if an earlier filter ended the request before this filter's other hooks.

mod access;
mod auth;
mod compression;
mod concurrency;
mod context;
mod grpc;
mod headers;
mod hooks;
mod rate_limit;
mod response;
mod sticky;

use crate::proxy::http_plan::RoutePlan;

use super::route::RouteParts;
use access::AccessFilter;
use auth::AuthFilter;
use compression::CompressionFilter;
#[cfg(test)]
pub(super) use compression::Compressor;
use concurrency::ConcurrencyFilter;
pub(super) use context::{HeadersContext, RequestContext};
use rate_limit::RateLimitFilter;
pub(super) use response::{Response, ResponseSource};
pub(super) use sticky::sticky_pool;

/// One filter of a route.
pub(super) enum Filter {
    Access(AccessFilter),
    RateLimit(RateLimitFilter),
    Auth(AuthFilter),
    Concurrency(ConcurrencyFilter),
    Sticky,
    Headers,
    Compression(CompressionFilter),
    Grpc,
}

impl Filter {
    /// The filters for the responses to requests that match no route.
    pub(super) const UNROUTED: &'static [Filter] = &[Filter::Grpc];

    /// The filters of a route. Their order is the documented order of checks, and the order of the
    /// headers that they add.
    pub(super) fn for_route(plan: &RoutePlan, parts: &RouteParts) -> Box<[Filter]> {
        let options = &plan.options;
        let filters = [
            Some(Filter::Access(AccessFilter::new(plan))),
            RateLimitFilter::new(options, parts).map(Filter::RateLimit),
            AuthFilter::new(options, parts).map(Filter::Auth),
            parts.caps.clone().map(ConcurrencyFilter).map(Filter::Concurrency),
            options.sticky.is_some().then_some(Filter::Sticky),
            Some(Filter::Headers),
            options.compression.clone().map(CompressionFilter).map(Filter::Compression),
            Some(Filter::Grpc),
        ];
        filters.into_iter().flatten().collect()
    }
}
