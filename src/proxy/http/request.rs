//! Reading a request: from the bytes of a head to what is to be done about it.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use crate::base::{ClientAddr, time};
use crate::http::accept::Accept;
use crate::http::client::{Connection, Origin, Scheme};
use crate::http::compression::Coding;
use crate::http::cookie::CookieFilter;
use crate::http::error::HeadError;
use crate::http::field_name::{Role, is_alias};
use crate::http::forward::{RequestHop, write_request};
use crate::http::h2::PREFACE;
use crate::http::head::{FieldSpace, HeadLimits, PROXY_BYTES, lower_version, worth_reading};
use crate::http::hops::last_hop;
use crate::http::message::{Field, Framing, RequestHead, Version};
use crate::http::partial::read_partial;
use crate::http::request::parse_request;
use crate::http::retry::is_idempotent;
use crate::http::routed_host::RoutedHost;
use crate::http::upgrade::Offer;
use crate::http::{path, request_id};
use crate::net::body::Passed;
use crate::proxy::auth_plan::AuthMethod;
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::rule::{Rule, Snapshot};
use crate::proxy::worker_context::WorkerContext;
use crate::traffic::LimitSubject;
use crate::traffic::request_limits::RequestKeys;
use crate::upstream::Choice;

use super::auth::Shown;
use super::call::GrpcCall;
use super::chunks::{Body, Chunks};
use super::own::Own;
use super::protection::is_ambiguous;
use super::rule::{Action, HttpRule, Route};
use super::sticky::Binding;
use super::texts::RequestTexts;

/// A stream shows 46 KiB of a head at once, see [`MessageStream::poll_head`].
///
/// [`MessageStream::poll_head`]: crate::net::MessageStream::poll_head
const MOST_HEADER: usize = 46 * 1024 - PROXY_BYTES;

/// A request that was read.
pub(super) struct Request {
    pub(super) began: Instant,
    /// Whether there is an access log.
    pub(super) logged: bool,
    pub(super) texts: RequestTexts,
    /// Whether all of its head was read.
    is_whole: bool,
    /// Whom it is from.
    pub(super) client: ClientAddr,
    pub(super) scheme: &'static str,
    pub(super) version: Version,
    /// Whether its method is HEAD, so that its answer has no body.
    pub(super) is_head: bool,
    /// How the client would read an answer of ours, where one is certain; see [`Request::accept`].
    accept: Option<Accept>,
    /// Whether the client takes further answers.
    pub(super) keep_alive: bool,
    /// Whether the connection ends behind it, whatever the client would like.
    pub(super) is_last: bool,
    pub(super) expects_continue: bool,
    /// The protocols that a backend may go over to; `None`: it offers none.
    pub(super) upgrade: Option<Offer>,
    /// Where this proxy has offered a WebSocket in its client's stead: the `Sec-WebSocket-Accept` of a
    /// backend that takes it.
    pub(super) websocket: Option<Box<str>>,
    /// Whether it may be sent twice, as far as its method goes.
    pub(super) idempotent: bool,
    /// What it has as a call of gRPC; `None`: it is none.
    pub(super) grpc: Option<GrpcCall>,
    pub(super) route: Option<Arc<Route>>,
    /// What it counts by.
    pub(super) keys: Option<RequestKeys>,
    /// What binds it to a backend.
    pub(super) binding: Option<Binding>,
    /// How the client would have its answer coded, on a route that has `compression`.
    pub(super) coding: Option<Coding>,
    /// What it shows to who judges it, on a route that has `auth`.
    pub(super) shown: Option<Box<Shown>>,
    /// What a backend gets: the head, and what has come of the body.
    pub(super) outgoing: Vec<u8>,
    /// What is still to come of the body; `None`: nothing.
    pub(super) body: Option<Box<Body<'static>>>,
    /// What of the body is in `outgoing`.
    pub(super) sent_body: Passed,
    /// What it is answered without a backend.
    pub(super) own: Option<Own>,
}

/// What became of bytes.
pub(super) enum Read {
    /// They are no whole head yet.
    Partial,
    Request(Box<Request>),
    /// Another protocol begins with them.
    Http2,
}

/// What is known of a connection before any request.
pub(super) struct Reader<'c> {
    pub(super) connection: Connection,
    /// The port of the client's address.
    pub(super) client: ClientAddr,
    pub(super) identity: Option<&'c str>,
    pub(super) rule: &'c Rule,
    pub(super) http: &'c HttpRule,
    pub(super) worker: &'c WorkerContext,
    /// The worker's own, as it is now.
    pub(super) snapshot: &'c Snapshot,
    /// Whether the client may go over to HTTP/2, as it can with its first bytes alone.
    pub(super) takes_http2: bool,
}

