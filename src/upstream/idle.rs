//! Idle HTTP/1.1 keep-alive connections to backends.
//!
//! Each worker has its own store and needs no lock, because a socket belongs to its thread's
//! runtime. Connections are keyed by the pool's backend object. A reload that changes the pool
//! creates new objects, so a connection with outdated TLS settings is never reused.
//!
//! An idle connection holds no slot. It counts neither as load nor against `max_connections`, which
//! for HTTP limits concurrent requests. Active and idle connections on this node together still
//! stay within that limit; see [`super::capped_idle`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::backend::{BackendCounters, Lease, PoolBackend};
use super::capped_idle::CappedIdle;
use crate::net::MaybeTlsStream;

/// Limits on the number and lifetime of idle connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdleLimits {
    /// Maximum per backend and thread.
    pub(crate) per_backend: usize,
    /// Maximum per thread.
    pub(crate) total: usize,
    /// Maximum idle time.
    pub(crate) timeout: Duration,
}

impl Default for IdleLimits {
    /// There are never more idle connections than there were concurrent requests, so the counts
    /// only bound what a burst leaves behind until the timeout. Lower counts would cause constant
    /// reconnects under a load just above them, and a few HTTP/2 clients can send hundreds of
    /// concurrent requests.
    ///
    /// The timeout is below the 5 s after which Node.js, Apache and uvicorn close a connection
    /// (nginx uses 75 s, many others 60 s). A request sent at that moment is lost, and cannot be
    /// retried unless it is idempotent. Reconnecting every few seconds costs very little.
    fn default() -> Self {
        IdleLimits { per_backend: 1024, total: 2048, timeout: Duration::from_secs(4) }
    }
}

/// The idle connections of one worker thread.
#[derive(Debug, Default)]
pub(crate) struct IdleConnections {
    limits: IdleLimits,
    /// Keyed by the backend's pointer, which is unique while the entry holds a reference.
    by_backend: BTreeMap<usize, IdleBackend>,
    total: usize,
}

#[derive(Debug)]
struct IdleBackend {
    backend: Arc<PoolBackend>,
    /// The most recently used connection is last.
    connections: Vec<IdleConnection>,
}

#[derive(Debug)]
struct IdleConnection {
    stream: IdleStream,
    until: Instant,
}

#[derive(Debug)]
pub(super) enum IdleStream {
    Uncapped(MaybeTlsStream),
    /// Other threads may close it.
    Capped(Arc<MaybeTlsStream>),
}

impl IdleConnections {
    pub(crate) fn new(limits: IdleLimits) -> Self {
        IdleConnections { limits, ..IdleConnections::default() }
    }

    /// The number of idle connections.
    pub(crate) fn len(&self) -> usize {
        self.total
    }

    /// Takes the most recently used connection to the backend of `lease` that is open and has no
    /// unread data. Unsolicited bytes would be mistaken for the next response.
    ///
    /// The runtime's readiness state is as recent as the event that delivered the request, which is
    /// usually enough. `ask_kernel` spends a system call to be sure, for a request that cannot be
    /// retried.
    pub(crate) fn take(
        &mut self,
        lease: &Lease,
        now: Instant,
        ask_kernel: bool,
    ) -> Option<MaybeTlsStream> {
        let idle = self.by_backend.get_mut(&key(lease.backend()))?;
        while let Some(IdleConnection { stream, until }) = idle.connections.pop() {
            self.total -= 1;
            if now < until
                && let Some(mut stream) = stream.take(&idle.backend.counters)
                && stream.is_quiet(ask_kernel)
            {
                return Some(stream);
            }
        }
        None
    }

    /// Stores `stream` as idle and releases `lease`. The response must be complete with no bytes
    /// after it, and both sides must allow keep-alive. `rest` is the number of seconds for
    /// which the backend keeps the connection open.
    ///
    /// The connection is closed instead if the store is full, the backend is no longer in use, or
    /// it started with a PROXY header and thus belongs to one client.
    pub(crate) fn put(&mut self, lease: Lease, stream: MaybeTlsStream, now: Instant, rest: u8) {
        let backend = lease.backend();
        if self.total >= self.limits.total || !backend.keeps_idle() || rest == 0 {
            return;
        }
        let idle = self.by_backend.entry(key(backend)).or_insert_with(|| IdleBackend {
            backend: Arc::clone(backend),
            connections: Vec::new(),
        });
        if idle.connections.len() >= self.limits.per_backend {
            return;
        }
        let stream = IdleStream::new(stream, backend);
        let until = now + self.limits.timeout.min(Duration::from_secs(rest.into()));
        idle.connections.push(IdleConnection { stream, until });
        self.total += 1;
        // Release the slot last, because the next request may look for this very connection.
        drop(lease);
    }

    /// Closes expired connections, and those to backends that are removed, drained, down or part of
    /// a replaced pool. Call about once per second while any connection is idle.
    pub(crate) fn prune(&mut self, now: Instant) {
        self.by_backend.retain(|_, IdleBackend { backend, connections }| {
            if backend.shared_cap.is_some() {
                // Other nodes may have taken the slots that these connections occupy.
                backend.make_room();
            }
            let used = backend.keeps_idle();
            connections.retain(|one| used && now < one.until && !one.stream.has_ended());
            !connections.is_empty()
        });
        self.total = self.by_backend.values().map(|idle| idle.connections.len()).sum();
    }
}

impl IdleStream {
    pub(super) fn new(stream: MaybeTlsStream, backend: &PoolBackend) -> Self {
        match backend.cap {
            None => IdleStream::Uncapped(stream),
            Some(_) => IdleStream::Capped(backend.counters.idle.add(stream)),
        }
    }

    /// The connection, unless it was closed to stay within the backend's connection limit.
    pub(super) fn take(self, counters: &BackendCounters) -> Option<MaybeTlsStream> {
        match self {
            IdleStream::Uncapped(stream) => Some(stream),
            IdleStream::Capped(stream) => counters.idle.take(stream),
        }
    }

    fn has_ended(&self) -> bool {
        matches!(self, IdleStream::Capped(stream) if CappedIdle::has_ended(stream))
    }
}

fn key(backend: &Arc<PoolBackend>) -> usize {
    Arc::as_ptr(backend).addr()
}
