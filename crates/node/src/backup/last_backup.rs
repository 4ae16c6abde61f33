//! Remembers the time of this node's last complete backup, for alerts.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidegate_base::common::metrics::Sink;
use tidegate_config::Plan;

use crate::services::{Hook, Service, Startup, done};
use crate::state::Tasks;
use crate::storage::registry::{Item, LAST_BACKUP};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the time of the last backup",
    min_interval: Duration::ZERO,
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(1),
};

pub(crate) struct LastBackup(Arc<StateFile<StartTime>>);

/// The start of the backup in Unix milliseconds, or 0 if there has been none.
struct StartTime(AtomicU64);

impl LastBackup {
    pub(crate) fn new(plan: &Plan) -> Self {
        LastBackup(StateFile::new(plan.state_dir.clone(), POLICY, StartTime(0.into())))
    }

    /// Records a complete backup whose archive the client has stored.
    pub(super) async fn record(&self, created_ms: u64) {
        self.0.source().0.store(created_ms, Relaxed);
        self.0.mark_changed();
        self.0.flush().await;
    }
}

impl Service for Arc<LastBackup> {
    fn start<'a>(&'a self, _tasks: &'a Tasks, step: Startup) -> Hook<'a> {
        if step == Startup::Created
            && let Some(dir) = self.0.dir()
            && let [created_ms] = json::load(dir, &LAST_BACKUP)[..]
        {
            self.0.source().0.store(created_ms, Relaxed);
        }
        done()
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.0.clone())
    }

    fn metrics(&self, out: &mut dyn Sink) {
        if self.0.dir().is_some() {
            let help = "Unix time of this node's last complete backup, or 0 if there is none.";
            let seconds = self.0.source().0.load(Relaxed) / 1000;
            out.gauge("tidegate_last_backup_timestamp_seconds", help, &[], seconds as f64);
        }
    }
}

impl StateSource for StartTime {
    fn items(&self) -> &'static [Item] {
        &[LAST_BACKUP]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        match self.0.load(Relaxed) {
            0 => Ok(SaveOutcome::NothingToSave),
            created_ms => {
                json::save(dir, &LAST_BACKUP, &[created_ms]).map(|()| SaveOutcome::Written)
            }
        }
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        false
    }
}
