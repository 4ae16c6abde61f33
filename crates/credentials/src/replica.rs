//! One process's copy of the store.

use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidegate_base::auth::api_keys::{KeyTables, Revocations};

use crate::command::{Command, Rejection};
use crate::database::DiskError;
use crate::entry::{Entry, Heads};
use crate::log::Log;
use crate::log_file::LogFile;
use crate::outcome::Outcome;
use crate::state::State;

/// Keeps an entry far below the size limit of a message, even with the largest claims.
const MAX_RECORDS_PER_ENTRY: usize = 200;
/// Maximum wait of a reader for the file, so that threads do not pile up behind a hanging write.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The log and the state that results from it. Methods that use the file block the thread.
pub struct Replica {
    origin: u64,
    /// Never held during disk I/O, so that a hanging disk cannot delay a revocation.
    memory: Mutex<Memory>,
    /// Locked before `memory`.
    file: Mutex<LogFile>,
}

struct Memory {
    log: Log,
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
        let state = State::new(tables, revocations);
        Replica {
            origin,
            memory: Mutex::new(Memory { log: Log::default(), state, disk_error: None }),
            file: Mutex::new(LogFile::new(state_dir)),
        }
    }

    /// The current keys and tokens. All other methods block until the result is dropped.
    pub fn state(&self) -> impl Deref<Target = State> {
        MutexGuard::map(self.memory.lock(), |memory| &mut memory.state)
    }

    /// Describes the entries that have been applied.
    pub fn heads(&self) -> Heads {
        self.memory.lock().log.heads().clone()
    }

    /// Why the last attempt to save has failed, if it has.
    pub fn disk_error(&self) -> Option<String> {
        self.memory.lock().disk_error.clone()
    }

    /// Checks the checksums of the file, if it exists.
    ///
    /// # Errors
    /// The file is damaged or cannot be opened.
    pub fn verify(&self) -> Result<(), DiskError> {
        self.file.lock().verify()
    }

    /// Applies the entries that earlier or concurrent processes have written to the file.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn load(&self) -> Result<(), DiskError> {
        let mut file = self.file.lock();
        loop {
            let saved = self.memory.lock().log.saved().clone();
            let entries = file.batch_after(&saved)?;
            if entries.is_empty() {
                return Ok(());
            }
            let mut memory = self.memory.lock();
            entries.iter().for_each(|entry| memory.state.apply(entry));
            memory.log.mark_saved(&entries);
        }
    }

    /// Applies `command` in memory. One [`Replica::save`] can follow several commands.
    ///
    /// # Errors
    /// The command does not fit the current state.
    pub fn execute(&self, command: Command, now_ms: u64) -> Result<Outcome, Rejection> {
        let mut memory = self.memory.lock();
        let (records, count) = command.clone().decide(&memory.state, now_ms)?;
        let outcome = Outcome { count, ..Outcome::new(&command, &records, &memory.state, now_ms) };
        for records in records.chunks(MAX_RECORDS_PER_ENTRY) {
            let number = memory.log.heads().get(self.origin) + 1;
            memory.add(Entry::new(self.origin, number, records));
        }
        Ok(outcome)
    }

    /// Makes the entries durable that were applied before the call.
    ///
    /// # Errors
    /// The file cannot be written. The entries stay in effect, and the next call tries again.
    pub fn save(&self) -> Result<(), DiskError> {
        let mut file = self.file.lock();
        let result = self.write_unsaved(&mut file);
        self.memory.lock().disk_error = result.as_ref().err().map(ToString::to_string);
        result
    }

    /// Returns the next batch of the entries that follow `after`. It uses the file only if `after`
    /// lacks saved entries.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn batch_after(&self, after: &Heads) -> Result<Vec<Entry>, DiskError> {
        if let Some(entries) = self.memory.lock().log.batch_after(after) {
            return Ok(entries);
        }
        match self.file.try_lock_for(READ_TIMEOUT) {
            Some(mut file) => file.batch_after(after),
            None => Err(DiskError::Stalled),
        }
    }

    /// Applies the entries of a peer in memory.
    pub(crate) fn merge(&self, entries: Vec<Entry>) {
        let mut memory = self.memory.lock();
        entries.into_iter().for_each(|entry| memory.add(entry));
    }

    fn write_unsaved(&self, file: &mut LogFile) -> Result<(), DiskError> {
        if let Some(mut entries) = file.close_if_deleted()? {
            let mut memory = self.memory.lock();
            // Another process may have written entries that this process has not applied yet.
            let saved = memory.log.saved().clone();
            for entry in entries.extract_if(.., |entry| entry.number > saved.get(entry.origin)) {
                memory.add(entry);
            }
            memory.log.mark_lost(entries);
        }
        let unsaved = self.memory.lock().log.unsaved().to_vec();
        if !unsaved.is_empty() {
            file.append(&unsaved)?;
            self.memory.lock().log.mark_saved(&unsaved);
        }
        Ok(())
    }
}

impl Memory {
    fn add(&mut self, entry: Entry) {
        if let Some(entry) = self.log.add(entry) {
            self.state.apply(entry);
        }
    }
}
