//! The records in memory, and the writes that bring the file up to date. The lock of the records is
//! never held while the disk is accessed.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::time;
use tokio::sync::watch;

use super::file::HistoryFile;
use super::record::{Key, Record};
use super::set::{MAX_RECORDS, RecordSet, expiry_cutoff};
use crate::storage::registry::{HISTORY, Item};
use crate::storage::state_file::{SaveOutcome, StateSource};

const LOG_TARGET: &str = "tidegate::node::history";

/// A compaction needs room for a second copy, so a nearly full disk can make it fail for long.
const COMPACTION_RETRY_MS: u64 = 3_600_000;
/// How long the file keeps its records after the date has jumped forward, because the date may be wrong.
pub(super) const JUMP_GRACE: Duration = Duration::from_secs(24 * 3600);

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
    /// The latest time by which records have expired from memory.
    latest_ms: AtomicU64,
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
    jump: DateJump,
}

/// The time at which the date was found to have jumped forward, if it has.
#[derive(Default)]
pub(super) struct DateJump(Option<Instant>);

impl DateJump {
    /// Returns whether the file must keep its expired records for now.
    pub(super) fn update(&mut self, has_jumped: bool, now: Instant) -> bool {
        self.0 = has_jumped.then_some(self.0.unwrap_or(now));
        self.0.is_some_and(|since| now.duration_since(since) < JUMP_GRACE)
    }
}

impl Store {
    pub(super) fn new(has_file: bool) -> Self {
        let contents = Contents { records: RecordSet::new(MAX_RECORDS), unsaved: BTreeSet::new() };
        Store {
            contents: Mutex::new(contents),
            disk: Mutex::default(),
            latest_ms: AtomicU64::new(0),
            loading: watch::Sender::new(if has_file { Loading::Pending } else { Loading::Done }),
            is_stalled: AtomicBool::new(false),
        }
    }

    /// Returns whether any of `new_records` was added.
    pub(super) fn merge(&self, new_records: Vec<Record>) -> bool {
        let (now_ms, mut has_changed) = (self.now_ms(), false);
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
        records.expire(self.now_ms());
        view(records)
    }

    pub(super) fn unsaved(&self) -> Vec<Record> {
        let Contents { records, unsaved } = &*self.contents.lock();
        unsaved.iter().filter_map(|key| records.get(*key).cloned()).collect()
    }

    /// The current time, for a caller that expires records by it.
    fn now_ms(&self) -> u64 {
        let now_ms = time::unix_ms();
        self.latest_ms.fetch_max(now_ms, SeqCst);
        now_ms
    }

    /// Reads the file into a separate set, so that changes and queries continue meanwhile.
    fn load(&self, dir: &Path) -> io::Result<HistoryFile> {
        let (mut loaded, now_ms) = (RecordSet::new(MAX_RECORDS), self.now_ms());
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
        let Disk { file, next_compaction_ms, jump } = &mut *self.disk.lock();
        let now_ms = time::unix_ms();
        let has_gone_back =
            expiry_cutoff(now_ms) < expiry_cutoff(self.latest_ms.swap(now_ms, SeqCst));
        if has_gone_back && file.as_ref().is_some_and(HistoryFile::is_intact) {
            // Only the file still has the records that expired by the wrong date.
            *file = None;
        }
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
        let is_date_in_doubt = jump.update(file.has_overdue_records(now_ms), time::now());
        if !is_date_in_doubt
            && now_ms >= *next_compaction_ms
            && file.needs_compaction(self.read(RecordSet::len), now_ms)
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
