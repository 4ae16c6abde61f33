//! Saves the entries of network files and overrides files, so that a restart does not load a file that
//! has been emptied in place.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidegate_config::SavedList;

use crate::services::{Drain, Hook, Service, done};
use crate::state::ActiveConfig;
use crate::storage::registry::{Item, LISTS};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the entries of network files and overrides files",
    min_interval: Duration::from_millis(100),
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(2),
};

/// The copy of the running plan's lists in `state_dir`.
#[derive(Clone)]
pub(crate) struct SavedLists(Arc<StateFile<RunningLists>>);

struct RunningLists(Arc<ActiveConfig>);

impl SavedLists {
    pub(crate) fn new(config: Arc<ActiveConfig>) -> Self {
        SavedLists(StateFile::new(config.boot_plan.state_dir.clone(), POLICY, RunningLists(config)))
    }

    pub(super) fn load(&self) -> Vec<SavedList> {
        self.0.dir().map(|dir| json::load(dir, &LISTS)).unwrap_or_default()
    }

    /// Requests a save. A file that is replaced needs one even if its entries are the same.
    pub(crate) fn mark_changed(&self) {
        self.0.mark_changed();
    }
}

impl Service for SavedLists {
    fn drain<'a>(&'a self, step: Drain) -> Hook<'a> {
        if step == Drain::Closed {
            return Box::pin(self.0.flush());
        }
        done()
    }

    fn state_file(&self) -> Option<Arc<StateFile>> {
        Some(self.0.clone())
    }
}

impl StateSource for RunningLists {
    fn items(&self) -> &'static [Item] {
        &[LISTS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let previous = json::read(dir, &LISTS).unwrap_or_default();
        json::save_or_remove(dir, &LISTS, &self.0.plan().lists_to_save(previous))
    }

    fn has_unmarked_changes(&self, _dir: &Path) -> bool {
        false
    }
}
