//! The shared state of one worker, including its count of open connections.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::net::Pauses;

use super::access_log::tap::Tap;
use super::http::HttpWorker;
use super::memory_pressure::WorkerMemory;
use super::offenses::OffenseQueue;
use super::registry::ConnectionRegistry;
use super::rule::SnapshotView;

/// The state that the listeners and connections of one worker share.
#[derive(Debug)]
pub(super) struct WorkerContext {
    pub(super) index: usize,
    pub(super) snapshot: SnapshotView,
    /// Notified when a new snapshot is published, for connections delayed by a limit.
    pub(super) reloaded: Notify,
    /// Notified when the connections to a backend must close, for fetches without a client connection.
    pub(super) cuts_changed: Notify,
    pub(super) registry: Arc<ConnectionRegistry>,
    pub(super) connections: ConnectionCount,
    pub(super) pauses: Pauses,
    pub(super) lingering: AtomicU32,
    pub(super) memory: WorkerMemory,
    /// Set by a node. Without one, nothing issues bans.
    pub(super) offenses: OnceLock<Arc<OffenseQueue>>,
    /// Set by a node. See [`WorkerContext::active_tap`].
    pub(super) tap: OnceLock<Arc<Tap>>,
    /// Only the worker itself locks this, so it is never contended.
    pub(super) http: Mutex<HttpWorker>,
    /// See [`WorkerContext::start_draining`].
    draining: AtomicBool,
    /// See [`WorkerContext::start_stopping`].
    stopping: AtomicBool,
    /// Set while the rules may lack revocations, so that no further request may be served.
    pub(super) has_outdated_rules: AtomicBool,
    /// Set while the published rules may still be rolled back.
    pub(super) is_on_probation: AtomicBool,
}

/// The number of open connections, with a notification when it reaches zero.
#[derive(Debug, Default)]
pub(super) struct ConnectionCount {
    count: AtomicU64,
    reached_zero: Notify,
}

impl WorkerContext {
    pub(super) fn new(index: usize, snapshot: impl Into<SnapshotView>) -> Self {
        WorkerContext {
            index,
            snapshot: snapshot.into(),
            reloaded: Notify::new(),
            cuts_changed: Notify::new(),
            registry: Arc::default(),
            connections: ConnectionCount::default(),
            pauses: Pauses::default(),
            lingering: AtomicU32::new(0),
            memory: WorkerMemory::default(),
            offenses: OnceLock::new(),
            tap: OnceLock::new(),
            http: Mutex::default(),
            draining: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            has_outdated_rules: AtomicBool::new(false),
            is_on_probation: AtomicBool::new(false),
        }
    }

    /// The tap, while `tidegate tail` is reading from it.
    #[inline]
    pub(super) fn active_tap(&self) -> Option<&Arc<Tap>> {
        self.tap.get().filter(|tap| tap.is_active())
    }

    /// Makes every response close its connection from now on. Idle HTTP/1 connections stay open
    /// until their next request, because a client could lose a request if they were closed.
    pub(super) fn start_draining(&self) {
        self.draining.store(true, Ordering::Relaxed);
        self.registry.wake_all();
    }

    /// Starts a graceful shutdown, which drains the worker and also closes idle connections.
    pub(super) fn start_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.start_draining();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }
}

impl ConnectionCount {
    pub(super) fn increment(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn decrement(&self) {
        if self.count.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.reached_zero.notify_waiters();
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Waits until the count is zero.
    pub(super) async fn wait_until_zero(&self) {
        loop {
            let reached_zero = self.reached_zero.notified();
            if self.count() == 0 {
                return;
            }
            reached_zero.await;
        }
    }
}
