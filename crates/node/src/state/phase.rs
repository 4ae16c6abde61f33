//! The position of this process between startup, upgrades and shutdown.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use tidegate_base::common::time;
use tidegate_cluster::Cluster;
use tokio::sync::watch;

/// How long readiness waits for a cluster peer to respond.
const PEER_CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// The flags that the lifecycle sets, and by which services decide what they may do.
pub(crate) struct Phase {
    pub(crate) started: Instant,
    /// Whether this process has replaced another in a binary upgrade.
    pub(crate) is_successor: bool,
    is_taking_over: AtomicBool,
    is_serving: AtomicBool,
    is_awaiting_state: AtomicBool,
    is_upgrading: AtomicBool,
    superseded: watch::Sender<bool>,
    draining: watch::Sender<bool>,
}

impl Phase {
    pub(crate) fn new(started: Instant, is_successor: bool) -> Self {
        Phase {
            started,
            is_successor,
            is_taking_over: AtomicBool::new(is_successor),
            is_serving: AtomicBool::new(false),
            is_awaiting_state: AtomicBool::new(false),
            is_upgrading: AtomicBool::new(false),
            superseded: watch::Sender::new(false),
            draining: watch::Sender::new(false),
        }
    }

    /// Whether the first health checks are done and the listeners have been opened.
    pub(crate) fn is_serving(&self) -> bool {
        self.is_serving.load(SeqCst)
    }

    /// Whether the node has started with an empty disk, and its cluster may have state that it lacks.
    pub(crate) fn is_awaiting_state(&self) -> bool {
        self.is_awaiting_state.load(SeqCst)
    }

    /// Whether shutdown has started.
    pub(crate) fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Whether this node has just started, and no cluster peer has responded yet.
    pub(crate) fn is_waiting_for_peers(&self, cluster: Option<&Cluster>) -> bool {
        let is_new = !self.is_successor && time::now() - self.started < PEER_CONTACT_TIMEOUT;
        is_new && cluster.is_some_and(|cluster| !cluster.has_peer_responded())
    }

    /// Whether this process is starting as the successor of a running one. Until it has taken over,
    /// it must not accept connections, gossip or write to `state_dir`.
    pub(crate) fn is_taking_over(&self) -> bool {
        self.is_taking_over.load(SeqCst)
    }

    /// Whether a new process is taking over or has done so. This process must then not write to
    /// `state_dir`.
    pub(crate) fn is_superseded(&self) -> bool {
        *self.superseded.borrow()
    }

    /// Whether an upgrade of this process has been requested and has not failed.
    pub(crate) fn is_upgrading(&self) -> bool {
        self.is_upgrading.load(SeqCst)
    }

    /// Waits until a handover in progress has failed. Never returns if it succeeds.
    pub(crate) async fn wait_until_current(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.superseded.subscribe().wait_for(|is_superseded| !is_superseded).await;
    }

    pub(crate) fn watch_superseded(&self) -> watch::Receiver<bool> {
        self.superseded.subscribe()
    }

    pub(crate) fn watch_draining(&self) -> watch::Receiver<bool> {
        self.draining.subscribe()
    }

    /// Whether an admin request, such as a long poll for events, is watching for the shutdown.
    pub(crate) fn has_drain_watchers(&self) -> bool {
        self.draining.receiver_count() > 0
    }

    pub(crate) fn finish_takeover(&self) {
        self.is_taking_over.store(false, SeqCst);
    }

    pub(crate) fn start_serving(&self) {
        self.is_serving.store(true, SeqCst);
    }

    pub(crate) fn set_awaiting_state(&self, is_awaiting: bool) {
        self.is_awaiting_state.store(is_awaiting, SeqCst);
    }

    /// Returns false if another upgrade is in progress.
    pub(crate) fn try_start_upgrade(&self) -> bool {
        !self.is_upgrading.swap(true, SeqCst)
    }

    pub(crate) fn cancel_upgrade(&self) {
        self.is_upgrading.store(false, SeqCst);
    }

    pub(crate) fn set_superseded(&self, is_superseded: bool) {
        self.superseded.send_replace(is_superseded);
    }

    pub(crate) fn start_draining(&self) {
        self.draining.send_replace(true);
    }
}
