//! All entries that a process knows. Entries wait in memory until they are saved, so a node with a
//! full disk still applies revocations and passes them on.

use std::path::{Path, PathBuf};

use crate::database::{Database, DiskError};
use crate::entry::{Entry, Heads};

/// The name of the database in `state_dir`. The first change creates it.
pub const FILE_NAME: &str = "credentials.redb";
/// The size at which a batch of entries ends. Small in unit tests, so that they need several batches.
const BATCH_BYTES: usize = if cfg!(test) { 1 << 10 } else { 512 << 10 };

pub(crate) struct Log {
    path: PathBuf,
    database: Option<Database>,
    /// Includes the unsaved entries.
    heads: Heads,
    saved: Heads,
    unsaved: Vec<Entry>,
}

impl Log {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Log {
            path: state_dir.join(FILE_NAME),
            database: None,
            heads: Heads::default(),
            saved: Heads::default(),
            unsaved: Vec::new(),
        }
    }

    pub(crate) fn heads(&self) -> &Heads {
        &self.heads
    }

    /// Checks the checksums of the file, if it exists.
    pub(crate) fn verify(&mut self) -> Result<(), DiskError> {
        if self.path.exists() {
            self.database = Some(Database::open(&self.path, true)?);
        }
        Ok(())
    }

    /// Adds `entry` and returns it, unless it is known or would leave a gap.
    pub(crate) fn add(&mut self, entry: Entry) -> Option<&Entry> {
        if !self.heads.advance(&entry) {
            return None;
        }
        self.unsaved.push(entry);
        self.unsaved.last()
    }

    /// Returns the next batch of the entries that other processes have written to the file.
    pub(crate) fn load_batch(&mut self) -> Result<Vec<Entry>, DiskError> {
        if self.database.is_none() && !self.path.exists() {
            return Ok(Vec::new());
        }
        let entries = self.with_database(|database, log| database.read(&log.saved, BATCH_BYTES))?;
        for entry in &entries {
            self.saved.advance(entry);
            self.heads.advance(entry);
        }
        Ok(entries)
    }

    /// Returns the next batch for a peer that has the entries up to `after`.
    pub(crate) fn batch_after(&mut self, after: &Heads) -> Result<Vec<Entry>, DiskError> {
        if !after.covers(&self.saved) {
            return self.with_database(|database, _| database.read(after, BATCH_BYTES));
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for entry in self.unsaved.iter().filter(|entry| entry.number > after.get(entry.origin)) {
            entries.push(entry.clone());
            bytes += entry.size();
            if bytes > BATCH_BYTES {
                break;
            }
        }
        Ok(entries)
    }

    /// Makes all entries durable.
    pub(crate) fn save(&mut self) -> Result<(), DiskError> {
        // A deleted file stays readable while it is open, so its entries can be written again.
        if let Some(database) = &self.database
            && !database.is_at(&self.path)
        {
            self.unsaved.splice(..0, database.read(&Heads::default(), usize::MAX)?);
            (self.database, self.saved) = (None, Heads::default());
        }
        if !self.unsaved.is_empty() {
            self.with_database(|database, log| database.append(&log.unsaved))?;
            (self.unsaved, self.saved) = (Vec::new(), self.heads.clone());
        }
        Ok(())
    }

    /// Runs `operation`, and closes the file if it fails, because redb must then open it again.
    fn with_database<T>(
        &mut self,
        operation: impl FnOnce(&Database, &Log) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let database = match self.database.take() {
            Some(database) => database,
            None => Database::open(&self.path, false)?,
        };
        let result = operation(&database, self)?;
        self.database = Some(database);
        Ok(result)
    }
}
