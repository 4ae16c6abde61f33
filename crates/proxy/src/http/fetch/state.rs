//! The state of one fetch.

use std::sync::Arc;
use std::time::Instant;

use tidegate_base::common::{BackendSocket, time};
use tidegate_http::grpc::GrpcStatus;
use tidegate_http::retry::RetryPlan;
use tidegate_http::transport::message_stream::MessageStream;

use super::caller::Caller;
use super::upload::UploadState;
use crate::http::error::{ProxyError, RequestReason};
use crate::outcome::Reason;
use crate::upstream::{CutReason, Lease, Pool};

/// Which failures are retried. Under every policy, a request is resent if its pooled connection was
/// stale or its HTTP/2 stream was refused, provided that resending is safe.
#[derive(Clone, Copy, Debug)]
pub(in crate::http) enum RetryPolicy<'a> {
    /// No other failure is retried, except as [`Caller::resends_after_reset`] allows.
    Never,
    /// The route's `retries`.
    Configured(&'a RetryPlan),
    /// Any failure after connecting, on at most `max_backends` backends and without a budget. This
    /// is for internal requests without side effects, which do not count in request statistics.
    Failover { max_backends: usize },
}

/// The result of a successful fetch.
#[derive(Clone, Copy, Debug)]
pub(in crate::http) struct FetchOutcome {
    /// The whole request body was read and sent.
    pub(in crate::http) is_request_sent: bool,
    /// Why the last attempt failed, if the response comes from an earlier attempt.
    pub(in crate::http) last_failure: Option<RequestReason>,
}

/// One call of [`fetch`](super::fetch).
pub(super) struct Fetch<'f, C> {
    pub(super) pool: &'f Arc<Pool>,
    pub(super) caller: &'f mut C,
    pub(super) policy: RetryPolicy<'f>,
    /// The next attempt may use a pooled connection.
    pub(super) may_reuse: bool,
    /// A backend has required HTTP/1.1 for the request.
    pub(super) needs_http1: bool,
    /// The request was already resent after a stale connection.
    pub(super) has_resent: bool,
    /// The request has already waited for a backend to restart.
    pub(super) has_waited: bool,
    /// Part of the request body was not buffered, so the request cannot be retried.
    pub(super) is_body_lost: bool,
    /// No new attempt follows. Only parked responses are left.
    pub(super) is_exhausted: bool,
    /// Limits how often the request is resent after HTTP/2 backends did not process it.
    pub(super) resend_cost: u8,
    pub(super) backoffs: u8,
    /// Failed attempts that count toward `retries.attempts`.
    pub(super) failures: u32,
    pub(super) last_error: Option<AttemptError>,
    /// See [`FetchOutcome::last_failure`].
    pub(super) last_failure: Option<RequestReason>,
    /// Backends that failed and are not selected again.
    pub(super) tried: Vec<BackendSocket>,
    /// The subset of `tried` that responded with `Retry-After`.
    pub(super) overloaded: Vec<BackendSocket>,
    /// Connections that wait while another backend is tried. The stack holds the connection with the
    /// latest unread response and, on top of it, a connection that exceeded `per_try_timeout`.
    pub(super) parked: Vec<BackendConnection>,
}

/// The next step of the retry loop.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Select,
    /// Wait, then select among the backends that have already failed.
    BackOff,
    /// Continue with the top parked connection.
    Resume,
    Fail(ProxyError),
}

/// A backend connection, and how much of the request it has received.
pub(super) struct BackendConnection {
    pub(super) backend: MessageStream,
    pub(super) lease: Lease,
    pub(super) is_reused: bool,
    /// The connection was opened no later than this.
    pub(super) opened_at: Instant,
    /// The request could be sent twice when this attempt started.
    pub(super) is_repeatable: bool,
    /// The response has arrived and is unread.
    pub(super) has_response: bool,
    /// An interim response ruled out reuse, for example with a bare line feed.
    pub(super) must_close: bool,
    /// When the request was complete, if the time to the response is the backend's latency.
    pub(super) timed_since: Option<Instant>,
    /// When the backend was selected.
    pub(super) started_at: Instant,
    pub(super) connected_at: Instant,
    pub(super) upload: UploadState,
}

/// An attempt whose response the caller has consumed.
pub(super) struct CompletedAttempt {
    /// `None` if the connection cannot be reused.
    pub(super) reuse: Option<ReuseInfo>,
    pub(super) completed_at: Instant,
}

