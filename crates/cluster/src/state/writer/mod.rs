//! The thread that writes the state. It writes the newest state at most once per second, skipping
//! intermediate ones. Failed writes are retried indefinitely with exponential backoff. The
//! overrides of a command are written immediately.

mod files;
mod requests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use tidegate_base::common::{NodeId, time};

use self::files::StateFiles;
pub(crate) use self::requests::OverrideSaver;
use self::requests::{SaveRequest, reply, serve_requests_for};
use super::dir::StateDir;
use super::{DiskActivity, State};
use crate::overrides::Overrides;

/// Log target. It differs from the module path because `log.level` filters may name it.
const LOG_TARGET: &str = "tidegate::cluster::state::keeper";

/// Minimum interval between writes, so that a burst of changes does not cause a burst of fsyncs.
const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between writes. The next start infers the downtime from the file's age.
const MAX_WRITE_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval between checks that the file still exists.
const LOSS_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Initial and maximum delays before retrying a failed write.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Timeout for the final write, so that a hung disk cannot block shutdown.
const FINAL_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts of writes, and the last error.
#[derive(Debug, Default)]
pub struct WriterStatus {
    written: AtomicU64,
    errors: AtomicU64,
    last_error: Mutex<Option<String>>,
    activity: DiskActivity,
}

impl WriterStatus {
    /// The write in progress.
    pub fn activity(&self) -> &DiskActivity {
        &self.activity
    }

    /// Records a write. Returns whether the previous write had failed.
    pub(crate) fn record(&self, result: &io::Result<()>) -> bool {
        let counter = if result.is_ok() { &self.written } else { &self.errors };
        counter.fetch_add(1, Relaxed);
        let error = result.as_ref().err().map(ToString::to_string);
        std::mem::replace(&mut *self.last_error.lock(), error).is_some()
    }

    /// Number of successful writes.
    pub fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    /// Number of failed writes.
    pub fn errors(&self) -> u64 {
        self.errors.load(Relaxed)
    }

    /// Returns the error of the last write, or `None` if it succeeded.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.lock().clone()
    }
}

/// The next state to write, and the progress of the writer's shutdown.
#[derive(Debug, Default)]
struct Pending {
    newest: Option<State>,
    stopping: bool,
    stopped: bool,
    /// Another process may write the file, so this one must not.
    suspended: bool,
    /// When the write in progress started.
    writing_since: Option<Instant>,
    requests: Vec<SaveRequest>,
}

#[derive(Debug, Default)]
struct Shared {
    pending: Mutex<Pending>,
    changed: Condvar,
    status: Arc<WriterStatus>,
}

/// Writes a node's state to disk. When it is dropped, it writes a state that is still pending.
#[derive(Debug)]
pub struct StateWriter {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl StateWriter {
    /// Starts a thread that saves the state of `node`, with its `overrides`, in `dir`.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        dir: StateDir,
        node: NodeId,
        overrides: Arc<Overrides>,
    ) -> io::Result<StateWriter> {
        let shared = Arc::new(Shared::default());
        let thread = Builder::new().name("state".to_owned()).spawn({
            let shared = Arc::clone(&shared);
            move || {
                run_write_loop(&shared, &mut StateFiles::new(&dir, node, &overrides));
                // Release the directory lock first, so that the next writer can acquire it.
                drop(dir);
                shared.pending.lock().stopped = true;
                shared.changed.notify_all();
            }
        })?;
        Ok(StateWriter { shared, thread: Some(thread) })
    }

    /// Queues `state` for writing. Never waits for the disk.
    pub fn save(&self, state: State) {
        self.shared.pending.lock().newest = Some(state);
        self.shared.changed.notify_all();
    }

    pub(crate) fn override_saver(&self) -> OverrideSaver {
        OverrideSaver(Arc::clone(&self.shared))
    }

    /// Stops writing until [`StateWriter::resume`], and waits briefly for a write in progress.
    pub fn suspend(&self) {
        let mut pending = self.shared.pending.lock();
        pending.suspended = true;
        let is_writing = |pending: &mut Pending| pending.writing_since.is_some();
        self.shared.changed.wait_while_for(&mut pending, is_writing, FINAL_WRITE_TIMEOUT);
    }

    /// Allows writes again. States that were saved in the meantime have been discarded.
    pub fn resume(&self) {
        self.shared.pending.lock().suspended = false;
    }

    /// Counts of writes, and the last error.
    pub fn status(&self) -> Arc<WriterStatus> {
        Arc::clone(&self.shared.status)
    }
}

