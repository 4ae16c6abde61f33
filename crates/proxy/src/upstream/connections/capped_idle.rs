//! The idle connections of all threads to a backend with a connection limit.
//!
//! The limit protects a scarce backend resource such as processes or threads. An idle connection
//! may occupy one, but must not delay a request on another worker. Idle connections therefore do
//! not count as load, and any worker that needs room closes them, whichever thread owns them.
//! Shutting down a socket, unlike reading it, needs no runtime.

use std::collections::VecDeque;
use std::net::Shutdown;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use socket2::SockRef;
use tidegate_net::MaybeTlsStream;

/// Oldest first. The per-thread stores own the connections.
#[derive(Debug, Default)]
pub(in crate::upstream) struct CappedIdle(Mutex<VecDeque<Weak<MaybeTlsStream>>>);

impl CappedIdle {
    /// Registers `stream`, which any thread may then close.
    pub(in crate::upstream) fn add(&self, stream: MaybeTlsStream) -> Arc<MaybeTlsStream> {
        let stream = Arc::new(stream);
        self.0.lock().push_back(Arc::downgrade(&stream));
        stream
    }

    /// Takes the connection back for use. Returns `None` if it is closed or being closed.
    pub(in crate::upstream) fn take(&self, stream: Arc<MaybeTlsStream>) -> Option<MaybeTlsStream> {
        {
            let mut idle = self.0.lock();
            let is_same = |entry: &Weak<_>| std::ptr::eq(entry.as_ptr(), Arc::as_ptr(&stream));
            // Reuse is LIFO, so search from the end.
            let index = idle.iter().rposition(is_same)?;
            idle.remove(index);
        }
        Arc::into_inner(stream)
    }

    /// Whether [`CappedIdle::shrink`] has closed `stream`.
    pub(super) fn is_evicted(stream: &Arc<MaybeTlsStream>) -> bool {
        // The list of idle connections has the only weak reference, and drops it on eviction.
        Arc::weak_count(stream) == 0
    }

    /// Closes the oldest connections until at most `max` remain.
    pub(in crate::upstream) fn shrink(&self, max: usize) {
        let mut idle = self.0.lock();
        if idle.len() <= max {
            return;
        }
        // Connections that their own thread has dropped are still listed.
        idle.retain(|stream| stream.strong_count() > 0);
        let excess = idle.len().saturating_sub(max);
        let evicted: Vec<_> = idle.drain(..excess).collect();
        drop(idle);
        for stream in evicted.iter().filter_map(Weak::upgrade) {
            // This fails only if the backend has already closed it.
            let _ = SockRef::from(stream.socket()).shutdown(Shutdown::Both);
        }
    }
}