/// The conditions under which a response allows its connection to be reused.
#[derive(Clone, Copy)]
pub(super) struct ReuseInfo {
    /// Seconds within which the backend accepts another request; 0 if it accepts none.
    pub(super) idle_seconds: u8,
    /// The response names a connection-bound authentication scheme.
    pub(super) has_connection_auth: bool,
    /// The response is a challenge, so the login is not complete.
    pub(super) is_challenge: bool,
}

/// Why an attempt produced no response for the caller.
#[derive(Clone, Copy, Debug)]
pub(super) enum AttemptError {
    /// The backend closed the connection without sending anything.
    Closed,
    /// The backend closed the connection before the request arrived.
    StaleConnection,
    /// The backend refused the HTTP/2 stream because it is overloaded.
    RefusedStream,
    /// The backend reset the HTTP/2 stream or closed its connection because of the request.
    RejectedStream,
    /// The backend did not process the request, because it requires HTTP/1.1 for it.
    Http1Required,
    /// The response has a status that is retried, and was left unread.
    RetryableStatus {
        status: u16,
        has_retry_after: bool,
        grpc: Option<GrpcStatus>,
    },
    /// `per_try_timeout` expired.
    PerTryTimeout,
    /// The backend could not be reached, timed out or sent an invalid response.
    Backend(ProxyError),
    /// The request cannot be served, through no failure of this backend.
    Rejected(ProxyError),
    /// The response failed after the caller had accepted its head.
    Body(ProxyError),
    ClientGone,
    Cut(CutReason),
}

impl AttemptError {
    pub(super) fn bad_gateway(reason: impl Into<RequestReason>) -> Self {
        AttemptError::Backend(ProxyError::upstream(502, reason))
    }

    pub(super) fn is_timeout(&self) -> bool {
        matches!(self, AttemptError::Backend(ProxyError { status: 504, .. }))
    }
}

impl From<AttemptError> for ProxyError {
    fn from(error: AttemptError) -> Self {
        use AttemptError::*;
        match error {
            Backend(error) | Rejected(error) | Body(error) => error,
            ClientGone => ProxyError::CLIENT_GONE,
            Cut(reason) => reason.into(),
            Http1Required => ProxyError::upstream(502, Reason::BackendHttp2),
            Closed
            | StaleConnection
            | RefusedStream
            | RejectedStream
            | RetryableStatus { .. }
            | PerTryTimeout => ProxyError::upstream(502, RequestReason::NoResponse),
        }
    }
}

impl<'f, C: Caller> Fetch<'f, C> {
    pub(super) fn new(pool: &'f Arc<Pool>, caller: &'f mut C, policy: RetryPolicy<'f>) -> Self {
        Fetch {
            pool,
            may_reuse: caller.request().connections.may_reuse,
            caller,
            policy,
            needs_http1: false,
            has_resent: false,
            has_waited: false,
            is_body_lost: false,
            is_exhausted: false,
            resend_cost: 0,
            backoffs: 0,
            failures: 0,
            last_error: None,
            last_failure: None,
            tried: Vec::new(),
            overloaded: Vec::new(),
            parked: Vec::new(),
        }
    }

    /// The route's `retries` settings, if this fetch uses them.
    pub(super) fn retry_plan(&self) -> Option<&'f RetryPlan> {
        match self.policy {
            RetryPolicy::Configured(plan) => Some(plan),
            RetryPolicy::Never | RetryPolicy::Failover { .. } => None,
        }
    }

    /// The route's `retries` settings, if they allow an attempt after the current one.
    pub(super) fn plan_with_attempts_left(&self) -> Option<&'f RetryPlan> {
        self.retry_plan().filter(|plan| self.failures + 1 < plan.attempts && !self.is_exhausted)
    }

    /// Whether the proxy itself issued the request, as for an auth subrequest.
    pub(super) fn is_internal(&self) -> bool {
        matches!(self.policy, RetryPolicy::Failover { .. })
    }

    /// Whether the deadline of the whole request has passed.
    pub(super) fn is_past_deadline(&self) -> bool {
        self.caller.request().timeouts.deadline().is_some_and(|deadline| deadline <= time::now())
    }

    /// Whether a backend that exceeded `per_try_timeout` may still respond.
    pub(super) fn awaits_slow_backend(&self) -> bool {
        self.parked.last().is_some_and(|parked| !parked.has_response)
    }
}
