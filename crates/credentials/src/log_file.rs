//! Opens the database on demand, and again after a failure. Every method can block on the disk.

use std::path::{Path, PathBuf};

use crate::database::{Database, DiskError};
use crate::entry::{Entry, Heads};
use crate::log::BATCH_BYTES;

/// The name of the database in `state_dir`. The first change creates it.
pub const FILE_NAME: &str = "credentials.redb";

pub(crate) struct LogFile {
    path: PathBuf,
    database: Option<Database>,
}

impl LogFile {
    pub(crate) fn new(state_dir: &Path) -> Self {
        LogFile { path: state_dir.join(FILE_NAME), database: None }
    }

    /// Checks the checksums of the file, if it exists.
    pub(crate) fn verify(&mut self) -> Result<(), DiskError> {
        if self.path.exists() {
            self.database = Some(Database::open(&self.path, true)?);
        }
        Ok(())
    }

    /// Returns the next batch of the entries that follow `after`.
    pub(crate) fn batch_after(&mut self, after: &Heads) -> Result<Vec<Entry>, DiskError> {
        if self.database.is_none() && !self.path.exists() {
            return Ok(Vec::new());
        }
        self.with_database(|database| database.read(after, BATCH_BYTES))
    }

    pub(crate) fn append(&mut self, entries: &[Entry]) -> Result<(), DiskError> {
        self.with_database(|database| database.append(entries))
    }

    /// Closes the file if it was deleted or replaced, and returns its entries. They stay readable
    /// while the file is open.
    pub(crate) fn close_if_deleted(&mut self) -> Result<Option<Vec<Entry>>, DiskError> {
        let Some(database) = &self.database else { return Ok(None) };
        if database.is_at(&self.path) {
            return Ok(None);
        }
        let entries = database.read(&Heads::default(), usize::MAX)?;
        self.database = None;
        Ok(Some(entries))
    }

    /// Runs `operation`, and closes the file if it fails, because redb must then open it again.
    fn with_database<T>(
        &mut self,
        operation: impl FnOnce(&Database) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let database = match self.database.take() {
            Some(database) => database,
            None => Database::open(&self.path, false)?,
        };
        let result = operation(&database)?;
        self.database = Some(database);
        Ok(result)
    }
}
