//! A worker's HTTP/2 connections to backends.
//!
//! ```text
//!   request ── one of its client's connections has a free stream ──▶ stream
//!      ├────── an idle connection, which becomes the client's ─────▶ stream
//!      └────── the client's queue ◀── a new connection, or one of its streams ends
//! ```
//!
//! A connection carries the streams of one client at a time, as with HAProxy's `http-reuse safe`.
//! Streams share their connection's flow control window and fail when it closes, so a client could
//! otherwise stall or fail the requests of others. Any client may take a connection without streams.
//!
//! As with idle connections ([`super::idle`]), each worker has its own, keyed by the pool's backend
//! object.

mod clients;
mod connecting;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use clients::Clients;
use connecting::PendingConnect;
pub(in crate::upstream) use connecting::open_dedicated;
use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_http::transport::h2::{ClientKey, ClientStream, StreamObserver};
use tidegate_net::MaybeTlsStream;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::idle_quota::IdleQuota;
use crate::upstream::backend::{Lease, PoolBackend};
use crate::upstream::error::DialError;
use crate::upstream::pool::Pool;

/// How long to remember that a backend negotiated or required HTTP/1.1.
const HTTP1_FALLBACK_TTL: Duration = Duration::from_secs(60);

/// The connections of one worker thread.
#[derive(Debug, Default)]
pub(crate) struct SharedConnections {
    /// Keyed by the pointers of the backend and of the pool variant, which are unique while the
    /// entry holds references.
    by_backend: BTreeMap<(usize, usize), Arc<SharedBackend>>,
}

/// The connections to one backend.
#[derive(Debug)]
pub(crate) struct SharedBackend {
    backend: Arc<PoolBackend>,
    pool: Weak<Pool>,
    /// No [`ClientStream`] may be dropped under this lock, because dropping one takes it.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    clients: Clients,
    /// The backend negotiated HTTP/1.1, which is assumed until this time.
    negotiates_http1_until: Option<Instant>,
    /// The backend sent `HTTP_1_1_REQUIRED`, which is assumed until this time.
    requires_http1_until: Option<Instant>,
}

/// The result that a waiting request receives.
#[derive(Debug)]
pub(in crate::upstream) enum StreamGrant {
    /// A stream, and whether its connection has served a request before.
    Stream(Box<ClientStream>, bool),
    /// A dedicated connection, because the backend negotiated HTTP/1.1.
    Http1(MaybeTlsStream),
    /// The backend negotiated HTTP/1.1, and another request received that connection.
    NeedsNew,
}

impl SharedConnections {
    /// The connections to the backend of `lease`. Returns `None` if they cannot be shared, because
    /// they start with a PROXY header or the backend is no longer in use.
    pub(crate) fn for_lease(
        &mut self,
        pool: &Arc<Pool>,
        lease: &Lease,
        idle_quota: Option<&Arc<IdleQuota>>,
    ) -> Option<&Arc<SharedBackend>> {
        let backend = lease.backend();
        if !backend.allows_reuse() {
            return None;
        }
        let key = (Arc::as_ptr(backend).addr(), Arc::as_ptr(pool).addr());
        Some(self.by_backend.entry(key).or_insert_with(|| {
            let (backend, pool) = (Arc::clone(backend), Arc::downgrade(pool));
            let state = State { clients: Clients::new(idle_quota.cloned()), ..State::default() };
            Arc::new(SharedBackend { backend, pool, state: Mutex::new(state) })
        }))
    }

    /// Closes the connections that have had no stream since `cutoff`.
    pub(crate) fn close_idle(&self, cutoff: Instant) {
        for shared in self.by_backend.values() {
            shared.state.lock().clients.close_idle_since(cutoff);
        }
    }

    /// Drops expired connections, and those to backends that are removed, drained, down or part of
    /// a replaced pool. Their open streams still complete. Call about once per second.
    pub(crate) fn prune(&mut self, now: Instant) {
        self.by_backend.retain(|_, shared| {
            let is_reusable = shared.backend.allows_reuse();
            let state = &mut *shared.state.lock();
            state.clients.prune(now, is_reusable);
            let fallbacks = [&mut state.negotiates_http1_until, &mut state.requires_http1_until];
            let has_fallback = fallbacks.into_iter().flatten().any(|until| now < *until);
            !state.clients.is_empty() || is_reusable && has_fallback
        });
    }
}

impl SharedBackend {
    /// Opens a stream for `client` if a connection has capacity and none of its requests is waiting.
    /// The `bool` is whether that connection has served a request before.
    pub(super) fn take_stream(
        self: &Arc<Self>,
        client: ClientKey,
    ) -> Option<(Box<ClientStream>, bool)> {
        let (mut stream, is_reused) = self.state.lock().clients.take_stream(client)?;
        stream.set_observer(Arc::<Self>::clone(self), client);
        Some((stream, is_reused))
    }

    /// Whether the backend has recently negotiated HTTP/1.1.
    pub(super) fn has_negotiated_http1(&self, now: Instant) -> bool {
        self.state.lock().negotiates_http1_until.is_some_and(|until| now < until)
    }

    /// Whether the backend has recently required HTTP/1.1 for a request.
    pub(super) fn has_required_http1(&self, now: Instant) -> bool {
        self.state.lock().requires_http1_until.is_some_and(|until| now < until)
    }

    /// Takes a stream of an existing connection, or waits for one. The waiting requests of one
    /// client share their connection attempts.
    ///
    /// # Errors
    /// As for [`Pool::connect`], and [`DialError::Deadline`] if no stream is free by `deadline`.
    pub(in crate::upstream) async fn wait_for_stream(
        self: &Arc<Self>,
        client: ClientKey,
        deadline: Instant,
    ) -> Result<StreamGrant, DialError> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().clients.add_waiter(client, sender);
        self.dispatch_streams(client);
        let remaining = deadline.saturating_duration_since(time::now());
        match timeout(remaining, receiver).await {
            Ok(Ok(Ok(grant))) => Ok(grant),
            Ok(Ok(Err(error))) => Err(error.clone_for_waiter()),
            Ok(Err(_)) | Err(_) => Err(DialError::Deadline),
        }
    }

    /// Hands free streams to the waiting requests of `client`, opens connections for the rest, and
    /// releases the connections that the client no longer uses.
    fn dispatch_streams(self: &Arc<Self>, client: ClientKey) {
        let mut state = self.state.lock();
        let grants = state.clients.match_waiters(client);
        let new_connections = state.clients.start_connects(client);
        state.clients.release_unused(client, time::now);
        drop(state);
        for _ in 0..new_connections {
            PendingConnect::spawn(Arc::clone(self), client);
        }
        for (waiter, mut stream, is_reused) in grants {
            stream.set_observer(Arc::<Self>::clone(self), client);
            // If the request was cancelled, dropping its stream calls this function again.
            let _ = waiter.send(Ok(StreamGrant::Stream(stream, is_reused)));
        }
    }
}

impl StreamObserver for SharedBackend {
    fn on_stream_end(self: Arc<Self>, client: ClientKey) {
        self.dispatch_streams(client);
    }

    /// Closes the backend's idle connections after one connection was lost. If its host has
    /// rebooted, they are dead too, and the request must not be resent on one of them.
    fn on_connection_lost(&self) {
        self.state.lock().clients.close_idle();
    }

    fn on_http1_required(&self) {
        self.state.lock().requires_http1_until = Some(time::now() + HTTP1_FALLBACK_TTL);
    }
}
