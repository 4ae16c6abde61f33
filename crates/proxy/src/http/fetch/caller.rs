//! The interface between [`fetch`](super::fetch) and the code that needs a response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Instant;

use tidegate_base::common::memory::MemoryAccount;
use tidegate_base::common::time::timer::Timer;
use tidegate_base::common::{BackendSocket, Endpoint, Identity};
use tidegate_http::headers::upgrade::UpgradeOffer;
use tidegate_http::message::head::HeadLimits;
use tidegate_http::message::{Framing, ResponseHead};
use tidegate_http::transport::h2::ClientKey;
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_limits::{Authorization, Destination, Pacer, Permission};
use tidegate_net::HeaderVersion;

use super::upload::Upload;
use crate::http::error::{ProxyError, RequestReason};
use crate::http::request::grpc_call::GrpcCall;
use crate::http::request::timeouts::Timeouts;
use crate::http::stream::bandwidth::ClientBandwidth;
use crate::http::stream::{BodyStart, OutgoingHead, RequestBody};
use crate::http::trace::Trace;
use crate::stats::retry_counts::RetryResult;
use crate::upstream::{
    AcquiredConnection, ConnectionOwner, DialError, IdleQuota, Lease, Pool, PrivateConnections,
    PrivateScope, SelectionParams, Ticket,
};
use crate::worker::context::WorkerContext;

/// Work that must end before a response is consumed. It must have its own timeout.
pub(in crate::http) type ResponseDelay = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Supplies a request and consumes its response. The defaults suit a request without a client.
pub(in crate::http) trait Caller: Send + Sync {
    /// The state for reading the rest of an accepted response.
    type Body: Send;

    /// The current properties of the request. This is called often and must be cheap.
    fn request(&self) -> FetchRequest<'_>;

    /// The HTTP method of the request.
    fn method(&self) -> &str;

    /// The path of the request, which tells a broken URL from a broken backend.
    fn path(&self) -> &str;

    /// Borrows the timer, the client's stream and the request body for an attempt.
    fn io(&mut self) -> CallerIo<'_>;

    /// Encodes the head of the request for the backend of `lease`. This is called once per attempt.
    fn write_head(&self, out: &mut OutgoingHead, lease: &Lease);

    /// Identifies the requests with which this one may share an HTTP/2 backend connection.
    fn client_key(&self) -> ClientKey;

    /// How `pool` should choose a backend for this request.
    fn selection_params(&self, pool: &Pool) -> SelectionParams<'_>;

    /// The request's client and priority, if its route has a fair queue.
    fn ticket(&self) -> Option<&Arc<Ticket>> {
        None
    }

    /// Inspects the head of the final response once, and may delay [`Caller::on_response`].
    fn before_response(&self, _: &ResponseHead<'_>) -> Option<ResponseDelay> {
        None
    }

    /// Consumes the head of the final response. Returns the state for [`Caller::receive_body`], or
    /// `None` if the response is complete.
    ///
    /// # Errors
    /// The response is unusable. This counts as a 502 from the backend and can be retried.
    fn on_response(
        &mut self,
        cx: &mut Context<'_>,
        response: ReceivedResponse<'_, '_>,
    ) -> Result<Option<Self::Body>, RequestReason>;

    /// Reads the rest of the response.
    fn receive_body(
        &mut self,
        body: Self::Body,
        attempt: &mut Attempt<'_>,
    ) -> impl Future<Output = Result<BodyEnd, ProxyError>> + Send;

    /// Consumes a 1xx response other than 101.
    fn on_interim(&mut self, _: &mut Context<'_>, _: &ResponseHead<'_>) {}

