//! The records in memory, and the writes that bring the file up to date. The lock of the records is
//! never held while the disk is accessed.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use parking_lot::Mutex;
use tidegate_base::common::time;
use tokio::sync::watch;

use super::file::HistoryFile;
use super::record::{Key, Record};
use super::set::{MAX_RECORDS, RecordSet};
use crate::storage::registry::{HISTORY, Item};
use crate::storage::state_file::{SaveOutcome, StateSource};

const LOG_TARGET: &str = "tidegate::node::history";

/// A compaction needs room for a second copy, so a nearly full disk can make it fail for long.
const COMPACTION_RETRY_MS: u64 = 3_600_000;

/// Whether the records of the file are in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loading {
    Pending,
    /// Each write repeats the attempt.
    Failed,
    Done,
}

pub(super) struct Store {
    contents: Mutex<Contents>,
    disk: Mutex<Disk>,
    pub(super) loading: watch::Sender<Loading>,
    /// Set once a write is overdue, until a write ends.
    pub(super) is_stalled: AtomicBool,
}

struct Contents {
    records: RecordSet,
    /// The records that the file may lack. Some may have been dropped since.
    unsaved: BTreeSet<Key>,
}

#[derive(Default)]
struct Disk {
    /// `None` until the file has been loaded.
    file: Option<HistoryFile>,
    next_compaction_ms: u64,
}

impl Store {
    pub(super) fn new(has_file: bool) -> Self {
        let contents = Contents { records: RecordSet::new(MAX_RECORDS), unsaved: BTreeSet::new() };
        Store {
            contents: Mutex::new(contents),
            disk: Mutex::default(),
            loading: watch::Sender::new(if has_file { Loading::Pending } else { Loading::Done }),
            is_stalled: AtomicBool::new(false),
        }
    }

    /// Returns whether any of `new_records` was added.
    pub(super) fn merge(&self, new_records: Vec<Record>) -> bool {
        let (now_ms, mut has_changed) = (time::unix_ms(), false);
        let Contents { records, unsaved } = &mut *self.contents.lock();
        records.expire(now_ms);
        for record in new_records {
            let key = record.key;
            if records.insert(record, now_ms) {
                unsaved.insert(key);
                has_changed = true;
            }
        }
        if unsaved.len() > 2 * MAX_RECORDS {
            unsaved.retain(|key| records.contains(*key));
        }
        has_changed
    }

    /// Calls `view` with the records that have not expired.
    pub(super) fn read<T>(&self, view: impl FnOnce(&RecordSet) -> T) -> T {
        let records = &mut self.contents.lock().records;
        records.expire(time::unix_ms());
        view(records)
    }

    pub(super) fn unsaved(&self) -> Vec<Record> {
        let Contents { records, unsaved } = &*self.contents.lock();
        unsaved.iter().filter_map(|key| records.get(*key).cloned()).collect()
    }

    /// Reads the file into a separate set, so that changes and queries continue meanwhile.
    fn load(&self, dir: &Path) -> io::Result<HistoryFile> {
        let (mut loaded, now_ms) = (RecordSet::new(MAX_RECORDS), time::unix_ms());
        let file = HistoryFile::load(HISTORY.path(dir), |record| _ = loaded.insert(record, now_ms));
        if file.is_ok() {
            let Contents { records, unsaved } = &mut *self.contents.lock();
            unsaved.retain(|key| {
                records.get(*key).is_some_and(|record| loaded.insert(record.clone(), now_ms))
            });
            *records = loaded;
        }
        self.loading.send_replace(if file.is_ok() { Loading::Done } else { Loading::Failed });
        file
    }

    fn save(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let Disk { file, next_compaction_ms } = &mut *self.disk.lock();
        let file = match file {
            Some(file) => file,
            None => file.insert(self.load(dir)?),
        };
        let all_records = || self.read(|records| Vec::from_iter(records.iter().cloned()));
        let written = if file.is_intact() {
            let unsaved = self.unsaved();
            if !unsaved.is_empty() {
                file.append(&unsaved)?;
            }
            unsaved
        } else {
            let all = all_records();
            file.replace(&all)?;
            all
        };
        self.mark_saved(&written);

        let now_ms = time::unix_ms();
        if now_ms >= *next_compaction_ms && file.needs_compaction(self.read(RecordSet::len), now_ms)
        {
            let all = all_records();
            match file.replace(&all) {
                Ok(()) => self.mark_saved(&all),
                Err(error) => {
                    *next_compaction_ms = now_ms + COMPACTION_RETRY_MS;
                    tracing::warn!(target: LOG_TARGET, %error, "cannot remove old records from the history file");
                }
            }
        }
        Ok(if written.is_empty() { SaveOutcome::NothingToSave } else { SaveOutcome::Written })
    }

    fn mark_saved(&self, written: &[Record]) {
        let unsaved = &mut self.contents.lock().unsaved;
        written.iter().for_each(|record| _ = unsaved.remove(&record.key));
    }
}

impl StateSource for Store {
    fn items(&self) -> &'static [Item] {
        &[HISTORY]
    }

    fn write(&self, dir: &Path) -> io::Result<SaveOutcome> {
        let result = self.save(dir);
        self.is_stalled.store(false, SeqCst);
        result
    }
}
