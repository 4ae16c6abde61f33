//! The current process's record of one old process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::frame::Attachments;
use super::link::Link;
use super::protocol::{ProcessState, Request};
use crate::base::time;

/// A process that was replaced and is still draining.
pub(super) struct OldProcess {
    pub(super) link: Arc<Link>,
    pub(super) state: Mutex<ProcessState>,
    /// When the process must have closed its connections.
    pub(super) deadline: watch::Sender<Instant>,
    /// Requests a report before the next regular one.
    pub(super) wake: Notify,
    /// The number of recounts that have been requested, and that reports have satisfied.
    pub(super) recounts_requested: AtomicU64,
    pub(super) recounts_done: watch::Sender<u64>,
}

impl OldProcess {
    pub(super) fn new(state: ProcessState, link: Arc<Link>) -> Self {
        let remaining = Duration::from_millis(state.deadline_ms.saturating_sub(time::unix_ms()));
        OldProcess {
            link,
            state: Mutex::new(state),
            deadline: watch::Sender::new(time::now() + remaining),
            wake: Notify::new(),
            recounts_requested: AtomicU64::new(0),
            recounts_done: watch::Sender::new(0),
        }
    }

    pub(super) fn state(&self) -> ProcessState {
        self.state.lock().clone()
    }

    /// Makes the process close its idle connections now, and all others after `limit`.
    pub(super) fn stop(&self, limit: Duration) {
        let timeout_ms = limit.as_millis() as u64;
        self.link.notify(&Request::Stop { timeout_ms }, Attachments::default());
        self.deadline.send_modify(|deadline| *deadline = (*deadline).min(time::now() + limit));
        let mut state = self.state.lock();
        state.deadline_ms = state.deadline_ms.min(time::unix_ms() + timeout_ms);
    }

    /// Waits until a report that was requested after this call has been applied.
    pub(super) async fn recount(&self) {
        let number = self.recounts_requested.fetch_add(1, SeqCst) + 1;
        self.wake.notify_one();
        // `self` owns the sender, so this cannot fail.
        let _ = self.recounts_done.subscribe().wait_for(|done| *done >= number).await;
    }
}
