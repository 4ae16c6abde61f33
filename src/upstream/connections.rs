//! A worker's reusable backend connections for HTTP requests.

use std::sync::Arc;
use std::time::Instant;

use super::backend::Lease;
use super::idle::{IdleConnections, IdleLimits};
use super::plan::BackendProtocol;
use super::pool::Pool;
use super::private::PrivateScope;
use super::shared::{SharedBackend, SharedConnections};
use crate::net::{MessageStream, SharedStream};

/// Idle HTTP/1.1 connections and shared HTTP/2 connections.
#[derive(Debug)]
pub(crate) struct WorkerConnections {
    pub(crate) idle: IdleConnections,
    shared: SharedConnections,
}

/// A request's requirements for its connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted {
    /// The request cannot be retried; see [`IdleConnections::take`].
    pub(crate) once: bool,
    /// The request may upgrade to a WebSocket.
    pub(crate) websocket: bool,
}

/// The result of looking for a reusable connection.
#[derive(Debug)]
pub(crate) enum Found {
    /// A connection or stream that can be used now.
    Ready {
        stream: MessageStream,
        /// The connection has served requests before.
        reused: bool,
    },
    /// HTTP/2 connections on which the request can wait for a stream.
    Shared(Arc<SharedBackend>),
    /// The request needs a new connection.
    Nothing,
    /// The request needs a new connection, which must use HTTP/1.1 if the protocol is negotiated.
    NothingByHttp1,
    /// The request needs a new HTTP/2 connection, which is then stored in this scope.
    Private(Box<PrivateScope>),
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
        wanted: Wanted,
    ) -> Found {
        match pool.plan().protocol {
            BackendProtocol::Http1 => self.find_idle(lease, now, wanted, Found::Nothing),
            BackendProtocol::Auto if lease.backend().tls.is_none() => {
                self.find_idle(lease, now, wanted, Found::Nothing)
            }
            protocol => self.find_shared(pool, lease, now, wanted, protocol),
        }
    }

    fn find_idle(&mut self, lease: &Lease, now: Instant, wanted: Wanted, none: Found) -> Found {
        match self.idle.take(lease, now, wanted.once) {
            Some(stream) => Found::Ready { stream: stream.into(), reused: true },
            None => none,
        }
    }

    fn find_shared(
        &mut self,
        pool: &Arc<Pool>,
        lease: &Lease,
        now: Instant,
        wanted: Wanted,
        protocol: BackendProtocol,
    ) -> Found {
        let Some(shared) = self.shared.of(pool, lease) else { return Found::Nothing };
        let may_choose = protocol == BackendProtocol::Auto;
        if may_choose && shared.has_chosen_http1(now) {
            return self.find_idle(lease, now, wanted, Found::Nothing);
        }
        let taken = shared.take();
        if may_choose
            && wanted.websocket
            && !taken.as_ref().is_some_and(|(stream, _)| stream.takes_websockets())
        {
            return self.find_idle(lease, now, wanted, Found::NothingByHttp1);
        }
        match taken {
            Some((stream, reused)) => {
                let stream: Box<dyn SharedStream> = Box::new(stream);
                Found::Ready { stream: stream.into(), reused }
            }
            None => Found::Shared(Arc::clone(shared)),
        }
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
    /// The owner's connection to the backend of `lease`, or else how to open one. `needs_http2`
    /// applies to `backend_protocol: auto`, which otherwise uses HTTP/1.1 because IIS rejects
    /// connection-bound authentication over HTTP/2.
    pub(crate) fn find(
        &self,
        pool: &Pool,
        lease: &Lease,
        now: Instant,
        needs_http2: bool,
    ) -> Found {
        let wants_http2 = match pool.plan().protocol {
            BackendProtocol::Auto => needs_http2,
            protocol => protocol == BackendProtocol::Http2,
        };
        match self.take(lease, now, wants_http2) {
            Some(stream) => Found::Ready { stream, reused: true },
            None if wants_http2 => Found::Private(Box::new(self.clone())),
            None => Found::NothingByHttp1,
        }
    }
}
