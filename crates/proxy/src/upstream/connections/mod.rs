//! A worker's reusable backend connections for HTTP requests.

pub(super) mod capped_idle;
pub(super) mod descriptor_wait;
pub(super) mod idle;
pub(super) mod idle_quota;
pub(super) mod private;
pub(super) mod shared;

use std::sync::Arc;
use std::time::Instant;

use tidegate_http::transport::h2::ClientKey;
use tidegate_http::transport::message_stream::{MessageStream, SharedStream};

use super::backend::Lease;
use super::connections::idle::{IdleConnections, IdleLimits};
use super::connections::idle_quota::IdleQuota;
use super::connections::private::PrivateScope;
use super::connections::shared::{SharedBackend, SharedConnections};
use super::plan::BackendProtocol;
use super::pool::Pool;

/// Idle HTTP/1.1 connections and shared HTTP/2 connections.
#[derive(Debug)]
pub(crate) struct WorkerConnections {
    pub(crate) idle: IdleConnections,
    shared: SharedConnections,
}

/// A request's requirements for its connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionRequirements<'a> {
    /// The request cannot be retried; see [`IdleConnections::take`].
    pub(crate) non_retryable: bool,
    /// The request may upgrade to a WebSocket.
    pub(crate) websocket: bool,
    /// The request is a gRPC call, which needs HTTP/2.
    pub(crate) grpc: bool,
    /// A backend has required HTTP/1.1 for the request.
    pub(crate) http1: bool,
    /// The request may share an HTTP/2 connection only with this client's other requests.
    pub(crate) client: ClientKey,
    /// Limits idle connections. All requests to a pool must have the same quota.
    pub(crate) idle_quota: Option<&'a Arc<IdleQuota>>,
}

impl ConnectionRequirements<'_> {
    fn new_connection(self) -> ConnectionLookup {
        match self.http1 {
            true => ConnectionLookup::NeedsNewHttp1,
            false => ConnectionLookup::NeedsNew,
        }
    }
}

/// The result of looking for a reusable connection.
#[derive(Debug)]
pub(crate) enum ConnectionLookup {
    /// A connection or stream that can be used now.
    Ready {
        stream: MessageStream,
        /// The connection has served requests before.
        reused: bool,
        /// The connection was opened no later than this.
        opened_at: Instant,
    },
    /// HTTP/2 connections on which the request can wait for a stream.
    Shared(Arc<SharedBackend>, ClientKey),
    /// The request needs a new connection.
    NeedsNew,
    /// The request needs a new connection, which must use HTTP/1.1 if the protocol is negotiated.
    NeedsNewHttp1,
    /// The request needs a new HTTP/2 connection, which is then stored in this scope.
    NeedsNewPrivate(Box<PrivateScope>),
}

impl Default for WorkerConnections {
    fn default() -> Self {
        let idle = IdleConnections::new(IdleLimits::default());
        WorkerConnections { idle, shared: SharedConnections::default() }
    }
}

impl WorkerConnections {
    /// Looks for a connection to the backend of `lease`, which belongs to `pool`.
    pub(crate) fn find(
        &mut self,
        pool: &Arc<Pool>,
        lease: &Lease,
        now: Instant,
        requirements: ConnectionRequirements<'_>,
    ) -> ConnectionLookup {
        match pool.plan().protocol {
            // Other rules may have left connections without a PROXY header to the same upstream.
            _ if pool.plan().send_proxy.is_some() => requirements.new_connection(),
            BackendProtocol::Http1 => {
                self.find_idle(lease, now, requirements, ConnectionLookup::NeedsNew)
            }
            BackendProtocol::Auto if lease.backend().tls.is_none() => {
                self.find_idle(lease, now, requirements, ConnectionLookup::NeedsNew)
            }
            protocol => self.find_shared(pool, lease, now, requirements, protocol),
        }
    }

    /// Takes an idle HTTP/1.1 connection, or returns `fallback` if there is none.
    #[inline]
    fn find_idle(
        &mut self,
        lease: &Lease,
        now: Instant,
        requirements: ConnectionRequirements<'_>,
        fallback: ConnectionLookup,
    ) -> ConnectionLookup {
        match self.idle.take(lease, now, requirements.non_retryable) {
            Some((stream, opened_at)) => {
                ConnectionLookup::Ready { stream: stream.into(), reused: true, opened_at }
            }
            None => fallback,
        }
    }

    /// Looks for a free stream on the worker's HTTP/2 connections to the backend, or else returns
    /// those connections to wait on. With `Auto`, it uses HTTP/1.1 if the backend negotiated or required that,
    /// or if a WebSocket request finds no stream that supports it.
    #[inline(never)]
    fn find_shared(
        &mut self,
        pool: &Arc<Pool>,
        lease: &Lease,
        now: Instant,
        requirements: ConnectionRequirements<'_>,
        protocol: BackendProtocol,
    ) -> ConnectionLookup {
        let Some(shared) = self.shared.for_lease(pool, lease, requirements.idle_quota) else {
            return requirements.new_connection();
        };
        let negotiates_protocol = protocol == BackendProtocol::Auto;
        if negotiates_protocol && shared.has_negotiated_http1(now) {
            return self.find_idle(lease, now, requirements, ConnectionLookup::NeedsNew);
        }
        if negotiates_protocol
            && (requirements.http1 || !requirements.grpc && shared.has_required_http1(now))
        {
            return self.find_idle(lease, now, requirements, ConnectionLookup::NeedsNewHttp1);
        }
        let free_stream = shared.take_stream(requirements.client);
        if negotiates_protocol
            && requirements.websocket
            && !free_stream.as_ref().is_some_and(|(stream, _)| stream.supports_websocket())
        {
            return self.find_idle(lease, now, requirements, ConnectionLookup::NeedsNewHttp1);
        }
        match free_stream {
            Some((stream, reused)) => {
                let opened_at = stream.opened_at();
                let stream: Box<dyn SharedStream> = stream;
                ConnectionLookup::Ready { stream: stream.into(), reused, opened_at }
            }
            None => ConnectionLookup::Shared(Arc::clone(shared), requirements.client),
        }
    }

    /// Closes the connections that have been idle since `cutoff`.
    pub(crate) fn close_idle(&mut self, cutoff: Instant) {
        self.idle.close_idle(cutoff);
        self.shared.close_idle(cutoff);
    }

    /// Closes expired connections. Call about once per second.
    pub(crate) fn prune(&mut self, now: Instant) {
        if self.idle.len() > 0 {
            self.idle.prune(now);
        }
        self.shared.prune(now);
    }
}

impl PrivateScope {
    /// Looks for a backend connection that is reserved for this client by NTLM or Negotiate
    /// authentication, or else returns which kind to open. `needs_http2` applies to
    /// `backend_protocol: auto`, which otherwise uses HTTP/1.1 because IIS rejects such logins over
    /// HTTP/2.
    pub(crate) fn find(
        &self,
        pool: &Pool,
        lease: &Lease,
        now: Instant,
        needs_http2: bool,
    ) -> ConnectionLookup {
        let wants_http2 = match pool.plan().protocol {
            BackendProtocol::Auto => needs_http2,
            protocol => protocol == BackendProtocol::Http2,
        };
        match self.take(lease, now, wants_http2) {
            Some(stream) => ConnectionLookup::Ready { stream, reused: true, opened_at: now },
            None if wants_http2 => ConnectionLookup::NeedsNewPrivate(Box::new(self.clone())),
            None => ConnectionLookup::NeedsNewHttp1,
        }
    }
}
