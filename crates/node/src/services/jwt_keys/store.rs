//! The file in `state_dir` that keeps key sets across restarts.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use tidegate_base::common::time;

use super::history::{History, SavedKeySet};
use crate::storage::registry::{Item, JWT_KEYS};
use crate::storage::state_file::{SaveOutcome, SavePolicy, StateSource, json};

pub(super) const POLICY: SavePolicy = SavePolicy {
    failure_message: "cannot save JWT keys in `state_dir`",
    // A key that its issuer has removed must leave the file immediately.
    min_interval: Duration::ZERO,
    poll_interval: None,
    retry_delay: Duration::from_secs(10),
    wait_timeout: Duration::from_secs(1),
};

pub(super) struct KeysToSave(pub(super) Arc<Mutex<History>>);

impl StateSource for KeysToSave {
    fn items(&self) -> &'static [Item] {
        &[JWT_KEYS]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let sets = self.0.lock().export(time::now(), time::unix_ms());
        if sets.is_empty() && !JWT_KEYS.path(dir).exists() {
            return Ok(SaveOutcome::NothingToSave);
        }
        save(dir, &sets)?;
        Ok(SaveOutcome::Written)
    }
}

pub(super) fn load(dir: &Path) -> Vec<SavedKeySet> {
    json::load(dir, &JWT_KEYS)
}

/// Saves `sets`. An outdated file that cannot be replaced is deleted, because a restart would
/// otherwise trust keys that their issuer has removed.
fn save(dir: &Path, sets: &[SavedKeySet]) -> io::Result<()> {
    let result = json::save(dir, &JWT_KEYS, sets);
    if result.is_ok() || !is_outdated(&load(dir), sets) {
        return result;
    }
    fs::remove_file(JWT_KEYS.path(dir))?;
    fs::File::open(dir)?.sync_all()?;
    // The deletion may have freed enough space.
    json::save(dir, &JWT_KEYS, sets)
}

/// Whether any `saved` key set differs from the `current` set of the same source. A source that
/// only one of the lists has does not count.
fn is_outdated(saved: &[SavedKeySet], current: &[SavedKeySet]) -> bool {
    let documents: HashMap<_, _> = current.iter().map(|set| (&set.id, &set.document)).collect();
    saved.iter().any(|set| documents.get(&set.id).is_some_and(|newest| **newest != set.document))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sets(document: &str) -> Vec<SavedKeySet> {
        let set = json!({ "id": "a", "fetched_ms": 0, "max_stale_ms": 1, "document": document });
        vec![serde_json::from_value(set).unwrap()]
    }

    #[test]
    fn failed_write_keeps_current_keys_but_no_removed_keys() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        save(dir, &sets("old")).unwrap();
        // A directory in place of the temporary file makes every write fail.
        fs::create_dir(dir.join(format!("{}.{}.new", JWT_KEYS.name, std::process::id()))).unwrap();
        for (document, remaining) in [("old", 1), ("new", 0)] {
            save(dir, &sets(document)).unwrap_err();
            assert_eq!(load(dir).len(), remaining);
        }
    }
}
