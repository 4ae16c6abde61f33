//! Dispatches each hook to the filters that implement it.

use tidegate_base::common::out_of_line::out_of_line;

use super::context::{HeadersContext, RequestContext, RoutingContext};
use super::response::Response;
use super::{Filter, RuleFilters, cache, client_cert, fair_queue, grpc, headers, sticky};
use crate::http::error::ProxyError;
use crate::http::request::Request;
use crate::http::response::reply::Reply;

impl RuleFilters {
    /// Inspects a request after the route lookup, whether or not a route matched.
    ///
    /// # Errors
    /// The request ends with this response, which passes through the filters of `request.route`.
    #[inline]
    pub(in crate::http) fn on_route(
        &self,
        cx: &RoutingContext<'_>,
        request: &mut Request,
    ) -> Result<(), ProxyError> {
        self.preflights.as_ref().map_or(Ok(()), |preflights| preflights.on_route(cx, request))
    }
}

impl Filter {
    /// Inspects the head, and stores the state for later hooks in `request`.
    ///
    /// # Errors
    /// The request is rejected. It does not count against rate limits.
    #[inline(always)]
    pub(in crate::http) fn on_headers(
        &self,
        cx: &HeadersContext<'_>,
        request: &mut Request,
    ) -> Result<(), ProxyError> {
        match self {
            Filter::Access(filter) => filter.on_headers(cx)?,
            Filter::RateLimit(filter) => filter.on_headers(cx, request)?,
            Filter::Auth(filter) => filter.on_headers(cx, request),
            Filter::Sticky => sticky::on_headers(cx, request),
            Filter::Headers => headers::on_headers(cx, request)?,
            Filter::Compression(filter) => filter.on_headers(cx, request),
            _ => {}
        }
        Ok(())
    }

    /// Whether [`Filter::on_request`] can be skipped. This covers the filters that every route has.
    pub(in crate::http) fn skips_on_request(&self) -> bool {
        matches!(self, Filter::Access(_) | Filter::Headers | Filter::Grpc)
    }

    /// Admits the request. A filter awaits its rare or large futures through `out_of_line`.
    ///
    /// # Errors
    /// The request ends with this reply.
    pub(in crate::http) async fn on_request(
        &self,
        cx: &mut RequestContext<'_>,
    ) -> Result<(), Reply> {
        match self {
            Filter::RateLimit(filter) => filter.on_request(cx).await,
            Filter::Auth(filter) if filter.needs_only_authorization(cx.request) => {
                filter.authorize(cx)
            }
            Filter::Auth(filter) if cx.request.token().is_some() => {
                out_of_line(|| filter.authorize_and_limit(cx)).await
            }
            Filter::Auth(filter) => out_of_line(|| filter.on_request(cx)).await,
            Filter::Concurrency(filter) => filter.on_request(cx).await,
            Filter::FairQueue => {
                fair_queue::on_request(cx);
                Ok(())
            }
            Filter::ClientCert => client_cert::on_request(cx),
            _ => Ok(()),
        }
    }

    /// Edits a final response before its head is encoded.
    #[inline(always)]
    pub(in crate::http) fn on_response<'r>(
        &'r self,
        request: &Request,
        response: &mut Response<'r>,
    ) {
        match self {
            Filter::RateLimit(filter) => filter.on_response(request, response),
            Filter::Auth(filter) => filter.on_response(request, response),
            Filter::Sticky => sticky::on_response(request, response),
            Filter::Headers => headers::on_response(response),
            Filter::ClientCert => client_cert::on_response(response),
            Filter::RewriteResponses(filter) => filter.on_response(request, response),
            Filter::Cache => cache::on_response(request, response),
            Filter::Compression(filter) => filter.on_response(request, response),
            Filter::Cors(filter) => filter.on_response(request, response),
            Filter::AutoBan(filter) => filter.on_response(request, response),
            Filter::AltSvc(filter) => filter.on_response(request, response),
            Filter::Grpc => grpc::on_response(request, response),
            _ => {}
        }
    }
}
