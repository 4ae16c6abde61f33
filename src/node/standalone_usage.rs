//! Keeps the rate limit usage of a node without a cluster in `state_dir`. In a cluster, the gossip
//! agent writes the same file.

mod lifecycle;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::base::time;
use crate::cluster::limits::usage_file::{self, UsageFile};
use crate::cluster::limits::usage_store::{SAVE_INTERVAL, UsageStore};
use crate::traffic::{LimiterRegistry, UsageSource as _};

/// Maximum wait for one write, so that a stuck disk cannot block a shutdown or an upgrade.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Stays empty in a cluster, and without `state_dir`.
#[derive(Default)]
pub(super) struct StandaloneUsage(OnceLock<Arc<UsageWriter>>);

struct UsageWriter {
    dir: PathBuf,
    store: UsageStore,
    limiters: Arc<LimiterRegistry>,
    /// Locked during each write.
    progress: Mutex<SaveProgress>,
}

#[derive(Default)]
struct SaveProgress {
    /// The admission count at the start of the last save.
    admissions: u64,
    /// Usage has changed without an admission, or the last save timed out.
    is_outdated: bool,
    /// Another process may own `state_dir`.
    is_suspended: bool,
}

impl StandaloneUsage {
    /// Saves a change that is not an admission, such as a reset, and waits for the write.
    pub(super) async fn save_now(&self) {
        if let Some(writer) = self.0.get() {
            writer.progress.lock().await.is_outdated = true;
            writer.save_changes().await;
        }
    }

    fn open(&self, dir: &Path, limiters: Arc<LimiterRegistry>, is_successor: bool) {
        let store = match UsageStore::start(dir, Arc::<LimiterRegistry>::clone(&limiters)) {
            Ok(store) => store,
            Err(error) => {
                tracing::warn!(%error, "cannot start saving rate limit usage");
                return;
            }
        };
        // A successor receives newer usage from the running process.
        if !is_successor {
            let now = (time::now(), time::unix_ms());
            store.load(|bytes| usage_file::restore_locally(now, bytes, &*limiters));
        }
        let (dir, progress) = (dir.to_owned(), Mutex::default());
        self.0.get_or_init(|| Arc::new(UsageWriter { dir, store, limiters, progress }));
    }
}

impl UsageWriter {
    async fn save_periodically(self: Arc<Self>) {
        loop {
            sleep(SAVE_INTERVAL).await;
            self.save_changes().await;
        }
    }

    async fn save_changes(&self) {
        let mut progress = self.progress.lock().await;
        let admissions = self.limiters.admissions();
        let needs_save =
            progress.is_outdated || progress.admissions != admissions || self.store.is_failing();
        if needs_save && !progress.is_suspended {
            progress.admissions = admissions;
            progress.is_outdated = !timeout(WRITE_TIMEOUT, self.write()).await.unwrap_or(false);
        }
    }

    /// Returns `false` if the store is too busy. The store logs write errors, including a directory
    /// that could not be created.
    async fn write(&self) -> bool {
        let dir = self.dir.clone();
        let _ = spawn_blocking(|| DirBuilder::new().recursive(true).mode(0o700).create(dir)).await;
        let (notify, written) = oneshot::channel();
        let mut file = UsageFile::default();
        file.push_identities(time::unix_ms(), &*self.limiters);
        self.store.save(file, vec![notify]);
        written.await.is_ok()
    }
}
