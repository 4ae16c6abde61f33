//! The thread that writes the state. It writes the newest state at most once per second, skipping
//! intermediate ones. Failed writes are retried indefinitely with exponential backoff.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::State;
use super::dir::{SavedState, StateDir};
use crate::base::{NodeId, time};
use crate::cluster::overrides::Overrides;

/// Log target of this file, kept from 0.1.0.
const LOG: &str = "tidegate::cluster::state::keeper";

/// Minimum interval between writes, so that a burst of changes does not cause a burst of fsyncs.
const BETWEEN: Duration = Duration::from_secs(1);
/// Maximum interval between writes. The next start infers the downtime from the file's age.
const RARELY: Duration = Duration::from_secs(3600);
/// Initial and maximum delays before retrying a failed write.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(60);
/// Timeout for the final write, so that a hung disk cannot block shutdown.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts of writes, and the last error.
#[derive(Debug, Default)]
pub struct WriterStatus {
    written: AtomicU64,
    errors: AtomicU64,
    fault: Mutex<Option<String>>,
}

impl WriterStatus {
    /// Number of successful writes.
    pub fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    /// Number of failed writes.
    pub fn errors(&self) -> u64 {
        self.errors.load(Relaxed)
    }

    /// Returns the error of the last write, or `None` if it succeeded.
    pub fn fault(&self) -> Option<String> {
        self.fault.lock().clone()
    }
}

/// The next state to write, and the progress of the writer's shutdown.
#[derive(Debug, Default)]
struct Pending {
    newest: Option<State>,
    ending: bool,
    ended: bool,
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
                run(&shared, |state| {
                    let overrides = overrides.rows(time::now());
                    dir.write(&SavedState { node, state: state.clone(), overrides })
                });
                // Release the directory lock first, so that the next writer can acquire it.
                drop(dir);
                shared.pending.lock().ended = true;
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

    /// Counts of writes, and the last error.
    pub fn status(&self) -> Arc<WriterStatus> {
        Arc::clone(&self.shared.status)
    }
}

impl Drop for StateWriter {
    fn drop(&mut self) {
        let mut pending = self.shared.pending.lock();
        pending.ending = true;
        self.shared.changed.notify_all();
        let waited = self.shared.changed.wait_while_for(
            &mut pending,
            |pending| !pending.ended,
            LAST_WRITE_TIMEOUT,
        );
        drop(pending);
        if waited.timed_out() {
            tracing::warn!(
                target: LOG,
                "timed out writing to `cluster.state_dir`; shutting down without waiting"
            );
        } else if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run(shared: &Shared, write: impl Fn(&State) -> io::Result<()>) {
    let mut last: Option<State> = None;
    let mut retry = FIRST_RETRY;
    loop {
        let ending = {
            let mut pending = shared.pending.lock();
            let idle = |pending: &mut Pending| pending.newest.is_none() && !pending.ending;
            shared.changed.wait_while_for(&mut pending, idle, RARELY);
            let newest = pending.newest.take();
            if newest.is_none() && pending.ending {
                return;
            }
            last = newest.or(last);
            pending.ending
        };
        let Some(state) = &last else { continue };
        let pause = match write(state) {
            Ok(()) => {
                shared.status.written.fetch_add(1, Relaxed);
                if shared.status.fault.lock().take().is_some() {
                    tracing::info!(target: LOG, "writes to `cluster.state_dir` recovered");
                }
                retry = FIRST_RETRY;
                BETWEEN
            }
            Err(error) => {
                shared.status.errors.fetch_add(1, Relaxed);
                let before = shared.status.fault.lock().replace(error.to_string());
                if before.is_none() {
                    tracing::error!(target: LOG, %error, "cannot write to `cluster.state_dir`; the node keeps running and will retry");
                }
                shared.pending.lock().newest.get_or_insert_with(|| state.clone());
                let pause = retry;
                retry = (retry * 2).min(LAST_RETRY);
                pause
            }
        };
        if ending {
            return;
        }
        let mut pending = shared.pending.lock();
        shared.changed.wait_while_for(&mut pending, |pending| !pending.ending, pause);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn state(generation: u64) -> State {
        State { generation, ..State::default() }
    }

    fn until(what: &str, mut holds: impl FnMut() -> bool) {
        let began = time::now();
        while !holds() {
            assert!(began.elapsed() < Duration::from_secs(20), "waited in vain: {what}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn the_newest_state_is_on_disk_when_the_writer_is_gone_and_the_lock_is_free() {
        let home = tempfile::tempdir().unwrap();
        let writer =
            StateWriter::start(StateDir::open(home.path()).unwrap(), NodeId(7), Overrides::empty())
                .unwrap();
        let status = writer.status();
        for generation in 1..=1000 {
            writer.save(state(generation));
        }
        drop(writer);
        let saved = StateDir::open(home.path()).unwrap().read().unwrap();
        assert_eq!(
            saved,
            SavedState { node: NodeId(7), state: state(1000), overrides: Vec::new() }
        );
        assert!(status.written() <= 4, "{} writes", status.written());
    }

    #[test]
    fn a_disk_that_fails_is_counted_and_tried_again() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("dir");
        let writer =
            StateWriter::start(StateDir::open(&path).unwrap(), NodeId(7), Overrides::empty())
                .unwrap();
        // Replace the directory with a file, so that writes fail.
        fs::remove_dir_all(&path).unwrap();
        fs::write(&path, "in the way").unwrap();
        writer.save(state(5));
        let status = writer.status();
        until("the fault is seen", || status.fault().is_some());
        assert!(status.errors() >= 1 && status.written() == 0);
        fs::remove_file(&path).unwrap();
        until("it is written after all", || status.written() == 1);
        assert_eq!(status.fault(), None);
        drop(writer);
        assert_eq!(StateDir::open(&path).unwrap().read().unwrap().state, state(5));
    }
}
