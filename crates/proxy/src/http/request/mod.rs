//! A client's request, and the results of routing and filtering it.

mod backend_head;
pub(super) mod buffer;
mod edit_variables;
pub(super) mod grpc_call;
mod reader;
pub(super) mod route_ref;
mod server_span;
pub(super) mod timeouts;

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::ptr;
use std::sync::Arc;
use std::time::Instant;
use tidegate_limits::NetworkSet;
use tidegate_limits::geoip::GeoIp;

pub(super) use reader::{ReadOutcome, RequestReader};
use tidegate_base::auth::Credentials;
use tidegate_base::common::{ClientAddr, time};
use tidegate_http::cache_rules::status::CacheStatus;
use tidegate_http::compression::ContentEncoding;
use tidegate_http::forward::client::{Connection, Origin};
use tidegate_http::headers::upgrade::UpgradeOffer;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::owned_head::OwnedRequestHead;
use tidegate_http::message::{Field, RequestHead};
use tidegate_http::retry::is_idempotent;
use tidegate_http::template::Values;
use tidegate_http::template::captures::Captures;
use tidegate_http::transport::h2::ClientKey;
use tidegate_limits::request_limits::RequestKeys;

use super::auth::AcceptedToken;
use super::error::ProxyError;
use super::oidc::Endpoint;
use super::request::grpc_call::GrpcCall;
use super::route::Route;
use super::rule::blocks::Block;
use super::sticky::Binding;
use super::stream::RequestBody;
use super::trace::Trace;
use crate::sessions::Delivery;
use crate::stats::mirror::Comparison;
use crate::upstream::{PrivateConnections, Ticket};
use crate::worker::context::WorkerContext;

/// A request with a larger head gets an HTTP/2 backend connection of its own. nginx closes the whole
/// connection if one header exceeds 8 KiB.
const MAX_SHARED_HEAD: usize = 8000;

/// One request.
pub(super) struct Request {
    /// The head as the client sent it.
    pub(super) head: OwnedRequestHead,
    /// The filters' changes for the backend. They are applied to `head` on each attempt.
    pub(super) edits: BackendEdits,
    /// The value of `{backend_host}` for the latest attempt, if the route uses it.
    pub(super) backend_host: Option<Box<str>>,
    pub(super) body: Option<RequestBody>,
    pub(super) started_at: Instant,
    /// Whether there is an access log.
    pub(super) is_logged: bool,
    /// The client's address. Behind a trusted proxy, its port is 0.
    pub(super) client: ClientAddr,
    /// Where the request came from, without the forwarded host, which is stored in `head`.
    origin: Origin<'static>,
    /// The head was parsed, and names no host.
    is_hostless: bool,
    /// The local address, for a request that names no host.
    default_host: Option<Box<str>>,
    /// Whether the method is HEAD.
    pub(super) is_head: bool,
    is_idempotent: bool,
    /// The client wants to send more requests, and the start of the next one is known.
    pub(super) keep_alive: bool,
    /// The connection closes after this request, whatever the client wants.
    pub(super) is_last: bool,
    /// The client is still waiting for a 100 response.
    pub(super) awaits_continue: bool,
    pub(super) upgrade: Option<UpgradeOffer>,
    /// The `Sec-WebSocket-Accept` to expect, if this proxy generated the key for an HTTP/2 client.
    pub(super) websocket_accept: Option<Box<str>>,
    pub(super) grpc: Option<GrpcCall>,
    pub(super) route: Option<Arc<Route>>,
    /// The router's result, which is `None` for the rule's default backends.
    pub(super) route_index: Option<usize>,
    /// The groups of the route's `path_regex`, if its templates use them.
    pub(super) captures: Option<Box<Captures>>,
    /// Set if the request was rejected while it was read.
    pub(super) rejection: Option<ProxyError>,
    /// The entry of `block` that has rejected the request.
    pub(super) blocked_by: Option<Arc<Block>>,
    /// The key authorization, if the request fetches an http-01 token. It then has no route.
    pub(super) acme_response: Option<Box<str>>,
    /// Set by the rate limit filter.
    pub(super) limit_keys: Option<RequestKeys>,
    /// A backend may read other keys than `limit_keys`.
    pub(super) has_second_limit_keys: bool,
    /// The request was admitted under a limit with `headers: true`.
    pub(super) advertises_quota: bool,
    /// Set by the sticky session filter.
    pub(super) binding: Option<Binding>,
    /// The result of `hash_by`, which replaces the client in consistent hashing.
    pub(super) hash_key: Option<NonZeroU64>,
    /// Set if the route has a fair queue.
    pub(super) ticket: Option<Arc<Ticket>>,
    /// The client's preferred content encoding. Set by the compression filter.
    pub(super) coding: Option<ContentEncoding>,
    /// Set by the auth filter.
    pub(super) auth: Option<Box<AuthState>>,
    /// Set if the request has reached the cache.
    pub(super) cache_status: Option<CacheStatus>,
    /// Set if the request is mirrored.
    pub(super) comparison: Option<Arc<Comparison>>,
    /// Set with `tracing`.
    pub(super) trace: Option<Trace>,
}

