//! The shared state of one worker, including its count of open connections.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use tidegate_base::common::View;
use tidegate_net::Pauses;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::kernel_link::KernelLink;
use super::registry::ConnectionRegistry;
use crate::access_log::tap::Tap;
use crate::http::HttpWorker;
use crate::memory::pressure::WorkerMemory;
use crate::offenses::OffenseQueue;
use crate::rule::{Rule, Snapshot};

/// The state that the listeners and connections of one worker share.
#[derive(Debug)]
// The alignment keeps the state of different workers on separate cache lines.
#[repr(align(64))]
pub(crate) struct WorkerContext {
    pub(crate) index: usize,
    pub(crate) snapshot: View<Snapshot>,
    /// Notified when a new snapshot is published, for connections delayed by a limit.
    pub(crate) reloaded: Notify,
    /// Notified when the connections to a backend must close, for fetches without a client connection.
    pub(crate) cuts_changed: Notify,
    pub(crate) registry: Arc<ConnectionRegistry>,
    /// Set when the first connection is parked, so that any thread can spawn the task that resumes it.
    pub(crate) runtime: OnceLock<Handle>,
    pub(crate) connections: ConnectionCount,
    pub(crate) pauses: Pauses,
    pub(crate) lingering: AtomicU32,
    pub(crate) memory: WorkerMemory,
    pub(crate) descriptors: WorkerDescriptors,
    /// Set by a node. Without one, nothing issues bans.
    pub(crate) offenses: OnceLock<Arc<OffenseQueue>>,
    /// Set by a node. See [`WorkerContext::active_tap`].
    pub(crate) tap: OnceLock<Arc<Tap>>,
    /// Set once the node has started to forward in the kernel.
    pub(crate) kernel: OnceLock<Arc<KernelLink>>,
    /// Only the worker itself locks this, so it is never contended.
    pub(crate) http: Mutex<HttpWorker>,
    /// See [`WorkerContext::start_draining`].
    draining: AtomicBool,
    /// See [`WorkerContext::start_stopping`].
    stopping: AtomicBool,
    /// Set while the rules may lack revocations, so that no further request may be served.
    pub(crate) has_outdated_rules: AtomicBool,
    /// Set while the published rules may still be rolled back.
    pub(crate) is_on_probation: AtomicBool,
}

/// The descriptor state of one worker.
#[derive(Debug, Default)]
pub(crate) struct WorkerDescriptors {
    /// Idle client connections that were closed to free their descriptors.
    pub(crate) closed_connections: AtomicU64,
    /// The worker must close the backend connections that have been idle since this time.
    pub(super) backend_cutoff: watch::Sender<Option<Instant>>,
}

/// The number of open connections, with a notification when it reaches zero.
#[derive(Debug, Default)]
pub(crate) struct ConnectionCount {
    count: AtomicU64,
    reached_zero: Notify,
}

impl WorkerContext {
    pub(crate) fn new(index: usize, snapshot: View<Snapshot>) -> Self {
        WorkerContext {
            index,
            snapshot,
            reloaded: Notify::new(),
            cuts_changed: Notify::new(),
            registry: Arc::default(),
            runtime: OnceLock::new(),
            connections: ConnectionCount::default(),
            pauses: Pauses::default(),
            lingering: AtomicU32::new(0),
            memory: WorkerMemory::default(),
            descriptors: WorkerDescriptors::default(),
            offenses: OnceLock::new(),
            tap: OnceLock::new(),
            kernel: OnceLock::new(),
            http: Mutex::default(),
            draining: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            has_outdated_rules: AtomicBool::new(false),
            is_on_probation: AtomicBool::new(false),
        }
    }

    /// The tap, while `tidegate tail` is reading from it.
    #[inline]
    pub(crate) fn active_tap(&self) -> Option<&Arc<Tap>> {
        self.tap.get().filter(|tap| tap.is_active())
    }

    /// The current version of `rule` if a reload has replaced it. Returns `None` if the rule is
    /// unchanged or was removed.
    pub(crate) fn reloaded_rule(&self, rule: &Arc<Rule>) -> Option<Arc<Rule>> {
        let snapshot = self.snapshot.load();
        let current = snapshot.rule(&rule.plan.name)?;
        // A rule with the same name but new counters is a different rule.
        let is_replacement =
            Arc::ptr_eq(&current.stats, &rule.stats) && !Arc::ptr_eq(current, rule);
        is_replacement.then(|| Arc::clone(current))
    }

    /// Makes every response close its connection from now on. Idle HTTP/1 connections stay open
    /// until their next request, because a client could lose a request if they were closed.
    pub(crate) fn start_draining(&self) {
        self.draining.store(true, Ordering::Relaxed);
        self.registry.wake_all();
    }

    /// Starts a graceful shutdown, which drains the worker and also closes idle connections.
    pub(super) fn start_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.start_draining();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }
}

impl ConnectionCount {
    pub(crate) fn increment(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn decrement(&self) {
        if self.count.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.reached_zero.notify_waiters();
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Waits until the count is zero.
    pub(crate) async fn wait_until_zero(&self) {
        loop {
            let reached_zero = self.reached_zero.notified();
            if self.count() == 0 {
                return;
            }
            reached_zero.await;
        }
    }
}
