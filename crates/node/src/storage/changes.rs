//! Tells the stores that check their own files when a check is worthwhile. A check needs a blocking
//! thread and parses the file, while the monitor of `state_dir` only reads metadata.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use parking_lot::Mutex;

use super::registry::{CREDENTIALS, Item, OWNER, REVISION_MARKER, REVISIONS, ROTATED_KEYS};

/// The interval between scans. Each scan starts shortly before a multiple of it.
pub(crate) const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// Every item counts as changed after this time, because metadata does not reveal all damage.
const MAX_UNCHECKED_TIME: Duration = Duration::from_secs(30);
const SCANNED_ITEMS: [Item; 5] = [OWNER, CREDENTIALS, REVISIONS, REVISION_MARKER, ROTATED_KEYS];

/// A hash of the metadata of each scanned item, by its name.
#[derive(Default)]
pub(crate) struct StateChanges(Mutex<HashMap<&'static str, u64>>);

/// The hash that one store has last seen.
#[derive(Default)]
pub(crate) struct ChangeCursor(Option<u64>);

impl StateChanges {
    /// Reads the metadata of the items in `dir`. It blocks on the disk.
    pub(super) fn scan(&self, dir: &Path, uptime: Duration) {
        let Ok(dir_metadata) = dir.metadata() else { return self.clear() };
        let period = uptime.as_secs() / MAX_UNCHECKED_TIME.as_secs();
        let mut hashes = HashMap::new();
        for item in SCANNED_ITEMS {
            let path = item.path(dir);
            let hash = match path.metadata() {
                Ok(metadata) => hash_tree(&path, &metadata),
                // The directory shows whether the item has been restored and deleted again.
                Err(_) => hash_metadata(&dir_metadata),
            };
            hashes.insert(item.name, hash.wrapping_add(period));
        }
        *self.0.lock() = hashes;
    }

    /// Makes every item count as changed until the next scan.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl ChangeCursor {
    /// Whether any of `items` may have changed since the last call.
    pub(crate) fn take_change(&mut self, changes: &StateChanges, items: &[Item]) -> bool {
        let hashes = changes.0.lock();
        let add = |sum: u64, item: &Item| Some(sum.rotate_left(1) ^ hashes.get(item.name)?);
        let previous = std::mem::replace(&mut self.0, items.iter().try_fold(0, add));
        self.0.is_none() || self.0 != previous
    }

    /// Makes the next call report a change, for example to repeat a check that has failed.
    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }
}

fn hash_tree(path: &Path, metadata: &Metadata) -> u64 {
    let mut hash = hash_metadata(metadata);
    if metadata.is_dir() {
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            if let Ok(metadata) = entry.metadata() {
                hash = hash.wrapping_add(hash_tree(&entry.path(), &metadata));
            }
        }
    }
    hash
}

fn hash_metadata(metadata: &Metadata) -> u64 {
    let mut hasher = DefaultHasher::new();
    (metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec()).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_needs_a_check_after_a_change_after_some_time_and_without_scans() {
        let dir = tempfile::tempdir().unwrap();
        let file = REVISIONS.path(dir.path()).join("quorum.json");
        fs::create_dir(REVISIONS.path(dir.path())).unwrap();
        fs::write(&file, "a").unwrap();
        let (changes, mut cursor) = (StateChanges::default(), ChangeCursor::default());
        let mut take_twice = || [(); 2].map(|()| cursor.take_change(&changes, &[REVISIONS]));
        assert_eq!(take_twice(), [true, true]);
        changes.scan(dir.path(), Duration::ZERO);
        assert_eq!(take_twice(), [true, false]);

        fs::write(OWNER.path(dir.path()), "another item").unwrap();
        changes.scan(dir.path(), SCAN_INTERVAL);
        assert_eq!(take_twice(), [false, false]);
        fs::write(&file, "ab").unwrap();
        for uptime in [SCAN_INTERVAL, MAX_UNCHECKED_TIME] {
            changes.scan(dir.path(), uptime);
            assert_eq!(take_twice(), [true, false]);
        }
    }
}