/// Changes to one request for its backend, in addition to the route's `request_headers`.
#[derive(Default)]
pub(super) struct BackendEdits {
    /// The path, if it differs from the client's.
    pub(super) path: Option<String>,
    /// The query, if a rewrite has determined it. `Some(None)` sends no query.
    pub(super) query: Option<Option<String>>,
    /// Headers to append.
    pub(super) added_headers: HeaderList,
}

/// The credentials that a request presented, and the result of authenticating it.
#[derive(Default)]
pub(super) struct AuthState {
    /// The request needs no credentials, because it is a CORS preflight or its client is exempt.
    pub(super) is_exempt: bool,
    /// The basic auth credentials, which may not be verified yet.
    pub(super) credentials: Option<Credentials>,
    /// The JWT, once it is verified.
    pub(super) token: Option<Arc<AcceptedToken>>,
    /// The auth service's headers for the client.
    pub(super) client_headers: HeaderList,
    /// The auth service's headers that select plans.
    pub(super) plan_headers: HeaderList,
    /// The user that the auth service named.
    pub(super) forwarded_user: Option<Box<str>>,
    /// Set if the route has `auth.oidc`, and the request has neither a token nor a valid session.
    pub(super) oidc: Option<Box<OidcState>>,
}

/// The inputs and results of a sign-in, a refresh or a sign-out.
pub(super) struct OidcState {
    /// Set if the request is for a reserved path.
    pub(super) endpoint: Option<Endpoint>,
    /// The names and values of the cookies of sign-in, which `Request::head` lacks.
    pub(super) received: HeaderList,
    /// The `Set-Cookie` headers for the response.
    pub(super) set_cookies: HeaderList,
    /// Set if `set_cookies` has a refreshed session.
    pub(super) delivery: Option<Delivery>,
}

impl OidcState {
    pub(super) fn new(endpoint: Option<Endpoint>, received: &[Field<'_>]) -> Box<Self> {
        let received = received.iter().copied().collect();
        Box::new(OidcState {
            endpoint,
            received,
            set_cookies: HeaderList::default(),
            delivery: None,
        })
    }
}

impl Request {
    fn new(
        head: &RequestHead<'_>,
        origin: &Origin<'_>,
        request_id: &str,
        client: ClientAddr,
    ) -> Box<Request> {
        Box::new(Request {
            head: OwnedRequestHead::new(head, request_id, origin.host),
            edits: BackendEdits::default(),
            backend_host: None,
            body: None,
            started_at: time::now(),
            is_logged: false,
            client,
            origin: origin.with_host(None),
            is_hostless: head.host.is_empty(),
            default_host: None,
            is_head: head.method == "HEAD",
            is_idempotent: is_idempotent(head.method),
            keep_alive: head.keep_alive,
            is_last: false,
            awaits_continue: head.expects_continue,
            upgrade: UpgradeOffer::from_request(head),
            websocket_accept: None,
            grpc: head.is_grpc.then(|| GrpcCall::new(head.fields)),
            route: None,
            route_index: None,
            captures: None,
            rejection: None,
            blocked_by: None,
            acme_response: None,
            limit_keys: None,
            has_second_limit_keys: false,
            advertises_quota: false,
            binding: None,
            hash_key: None,
            ticket: None,
            coding: None,
            auth: None,
            cache_status: None,
            comparison: None,
            trace: None,
        })
    }

