//! The file in `state_dir` that keeps the pool layout for the next start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::common::whole_file::{self, Access};
use tidegate_config::Plan;

use super::layout::PoolLayout;
use crate::storage::registry::{Item, POOLS};
use crate::storage::state_file::{self, SaveOutcome, SavePolicy, StateFile, StateSource};

const LOG_TARGET: &str = "tidegate::node::moved_pools::store";

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the pool layout",
    min_interval: Duration::ZERO,
    poll_interval: None,
    retry_delay: Duration::from_secs(5),
    wait_timeout: Duration::from_secs(1),
};

#[derive(Clone)]
pub(crate) struct LayoutStore {
    pub(super) file: Arc<StateFile<LayoutToSave>>,
}

/// The encoded layout. It can be older than the running plan, whose overrides are saved first.
#[derive(Default)]
pub(super) struct LayoutToSave(Mutex<Option<Arc<[u8]>>>);

impl LayoutStore {
    pub(crate) fn new(plan: &Plan) -> Self {
        let dir = plan.state_dir.clone();
        LayoutStore { file: StateFile::new(dir, POLICY, LayoutToSave::default()) }
    }

    pub(super) fn path(&self) -> Option<PathBuf> {
        Some(POOLS.path(self.file.dir()?))
    }

    /// Encodes the layout of `plan`, and saves it in the background.
    pub(super) fn update(&self, plan: &Plan) {
        match serde_json::to_vec(&PoolLayout::new(plan.rules.iter())) {
            Ok(json) => {
                *self.file.source().0.lock() = Some(json.into());
                self.file.mark_changed();
            }
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot encode the pool layout")
            }
        }
    }
}

impl StateSource for LayoutToSave {
    fn items(&self) -> &'static [Item] {
        &[POOLS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let Some(json) = self.0.lock().clone() else { return Ok(SaveOutcome::NothingToSave) };
        state_file::create_dir(dir)?;
        let path = POOLS.path(dir);
        whole_file::replace_by(&path.with_extension("json.new"), &path, &json, Access::PRIVATE)?;
        Ok(SaveOutcome::Written)
    }
}
