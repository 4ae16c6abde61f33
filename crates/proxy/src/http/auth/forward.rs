//! Forward auth: sends a subrequest to the auth service and reads its decision.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tidegate_base::common::time;
use tidegate_base::common::time::timer::Timer;
use tidegate_http::forward::{copy_fields, has_conditional_headers};
use tidegate_http::message::body::Frame;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::message::sink::{FieldSink as _, HeadSink};
use tidegate_http::message::{Framing, ResponseHead};
use tidegate_http::rewriting::edits::Edits;
use tidegate_http::transport::body::BodyTransfer;
use tidegate_http::transport::h2::ClientKey;
use tokio::time::timeout_at;

use super::method_override::{Override, overriding_method};
use super::renewal::{is_set_cookie, prepend_headers};
use crate::http::error::{ProxyError, RequestReason};
use crate::http::fetch::{
    Attempt, BodyEnd, Caller, CallerIo, ConnectionPolicy, FetchRequest, ReceivedResponse,
    RetryPolicy, fetch,
};
use crate::http::request::Request;
use crate::http::request::timeouts::Timeouts;
use crate::http::response::reply::BufferedResponse;
use crate::http::route::Route;
use crate::http::rule::HttpRule;
use crate::http::stream::{BodyError, BodyReader, BodyRules, OutgoingHead};
use crate::http::trace::{Purpose, Trace};
use crate::outcome::Reason;
use crate::plan::auth_plan::ForwardPlan;
use crate::upstream::{
    ConnectionOwner, Lease, Pool, PrivateConnections, PrivateScope, SelectionParams,
};
use crate::worker::context::WorkerContext;

/// Maximum size of a response body. A denial with a larger one reaches the client without it.
const MAX_BODY_SIZE: u64 = 64 * 1024;
/// A subrequest has no side effects, so it can go to another instance if one fails.
const RETRY_POLICY: RetryPolicy<'static> = RetryPolicy::Failover { max_backends: 3 };

/// The decision of an auth service.
pub(in crate::http) enum Decision {
    Allow {
        backend_headers: HeaderList,
        client_headers: HeaderList,
        user: Option<String>,
        /// The headers that select the plans of the route's limits.
        plan_headers: HeaderList,
    },
    /// The client gets this response.
    Deny(Box<BufferedResponse>),
    /// There is no decision. An earlier subrequest may still have renewed the session.
    Failed { error: ProxyError, client_headers: HeaderList },
}

impl Decision {
    pub(in crate::http) fn failed(error: ProxyError) -> Self {
        Decision::Failed { error, client_headers: HeaderList::default() }
    }

    /// The auth service's headers that reach the client.
    fn client_headers_mut(&mut self) -> &mut HeaderList {
        match self {
            Decision::Allow { client_headers, .. } | Decision::Failed { client_headers, .. } => {
                client_headers
            }
            Decision::Deny(denial) => &mut denial.fields,
        }
    }
}

/// A request that the auth service is to evaluate.
#[derive(Clone, Copy)]
pub(in crate::http) struct AuthRequest<'a> {
    pub(in crate::http) plan: &'a ForwardPlan,
    pub(in crate::http) request: &'a Request,
    pub(in crate::http) route: &'a Route,
    pub(in crate::http) rule: &'a HttpRule,
    pub(in crate::http) worker: &'a WorkerContext,
    /// The private connections of the client's connection.
    pub(in crate::http) private_connections: &'a PrivateConnections,
}

