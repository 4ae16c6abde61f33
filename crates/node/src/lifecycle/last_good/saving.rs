//! Keeps the last good configuration up to date with the running node.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};

use tidegate_base::common::time;
use tidegate_net::release_free_memory;
use tokio::sync::Notify;
use tokio::time::timeout_at;

use super::{LastGoodStore, RetrySchedule};
use crate::change::reload_status::ReloadStatus;
use crate::change::summary::keys_requiring_restart;
use crate::shared_config::SharedConfig;
use crate::state::{ActiveConfig, Phase};
use crate::storage::disk_queue::DiskQueue;
use crate::storage::disk_writes::DiskWriteStats;

const LOG_TARGET: &str = "tidegate::node::last_good::saving";

/// Copies the running configuration to the `--last-good` directory, in the background.
pub(crate) struct LastGoodSaver {
    config: Arc<ActiveConfig>,
    phase: Arc<Phase>,
    reload_status: Arc<ReloadStatus>,
    last_good_writes: Arc<DiskWriteStats>,
    shared_config: Option<Arc<SharedConfig>>,
    disk: Arc<DiskQueue>,
    /// Without `--last-good`, nothing is saved.
    store: OnceLock<LastGoodStore>,
    changed: Notify,
    is_outdated: AtomicBool,
    /// Whether the text needs to be saved too, and not only the copies of the referenced files.
    is_text_outdated: AtomicBool,
}

impl LastGoodSaver {
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        phase: Arc<Phase>,
        reload_status: Arc<ReloadStatus>,
        last_good_writes: Arc<DiskWriteStats>,
        disk: Arc<DiskQueue>,
        shared_config: Option<Arc<SharedConfig>>,
    ) -> Self {
        LastGoodSaver {
            config,
            phase,
            reload_status,
            last_good_writes,
            shared_config,
            disk,
            store: OnceLock::new(),
            changed: Notify::new(),
            is_outdated: AtomicBool::new(false),
            is_text_outdated: AtomicBool::new(false),
        }
    }

    /// Returns the task that saves to `store`, and retries failed writes.
    pub(crate) fn start(
        self: &Arc<Self>,
        store: LastGoodStore,
    ) -> impl Future<Output = ()> + use<> {
        self.store.get_or_init(|| store);
        Arc::clone(self).keep_saved()
    }

    /// Requests a save. It never waits for the disk.
    pub(crate) fn mark_changed(&self) {
        // While the file is rejected, the running text is already saved or waiting to be saved.
        self.is_text_outdated.fetch_or(self.reload_status.status().ok, SeqCst);
        self.is_outdated.store(true, SeqCst);
        self.changed.notify_one();
    }

    /// Waits until the changes are saved, unless the disk stalls.
    pub(crate) async fn flush(self: &Arc<Self>) {
        let saver = Arc::clone(self);
        // A stall has its own report.
        let _ = self.disk.run(move || saver.save_if_outdated()).await;
    }

    async fn keep_saved(self: Arc<Self>) {
        let mut retry = RetrySchedule::default();
        loop {
            match retry.next_attempt() {
                Some(due) => _ = timeout_at(due.into(), self.changed.notified()).await,
                None => self.changed.notified().await,
            }
            // The directory passes to the new process. A failed upgrade requests another save.
            if self.phase.is_upgrading() || self.phase.is_superseded() {
                retry = RetrySchedule::default();
                continue;
            }
            let saver = Arc::clone(&self);
            let is_saved = self.disk.run_without_limit(move || saver.save_if_outdated()).await;
            retry.record_result(time::now(), is_saved.unwrap_or(false));
        }
    }

    /// Returns `false` if a write has failed. It blocks on the disk.
    fn save_if_outdated(&self) -> bool {
        let Some(last_good) = self.store.get() else { return true };
        // The flags are cleared first, so that a change during the write causes another write.
        if !self.is_outdated.swap(false, SeqCst) {
            return true;
        }
        let is_text_outdated = self.is_text_outdated.swap(false, SeqCst);
        let result = self.write_last_good(last_good, !is_text_outdated);
        release_free_memory();
        if result.is_err() {
            self.is_text_outdated.fetch_or(is_text_outdated, SeqCst);
            self.is_outdated.store(true, SeqCst);
        }
        if self.last_good_writes.record(&result) {
            let dir = last_good.dir().display();
            match &result {
                Ok(()) => tracing::info!(target: LOG_TARGET, %dir, "last good configuration saved"),
                Err(error) => tracing::error!(
                    target: LOG_TARGET, %dir, %error,
                    "cannot save the last good configuration; retrying"
                ),
            }
        }
        result.is_ok()
    }

    /// Saves the running configuration with the files that it references. If its text is already saved,
    /// or cannot be saved consistently, only the copies of the reloaded files are updated.
    fn write_last_good(
        &self,
        last_good: &LastGoodStore,
        is_text_saved: bool,
    ) -> std::io::Result<()> {
        let running = self.config.plan();
        let mut are_files_saved = false;
        if !is_text_saved {
            last_good.track_restart(
                !keys_requiring_restart(&self.config.boot_plan, &running).is_empty(),
            )?;
            are_files_saved = match &self.shared_config {
                // The revision is stored separately.
                Some(shared) => last_good.save(&shared.file_plan())?,
                None => last_good.save(&running)?,
            };
        }
        if !are_files_saved {
            last_good.update_copies(&running)?;
        }
        last_good.before_restart().update_copies(&running)
    }
}
