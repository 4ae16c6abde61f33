//! One process's copy of the store.

use std::path::Path;
use std::sync::Arc;

use tidegate_base::auth::api_keys::{KeyTables, Revocations};

use crate::command::{Command, Rejection};
use crate::database::DiskError;
use crate::entry::{Entry, Heads};
use crate::log::Log;
use crate::state::State;

/// Keeps an entry far below the size limit of a message, even with the largest claims.
const MAX_RECORDS_PER_ENTRY: usize = 200;

/// The log and the state that results from it. Methods that use the file block the thread.
pub struct Replica {
    origin: u64,
    pub(crate) log: Log,
    state: State,
    disk_error: Option<String>,
}

impl Replica {
    /// Creates an empty replica that updates `tables` and `revocations`. `origin` must be random.
    pub fn new(
        state_dir: &Path,
        origin: u64,
        tables: Arc<KeyTables>,
        revocations: Arc<Revocations>,
    ) -> Self {
        Replica {
            origin,
            log: Log::new(state_dir),
            state: State::new(tables, revocations),
            disk_error: None,
        }
    }

    /// The current keys and tokens.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Describes the entries that have been applied.
    pub fn heads(&self) -> &Heads {
        self.log.heads()
    }

    /// Why the last attempt to save has failed, if it has.
    pub fn disk_error(&self) -> Option<&str> {
        self.disk_error.as_deref()
    }

    /// Checks the checksums of the file, if it exists.
    ///
    /// # Errors
    /// The file is damaged or cannot be opened.
    pub fn verify(&mut self) -> Result<(), DiskError> {
        self.log.verify()
    }

    /// Applies the entries that earlier or concurrent processes have written to the file.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn load(&mut self) -> Result<(), DiskError> {
        loop {
            let entries = self.log.load_batch()?;
            if entries.is_empty() {
                return Ok(());
            }
            entries.iter().for_each(|entry| self.state.apply(entry));
        }
    }

    /// Applies `command` in memory, and returns the number of keys or tokens that it affects. One
    /// [`Replica::save`] can follow several commands.
    ///
    /// # Errors
    /// The command does not fit the current state.
    pub fn execute(&mut self, command: Command, now_ms: u64) -> Result<usize, Rejection> {
        let (records, count) = command.decide(&self.state, now_ms)?;
        for records in records.chunks(MAX_RECORDS_PER_ENTRY) {
            self.add(Entry::new(self.origin, self.heads().get(self.origin) + 1, records));
        }
        Ok(count)
    }

    /// Makes all applied entries durable.
    ///
    /// # Errors
    /// The file cannot be written. The entries stay in effect, and the next call tries again.
    pub fn save(&mut self) -> Result<(), DiskError> {
        let result = self.log.save();
        self.disk_error = result.as_ref().err().map(ToString::to_string);
        result
    }

    /// Applies and saves the entries of a peer. [`Replica::disk_error`] reports a failure.
    pub(crate) fn merge(&mut self, entries: Vec<Entry>) {
        entries.into_iter().for_each(|entry| self.add(entry));
        let _ = self.save();
    }

    fn add(&mut self, entry: Entry) {
        if let Some(entry) = self.log.add(entry) {
            self.state.apply(entry);
        }
    }
}
