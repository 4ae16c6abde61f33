//! Reads `usage.bin` in `state_dir`, and writes it on a separate thread so that a slow disk delays
//! neither gossip nor requests. Failures are logged, and never stop the node.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use tidegate_base::common::whole_file::{self, Access};
use tidegate_base::common::{file, time};
use tidegate_limits::UsageSource;
use tokio::sync::oneshot;

use super::usage_file::UsageFile;
use crate::state::{WatchedFile, WriterStatus, set_aside};

/// Time between the starts of two saves. It leaves 3 s to write the file within the documented 10 s.
pub const SAVE_INTERVAL: Duration = Duration::from_secs(7);

const LOG_TARGET: &str = "tidegate::cluster::limits::usage_store";

/// The name of the file in `state_dir`.
pub const FILE_NAME: &str = "usage.bin";
const TEMP_FILE_NAME: &str = "usage.bin.new";
/// A larger file is ignored. It would hold about 50 million keys.
const MAX_FILE_SIZE: u64 = 2 << 30;
/// Interval between checks that the file still exists.
const LOSS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The owner tables to write, and the channels to notify afterward.
type Job = (UsageFile, Vec<oneshot::Sender<()>>);

/// The usage file of a node, and the thread that writes it.
#[derive(Debug)]
pub struct UsageStore {
    path: PathBuf,
    jobs: SyncSender<Job>,
    pending_jobs: Arc<AtomicUsize>,
    failing: Arc<AtomicBool>,
    status: Arc<WriterStatus>,
}

impl UsageStore {
    /// Starts the writer thread, which adds the local buckets of `usage` to each file.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub fn start(dir: &Path, usage: Arc<dyn UsageSource>) -> io::Result<Self> {
        // There is room for the final save behind a periodic one.
        let (jobs, queue) = sync_channel::<Job>(2);
        let pending_jobs = Arc::new(AtomicUsize::new(0));
        let failing = Arc::new(AtomicBool::new(false));
        let store = UsageStore {
            path: dir.join(FILE_NAME),
            jobs,
            pending_jobs: Arc::clone(&pending_jobs),
            failing: Arc::clone(&failing),
            status: Arc::default(),
        };
        let path = store.path.clone();
        let status = store.status();
        let watched = WatchedFile::new(path.clone());
        std::thread::Builder::new().name("usage writer".to_owned()).spawn(move || {
            loop {
                let (file, done) = match queue.recv_timeout(LOSS_CHECK_INTERVAL) {
                    Ok(job) => job,
                    Err(RecvTimeoutError::Disconnected) => return,
                    Err(RecvTimeoutError::Timeout) => {
                        // Setting `failing` makes the next periodic save write the file again.
                        // Only a deletion is logged, because the other process of an upgrade also
                        // writes the file.
                        let is_new_loss =
                            watched.is_lost() && !failing.swap(true, Ordering::Relaxed);
                        if is_new_loss && !path.exists() {
                            tracing::warn!(target: LOG_TARGET, path = %path.display(), "the usage file was deleted");
                        }
                        continue;
                    }
                };
                let result = status.activity().track(|| write(&path, file, &*usage));
                status.record(&result);
                if result.is_ok() {
                    watched.record_write();
                }
                let path = path.display();
                let was_failing = failing.swap(result.is_err(), Ordering::Relaxed);
                match &result {
                    Err(error) if !was_failing => tracing::warn!(
                        target: LOG_TARGET,
                        %path, %error,
                        "cannot save rate limit usage; quotas will reset if all nodes stop"
                    ),
                    Ok(()) if was_failing => {
                        tracing::info!(target: LOG_TARGET, %path, "saving rate limit usage again")
                    }
                    _ => {}
                }
                pending_jobs.fetch_sub(1, Ordering::Relaxed);
                done.into_iter().for_each(|done| _ = done.send(()));
            }
        })?;
        Ok(store)
    }

    /// Passes the saved file to `restore`, if there is one.
    pub fn load<E: std::fmt::Display>(&self, restore: impl FnOnce(&[u8]) -> Result<(), E>) {
        load(&self.path, restore);
    }

    /// Counts of writes, and the last error.
    pub fn status(&self) -> Arc<WriterStatus> {
        Arc::clone(&self.status)
    }

    /// Whether a file is still being written.
    pub fn is_busy(&self) -> bool {
        self.pending_jobs.load(Ordering::Relaxed) > 0
    }

    /// Whether the last write failed, or its file has been deleted or overwritten.
    pub fn is_failing(&self) -> bool {
        self.failing.load(Ordering::Relaxed)
    }

    /// Writes `file` in the background. `done` is notified afterward, or dropped if the writer is
    /// stuck.
    pub fn save(&self, file: UsageFile, done: Vec<oneshot::Sender<()>>) {
        self.pending_jobs.fetch_add(1, Ordering::Relaxed);
        if self.jobs.try_send((file, done)).is_err() {
            self.pending_jobs.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Passes the file at `path` to `restore`, if it exists. An unreadable file is set aside, and the
/// node starts without the saved usage.
pub fn load<E: std::fmt::Display>(path: &Path, restore: impl FnOnce(&[u8]) -> Result<(), E>) {
    let error = match file::retry_transient(path, || read(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => error.to_string(),
        Ok(bytes) => match restore(&bytes) {
            Ok(()) => return,
            Err(error) => error.to_string(),
        },
    };
    let outcome = set_aside(path);
    let path = path.display();
    tracing::warn!(target: LOG_TARGET, %path, %error, outcome, "cannot restore rate limit usage; starting without it");
}

/// Adds the local buckets of `usage` to `file`, and writes it to `path` on the calling thread.
///
/// # Errors
/// The file cannot be written.
pub fn write(path: &Path, mut file: UsageFile, usage: &dyn UsageSource) -> io::Result<()> {
    let unix_ms = time::unix_ms();
    usage.save_buckets(time::now(), &mut |saved| file.push_local(unix_ms, &saved));
    let temp_path = path.with_file_name(TEMP_FILE_NAME);
    whole_file::replace_by(&temp_path, path, &file.finish(), Access::PRIVATE)
}

/// Returns the content of the usage file at `path`.
///
/// # Errors
/// The file is missing, unreadable or too large.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = file::open(path)?;
    if file.metadata()?.len() > MAX_FILE_SIZE {
        return Err(io::Error::other("the file is larger than 2 GiB"));
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use tidegate_limits::LimiterRegistry;
    use tidegate_test_support::wait::block_until;

    use super::*;

    #[test]
    fn deleted_file_needs_another_save() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE_NAME), "").unwrap();
        let store = UsageStore::start(dir.path(), Arc::new(LimiterRegistry::default())).unwrap();
        std::fs::remove_file(dir.path().join(FILE_NAME)).unwrap();
        block_until("the loss is noticed", || store.is_failing());
    }
}