    /// Creates a request whose head is invalid or incomplete. `partial` is the readable part of it.
    pub(super) fn malformed(
        error: ProxyError,
        partial: &RequestHead<'_>,
        (client, connection): (ClientAddr, Connection),
        worker: &WorkerContext,
    ) -> Box<Request> {
        let id = worker.http.lock().new_request_id();
        let origin = Origin::new(connection, partial, &NetworkSet::default());
        let mut request = Request::new(partial, &origin, id.as_str(), client);
        request.is_logged = worker.snapshot.load().access_log.is_some();
        (request.rejection, request.is_hostless) = (Some(error), false);
        request
    }

    /// If the request names no host, uses the address that it arrived on (RFC 9112, section 3.3).
    /// Many backends reject an empty `Host`.
    pub(super) fn set_default_host(&mut self, local_address: impl FnOnce() -> Option<SocketAddr>) {
        if self.is_hostless {
            self.default_host = local_address().map(|address| {
                SocketAddr::new(address.ip().to_canonical(), address.port()).to_string().into()
            });
        }
    }

    /// The host that the request is for.
    pub(super) fn host(&self) -> &str {
        self.default_host.as_deref().unwrap_or_else(|| self.head.host())
    }

    /// The host in the client's URL, which a trusted proxy may have reported.
    pub(super) fn public_host(&self) -> &str {
        self.head.forwarded_host().unwrap_or_else(|| self.host())
    }

    pub(super) fn origin(&self) -> Origin<'_> {
        self.origin.with_host(self.head.forwarded_host())
    }

    /// Identifies the requests with which this one may share an HTTP/2 backend connection: those of
    /// the same client on the client connection that owns `connections`.
    pub(super) fn client_key(&self, connections: &PrivateConnections) -> ClientKey {
        // The address of a value is unique while the value exists.
        let connection = match self.head.size() > MAX_SHARED_HEAD {
            true => ptr::from_ref(self).addr(),
            false => ptr::from_ref(connections).addr(),
        };
        ClientKey { connection, address: self.client.ip() }
    }

    /// Whether the request can be sent to a backend twice.
    #[inline]
    pub(super) fn is_repeatable(&self) -> bool {
        self.is_idempotent && self.body.as_ref().is_none_or(RequestBody::is_received)
    }

    /// The gRPC call, if local errors are sent as gRPC statuses. gRPC calls use POST. Another proxy's
    /// auth subrequest is a GET that may have its client's `Content-Type`, and the 200 of a gRPC
    /// error would admit that client.
    pub(super) fn grpc_post(&self) -> Option<&GrpcCall> {
        let call = self.grpc.as_ref()?;
        if self.head.method() == "POST" { Some(call) } else { None }
    }

    /// The user that the basic auth credentials or the JWT name.
    pub(super) fn user(&self) -> Option<&str> {
        match &self.auth.as_ref()?.credentials {
            Some(credentials) => Some(credentials.user()),
            None => self.token()?.user(),
        }
    }

    /// The verified JWT. A cached token is available before the auth filter's `on_request`.
    pub(super) fn token(&self) -> Option<&Arc<AcceptedToken>> {
        self.auth.as_ref()?.token.as_ref()
    }

    /// The `Set-Cookie` headers of sign-in that every kind of response must have.
    pub(super) fn oidc_cookies(&self) -> Option<&HeaderList> {
        let cookies = &self.auth.as_ref()?.oidc.as_ref()?.set_cookies;
        (!cookies.is_empty()).then_some(cookies)
    }

    /// The values for templates. `cert_identity` is the identity in the client's certificate.
    pub(super) fn template_values<'v>(&'v self, cert_identity: Option<&'v str>) -> Values<'v> {
        Values {
            scheme: self.origin.scheme.as_str(),
            host: self.host(),
            path: self.head.path(),
            query: self.head.query(),
            client: self.client.ip(),
            geoip: self.route.as_ref().map_or(GeoIp::NONE, |route| &route.options.geoip),
            identity: self.user().or(cert_identity).unwrap_or_default(),
            request_id: self.head.request_id(),
            captures: self.captures.as_deref(),
        }
    }
}
