//! Turns a received head into a [`Request`]: identifies the client, finds the route, and runs the
//! filters that decide from the head alone.

use std::sync::Arc;
use std::task::Context;

use tidegate_base::common::ClientAddr;
use tidegate_http::forward::client::{Connection, Origin};
use tidegate_http::h1::partial::read_partial;
use tidegate_http::h1::request::parse_request;
use tidegate_http::h2::PREFACE;
use tidegate_http::headers::request_id;
use tidegate_http::message::error::HeadError;
use tidegate_http::message::head::{
    FieldStorage, HeadLimits, PROXY_BYTES, downgrade_minor_version, should_reparse,
};
use tidegate_http::message::{Field, Framing, RequestHead};
use tidegate_http::uri::path;

use super::{AuthState, OidcState, Request};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::fetch::UploadError;
use crate::http::filter::auth::oidc;
use crate::http::filter::{Filter, HeadersContext, RoutingContext, ambiguity, block};
use crate::http::oidc::Endpoint;
use crate::http::oidc::cookies::SplitCookies;
use crate::http::plaintext;
use crate::http::route::Route;
use crate::http::rule::HttpRule;
use crate::http::stream::{BodyReader, BodyRules, BodyStart, RequestBody};
use crate::outcome::Reason;
use crate::rule::{Rule, Snapshot};
use crate::worker::context::WorkerContext;

/// Upper bound on `max_header`: a stream's read buffer holds a head of at most 46 KiB.
const MAX_HEAD_BYTES: usize = 46 * 1024 - PROXY_BYTES;

/// The result of parsing the bytes on an HTTP/1 connection.
pub(in crate::http) enum ReadOutcome {
    /// An incomplete head.
    Partial,
    Request(Box<Request>),
    /// The HTTP/2 connection preface.
    Http2,
}

/// Reads the requests of one connection.
pub(in crate::http) struct RequestReader<'c> {
    pub(in crate::http) connection: Connection,
    /// The peer's address, including its port.
    pub(in crate::http) client: ClientAddr,
    /// The identity in the client's certificate.
    pub(in crate::http) identity: Option<&'c str>,
    pub(in crate::http) rule: &'c Rule,
    pub(in crate::http) http: &'c HttpRule,
    pub(in crate::http) worker: &'c WorkerContext,
    pub(in crate::http) snapshot: &'c Snapshot,
    /// Whether the HTTP/2 preface is accepted, which is only at the start of a connection.
    pub(in crate::http) accepts_http2: bool,
}

