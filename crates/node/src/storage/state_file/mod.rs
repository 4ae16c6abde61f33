//! Keeps a service's file in `state_dir` up to date.
//!
//! The service supplies the contents as a [`StateSource`]. [`StateFile`] decides when to write,
//! retries and reports failed writes, and stops while another process may own the directory.

pub(crate) mod json;
#[cfg(test)]
mod tests;

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tidegate_admin::problems::{Problem, ProblemCode};
use tidegate_cluster::state::{DiskActivity, WatchedFile};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::disk_queue::{DiskQueue, STALL_TIMEOUT};
use super::disk_writes::DiskWriteStats;
use super::registry::{Item, Repair};

const LOG_TARGET: &str = "tidegate::node::state_file";

/// The state behind a file. Its methods may block, and never run concurrently.
pub(crate) trait StateSource: Send + Sync + 'static {
    /// The declarations of the files that [`StateSource::write`] creates.
    fn items(&self) -> &'static [Item];

    /// Writes the current state to its file in `dir`.
    fn write(&self, dir: &Path) -> io::Result<SaveOutcome>;

    /// Whether the file may be outdated although [`StateFile::mark_changed`] has not been called.
    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        true
    }
}

pub(crate) enum SaveOutcome {
    Written,
    /// The feature is not in use, so it creates no file.
    NothingToSave,
}

/// The timing and the error text of one file.
pub(crate) struct SavePolicy {
    /// Describes a failed write in the log and in the node's problems.
    pub(crate) failure_message: &'static str,
    /// The pause after each save, which merges a burst of changes into one write.
    pub(crate) min_interval: Duration,
    /// How often to check [`StateSource::has_unmarked_changes`].
    pub(crate) poll_interval: Option<Duration>,
    pub(crate) retry_delay: Duration,
    /// Maximum wait for a write, so that a stuck disk cannot block a shutdown or an upgrade.
    pub(crate) wait_timeout: Duration,
}

/// A file that follows the state in `T`.
pub(crate) struct StateFile<T: ?Sized = dyn StateSource> {
    /// Without a directory, nothing is saved.
    dir: Option<PathBuf>,
    policy: SavePolicy,
    changed: Notify,
    is_outdated: AtomicBool,
    is_suspended: AtomicBool,
    disk: DiskQueue,
    writes: DiskWriteStats,
    /// The items with [`Repair::Monitor`]. They are never checked during a write.
    watched: Vec<WatchedFile>,
    source: T,
}

impl<T: StateSource> StateFile<T> {
    pub(crate) fn new(dir: Option<PathBuf>, policy: SavePolicy, source: T) -> Arc<Self> {
        let mut watched = Vec::new();
        if let Some(dir) = &dir {
            let items = source.items().iter().filter(|item| item.repair == Repair::Monitor);
            watched.extend(items.map(|item| WatchedFile::new(item.path(dir))));
        }
        Arc::new(StateFile {
            dir,
            policy,
            changed: Notify::new(),
            is_outdated: AtomicBool::new(false),
            is_suspended: AtomicBool::new(false),
            disk: DiskQueue::default(),
            writes: DiskWriteStats::default(),
            watched,
            source,
        })
    }
}

impl<T: StateSource + ?Sized> StateFile<T> {
    pub(crate) fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    pub(crate) fn source(&self) -> &T {
        &self.source
    }

    /// Requests a save in the background. It never waits for the disk.
    pub(crate) fn mark_changed(&self) {
        self.is_outdated.store(true, SeqCst);
        self.changed.notify_one();
    }

    /// Requests a save if the file has been deleted or overwritten. It blocks on the disk.
    pub(super) fn repair_if_lost(&self) {
        // A write that is in progress, requested or being retried replaces the file anyway.
        let Some(_guard) = self.disk.try_pause() else { return };
        let is_due = self.is_outdated.load(SeqCst) || self.writes.last_error().is_some();
        if is_due || self.is_suspended.load(SeqCst) {
            return;
        }
        if let Some(file) = self.lost_file() {
            tracing::warn!(target: LOG_TARGET, file = %file.path().display(), "a state file was removed or modified");
            self.mark_changed();
        }
    }