impl Request {
    /// One whose head is refused, or not whole: `head` has what was read of it.
    pub(super) fn refused(
        own: Own,
        head: &RequestHead<'_>,
        client: ClientAddr,
        scheme: Scheme,
        worker: &WorkerContext,
    ) -> Request {
        let id = worker.http.lock().request_id();
        let logged = worker.snapshot.load().access_log.is_some();
        Request {
            began: time::now(),
            logged,
            texts: RequestTexts::new(head, id.as_str(), logged),
            is_whole: false,
            client,
            scheme: scheme.as_str(),
            version: head.version,
            is_head: head.method == "HEAD",
            accept: Some(Accept::ANYTHING),
            keep_alive: false,
            is_last: false,
            expects_continue: false,
            upgrade: None,
            websocket: None,
            idempotent: false,
            grpc: None,
            route: None,
            keys: None,
            binding: None,
            coding: None,
            shown: None,
            outgoing: Vec::new(),
            body: None,
            sent_body: Passed::default(),
            own: Some(own),
        }
    }

    /// Gives a request that names no host the address that it came to (RFC 9112, section 3.3): many
    /// backends refuse an empty Host.
    pub(super) fn name_host(&mut self, came_to: SocketAddr) {
        let host = SocketAddr::new(came_to.ip().to_canonical(), came_to.port()).to_string();
        let line_end = self.outgoing.windows(2).position(|end| end == b"\r\n");
        let value = line_end.map(|end| end + b"\r\nHost: ".len());
        // Its route may have set one.
        if let Some(at) = value.filter(|at| self.outgoing[at - 8..].starts_with(b"\r\nHost: \r\n"))
        {
            self.outgoing.splice(at..at, host.bytes());
        }
        self.texts.set_host(&host);
    }

    /// Whether it was read, and names no host.
    pub(super) fn is_hostless(&self) -> bool {
        self.is_whole && self.texts.host().is_empty()
    }

    /// Whether it may be sent once more.
    pub(super) fn is_repeatable(&self) -> bool {
        self.idempotent && self.body.is_none()
    }

    /// How the client would read an answer of ours. Few requests get one, so it is looked for only
    /// then, in what would go to a backend.
    pub(super) fn accept(&self) -> Accept {
        self.accept.unwrap_or_else(|| self.look_at_fields(Accept::by))
    }