impl<'a> AuthRequest<'a> {
    /// Sends the subrequest to an instance in `pool`, and waits for its decision until `deadline`.
    pub(in crate::http) async fn send(
        self,
        pool: &Arc<Pool>,
        timer: &'a mut Timer,
        deadline: Instant,
    ) -> Decision {
        let has_connection_auth = self
            .request
            .sends_connection_auth(self.route, |out| self.write_head(out, &Variation::default()));
        let private_scope =
            self.private_connections
                .scope_for(self.owner(), has_connection_auth, || std::iter::once(pool));
        let mut subrequest = Subrequest {
            auth: self,
            timer,
            private_scope,
            variation: Variation::default(),
            decision: None,
            client_headers: HeaderList::default(),
            trace: self.request.trace.as_ref().map(|trace| trace.fork(Purpose::Auth)),
        };
        let result = timeout_at(deadline.into(), subrequest.decide(pool)).await;
        let result = result.unwrap_or(Err(RequestReason::AuthTimeout));
        if let Err(reason) = &result
            && let Some(Trace { recording: Some(recording), .. }) = &subrequest.trace
        {
            // A timeout leaves its attempt in flight.
            recording.end_attempt(Some(reason.label()), time::now());
        }
        let mut decision =
            result.unwrap_or_else(|reason| Decision::failed(ProxyError::upstream(503, reason)));
        prepend_headers(&subrequest.client_headers, decision.client_headers_mut());
        decision
    }

    fn write_head(&self, out: &mut impl HeadSink, variation: &Variation) {
        let reserved = self.rule.identity_headers.names();
        self.request.write_auth_head(out, (self.route, self.plan), reserved, variation);
    }

    /// Identifies the client for which an NTLM or Negotiate connection to the auth service is kept.
    fn owner(&self) -> ConnectionOwner {
        ConnectionOwner { client: self.request.client.ip(), is_auth_service: true }
    }
}

/// The ways in which a subrequest differs from the client's request.
#[derive(Default)]
pub(in crate::http) struct Variation {
    /// Omits the client's `If-*` and `Range` headers.
    pub(in crate::http) is_unconditional: bool,
    /// Replaces the request's method.
    pub(in crate::http) method: Option<String>,
    /// The `Set-Cookie` headers of the earlier responses, which update the request's cookies.
    pub(in crate::http) set_cookies: HeaderList,
}

/// The [`Caller`] for an auth service.
struct Subrequest<'a> {
    auth: AuthRequest<'a>,
    timer: &'a mut Timer,
    private_scope: Option<Box<PrivateScope>>,
    variation: Variation,
    decision: Option<Decision>,
    /// The headers for the client from the responses that another subrequest has followed.
    client_headers: HeaderList,
    trace: Option<Trace>,
}

/// The rest of the auth service's response.
enum Body {
    Reading { reader: BodyReader, ends_with_connection: bool },
    Abandoned,
}

