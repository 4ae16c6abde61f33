//! Keeps the last good configuration up to date with the running node.

use std::sync::Arc;

use tidegate_base::common::time;

use super::{LastGoodStore, RetrySchedule};
use crate::change::reload_status::ReloadStatus;
use crate::change::summary::keys_requiring_restart;
use crate::shared_config::SharedConfig;
use crate::state::ActiveConfig;
use crate::storage::disk_writes::DiskWriteStats;

const LOG_TARGET: &str = "tidegate::node::last_good::saving";

/// Copies the running configuration to the `--last-good` directory.
pub(crate) struct LastGoodSaver {
    config: Arc<ActiveConfig>,
    reload_status: Arc<ReloadStatus>,
    last_good_writes: Arc<DiskWriteStats>,
    shared_config: Option<Arc<SharedConfig>>,
}

impl LastGoodSaver {
    pub(crate) fn new(
        config: Arc<ActiveConfig>,
        reload_status: Arc<ReloadStatus>,
        last_good_writes: Arc<DiskWriteStats>,
        shared_config: Option<Arc<SharedConfig>>,
    ) -> Self {
        LastGoodSaver { config, reload_status, last_good_writes, shared_config }
    }

    /// Saves the running configuration as the last good one, if `--last-good` is set.
    pub(crate) fn save_last_good(
        &self,
        last_good: Option<&LastGoodStore>,
        retry: &mut RetrySchedule,
    ) {
        let Some(last_good) = last_good else { return };
        // While the file is rejected, the running configuration is already saved, unless that write
        // failed.
        let is_text_saved = !self.reload_status.status().ok && retry.next_attempt().is_none();
        let result = self.write_last_good(last_good, is_text_saved);
        retry.record_result(time::now(), result.is_ok());
        if !self.last_good_writes.record(&result) {
            return;
        }
        let dir = last_good.dir().display();
        match result {
            Ok(()) => tracing::info!(target: LOG_TARGET, %dir, "last good configuration saved"),
            Err(error) => tracing::error!(
                target: LOG_TARGET, %dir, %error,
                "cannot save the last good configuration; retrying"
            ),
        }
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
