//! Runs file operations on a separate thread, and limits how long callers wait for them.
//!
//! A stalled disk blocks a thread indefinitely. Tokio's blocking pool is unsuitable, because retries
//! would fill it, and reloads need it too. A queue occupies at most one thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};

use tidegate_base::common::time;
use tidegate_cluster::state::DiskActivity;
use tokio::sync::{Mutex, MutexGuard, oneshot};
use tokio::time::{sleep, timeout};

/// A disk counts as stalled once a single operation has taken this long.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Runs one operation at a time, in FIFO order. If a caller stops waiting, an operation that has
/// started continues, and an operation that has not started is discarded.
#[derive(Default)]
pub(crate) struct DiskQueue {
    /// The thread owns the guard, so an operation that has timed out still excludes the next.
    turn: Arc<Mutex<()>>,
    activity: DiskActivity,
}

impl DiskQueue {
    /// Runs `operation`, and waits for it unless the disk stalls. Only the first callers notice a
    /// delay, because later ones fail immediately.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if self.is_stalled() {
            return Err(stall_error());
        }
        tokio::select! {
            biased;
            result = self.run_without_limit(operation) => result,
            () = self.wait_for_stall() => Err(stall_error()),
        }
    }

    /// Like [`DiskQueue::run`], but `limit` includes the time in the queue.
    pub(crate) async fn run_within<T: Send + 'static>(
        &self,
        limit: Duration,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        if self.is_busy_for(limit) {
            return Err(stall_error());
        }
        timeout(limit, self.run_without_limit(operation)).await.map_err(|_| stall_error())?
    }

    /// Runs `operation` for a background task that has nothing else to do.
    pub(crate) async fn run_without_limit<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let activity = self.activity.clone();
        let (sender, receiver) = oneshot::channel();
        spawn(Box::new(move || {
            // redb can panic on a file that was overwritten while it was open.
            let result = activity.track(|| catch_unwind(AssertUnwindSafe(operation)).ok());
            drop(turn);
            let _ = sender.send(result);
        }))?;
        receiver.await.ok().flatten().ok_or_else(panic_error)
    }

    /// Waits for the operations that are running or queued.
    pub(crate) async fn wait_until_idle(&self) {
        drop(self.turn.lock().await);
    }

    /// Keeps operations from starting while the guard exists. Returns `None` if one is running.
    pub(crate) fn try_pause(&self) -> Option<MutexGuard<'_, ()>> {
        self.turn.try_lock().ok()
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_busy_for(STALL_TIMEOUT)
    }

    /// Whether the current operation has been running for at least `duration`.
    pub(crate) fn is_busy_for(&self, duration: Duration) -> bool {
        self.activity.is_busy_for(time::now(), duration)
    }

    pub(crate) fn activity(&self) -> DiskActivity {
        self.activity.clone()
    }

    async fn wait_for_stall(&self) {
        loop {
            // Two checks must agree, because a pause of the whole process also looks like a stall.
            let was_stalled = self.is_stalled();
            sleep(STALL_CHECK_INTERVAL).await;
            if was_stalled && self.is_stalled() {
                return;
            }
        }
    }
}

/// Blocks for `operation`, but at most for [`STALL_TIMEOUT`]. This is for synchronous code that only
/// an operator's action reaches, because every call during a stall leaves a thread behind.
pub(crate) fn block_on_disk<T: Send + 'static>(
    operation: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = mpsc::channel();
    spawn(Box::new(move || drop(sender.send(operation()))))?;
    receiver.recv_timeout(STALL_TIMEOUT).map_err(|error| match error {
        mpsc::RecvTimeoutError::Timeout => stall_error(),
        mpsc::RecvTimeoutError::Disconnected => panic_error(),
    })
}

pub(crate) fn stall_error() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the disk does not respond")
}

fn panic_error() -> io::Error {
    io::Error::other("the operation panicked")
}

/// The box keeps the thread's code from being compiled once for each operation.
fn spawn(task: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    thread::Builder::new().name("disk".to_owned()).spawn(task).map(drop)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tidegate_test_support::wait::wait_until;

    use super::*;

    #[tokio::test]
    async fn abandoned_operation_finishes_only_if_it_has_started() {
        let (queue, (sender, finished)) = (DiskQueue::default(), mpsc::channel());
        let (resume, stall) = mpsc::channel::<()>();
        let (first, second) = (sender.clone(), sender.clone());
        let stalled = move || {
            let _ = stall.recv();
            first.send(1).unwrap();
        };
        let error = queue.run_within(Duration::from_millis(1), stalled).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        wait_until("the operation starts", || queue.is_busy_for(Duration::ZERO)).await;
        assert!(queue.run_without_limit(move || second.send(2)).now_or_never().is_none());

        drop(resume);
        queue.run_without_limit(move || sender.send(3)).await.unwrap().unwrap();
        assert_eq!(Vec::from_iter(finished), [1, 3]);
        assert!(!queue.is_busy_for(Duration::ZERO));
    }
}
