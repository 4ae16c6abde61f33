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

use crate::net::MaybeTlsStream;

/// Oldest first. The per-thread stores own the connections.
#[derive(Debug, Default)]
pub(super) struct CappedIdle(Mutex<VecDeque<Weak<MaybeTlsStream>>>);

impl CappedIdle {
    /// Registers `stream`, which any thread may then close.
    pub(super) fn add(&self, stream: MaybeTlsStream) -> Arc<MaybeTlsStream> {
        let stream = Arc::new(stream);
        self.0.lock().push_back(Arc::downgrade(&stream));
        stream
    }

    /// Takes the connection back for use. Returns `None` if it is closed or being closed.
    pub(super) fn take(&self, stream: Arc<MaybeTlsStream>) -> Option<MaybeTlsStream> {
        {
            let mut idle = self.0.lock();
            let is_it = |one: &Weak<_>| std::ptr::eq(one.as_ptr(), Arc::as_ptr(&stream));
            // Reuse is LIFO, so search from the end.
            let index = idle.iter().rposition(is_it)?;
            idle.remove(index);
        }
        Arc::into_inner(stream)
    }

    /// Whether [`CappedIdle::shrink`] has closed `stream`.
    pub(super) fn has_ended(stream: &Arc<MaybeTlsStream>) -> bool {
        Arc::weak_count(stream) == 0
    }

    /// Closes the oldest connections until at most `most` remain.
    pub(super) fn shrink(&self, most: usize) {
        let mut idle = self.0.lock();
        if idle.len() <= most {
            return;
        }
        // Connections that their own thread has dropped are still listed.
        idle.retain(|stream| stream.strong_count() > 0);
        let beyond = idle.len().saturating_sub(most);
        let ended: Vec<_> = idle.drain(..beyond).collect();
        drop(idle);
        for stream in ended.iter().filter_map(Weak::upgrade) {
            // This fails only if the backend has already closed it.
            let _ = SockRef::from(stream.socket()).shutdown(Shutdown::Both);
        }
    }
}