    /// Reports progress, for logs and metrics.
    fn observe(&mut self, _: FetchEvent<'_>) {}

    /// The trace that receives a span for each attempt.
    fn trace(&self) -> Option<&Trace> {
        None
    }

    /// The client, whose disconnection cancels the request.
    fn client(&self) -> Option<&MessageStream> {
        None
    }

    /// Called after the client has disconnected. Returns the deadline for a response that is still
    /// needed for its cost.
    fn start_draining(&self) -> Option<Instant> {
        None
    }

    /// The account for the buffered part of the response.
    fn memory(&self) -> Option<&MemoryAccount> {
        None
    }

    /// The limit that the backend connection counts against once it is idle.
    fn idle_quota(&self) -> Option<&Arc<IdleQuota>> {
        None
    }

    /// The client's bandwidth limits, if any.
    fn bandwidth(&self) -> Option<Arc<ClientBandwidth>> {
        None
    }

    /// Which backends the request may use.
    fn backend_policy(&self) -> BackendPolicy<'_> {
        BackendPolicy::default()
    }

    /// The PROXY protocol header for a new connection.
    fn proxy_header(&self, _: HeaderVersion) -> Vec<u8> {
        Vec::new()
    }

    /// Another pool to use when none of the pools in `tried` has a connection.
    fn fallback_pool(&self, _tried: &[Arc<Pool>]) -> Option<Arc<Pool>> {
        None
    }

    /// The number of backends in the pool and its fallbacks.
    fn backend_count(&self, pool: &Pool) -> usize {
        pool.members().len()
    }

    /// Whether a late response is better than an immediate error while the backends restart.
    fn waits_for_restart(&self) -> bool {
        true
    }

    /// Whether a GET or HEAD may go to another backend if its new connection is reset.
    fn resends_after_reset(&self) -> bool {
        false
    }

    /// The pool to continue with after a reload replaced the one for which the request was waiting.
    fn follow_reload(&mut self) -> Option<Arc<Pool>> {
        None
    }
}

/// The properties of a request that affect how it is sent.
#[derive(Clone, Copy)]
pub(in crate::http) struct FetchRequest<'a> {
    pub(in crate::http) worker: &'a WorkerContext,
    pub(in crate::http) connections: ConnectionPolicy<'a>,
    pub(in crate::http) timeouts: Timeouts,
    pub(in crate::http) response_limits: HeadLimits,
    pub(in crate::http) framing: Framing,
    pub(in crate::http) is_head: bool,
    /// The method is idempotent and the whole body was received, so it can be sent twice.
    pub(in crate::http) is_repeatable: bool,
    /// The client is waiting for a 100 response before it sends the body.
    pub(in crate::http) awaits_continue: bool,
    pub(in crate::http) upgrade: Option<&'a UpgradeOffer>,
    pub(in crate::http) grpc: Option<&'a GrpcCall>,
}

impl<'a> FetchRequest<'a> {
    /// A GET request without a body. `max_header` limits the headers of its response.
    #[inline]
    pub(in crate::http) fn bodiless(
        worker: &'a WorkerContext,
        connections: ConnectionPolicy<'a>,
        timeouts: Timeouts,
        max_header: usize,
    ) -> Self {
        FetchRequest {
            worker,
            connections,
            timeouts,
            response_limits: HeadLimits::for_responses(max_header),
            framing: Framing::None,
            is_head: false,
            is_repeatable: true,
            awaits_continue: false,
            upgrade: None,
            grpc: None,
        }
    }
}

/// Which connections a request may use. See [`tidegate_http::headers::connection_auth`] for private ones.
#[derive(Clone, Copy)]
pub(in crate::http) struct ConnectionPolicy<'a> {
    /// The request may use the worker's pooled connections.
    pub(in crate::http) may_reuse: bool,
    /// The request asks the backend to keep the connection open.
    pub(in crate::http) keeps_alive: bool,
    /// Set if the request starts or continues a connection-bound login.
    pub(in crate::http) private_scope: Option<&'a PrivateScope>,
    /// Where a connection is stored if its response starts such a login.
    pub(in crate::http) private_connections: &'a PrivateConnections,
    pub(in crate::http) owner: ConnectionOwner,
}

