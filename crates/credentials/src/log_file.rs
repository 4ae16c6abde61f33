//! Opens the database on demand, and again after a failure. Every method can block on the disk.

use std::path::{Path, PathBuf};

use crate::database::{Database, DiskError};
use crate::entry::{Entry, Heads};
use crate::log::BATCH_BYTES;

/// The name of the database in `state_dir`. The first change creates it.
pub const FILE_NAME: &str = "credentials.redb";

pub(crate) struct LogFile {
    path: PathBuf,
    /// A failed operation closes the database, because redb must then open it again.
    database: Option<Database>,
}

impl LogFile {
    pub(crate) fn new(state_dir: &Path) -> Self {
        LogFile { path: state_dir.join(FILE_NAME), database: None }
    }

    /// Checks the checksums of the file, if it exists. This writes nothing, and neither do the reads
    /// that follow it.
    pub(crate) fn verify(&mut self) -> Result<(), DiskError> {
        if self.is_created() {
            self.database = Some(Database::open_view(&self.path, true)?);
        }
        Ok(())
    }

    /// Returns the next batch of the entries that follow `after`.
    pub(crate) fn batch_after(&mut self, after: &Heads) -> Result<Vec<Entry>, DiskError> {
        let database = match self.database.take() {
            Some(database) if !database.is_outdated() => database,
            _ if !self.is_created() => return Ok(Vec::new()),
            _ => self.open_for_reading()?,
        };
        let entries = database.read(after, BATCH_BYTES)?;
        self.database = Some(database);
        Ok(entries)
    }

    pub(crate) fn append(&mut self, entries: &[Entry]) -> Result<(), DiskError> {
        // A view stays open if this fails, because opening it again can require a repair.
        let database = match self.database.take_if(|database| database.is_writable()) {
            Some(database) => database,
            None => Database::open(&self.path)?,
        };
        database.append(entries)?;
        self.database = Some(database);
        Ok(())
    }

    /// Closes the file if it was deleted or replaced, and returns its entries. They stay readable
    /// while the file is open.
    pub(crate) fn close_if_deleted(&mut self) -> Result<Option<Vec<Entry>>, DiskError> {
        self.database.take_if(|database| database.is_outdated());
        let Some(database) = &self.database else { return Ok(None) };
        if database.is_at(&self.path) {
            return Ok(None);
        }
        let entries = database.read(&Heads::default(), usize::MAX)?;
        self.database = None;
        Ok(Some(entries))
    }

    /// Prefers a writable database, because it can be read while another process writes.
    fn open_for_reading(&self) -> Result<Database, DiskError> {
        match Database::open(&self.path) {
            Err(DiskError::Unusable(_)) => Database::open_view(&self.path, false),
            result => result,
        }
    }

    /// A first change on a full disk leaves an empty file.
    fn is_created(&self) -> bool {
        self.path.metadata().is_ok_and(|file| file.len() > 0)
    }
}
