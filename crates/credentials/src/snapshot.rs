//! Copies a store to and from a backup. A batch is a JSON array of entries, so a backup does not
//! depend on the format of the database.

use std::path::Path;

use crate::database::{Database, DiskError};
use crate::entry::{Entry, Heads};
use crate::replica::Replica;

/// Reads the entries that a replica had at one moment. Entries never change, so the replica can
/// accept changes between two batches.
#[derive(Default)]
pub struct Export {
    /// The heads at the time of the first batch.
    target: Option<Heads>,
    exported: Heads,
}

/// The entries from a backup, which have no gaps.
#[derive(Default)]
pub struct Import {
    heads: Heads,
    entries: Vec<Entry>,
}

impl Export {
    /// Returns the next batch, or `None` after the last one.
    ///
    /// # Errors
    /// The entries cannot be read.
    pub fn next_batch(&mut self, replica: &Replica) -> Result<Option<Vec<u8>>, DiskError> {
        let target = self.target.get_or_insert_with(|| replica.heads());
        if self.exported.covers(target) {
            return Ok(None);
        }
        let mut entries = replica.batch_after(&self.exported)?;
        entries.retain(|entry| self.exported.advance(entry));
        if entries.is_empty() {
            return Err(DiskError::Damaged("it has lost entries".to_owned()));
        }
        entries.retain(|entry| entry.number <= target.get(entry.origin));
        Ok(Some(serde_json::to_vec(&entries).expect("entries are valid JSON")))
    }
}

impl Import {
    /// Adds the next batch of an [`Export`].
    ///
    /// # Errors
    /// The batch is malformed, or does not follow the previous batch.
    pub fn add_batch(&mut self, batch: &[u8]) -> Result<(), String> {
        let entries: Vec<Entry> =
            serde_json::from_slice(batch).map_err(|error| error.to_string())?;
        if !entries.iter().all(|entry| self.heads.advance(entry)) {
            return Err("earlier entries are missing".to_owned());
        }
        self.entries.extend(entries);
        Ok(())
    }

    /// Creates the database at `path`, unless there are no entries.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn save(&self, path: &Path) -> Result<(), DiskError> {
        if self.entries.is_empty() {
            return Ok(());
        }
        Database::open(path)?.append(&self.entries)
    }
}
