//! Keeps the discovered backends in `state_dir`, so that a node can start during an API outage.

use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_config::Plan;
use tidegate_discovery::Watches;
use tidegate_net::Resolver;

use crate::storage::registry::{DISCOVERY, Item};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateFile, StateSource, json};

const SAVE_POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save discovered backends in `state_dir`",
    min_interval: Duration::from_secs(2),
    // Unchanged lists are also saved, which updates their age.
    poll_interval: Some(Duration::from_secs(60)),
    retry_delay: Duration::from_secs(60),
    wait_timeout: Duration::from_secs(1),
};

/// Creates the watches, and the file that follows their lists.
pub(crate) fn open_watches(plan: &Plan, resolver: Resolver) -> (Arc<Watches>, Arc<StateFile>) {
    let file = StateFile::new(plan.state_dir.clone(), SAVE_POLICY, ListsToSave::default());
    let changed = Arc::clone(&file);
    let watches = Arc::new(Watches::new(plan, resolver, move || changed.mark_changed()));
    *file.source().0.lock() = Arc::downgrade(&watches);
    (watches, file)
}

/// The reference is weak, because the watches own the file.
#[derive(Default)]
struct ListsToSave(Mutex<Weak<Watches>>);

impl StateSource for ListsToSave {
    fn items(&self) -> &'static [Item] {
        &[DISCOVERY]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let Some(watches) = self.0.lock().upgrade().filter(|watches| !watches.is_idle()) else {
            return Ok(SaveOutcome::NothingToSave);
        };
        json::save(dir, &DISCOVERY, &watches.saved_lists())?;
        Ok(SaveOutcome::Written)
    }
}