    /// The background task. It also saves the changes that were marked before it started.
    pub(crate) async fn keep_saved(self: Arc<Self>) {
        if self.dir.is_none() {
            return;
        }
        loop {
            self.wait_until_due().await;
            self.save().await;
            sleep(self.policy.min_interval).await;
        }
    }

    /// Saves any changes immediately, and waits for the write.
    pub(crate) async fn flush(self: &Arc<Self>) {
        self.flush_within(self.policy.wait_timeout).await;
    }

    /// Like [`StateFile::flush`], but waits at most `limit`. Returns `false` if the write has not
    /// ended by then, in which case it continues in the background.
    pub(crate) async fn flush_within(self: &Arc<Self>, limit: Duration) -> bool {
        // Once the disk has stalled, further commands and the shutdown do not wait for it again.
        !self.disk.is_busy_for(limit.max(STALL_TIMEOUT))
            && timeout(limit, self.save()).await.is_ok()
    }

    /// Stops writing until [`StateFile::resume`], and waits for a write in progress.
    pub(crate) async fn suspend(&self) {
        self.is_suspended.store(true, SeqCst);
        let _ = timeout(self.policy.wait_timeout, self.disk.wait_until_idle()).await;
    }

    /// Allows writes and requests a save, because another process may have written the file.
    pub(crate) fn resume(&self) {
        self.is_suspended.store(false, SeqCst);
        self.mark_changed();
    }

    /// The numbers of successful and failed writes.
    pub(crate) fn write_counts(&self) -> (u64, u64) {
        self.writes.counts()
    }

    pub(crate) fn disk_activity(&self) -> DiskActivity {
        self.disk.activity()
    }

    pub(crate) fn problem(&self) -> Option<Problem> {
        let (description, error) = (self.policy.failure_message, self.writes.last_error()?);
        let name = self.source.items().first().map_or("", |item| item.name);
        Some(Problem::described(ProblemCode::StateFileNotSaved, description, &error).about(name))
    }

    /// Waits for a marked change, but no longer than the retry delay after a failed write, or else
    /// the poll interval.
    async fn wait_until_due(&self) {
        let max_wait = match self.writes.last_error() {
            Some(_) => Some(self.policy.retry_delay),
            None => self.policy.poll_interval,
        };
        match max_wait {
            Some(max_wait) => _ = timeout(max_wait, self.changed.notified()).await,
            None => self.changed.notified().await,
        }
    }

    /// Writes the file on a separate thread if it is outdated, and waits for the write. Does
    /// nothing while writes are suspended.
    async fn save(self: &Arc<Self>) {
        let Some(dir) = self.dir.clone() else { return };
        let file = Arc::clone(self);
        if let Err(error) = self.disk.run_without_limit(move || file.write_if_outdated(&dir)).await
        {
            self.record(&Err(error));
        }
    }

    fn write_if_outdated(&self, dir: &Path) {
        if self.is_suspended.load(SeqCst) {
            return;
        }
        // The flag is cleared first, so that a change during the write causes another write.
        let is_marked = self.is_outdated.swap(false, SeqCst);
        let is_failing = self.writes.last_error().is_some();
        let is_lost = self.lost_file().is_some();
        if !is_marked && !is_failing && !is_lost && !self.source.has_unmarked_changes(dir) {
            return;
        }
        match self.source.write(dir) {
            Ok(SaveOutcome::Written) => {
                self.watched.iter().for_each(WatchedFile::record_write);
                self.record(&Ok(()));
            }
            Ok(SaveOutcome::NothingToSave) => {
                self.watched.iter().for_each(WatchedFile::accept_current);
                self.writes.clear_error();
            }
            Err(error) => self.record(&Err(error)),
        }
    }

    fn lost_file(&self) -> Option<&WatchedFile> {
        self.watched.iter().find(|file| file.is_lost())
    }

    /// Counts every write, but logs only the first of consecutive failures.
    fn record(&self, result: &io::Result<()>) {
        if !self.writes.record(result) {
            return;
        }
        let problem = self.policy.failure_message;
        match result {
            Ok(()) => {
                tracing::info!(target: LOG_TARGET, resolved = problem, "state file saved again")
            }
            Err(error) => tracing::warn!(target: LOG_TARGET, %error, "{problem}"),
        }
    }
}

/// Creates `state_dir` if it does not exist yet or has been deleted.
pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}
