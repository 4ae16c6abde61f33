//! Keeps the purge log of a cluster node across restarts and upgrades, because an unreachable peer
//! may have no other source for a purge.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::cache::purges::Purges;
use tidegate_config::Plan;

use crate::storage::registry::{Item, PURGES};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the purge log",
    min_interval: Duration::from_secs(2),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(5),
};

pub(crate) struct PurgeStore {
    pub(super) purges: Arc<Purges>,
    pub(super) is_clustered: bool,
    /// The new process of an upgrade receives a newer log than the file has.
    pub(super) is_successor: bool,
    pub(super) file: Arc<StateFile<Arc<Purges>>>,
}

impl PurgeStore {
    pub(crate) fn new(plan: &Plan, purges: Arc<Purges>, is_successor: bool) -> Arc<Self> {
        let dir = plan.cluster.as_ref().and_then(|cluster| cluster.state_dir.clone());
        let file = StateFile::new(dir, POLICY, Arc::clone(&purges));
        Arc::new(PurgeStore { purges, is_clustered: plan.cluster.is_some(), is_successor, file })
    }

    /// Saves the log in the background, in case the process crashes.
    pub(super) fn request_save(&self) {
        self.file.mark_changed();
    }
}

impl StateSource for Arc<Purges> {
    fn items(&self) -> &'static [Item] {
        &[PURGES]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let Some(snapshot) = self.snapshot(time::now(), time::unix_ms()) else {
            return Ok(SaveOutcome::NothingToSave);
        };
        json::save(dir, &PURGES, &[snapshot])?;
        Ok(SaveOutcome::Written)
    }
}
