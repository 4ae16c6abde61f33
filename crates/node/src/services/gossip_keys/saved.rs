//! Keeps `rotated.keys` equal to the keys in use. This records an edit of the key file, and repairs
//! a deleted or damaged file.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_cluster::transport::keyring::rotated::ActiveKeys;
use tidegate_config::Plan;

use super::store::KeyStore;
use crate::storage::registry::{Item, ROTATED_KEYS};
use crate::storage::state_file::{self, SaveOutcome, SavePolicy, StateFile, StateSource};

pub(super) const SAVE_TIMEOUT: Duration = Duration::from_secs(3);

const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save the gossip keys",
    min_interval: Duration::ZERO,
    poll_interval: None,
    retry_delay: Duration::from_secs(2),
    wait_timeout: SAVE_TIMEOUT,
};

/// The source of `rotated.keys`.
pub(crate) struct SavedKeys {
    store: Arc<KeyStore>,
    /// Held by a rotation step from saving its keys until using them, so that a background save
    /// cannot undo the step. The control thread must never wait for it.
    pub(super) disk_lock: Mutex<()>,
}

impl SavedKeys {
    pub(crate) fn file(store: Arc<KeyStore>, plan: &Plan) -> Arc<StateFile<SavedKeys>> {
        let encrypted = plan.cluster.as_ref().filter(|cluster| cluster.keys.is_some());
        let dir = encrypted.and_then(|cluster| cluster.state_dir.clone());
        StateFile::new(dir, POLICY, SavedKeys { store, disk_lock: Mutex::default() })
    }
}

impl StateSource for SavedKeys {
    fn items(&self) -> &'static [Item] {
        &[ROTATED_KEYS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let _guard = self.disk_lock.lock();
        let Some(active) = self.store.current() else { return Ok(SaveOutcome::NothingToSave) };
        let needs_update = match ActiveKeys::read(dir) {
            Ok(Some(saved)) if saved.keyring.is_same_cluster(&active.keyring) => saved != active,
            // The keys of another cluster are kept if possible, in case the node returns to it.
            Ok(Some(_)) => active.is_file_outdated(),
            Ok(None) => active.needs_saving(),
            // A file that was unreadable at startup may have the only copy of the current keys.
            Err(_) => self.store.damage.lock().is_none(),
        };
        if !needs_update {
            return Ok(SaveOutcome::NothingToSave);
        }
        state_file::create_dir(dir)?;
        active.write(dir).map_err(io::Error::other)?;
        Ok(SaveOutcome::Written)
    }
}
