//! The state that filters can read and modify while a request is admitted.

use std::sync::Arc;

use tidegate_base::common::time::timer::Timer;
use tidegate_http::forward::client::Origin;
use tidegate_http::h1::chunked::ChunkedError;
use tidegate_http::message::error::HeadError;
use tidegate_http::message::{Framing, RequestHead};
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_limits::Permit;

use crate::http::downstream::client_info::ClientInfo;
use crate::http::downstream::disposition::Disposition;
use crate::http::error::{ProxyError, RequestReason};
use crate::http::record::RequestRecord;
use crate::http::request::Request;
use crate::http::request::timeouts::Timeouts;
use crate::http::route::{Groups, Route};
use crate::http::rule::HttpRule;
use crate::http::stream::bandwidth::ClientBandwidth;
use crate::plan::http_plan::HttpOptions;
use crate::rule::Rule;
use crate::session_record::SessionRecord;
use crate::upstream::{ConnectionOwner, PrivateScope};

/// A request and the result of its route lookup.
pub(in crate::http) struct RoutingContext<'a> {
    /// The head as the router saw it.
    pub(in crate::http) head: &'a RequestHead<'a>,
    pub(in crate::http) origin: &'a Origin<'a>,
    pub(in crate::http) normal_path: &'a str,
    /// The index of the route that matched.
    pub(in crate::http) matched: Option<usize>,
    pub(in crate::http) rule: &'a Rule,
    pub(in crate::http) http: &'a HttpRule,
}

/// A request whose head was just parsed and routed.
pub(in crate::http) struct HeadersContext<'a> {
    pub(in crate::http) head: &'a RequestHead<'a>,
    /// The head as the router saw it, without the headers that only trusted proxies may send.
    pub(in crate::http) routed_head: &'a RequestHead<'a>,
    pub(in crate::http) origin: &'a Origin<'a>,
    pub(in crate::http) normal_path: &'a str,
    /// The path for the backend, before `strip_prefix` applies.
    pub(in crate::http) forwarded_path: &'a str,
    /// The identity in the client's certificate.
    pub(in crate::http) identity: Option<&'a str>,
    pub(in crate::http) rule: &'a Rule,
    pub(in crate::http) http: &'a HttpRule,
    pub(in crate::http) route: &'a Route,
}

/// A request in flight, with its client connection.
pub(in crate::http) struct RequestContext<'c> {
    pub(in crate::http) client: &'c mut MessageStream,
    pub(in crate::http) info: &'c ClientInfo,
    pub(in crate::http) session: &'c SessionRecord,
    pub(in crate::http) rule: &'c Arc<Rule>,
    pub(in crate::http) http: &'c HttpRule,
    pub(in crate::http) timer: &'c mut Timer,
    pub(in crate::http) request: &'c mut Request,
    pub(in crate::http) record: RequestRecord<'c>,
    /// The concurrency permits of the route and its parent. They are released when the request has ended, and
    /// so has any fetch that the request started for the cache.
    pub(in crate::http) permit: Option<Arc<[Option<Permit>; 2]>>,
}

impl RequestContext<'_> {
    /// The settings of the request's route, or the rule's if it has none.
    #[inline]
    pub(in crate::http) fn options(&self) -> &HttpOptions {
        self.request.route.as_ref().map_or(&*self.http.options, |route| &route.options)
    }

    #[inline]
    pub(in crate::http) fn timeouts(&self) -> Timeouts {
        Timeouts {
            started_at: self.request.started_at,
            request: self.options().request_timeout,
            grpc: self.request.grpc.as_ref().and_then(|grpc| grpc.call.timeout),
            first_byte: self.options().first_byte_timeout,
            idle: self.options().idle_timeout.unwrap_or(self.rule.plan.idle_timeout),
        }
    }

    /// Whether the client may send another request on its connection.
    pub(in crate::http) fn may_keep_alive(&self) -> bool {
        self.request.keep_alive
            && !self.request.is_last
            && !self.http.options.keep_alive.is_zero()
            && !self.session.listener.worker.is_draining()
    }

    /// The client's bandwidth limits on `route`, if it has any.
    #[inline]
    pub(in crate::http) fn bandwidth(&self, route: &Route) -> Option<Arc<ClientBandwidth>> {
        // Validation allows a limit on at most two of the three levels.
        let parent = route.parts.parent_pacers.as_ref();
        let limits = match (self.rule.client_pacers.as_ref(), route.parts.client_pacers.as_ref()) {
            (None, route) => [parent, route],
            (rule, route) => [rule, route.or(parent)],
        };
        // A load balancer's own health check uses no client's bandwidth.
        let limits = if self.session.is_health_check { [None; 2] } else { limits };
        ClientBandwidth::for_client(limits, self.request.client.ip())
    }

    /// Set if an NTLM or Negotiate login requires backend connections reserved for this client.
    #[inline]
    pub(in crate::http) fn private_scope(
        &self,
        route: &Route,
        groups: &Groups,
    ) -> Option<Box<PrivateScope>> {
        let has_connection_auth = self.request.sends_connection_auth(route, |out| {
            self.request.write_backend_head(out, route, self.info.identity(), true, &None);
        });
        self.info.private_connections.scope_for(
            self.connection_owner(),
            has_connection_auth,
            || groups.pools(),
        )
    }

    #[inline]
    pub(in crate::http) fn connection_owner(&self) -> ConnectionOwner {
        ConnectionOwner { client: self.request.client.ip(), is_auth_service: false }
    }

    /// The request's error, if its HTTP/2 stream was reset for a malformed body.
    pub(in crate::http) fn stream_error(&mut self) -> Option<RequestReason> {
        let is_malformed = self.client.inbound()?.is_malformed();
        is_malformed.then_some(match self.request.head.body {
            Framing::Chunked => RequestReason::Chunked(ChunkedError::Trailer),
            _ => RequestReason::Head(HeadError::ContentLength),
        })
    }

    /// Records that the client's connection or stream ended before the response.
    pub(in crate::http) fn finish_disconnected(&mut self) -> Disposition {
        let malformed = self.stream_error().map(|reason| ProxyError::client(400, reason));
        let error = malformed.unwrap_or(ProxyError::CLIENT_GONE);
        self.record.finish(error.status, error.reason, error.side);
        Disposition::Ended(error.outcome())
    }
}
