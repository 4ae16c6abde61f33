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

use tidegate_net::MaybeTlsStream;

use super::capped_idle::CappedIdle;
use super::idle_quota::{IdlePermit, IdleQuota};
use crate::upstream::backend::{BackendCounters, Lease, PoolBackend};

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
    opened_at: Instant,
    idle_since: Instant,
    expires_at: Instant,
    _permit: Option<IdlePermit>,
}

#[derive(Debug)]
pub(in crate::upstream) enum IdleStream {
    Uncapped(MaybeTlsStream),
    /// Other threads may close this connection to stay within the backend's connection limit.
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
    /// unread data. Unsolicited bytes would be mistaken for the next response. Also returns the time
    /// at which it was opened.
    ///
    /// The runtime's readiness state is as recent as the event that delivered the request, which is
    /// usually enough. `use_syscall` queries the kernel to be sure, for a request that cannot be
    /// retried. Such a request gets no connection if the backend has recently closed idle ones.
    pub(crate) fn take(
        &mut self,
        lease: &Lease,
        now: Instant,
        use_syscall: bool,
    ) -> Option<(MaybeTlsStream, Instant)> {
        let idle = self.by_backend.get_mut(&backend_key(lease.backend()))?;
        let counters = &idle.backend.counters;
        if use_syscall && counters.activity.claim_replacement(counters.age(now)) {
            // The new connection takes the place of this one, so that idle ones do not accumulate.
            self.total -= usize::from(idle.connections.pop().is_some());
            return None;
        }
        while let Some(IdleConnection { stream, opened_at, expires_at, .. }) =
            idle.connections.pop()
        {
            self.total -= 1;
            if now < expires_at
                && let Some(mut stream) = stream.take(counters)
            {
                if stream.is_reusable(use_syscall) {
                    return Some((stream, opened_at));
                }
                counters.activity.record_early_close(counters.age(now));
            }
        }
        None
    }

    /// Stores `stream` as idle and releases `lease`. The response must be complete with no bytes
    /// after it, and both sides must allow keep-alive. `keep_alive_secs` is the time for which the
    /// backend keeps the connection open.
    ///
    /// The connection is closed instead if the store or `quota` is full, the backend is no longer in
    /// use, or it started with a PROXY header and thus belongs to one client.
    #[inline]
    pub(crate) fn put(
        &mut self,
        lease: Lease,
        (stream, opened_at): (MaybeTlsStream, Instant),
        now: Instant,
        keep_alive_secs: u8,
        quota: Option<&Arc<IdleQuota>>,
    ) {
        let backend = lease.backend();
        if self.total >= self.limits.total || !backend.allows_reuse() || keep_alive_secs == 0 {
            return;
        }
        let idle = self.by_backend.entry(backend_key(backend)).or_insert_with(|| IdleBackend {
            backend: Arc::clone(backend),
            connections: Vec::new(),
        });
        let permit = quota.and_then(IdleQuota::try_acquire);
        if idle.connections.len() >= self.limits.per_backend || quota.is_some() && permit.is_none()
        {
            return;
        }
        let stream = IdleStream::new(stream, backend);
        let expires_at = now + self.limits.timeout.min(Duration::from_secs(keep_alive_secs.into()));
        idle.connections.push(IdleConnection {
            stream,
            opened_at,
            idle_since: now,
            expires_at,
            _permit: permit,
        });
        self.total += 1;
        // Release the slot last, because the next request may look for this very connection.
        drop(lease);
    }

    /// Closes the connections that have been idle since `cutoff`.
    pub(crate) fn close_idle(&mut self, cutoff: Instant) {
        for IdleBackend { connections, .. } in self.by_backend.values_mut() {
            let count = connections.partition_point(|connection| connection.idle_since <= cutoff);
            connections.drain(..count);
            self.total -= count;
        }
        self.by_backend.retain(|_, idle| !idle.connections.is_empty());
    }

    /// Closes expired connections, and those to backends that are removed, drained, down or part of
    /// a replaced pool. Call about once per second while any connection is idle.
    pub(crate) fn prune(&mut self, now: Instant) {
        self.by_backend.retain(|_, IdleBackend { backend, connections }| {
            if backend.shared_cap.is_some() {
                // Other nodes may have taken the slots that these connections occupy.
                backend.close_excess_idle();
            }
            let reusable = backend.allows_reuse();
            connections.retain(|connection| {
                reusable && now < connection.expires_at && !connection.stream.is_evicted()
            });
            !connections.is_empty()
        });
        self.total = self.by_backend.values().map(|idle| idle.connections.len()).sum();
    }
}

impl IdleStream {
    /// Wraps an idle connection. If the backend has a connection limit, the connection is
    /// registered so that any worker can close it to make room.
    pub(in crate::upstream) fn new(stream: MaybeTlsStream, backend: &PoolBackend) -> Self {
        match backend.cap {
            None => IdleStream::Uncapped(stream),
            Some(_) => IdleStream::Capped(backend.counters.idle.add(stream)),
        }
    }

    /// The connection, unless it was closed to stay within the backend's connection limit.
    pub(in crate::upstream) fn take(self, counters: &BackendCounters) -> Option<MaybeTlsStream> {
        match self {
            IdleStream::Uncapped(stream) => Some(stream),
            IdleStream::Capped(stream) => counters.idle.take(stream),
        }
    }

    fn is_evicted(&self) -> bool {
        matches!(self, IdleStream::Capped(stream) if CappedIdle::is_evicted(stream))
    }
}

fn backend_key(backend: &Arc<PoolBackend>) -> usize {
    Arc::as_ptr(backend).addr()
}
