//! Connections to backends that rest between two requests of HTTP.
//!
//! Each worker thread has a store of its own, without a lock: a socket belongs to the runtime of its
//! thread. A connection is found again by the backend *of its pool*. A reload that changes the pool
//! makes new ones, so that a connection made with other TLS settings is never used.
//!
//! A resting connection has no place at its backend: it counts neither as load nor against
//! `max_connections`, which for HTTP is the number of requests at once. Where there is such a cap,
//! the connections in use and those at rest on this node are still never more than it, see
//! [`super::capped_idle`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::backend::{BackendCounters, Lease, PoolBackend};
use super::capped_idle::CappedIdle;
use crate::net::MaybeTlsStream;

/// How many connections rest, and how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdleLimits {
    /// To one backend, on one thread.
    pub(crate) per_backend: usize,
    /// To all backends, on one thread.
    pub(crate) total: usize,
    /// Longest rest.
    pub(crate) timeout: Duration,
}

impl Default for IdleLimits {
    /// No more connections can rest than there were requests at once, so the counts only bound what
    /// a burst leaves behind, for as long as the timeout; a lower one would close and make
    /// connections all the time under a load just above it. A few clients of HTTP/2 are enough for
    /// hundreds of requests at once.
    ///
    /// The timeout is below the 5 seconds after which Node.js, Apache and uvicorn close a connection
    /// themselves (nginx has 75, many others 60): a request that is sent at that very moment is
    /// lost, and one that changes something cannot be sent again. A new connection every few seconds
    /// costs next to nothing.
    fn default() -> Self {
        IdleLimits { per_backend: 1024, total: 2048, timeout: Duration::from_secs(4) }
    }
}

/// The idle connections of one worker thread.
#[derive(Debug, Default)]
pub(crate) struct IdleConnections {
    limits: IdleLimits,
    /// By the backend's place in memory, which is its own for as long as it is held here.
    by_backend: BTreeMap<usize, IdleBackend>,
    total: usize,
}

#[derive(Debug)]
struct IdleBackend {
    backend: Arc<PoolBackend>,
    /// The latest last.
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
    /// Other threads may end it.
    Capped(Arc<MaybeTlsStream>),
}

impl IdleConnections {
    /// None yet.
    pub(crate) fn new(limits: IdleLimits) -> Self {
        IdleConnections { limits, ..IdleConnections::default() }
    }

    /// Connections that rest.
    pub(crate) fn len(&self) -> usize {
        self.total
    }

    /// The connection to the backend of `lease` that has rested least, if there is one that is alive
    /// and silent: bytes that nobody asked for would be taken for the next answer.
    ///
    /// What the runtime saw of it is as new as the event that brought the request, and mostly
    /// enough. `ask_kernel` is for a request that must not be lost, and costs a system call.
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

    /// Gives the place of `lease` back, and lets its connection rest. An answer must have ended on
    /// it, with nothing behind, and both sides must want to go on. It is closed instead when there
    /// is no room, when the backend is not used any more, and when it began with a PROXY header, by
    /// which the backend takes it for one client's. `rest`: seconds for which the backend leaves it open.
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
        // The place goes back last: who gets it may be about to look for this very connection.
        drop(lease);
    }

    /// Closes what has rested too long, and what rests at backends that are not used any more: gone
    /// from the pool, drained, down, or of a pool that was replaced. To be called every second or
    /// so while any connection rests.
    pub(crate) fn prune(&mut self, now: Instant) {
        self.by_backend.retain(|_, IdleBackend { backend, connections }| {
            if backend.shared_cap.is_some() {
                // Other nodes may have taken the places that this one's connections rest on.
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