impl Subrequest<'_> {
    /// Gets the auth service's decision on each method that the backend may run.
    async fn decide(&mut self, pool: &Arc<Pool>) -> Result<Decision, RequestReason> {
        let AuthRequest { request, route, .. } = self.auth;
        let mut decision = self.decide_method(pool).await?;
        if let Decision::Allow { client_headers, .. } = &mut decision
            && route.options.rejects_ambiguous
            && let Override::Method(method) =
                request.head.with_head(|head| overriding_method(head, route))
        {
            self.keep_for_client(mem::take(client_headers));
            self.variation.method = Some(method);
            let second = Box::pin(self.decide_method(pool)).await?;
            // The backend gets the headers of the approval of the request's own method.
            let Decision::Allow { client_headers: later, .. } = second else { return Ok(second) };
            *client_headers = later;
        }
        Ok(decision)
    }

    /// Gets the decision on one method. If the client's conditional or range headers caused a 304,
    /// 412 or 416, the subrequest is repeated without them.
    async fn decide_method(&mut self, pool: &Arc<Pool>) -> Result<Decision, RequestReason> {
        let decision = self.fetch_decision(pool).await?;
        // The client's conditions are about the backend's resource, not about this response.
        if let Decision::Deny(denial) = &decision
            && matches!(denial.cause.status, 304 | 412 | 416)
            && self.auth.request.head.with_head(has_conditional_headers)
        {
            let mut client_headers = HeaderList::default();
            let fields = Vec::from_iter(denial.fields.iter());
            copy_fields(&mut client_headers, &fields, &self.auth.plan.client_headers);
            self.keep_for_client(client_headers);
            self.variation.is_unconditional = true;
            return self.fetch_decision(pool).await;
        }
        Ok(decision)
    }

    /// Keeps the `headers` of a response that is not the last one.
    fn keep_for_client(&mut self, mut headers: HeaderList) {
        prepend_headers(&self.client_headers, &mut headers);
        self.client_headers = headers;
    }

    /// Sends one subrequest to the auth service in `pool`, with failover between its instances, and
    /// returns whether it allows or denies the request. The error is the reason to log.
    async fn fetch_decision(&mut self, pool: &Arc<Pool>) -> Result<Decision, RequestReason> {
        let Err(error) = fetch(pool, self, RETRY_POLICY).await else {
            return self.decision.take().ok_or(RequestReason::AuthBadResponse);
        };
        Err(match error.reason {
            RequestReason::Connection(Reason::NoLocalPort) => error.reason,
            RequestReason::Connection(Reason::AnswerTruncated) => RequestReason::AuthBadResponse,
            RequestReason::Connection(_) | RequestReason::NoResponse | RequestReason::Reloaded => {
                RequestReason::AuthUnavailable
            }
            _ => RequestReason::AuthBadResponse,
        })
    }

    /// Interprets the auth service's response. A 2xx allows the request and supplies the configured
    /// headers and user name. Any other response is a denial that is kept for the client.
    fn decision_from_head(&self, head: &ResponseHead<'_>) -> Decision {
        if !(200..300).contains(&head.status) {
            return Decision::Deny(Box::new(BufferedResponse {
                cause: ProxyError::client(head.status, RequestReason::AuthDenied),
                reason_phrase: head.reason.to_owned(),
                fields: head.fields.iter().copied().collect(),
                body: (head.body != Framing::None).then(Vec::new),
                hides_failed_login: false,
            }));
        }
        let plan = self.auth.plan;
        let user = plan.user_header.as_ref().and_then(|name| {
            let field = head.fields.iter().find(|field| field.name.eq_ignore_ascii_case(name))?;
            Some(String::from_utf8_lossy(field.value).into_owned())
        });
        let mut backend_headers = HeaderList::default();
        copy_fields(&mut backend_headers, head.fields, &plan.backend_headers);
        let mut client_headers = HeaderList::default();
        copy_fields(&mut client_headers, head.fields, &plan.client_headers);
        let plan_headers =
            head.fields.iter().filter(|field| self.selects_plan(field.name)).copied().collect();
        Decision::Allow { backend_headers, client_headers, user, plan_headers }
    }

    /// Whether a rate limit of the route takes its plan from the auth service's header `name`.
    fn selects_plan(&self, name: &str) -> bool {
        self.auth
            .route
            .parts
            .limits
            .iter()
            .filter_map(|limit| limit.plan().plans.as_ref())
            .any(|plans| plans.source.is_auth_header(name))
    }

    /// Appends `frame` to the body of the auth service's denial, and ignores the body of any other
    /// response. Returns `false` if the body is too large to keep.
    fn append_denial_body(&mut self, frame: Frame<'_>) -> bool {
        let Some(Decision::Deny(denial)) = &mut self.decision else { return true };
        let Some(body) = &mut denial.body else { return true };
        body.extend_from_slice(frame.data);
        let fits = body.len() as u64 <= MAX_BODY_SIZE;
        if !fits {
            // Part of a page would be worse than none.
            *body = Vec::new();
        }
        fits
    }
}