impl Drop for StateWriter {
    fn drop(&mut self) {
        let mut pending = self.shared.pending.lock();
        pending.stopping = true;
        self.shared.changed.notify_all();
        let wait_result = self.shared.changed.wait_while_for(
            &mut pending,
            |pending| !pending.stopped,
            FINAL_WRITE_TIMEOUT,
        );
        drop(pending);
        if wait_result.timed_out() {
            tracing::warn!(
                target: LOG_TARGET,
                "timed out writing to `state_dir`; shutting down without waiting"
            );
        } else if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Writes the newest pending state until the writer is stopped. Writes are at least
/// `MIN_WRITE_INTERVAL` apart, failures are retried with backoff, and an unchanged state is
/// written again after `MAX_WRITE_INTERVAL`, or when the file is missing.
fn run_write_loop(shared: &Shared, files: &mut StateFiles<'_>) {
    let mut last_state: Option<State> = None;
    let mut retry_delay = INITIAL_RETRY_DELAY;
    loop {
        let (stopping, requests) = {
            let mut pending = shared.pending.lock();
            let idle = |pending: &mut Pending| {
                pending.newest.is_none() && pending.requests.is_empty() && !pending.stopping
            };
            let deadline = time::now() + MAX_WRITE_INTERVAL;
            // Wait for a new state, a command, a shutdown, the periodic rewrite or the loss of the file.
            while shared.changed.wait_while_for(&mut pending, idle, LOSS_CHECK_INTERVAL).timed_out()
                && time::now() < deadline
                && !MutexGuard::unlocked(&mut pending, || files.is_missing())
            {}
            // A deployment may replace the directory just before it restarts the node.
            let is_lost =
                pending.stopping && MutexGuard::unlocked(&mut pending, || files.is_missing());
            let is_incomplete = is_lost || files.has_recent();
            let must_restore = is_incomplete && last_state.is_some() && !pending.suspended;
            let newest = pending.newest.take();
            if newest.is_none() && pending.requests.is_empty() && pending.stopping && !must_restore
            {
                return;
            }
            // While the writer is suspended, another process may own the file, so drop the state.
            last_state = if pending.suspended { None } else { newest.or(last_state) };
            pending.writing_since = last_state.is_some().then(time::now);
            (pending.stopping, std::mem::take(&mut pending.requests))
        };
        let Some(state) = &last_state else { continue };
        let write = || if stopping { files.write_all(state) } else { files.write(state) };
        let result = shared.status.activity.track(write);
        shared.pending.lock().writing_since = None;
        shared.changed.notify_all();
        let was_failing = shared.status.record(&result);
        let is_requested = !requests.is_empty();
        reply(requests, &result);
        let delay = match result {
            Ok(()) => {
                if was_failing {
                    tracing::info!(target: LOG_TARGET, "writes to `state_dir` recovered");
                }
                retry_delay = INITIAL_RETRY_DELAY;
                MIN_WRITE_INTERVAL
            }
            Err(error) => {
                if !was_failing {
                    tracing::error!(target: LOG_TARGET, %error, "cannot write to `state_dir`; the node keeps running and will retry");
                }
                // Queue the state for a retry, unless a newer one has arrived.
                shared.pending.lock().newest.get_or_insert_with(|| state.clone());
                let delay = retry_delay;
                // A burst of commands must not postpone the retry.
                if !is_requested {
                    retry_delay = (retry_delay * 2).min(MAX_RETRY_DELAY);
                }
                delay
            }
        };
        if stopping {
            return;
        }
        serve_requests_for(delay, shared, files);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tidegate_test_support::wait::block_until;

    use super::*;
    use crate::state::SavedState;

    fn state(generation: u64) -> State {
        State { generation, ..State::default() }
    }

    #[test]
    fn drop_writes_newest_state_and_releases_lock() {
        let temp_dir = tempfile::tempdir().unwrap();
        let writer = StateWriter::start(
            StateDir::open(temp_dir.path()).unwrap(),
            NodeId(7),
            Overrides::empty(),
        )
        .unwrap();
        let status = writer.status();
        for generation in 1..=1000 {
            writer.save(state(generation));
        }
        drop(writer);
        let saved = StateDir::open(temp_dir.path()).unwrap().read().unwrap();
        assert_eq!(
            saved,
            SavedState { node: NodeId(7), state: state(1000), overrides: Vec::new() }
        );
        assert!(status.written() <= 4, "{} writes", status.written());
    }

    #[test]
    fn suspended_writer_leaves_the_file_and_its_lock_to_the_successor() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = StateDir::open(temp_dir.path()).unwrap();
        let lock = dir.duplicate_lock().unwrap();
        let writer = StateWriter::start(dir, NodeId(7), Overrides::empty()).unwrap();
        writer.suspend();
        writer.save(state(1));
        drop(writer);
        let successor = StateDir::open_with_lock(temp_dir.path(), lock).unwrap();
        assert_eq!(successor.read(), None);
        assert!(StateDir::open(temp_dir.path()).is_err(), "the directory must stay locked");
    }

    #[test]
    fn deleted_file_is_written_again() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (dir, file) = (StateDir::open(temp_dir.path()), temp_dir.path().join("state.json"));
        let writer = StateWriter::start(dir.unwrap(), NodeId(7), Overrides::empty()).unwrap();
        writer.save(state(5));
        block_until("the file is written", || fs::remove_file(&file).is_ok());
        block_until("the file is restored", || file.exists());
    }

    #[test]
    fn deleted_directory_is_written_again_at_shutdown() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("dir");
        let dir = StateDir::open(&path).unwrap();
        let writer = StateWriter::start(dir, NodeId(7), Overrides::empty()).unwrap();
        writer.save(state(5));
        block_until("the file is written", || writer.status().written() == 1);
        fs::remove_dir_all(&path).unwrap();
        drop(writer);
        assert_eq!(StateDir::peek(&path).unwrap().state, state(5));
    }

    #[test]
    fn failed_write_is_counted_and_retried() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("dir");
        let writer =
            StateWriter::start(StateDir::open(&path).unwrap(), NodeId(7), Overrides::empty())
                .unwrap();
        // Replace the directory with a file, so that writes fail.
        fs::remove_dir_all(&path).unwrap();
        fs::write(&path, "in the way").unwrap();
        writer.save(state(5));
        let status = writer.status();
        block_until("the write fails", || status.last_error().is_some());
        assert!(status.errors() >= 1 && status.written() == 0);
        fs::remove_file(&path).unwrap();
        block_until("the retry succeeds", || status.written() == 1);
        assert_eq!(status.last_error(), None);
        drop(writer);
        assert_eq!(StateDir::open(&path).unwrap().read().unwrap().state, state(5));
    }
}