    /// What `look` makes of the fields that a backend gets; of none, where it gets no request.
    pub(super) fn look_at_fields<T>(&self, look: impl FnOnce(&[Field<'_>]) -> T) -> T {
        let mut space = FieldSpace::new();
        let limits = HeadLimits { head: usize::MAX, target: usize::MAX };
        let head = parse_request(&self.outgoing, &mut space, &limits);
        look(head.ok().flatten().map_or(&[], |head| head.fields))
    }
}

impl Reader<'_> {
    /// Reads the request that `bytes` begin with; `seen` of them were shown before. How many are
    /// done with, and what they are.
    pub(super) fn read(&self, bytes: &mut [u8], seen: &mut usize) -> (usize, Read) {
        let limits = self.limits();
        if !worth_reading(bytes, std::mem::replace(seen, bytes.len()), &limits) {
            return (0, Read::Partial);
        }
        let mut space = FieldSpace::new();
        let (length, framing, mut request) = match parse_request(bytes, &mut space, &limits) {
            Ok(None) => return (0, Read::Partial),
            Ok(Some(head)) => (head.length, head.body, self.take(&head)),
            Err(_)
                if self.takes_http2
                    && bytes.starts_with(&PREFACE[..bytes.len().min(PREFACE.len())]) =>
            {
                return (0, if bytes.len() < PREFACE.len() { Read::Partial } else { Read::Http2 });
            }
            Err(error) => {
                if error == HeadError::VersionNotSupported && lower_version(bytes) {
                    return self.read(bytes, &mut 0);
                }
                let own = Own::refuse(error.status(), error.label());
                let scheme = self.connection.scheme;
                let head = read_partial(bytes);
                let request = Request::refused(own, &head, self.client, scheme, self.worker);
                return (bytes.len(), Read::Request(Box::new(request)));
            }
        };
        let used = self.begin_body(&mut request, framing, &mut bytes[length..]);
        (length + used, Read::Request(request))
    }

    /// The largest heads that the rule takes.
    pub(super) fn limits(&self) -> HeadLimits {
        let head = self.http.options.max_header.min(MOST_HEADER);
        HeadLimits { head, ..HeadLimits::default() }
    }

    /// Takes what has come of the request's body, and returns how many of `bytes` that was.
    pub(super) fn begin_body(
        &self,
        request: &mut Request,
        framing: Framing,
        bytes: &mut [u8],
    ) -> usize {
        let max_body = request
            .route
            .as_ref()
            .map_or(self.http.options.max_body, |route| route.options.max_body);
        let body = match framing {
            Framing::None | Framing::UntilClose => None,
            Framing::Length(length) => Some(Body::length(length)),
            Framing::Chunked => {
                let route = request.route.as_ref();
                let edits = route.map(|route| Arc::clone(&route.request_edits.edits));
                let chunks = Chunks::of_request(max_body, edits);
                Some(Body::filtered(chunks.with_max_header(self.http.options.max_header)))
            }
        };
        let Some(mut body) = body else { return 0 };
        if request.own.is_none() && self.paces(request) {
            // Whatever has come of it waits for its turn like the rest.
            request.body = (!body.is_complete()).then(|| Box::new(body));
            return 0;
        }
        match body.begin(bytes) {
            Ok(start) => {
                if request.own.is_none() {
                    request.outgoing.extend_from_slice(&bytes[..start.keep]);
                    request.sent_body = body.passed();
                }
                // Of a request that is refused, the rest is read by nobody.
                request.body = (!body.is_complete()).then(|| Box::new(body));
                start.used
            }
            Err(error) => {
                request.own = request.own.or(Some(Own::refuse_body(&error)));
                request.keep_alive = false;
                0
            }
        }
    }

    /// Whether anything limits the bandwidth of the request's body.
    fn paces(&self, request: &Request) -> bool {
        self.rule.plan.bandwidth.client.upload.is_some()
            || request.route.as_ref().is_some_and(|route| route.paces_uploads)
    }

    /// What is to be done about the request with this head.
    pub(super) fn take(&self, head: &RequestHead<'_>) -> Box<Request> {
        let began = time::now();
        let origin = Origin::new(self.connection, head, &self.http.trusted);
        let made;
        let id = match Some(head.fields).filter(|_| origin.trusted).and_then(request_id::given) {
            Some(given) => given,
            None => {
                made = self.worker.http.lock().request_id();
                made.as_str()
            }
        };
        let client = match origin.client == self.connection.peer.to_canonical() {
            true => self.client,
            false => ClientAddr((origin.client, 0).into()),
        };
        let logged = self.snapshot.access_log.is_some();
        let mut request = Box::new(Request {
            began,
            logged,
            texts: RequestTexts::new(head, id, logged),
            is_whole: true,
            client,
            scheme: origin.scheme.as_str(),
            version: head.version,
            is_head: head.method == "HEAD",
            accept: None,
            keep_alive: head.keep_alive,
            is_last: false,
            expects_continue: head.expects_continue,
            upgrade: Offer::of(head),
            websocket: None,
            idempotent: is_idempotent(head.method),
            grpc: head.is_grpc.then(|| GrpcCall::new(head.fields)),
            route: None,
            keys: None,
            binding: None,
            coding: None,
            shown: None,
            outgoing: Vec::new(),
            body: None,
            sent_body: Passed::default(),
            own: None,
        });
        let decided = if self.snapshot.bans.load().refuses(origin.client) {
            Err(Own::refuse_for(403, Outcome::new(Reason::Banned, Side::Client)))
        } else {
            self.decide(head, &origin, &mut request)
        };
        if let Err(own) = decided {
            request.accept = Some(Accept::by(head.fields));
            request.own = Some(own);
        }
        request
    }

    /// Finds the route and composes what its backend gets. `Err`: the answer without one.
    fn decide(
        &self,
        head: &RequestHead<'_>,
        origin: &Origin<'_>,
        request: &mut Request,
    ) -> Result<(), Own> {
        let normal = path::normalize(head.path).map_err(|_| Own::refuse(400, "bad_path"))?;
        let identity_headers = &self.http.identity_headers;
        let (own, mut seen);
        seen = *head;
        if !origin.trusted && self.http.matches_trusted_header {
            let is_own = |field: &&Field<'_>| !identity_headers.needs_trust(field.name);
            own = head.fields.iter().filter(is_own).copied().collect::<Vec<_>>();
            seen.fields = &own;
        }
        let index = self.http.router.find(&seen, &normal);
        let route = index.map(|index| &self.http.routes[index]).or(self.http.fallback.as_ref());
        let Some(route) = route else { return Err(Own::refuse(404, "no_route")) };
        request.route = Some(Arc::clone(route));
        if head.method.eq_ignore_ascii_case("TRACE")
            && !route.options.allow_methods.iter().any(|method| method == "TRACE")
        {
            return Err(Own::refuse(405, "method_not_allowed"));
        }
        if !self.may_access(origin, route) {
            return Err(Own::refuse_for(403, Outcome::new(Reason::AccessDenied, Side::Client)));
        }
        let path = if forwards_normal_path(route, head.path) { &*normal } else { head.path };
        if matches!(route.action, Action::Forward(_))
            && is_ambiguous(self.http, route, (&seen, origin), (&normal, path))
        {
            return Err(Own::refuse(400, "ambiguous_path"));
        }
        if let (Framing::Length(length), Some(most)) = (head.body, route.options.max_body)
            && length > most
        {
            return Err(Own::refuse(413, "body_too_large"));
        }
        if !route.limits.is_empty() {
            let client = LimitSubject { address: origin.client, identity: self.identity };
            let header = |name: &str| {
                let is_valid = identity_headers.is_valid_limit_key(name, origin);
                limit_key(head.fields, name).filter(|_| is_valid)
            };
            request.keys = Some(route.limits.keys(client, header));
        }
        if let (Some(sticky), Action::Forward(groups)) = (&route.sticky, &route.action) {
            let (choice, now) = (Choice::of(request.client), (time::unix_ms() / 1000) as u32);
            request.binding =
                Some(sticky.read(head.fields, &choice, now, |kept| {
                    groups.pools().any(|pool| pool.has(kept))
                }));
        }
        let bound = route.sticky.as_ref().zip(request.binding.as_ref());
        let hidden = bound.map(|(sticky, binding)| move |name: &[u8]| sticky.hides(name, binding));
        let hidden = hidden.as_ref().map(|hidden| hidden as CookieFilter<'_>);
        if let Some(auth) = route.options.auth.as_deref() {
            let (auth, id) = ((auth, identity_headers.names()), request.texts.request_id());
            request.shown = Some(Shown::new(auth, (head, hidden), origin, &normal, id));
        }
        if !matches!(route.action, Action::Forward(_)) {
            return Err(Own::OfRoute);
        }
        if let Some((status, reason)) = last_hop(head) {
            return Err(Own::refuse(status, reason));
        }
        let path = route.prefix.as_ref().map_or(Cow::Borrowed(path), |prefix| prefix.replace(path));
        request.coding = route
            .options
            .compression
            .as_deref()
            .and_then(|plan| plan.coding_for(head.fields, origin.host.unwrap_or(head.host)));
        let disclosure = route.options.disclosure;
        let routed =
            if has_forward_auth(route) { RoutedHost::of(head, origin, disclosure) } else { None };
        let (fields, origin, disclosure) = match &routed {
            Some(routed) => (&routed.fields[..], &routed.origin, routed.disclosure),
            None => (head.fields, origin, disclosure),
        };
        let hop = RequestHop {
            origin,
            path: &path,
            query: head.query,
            request_id: request.texts.request_id(),
            keep_alive: route.keeps_connections,
            disclosure,
            hidden_cookies: hidden,
            edits: if origin.trusted { &route.trusted_edits } else { &route.request_edits.edits },
            values: &|out, place| {
                // A name that is wrong goes to nobody.
                let user = request.shown.as_deref().and_then(Shown::user);
                let identity = user.or(self.identity).unwrap_or_default();
                let values = request.texts.values(request.scheme, origin.client, identity);
                route.request_edits.write(out, place, &values);
            },
        };
        write_request(&mut request.outgoing, &RequestHead { fields, ..*head }, &hop);
        Ok(())
    }

    /// Checks the route's access list, and the rule's list for a client behind a trusted proxy.
    /// `access::enforce` checks the addresses of the connection itself.
    fn may_access(&self, origin: &Origin<'_>, route: &Route) -> bool {
        let client: IpAddr = origin.client;
        route.access.allows(client) && (!origin.trusted || self.rule.access.allows(client))
    }
}

/// Whether the backend gets the normal form of the path. An auth service evaluates the path with
/// its dot segments resolved, so the backend must not get a chance to read them as names.
fn forwards_normal_path(route: &Route, written: &str) -> bool {
    route.options.normalize_path || has_forward_auth(route) && path::has_dot_segments(written)
}

fn has_forward_auth(route: &Route) -> bool {
    route.options.auth.as_deref().is_some_and(|auth| matches!(auth.by, AuthMethod::Forward(_)))
}

/// The value of the header `name`, or else of a spelling that the backend may accept in its place.
fn limit_key<'b>(fields: &[Field<'b>], name: &str) -> Option<&'b [u8]> {
    let is_accepted =
        |field: &&Field<'_>| is_alias(field.name, name) && Role::of(field.name) != Role::Alias;
    let exact = fields.iter().find(|field| field.name.eq_ignore_ascii_case(name));
    exact.or_else(|| fields.iter().find(is_accepted)).map(|field| field.value)
}
