//! Keeps the purge log of a cluster node across restarts and upgrades, because an unreachable peer
//! may have no other source for a purge.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

use crate::base::time;
use crate::cluster::purges::Purges;
use crate::config::Plan;
use crate::node::state_file;

pub(super) const FILE_NAME: &str = "purges.json";

pub(in crate::node) struct PurgeStore {
    pub(super) purges: Arc<Purges>,
    pub(super) is_clustered: bool,
    pub(super) dir: Option<PathBuf>,
    pub(super) save_requested: Notify,
    write_lock: Mutex<()>,
}

impl PurgeStore {
    pub(in crate::node) fn new(plan: &Plan, purges: Arc<Purges>) -> Arc<Self> {
        Arc::new(PurgeStore {
            purges,
            is_clustered: plan.cluster.is_some(),
            dir: plan.cluster.as_ref().and_then(|cluster| cluster.state_dir.clone()),
            save_requested: Notify::new(),
            write_lock: Mutex::new(()),
        })
    }

    /// Saves the log in the background, in case the process crashes.
    pub(super) fn request_save(&self) {
        self.save_requested.notify_one();
    }

    pub(super) async fn save(self: Arc<Self>) {
        let Some(dir) = self.dir.clone() else { return };
        let write = move || {
            let _guard = self.write_lock.lock();
            if let Some(snapshot) = self.purges.snapshot(time::now(), time::unix_ms())
                && let Err(error) = state_file::save(&dir, FILE_NAME, &[snapshot])
            {
                tracing::warn!(%error, "cannot save the purge log");
            }
        };
        let _ = spawn_blocking(write).await;
    }
}