impl Caller for Subrequest<'_> {
    type Body = Body;

    fn request(&self) -> FetchRequest<'_> {
        let connections = ConnectionPolicy {
            may_reuse: true,
            keeps_alive: true,
            private_scope: self.private_scope.as_deref(),
            private_connections: self.auth.private_connections,
            owner: self.auth.owner(),
        };
        FetchRequest::bodiless(
            self.auth.worker,
            connections,
            Timeouts::none(self.auth.request.started_at),
            self.auth.rule.options.max_header,
        )
    }

    fn method(&self) -> &str {
        "GET"
    }

    /// Every subrequest goes to the same endpoint of the auth service.
    fn path(&self) -> &str {
        ""
    }

    fn io(&mut self) -> CallerIo<'_> {
        CallerIo { timer: self.timer, client: None, body: None }
    }

    fn write_head(&self, out: &mut OutgoingHead, _: &Lease) {
        match &self.trace {
            Some(trace) => {
                self.auth.write_head(&mut trace.propagate(out, Edits::NONE), &self.variation)
            }
            None => self.auth.write_head(out, &self.variation),
        }
    }

    fn trace(&self) -> Option<&Trace> {
        self.trace.as_ref()
    }

    fn client_key(&self) -> ClientKey {
        self.auth.request.client_key(self.auth.private_connections)
    }

    fn selection_params(&self, _: &Pool) -> SelectionParams<'_> {
        SelectionParams::for_client(self.auth.request.client)
    }

    /// Stores the auth service's decision, and reads the body bytes that arrived with the head.
    /// Returns the state for reading the rest, or `None` if the body is complete.
    fn on_response(
        &mut self,
        cx: &mut Context<'_>,
        ReceivedResponse { head, body: start, .. }: ReceivedResponse<'_, '_>,
    ) -> Result<Option<Body>, RequestReason> {
        if head.status == 101 {
            return Err(RequestReason::UnsolicitedUpgrade);
        }
        self.decision = Some(self.decision_from_head(head));
        self.variation.set_cookies.add_all(head.fields.iter().copied().filter(is_set_cookie));
        let max_header = self.request().response_limits.head;
        let rules = BodyRules { max_header, ..BodyRules::default() };
        let Some(mut reader) = BodyReader::new(head.body, &start, rules) else { return Ok(None) };
        // The body of an approval is read only to reuse the connection, so it must be short.
        let is_short = reader.remaining().is_some_and(|length| length <= MAX_BODY_SIZE);
        if matches!(self.decision, Some(Decision::Allow { .. })) && !is_short {
            return Ok(Some(Body::Abandoned));
        }
        let ends_with_connection = head.body == Framing::UntilClose;
        match reader.read_start(cx, start, |_, frame| self.append_denial_body(frame)) {
            Ok(false) => Ok(Some(Body::Abandoned)),
            Ok(true) if reader.has_ended() => Ok(None),
            Ok(true) => Ok(Some(Body::Reading { reader, ends_with_connection })),
            Err(_) => Err(RequestReason::BadResponseChunk),
        }
    }

    /// Reads the rest of the auth service's response, and buffers it if it is a denial. A body that
    /// is too large is abandoned, so its connection is not reused.
    fn receive_body(
        &mut self,
        mut body: Body,
        attempt: &mut Attempt<'_>,
    ) -> impl Future<Output = Result<BodyEnd, ProxyError>> + Send {
        let mut transfer = BodyTransfer::until_close();
        poll_fn(move |cx| {
            let Body::Reading { reader, ends_with_connection } = &mut body else {
                return Poll::Ready(Ok(BodyEnd::Abandoned));
            };
            while !reader.has_ended() {
                let append_denial_body =
                    |_: &mut Context<'_>, frame: Frame<'_>| self.append_denial_body(frame);
                match ready!(reader.poll_frame(
                    cx,
                    &mut transfer,
                    attempt.backend,
                    usize::MAX,
                    append_denial_body
                )) {
                    Ok(true) => {}
                    Ok(false) => return Poll::Ready(Ok(BodyEnd::Abandoned)),
                    // The decision is in the head, so a close without `close_notify` is tolerated.
                    Err(BodyError::Read) if *ends_with_connection => {
                        return Poll::Ready(Ok(BodyEnd::Abandoned));
                    }
                    Err(_) => {
                        return Poll::Ready(Err(ProxyError::upstream(
                            502,
                            Reason::AnswerTruncated,
                        )));
                    }
                }
            }
            Poll::Ready(Ok(BodyEnd::Complete))
        })
    }
}
