//! Runs one file operation at a time, and limits how long callers wait. A hanging disk therefore
//! occupies only one thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::time;
use tidegate_credentials::DiskError;
use tokio::sync::oneshot;
use tokio::time::timeout;

#[derive(Default)]
pub(super) struct DiskQueue {
    /// The thread owns the guard, so an operation that has timed out still excludes the next.
    turn: Arc<tokio::sync::Mutex<()>>,
    busy_since: Arc<Mutex<Option<Instant>>>,
}

impl DiskQueue {
    /// Runs `operation`, and waits at most `limit`. An operation that has started by then continues.
    /// Fails immediately if an earlier operation has exceeded `limit` already.
    pub(super) async fn run(
        &self,
        limit: Duration,
        operation: impl FnOnce() -> Result<(), DiskError> + Send + 'static,
    ) -> Result<(), DiskError> {
        if self.is_busy_for(limit) {
            return Err(DiskError::Stalled);
        }
        timeout(limit, self.run_in_turn(operation)).await.unwrap_or(Err(DiskError::Stalled))
    }

    /// Whether the current operation has been running for at least `duration`.
    pub(super) fn is_busy_for(&self, duration: Duration) -> bool {
        self.busy_since.lock().is_some_and(|since| time::now() >= since + duration)
    }

    async fn run_in_turn(
        &self,
        operation: impl FnOnce() -> Result<(), DiskError> + Send + 'static,
    ) -> Result<(), DiskError> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let busy_since = Arc::clone(&self.busy_since);
        let (sender, receiver) = oneshot::channel();
        // With `spawn_blocking`, a hanging disk would keep the runtime from shutting down.
        thread::Builder::new().name("credentials".to_owned()).spawn(move || {
            *busy_since.lock() = Some(time::now());
            // redb can panic on a file that was overwritten while it was open.
            let result = catch_unwind(AssertUnwindSafe(operation));
            *busy_since.lock() = None;
            drop(turn);
            if let Ok(result) = result {
                let _ = sender.send(result);
            }
        })?;
        receiver.await.unwrap_or_else(|_| Err(DiskError::Unusable("the database panicked".into())))
    }
}
