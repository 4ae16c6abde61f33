//! Keeps the rate limit usage of a node without a cluster in `state_dir`. In a cluster, the gossip
//! agent writes the same file.

mod lifecycle;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidegate_base::common::time;
use tidegate_cluster::limits::usage_file::{self, UsageFile};
use tidegate_cluster::limits::usage_store::{self, SAVE_INTERVAL};
use tidegate_config::Plan;
use tidegate_limits::{LimiterRegistry, UsageSource as _};

use crate::storage::registry::{Item, USAGE};
use crate::storage::state_file::{self, SaveOutcome, SavePolicy, StateFile, StateSource};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save rate limit usage",
    min_interval: Duration::ZERO,
    // Admissions are too frequent to mark each one.
    poll_interval: Some(SAVE_INTERVAL),
    retry_delay: SAVE_INTERVAL,
    wait_timeout: Duration::from_secs(10),
};

/// Saves nothing in a cluster, or without `state_dir`.
pub(crate) struct StandaloneUsage {
    file: Arc<StateFile<LocalUsage>>,
    is_successor: bool,
}

struct LocalUsage {
    limiters: Arc<LimiterRegistry>,
    /// The admission count at the start of the last write.
    saved_admissions: AtomicU64,
}

impl StandaloneUsage {
    pub(crate) fn new(plan: &Plan, limiters: Arc<LimiterRegistry>, is_successor: bool) -> Self {
        let dir = if plan.cluster.is_none() { plan.state_dir.clone() } else { None };
        let usage = LocalUsage { limiters, saved_admissions: AtomicU64::new(0) };
        StandaloneUsage { file: StateFile::new(dir, POLICY, usage), is_successor }
    }

    /// Saves a change that is not an admission, such as a reset, and waits for the write.
    pub(crate) async fn save_now(&self) {
        self.file.mark_changed();
        self.file.flush().await;
    }

    fn restore(&self) {
        let Some(dir) = self.file.dir() else { return };
        let (usage, path) = (self.file.source(), USAGE.path(dir));
        let now = (time::now(), time::unix_ms());
        usage_store::load(&path, |bytes| usage_file::restore_locally(now, bytes, &*usage.limiters));
    }
}

impl StateSource for LocalUsage {
    fn items(&self) -> &'static [Item] {
        &[USAGE]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        self.saved_admissions.store(self.limiters.admissions(), Relaxed);
        state_file::create_dir(dir)?;
        let mut file = UsageFile::default();
        file.push_identities(time::unix_ms(), &*self.limiters);
        usage_store::write(&USAGE.path(dir), file, &*self.limiters)?;
        Ok(SaveOutcome::Written)
    }

    /// Whether any request has been admitted since the last write.
    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        self.limiters.admissions() != self.saved_admissions.load(Relaxed)
    }
}