impl RequestReader<'_> {
    /// Reads the HTTP/1 request at the start of `bytes`, of which `bytes_seen` were passed before.
    /// Returns the number of bytes consumed, and the result.
    pub(in crate::http) fn read_http1(
        &self,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
        bytes_seen: &mut usize,
    ) -> (usize, ReadOutcome) {
        let limits = self.limits();
        if !should_reparse(bytes, std::mem::replace(bytes_seen, bytes.len()), &limits) {
            return (0, ReadOutcome::Partial);
        }
        let mut space = FieldStorage::new();
        let error = match &parse_request(bytes, &mut space, &limits) {
            Ok(None) => return (0, ReadOutcome::Partial),
            Ok(Some(head)) => {
                let mut body_bytes_used = 0;
                let start =
                    BodyStart::Http1 { bytes: &bytes[head.length..], used: &mut body_bytes_used };
                let request = self.read(cx, head, start);
                return (head.length + body_bytes_used, ReadOutcome::Request(request));
            }
            Err(error) => *error,
        };
        self.read_unparsable(cx, bytes, error)
    }

    /// Handles input that the parser rejected: the HTTP/2 preface, a later HTTP/1.x version, or a
    /// malformed request.
    #[cold]
    fn read_unparsable(
        &self,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
        error: HeadError,
    ) -> (usize, ReadOutcome) {
        if self.accepts_http2 && bytes.starts_with(&PREFACE[..bytes.len().min(PREFACE.len())]) {
            return (
                0,
                if bytes.len() < PREFACE.len() { ReadOutcome::Partial } else { ReadOutcome::Http2 },
            );
        }
        if error == HeadError::VersionNotSupported && downgrade_minor_version(bytes) {
            return self.read_http1(cx, bytes, &mut 0);
        }
        (bytes.len(), ReadOutcome::Request(self.malformed(error, &read_partial(bytes))))
    }

    /// Builds the request with this `head`, and buffers the part of its body that has arrived.
    #[inline]
    pub(in crate::http) fn read(
        &self,
        cx: &mut Context<'_>,
        head: &RequestHead<'_>,
        body: BodyStart<'_>,
    ) -> Box<Request> {
        if self.http.options.hides_oidc_cookies {
            return self.read_with_oidc(cx, head, body);
        }
        self.read_visible(cx, head, body, &[])
    }

    /// Removes the cookies of sign-in from `head` before anything else can see them, so that they
    /// reach no backend, auth service, mirror, log or cache.
    #[inline(never)]
    fn read_with_oidc(
        &self,
        cx: &mut Context<'_>,
        head: &RequestHead<'_>,
        body: BodyStart<'_>,
    ) -> Box<Request> {
        let Some(cookies) = SplitCookies::of(head.fields) else {
            return self.read_visible(cx, head, body, &[]);
        };
        let fields = cookies.without_own(head.fields);
        self.read_visible(cx, &RequestHead { fields: &fields, ..*head }, body, &cookies.own)
    }

    /// Implements [`Self::read`] for a `head` from which the `oidc_cookies` have been removed.
    fn read_visible(
        &self,
        cx: &mut Context<'_>,
        head: &RequestHead<'_>,
        body: BodyStart<'_>,
        oidc_cookies: &[Field<'_>],
    ) -> Box<Request> {
        let mut origin = Origin::new(self.connection, head, &self.http.trusted_proxies);
        let (verified_fields, verified_head);
        let head = match &self.http.options.client_ip_header {
            None => head,
            Some(header) => {
                verified_fields = header.apply(&mut origin, head.fields);
                verified_head = RequestHead { fields: &verified_fields, ..*head };
                &verified_head
            }
        };
        let (resolved_path, resolved_head);
        let head = match self.http.options.path_matching.resolve_parents(head.path) {
            None => head,
            Some(path) => {
                resolved_path = path;
                resolved_head = RequestHead { path: &resolved_path, ..*head };
                &resolved_head
            }
        };
        let generated_id;
        let id = if origin.trusted
            && let Some(provided_id) = request_id::from_header(head.fields)
        {
            provided_id
        } else {
            generated_id = self.worker.http.lock().new_request_id();
            generated_id.as_str()
        };
        let client = if origin.client == self.connection.peer.to_canonical() {
            self.client
        } else {
            // The address comes from a forwarding header, so the port is unknown.
            ClientAddr((origin.client, 0).into())
        };
        let mut request = Request::new(head, &origin, id, client);
        request.rejection = self.route(head, &origin, oidc_cookies, &mut request).err();
        let log =
            self.snapshot.access_log_for(request.route.as_ref().map(|route| &route.access_log));
        request.is_logged = log.is_some_and(|log| !log.options().skips(head));
        if let Some(tracer) = &self.snapshot.tracer {
            request.start_trace((tracer, self.worker.index), head, &self.http.secret_names);
        }
        if matches!(body, BodyStart::Http2(_)) || request.head.body != Framing::None {
            self.start_body(cx, &mut request, body);
        }
        request
    }

    /// Builds the request for a head that failed validation.
    pub(in crate::http) fn malformed(
        &self,
        error: HeadError,
        partial: &RequestHead<'_>,
    ) -> Box<Request> {
        Request::malformed(error.into(), partial, (self.client, self.connection), self.worker)
    }

    /// The rule's limits on a request head.
    pub(in crate::http) fn limits(&self) -> HeadLimits {
        HeadLimits {
            head: self.http.options.max_header.min(MAX_HEAD_BYTES),
            ..HeadLimits::default()
        }
    }

    /// Finds the route and runs [`Filter::on_headers`].
    fn route(
        &self,
        head: &RequestHead<'_>,
        origin: &Origin<'_>,
        oidc_cookies: &[Field<'_>],
        request: &mut Request,
    ) -> Result<(), ProxyError> {
        if self.snapshot.bans.load().refuses(origin.client) {
            return Err(ProxyError::client(403, Reason::Banned));
        }
        if let Some(managed) = self.http.managed()
            && let Some(response) = managed.http_response(head.method, head.path)
        {
            request.acme_response = Some(response);
            return Ok(());
        }
        // The request gets no route, so no filter can ask for credentials over plaintext.
        if plaintext::redirect_target(&self.rule.plan, self.connection.scheme).is_some() {
            return Ok(());
        }
        // A CA cannot send these headers, so its challenges are served first. CORS preflights are
        // not exempt, because a CDN adds its header to them too.
        let required = self.http.options.required_headers.iter();
        // Unlike `all`, the fold has no early exit, so every header is always checked.
        if !required.fold(true, |is_valid, header| is_valid & header.is_satisfied_by(head.fields)) {
            return Err(ProxyError::client(403, Reason::AccessDenied));
        }
        let normal_path = path::normalize(head.path)
            .map_err(|_| ProxyError::client(400, RequestReason::BadPath))?;
        if !self.http.options.path_matching.accepts(head.path) {
            return Err(ProxyError::client(400, RequestReason::BadPath));
        }
        let (trusted_fields, filtered_head);
        let routed_head = if !origin.trusted && self.http.matches_trusted_header {
            trusted_fields = self.fields_from_untrusted_peer(head.fields);
            filtered_head = RequestHead { fields: &trusted_fields, ..*head };
            &filtered_head
        } else {
            head
        };
        let index = self.http.router.find_from(routed_head, &normal_path, &origin.client);
        let routing = RoutingContext {
            head: routed_head,
            origin,
            normal_path: &normal_path,
            matched: index,
            rule: self.rule,
            http: self.http,
        };
        if let Some(blocks) = &self.http.blocks {
            block::check(blocks, &routing, request)?;
        }
        if self.http.oidc.is_some()
            && let Some(endpoint) = Endpoint::of(&normal_path)
            && self.route_reserved_path(endpoint, head, origin, oidc_cookies, request)?
        {
            return Ok(());
        }
        self.http.filters.on_route(&routing, request)?;
        let route = self.http.route_at(index);
        let route = route.ok_or_else(|| ProxyError::client(404, Reason::NoRoute))?;
        request.route = Some(Arc::clone(route));
        request.route_index = index;
        if let Some(patterns) = &route.capture_patterns {
            request.captures = patterns.capture(&normal_path).map(Box::new);
        }
        let combined;
        let mut cx = HeadersContext {
            head,
            routed_head,
            origin,
            normal_path: &normal_path,
            forwarded_path: route.forwarded_path(head.path, &normal_path),
            identity: self.identity,
            rule: self.rule,
            http: self.http,
            route,
        };
        if self.http.closed_overlap(index).is_some_and(|overlap| overlap.contains(&cx)) {
            return Err(ProxyError::client(403, Reason::AccessDenied));
        }
        if let Some(resolved) = ambiguity::resolve(&cx, index).transpose() {
            combined = switch_route(&cx, resolved, request)?;
            cx.route = &combined;
        }
        cx.route.filters.iter().try_for_each(|filter| filter.on_headers(&cx, request))?;
        if self.http.oidc.is_some() {
            oidc::on_headers(head, origin, oidc_cookies, request);
        }
        Ok(())
    }

    /// Gives a request for a reserved path to a route with `auth.oidc`, whose auth filter responds.
    /// Only the route's access lists and rate limits apply. Returns whether the host has such a route.
    #[cold]
    fn route_reserved_path(
        &self,
        endpoint: Endpoint,
        head: &RequestHead<'_>,
        origin: &Origin<'_>,
        oidc_cookies: &[Field<'_>],
        request: &mut Request,
    ) -> Result<bool, ProxyError> {
        let routes = self.http.oidc.as_ref();
        let found =
            routes.and_then(|routes| routes.find(endpoint, head, origin.client, oidc_cookies));
        let Some(found) = found else { return Ok(false) };
        let Some(route) = self.http.route_at(found.index) else { return Ok(false) };
        request.route = Some(Arc::clone(route));
        request.route_index = found.index;
        let cx = HeadersContext {
            head,
            routed_head: head,
            origin,
            normal_path: head.path,
            forwarded_path: head.path,
            identity: self.identity,
            rule: self.rule,
            http: self.http,
            route,
        };
        for filter in &route.filters {
            if matches!(filter, Filter::Access(_) | Filter::RateLimit(_)) {
                filter.on_headers(&cx, request)?;
            }
        }
        let oidc = Some(OidcState::new(Some(endpoint), oidc_cookies));
        request.auth = Some(Box::new(AuthState { oidc, ..AuthState::default() }));
        Ok(true)
    }

    /// The `fields` that routes may match on if the peer is not a trusted proxy.
    #[inline(never)]
    pub(in crate::http) fn fields_from_untrusted_peer<'b>(
        &self,
        fields: &[Field<'b>],
    ) -> Vec<Field<'b>> {
        // Unverified copies of this header have been removed already.
        let verified = self.http.options.client_ip_header.as_ref();
        let requires_trusted_proxy = |field: &Field<'_>| {
            self.http.identity_headers.requires_trusted_proxy(field.name)
                && verified.is_none_or(|header| !header.name.eq_ignore_ascii_case(field.name))
        };
        fields.iter().filter(|field| !requires_trusted_proxy(field)).copied().collect()
    }

    /// Sets up the request's body reader, and buffers the bytes that arrived with the head.
    #[inline(never)]
    fn start_body(&self, cx: &mut Context<'_>, request: &mut Request, start: BodyStart<'_>) {
        let route = request.route.as_deref();
        let rules = BodyRules {
            max_length: route.map_or(&self.http.options, |route| &route.options).max_body,
            max_header: self.http.options.max_header,
            has_metadata: false,
            meter: None,
            edits: route.map(|route| Arc::clone(&route.trailer_edits)),
            // Most backends use HTTP/1, and which one gets the request is not known yet. A
            // buffered or mirrored body is stored without its chunk framing.
            keeps_chunks: route
                .is_none_or(|route| route.request_buffer == 0 && route.parts.mirror.is_none()),
        };
        let Some(reader) = BodyReader::new(request.head.body, &start, rules) else { return };
        let mut body = RequestBody::new(reader);
        let forwarding_route =
            route.filter(|route| route.is_forwarding() && request.rejection.is_none());
        // Under a bandwidth limit, the bytes that have already arrived are paced like the rest.
        let is_paced = forwarding_route.is_some_and(|route| {
            route.paces_uploads || self.rule.plan.bandwidth.client.upload.is_some()
        });
        if !is_paced && let Err(error) = body.read_start(cx, start) {
            if forwarding_route.is_some() {
                request.rejection = Some(UploadError::from_body_error(error).into());
            }
            request.keep_alive = false;
            return;
        }
        request.body = Some(body);
    }
}

/// Rejects an ambiguous request, or moves it to the `resolved` route. The access filter of the matched
/// route runs first, because its errors take precedence and the new route has no access list.
#[cold]
fn switch_route(
    cx: &HeadersContext<'_>,
    resolved: Result<Arc<Route>, ProxyError>,
    request: &mut Request,
) -> Result<Arc<Route>, ProxyError> {
    for filter in cx.route.filters.iter().filter(|filter| matches!(filter, Filter::Access(_))) {
        filter.on_headers(cx, request)?;
    }
    Ok(Arc::clone(request.route.insert(resolved?)))
}