/// The caller's state that an attempt changes.
pub(in crate::http) struct CallerIo<'a> {
    pub(in crate::http) timer: &'a mut Timer,
    pub(in crate::http) client: Option<&'a mut MessageStream>,
    /// The request body, which is read from `client`.
    pub(in crate::http) body: Option<&'a mut RequestBody>,
}

/// The head of a final response.
pub(in crate::http) struct ReceivedResponse<'a, 'b> {
    pub(in crate::http) head: &'a ResponseHead<'a>,
    pub(in crate::http) body: BodyStart<'b>,
    pub(in crate::http) received_at: Instant,
    /// A bandwidth limit applies, so the body must be read through [`Attempt::pacers`].
    pub(in crate::http) is_paced: bool,
    /// The backend has the whole request.
    pub(in crate::http) is_request_sent: bool,
    /// The rest of the request body will be forwarded after this response.
    pub(in crate::http) finishes_upload: bool,
}

/// The backend side of the attempt in progress.
pub(in crate::http) struct Attempt<'a> {
    pub(in crate::http) backend: &'a mut MessageStream,
    pub(in crate::http) lease: &'a Lease,
    /// When the backend was selected.
    pub(in crate::http) started_at: Instant,
    pub(in crate::http) upload: Upload<'a>,
    pub(in crate::http) bandwidth: Option<&'a ClientBandwidth>,
}

impl<'a> Attempt<'a> {
    /// The bandwidth limits on the response body: the rule's, the route's and the backend's.
    pub(in crate::http) fn pacers(&self) -> [Option<&'a Pacer>; 3] {
        let [rule_pacer, route_pacer] = self.bandwidth.map_or([None; 2], ClientBandwidth::download);
        [rule_pacer, route_pacer, self.lease.download()]
    }

    /// Keeps a multiplexed backend from sending far ahead while memory is short. Call this whenever
    /// the response body is polled.
    pub(in crate::http) fn apply_memory_pressure(&mut self, worker: &WorkerContext) {
        if worker.memory.is_under_pressure()
            && let Some(stream) = self.backend.outbound()
        {
            stream.limit_window();
        }
    }
}

/// How [`Caller::receive_body`] left the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum BodyEnd {
    /// The whole response was read.
    Complete,
    /// The rest was not wanted, or the connection became a tunnel. It cannot be reused.
    Abandoned,
}

/// A step of a fetch.
pub(in crate::http) enum FetchEvent<'a> {
    Connected {
        pool: &'a Pool,
        reached: &'a AcquiredConnection,
    },
    ConnectFailed(&'a DialError),
    /// The attempt is waiting for the response.
    Waiting {
        is_request_sent: bool,
    },
    /// This many more bytes of the request body were sent.
    Uploaded(u64),
    /// An attempt or a backoff ended.
    AttemptEnded,
    /// Part of the request body was sent without being buffered, and the rest will not be read.
    BodyAbandoned,
    /// The fetch returned to a parked response.
    Resumed {
        pool: &'a Pool,
        lease: &'a Lease,
    },
    Retried(RetryResult),
}

/// Restricts the backends by the identity in the client's certificate.
#[derive(Clone, Copy, Default)]
pub(in crate::http) struct BackendPolicy<'a> {
    /// The policies of the rule, the parent route and the route. All of them must allow a backend.
    pub(in crate::http) authorizations: [Option<&'a Authorization>; 3],
    pub(in crate::http) identity: Option<&'a Identity>,
    pub(in crate::http) route: Option<&'a str>,
}

impl BackendPolicy<'_> {
    pub(in crate::http) fn is_restrictive(&self) -> bool {
        self.authorizations.iter().any(Option::is_some)
    }

    /// Whether all policies let the client's identity use this backend.
    pub(in crate::http) fn allows(&self, name: &Endpoint, address: &BackendSocket) -> bool {
        let destination =
            Destination { name, address: address.tcp_or_unspecified(), route: self.route };
        self.authorizations.iter().flatten().all(|authorization| {
            authorization.judge(self.identity, destination).permission == Permission::Allow
        })
    }
}
