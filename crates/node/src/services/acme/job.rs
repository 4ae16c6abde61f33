//! A claimed task's access to its record.

use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tidegate_acme::{
    Entry, Failure, FailureKind, Managed, Record, RecordId, RecordKey, TxtValue, Version,
};
use tokio::sync::OwnedMutexGuard;

use super::context::{Context, Role};

/// A task that this node has claimed.
pub(super) struct Job<'a> {
    pub(super) context: &'a Context,
    /// The record at the start.
    pub(super) entry: &'a Entry,
    pub(super) managed: &'a Managed,
    /// The version that this job last read or wrote. A higher one means that another node has taken
    /// over.
    version: Mutex<Version>,
    /// The TXT values that this job has added and not yet removed.
    pub(super) added: Mutex<Vec<TxtValue>>,
    /// Blocks this node's other orders from the TXT record set until the value is removed.
    pub(super) record_set: Mutex<Option<OwnedMutexGuard<()>>>,
    /// Whether the record counts an order against its budget that does not exist yet.
    pub(super) has_reserved_order: AtomicBool,
}

impl<'a> Job<'a> {
    /// Returns `None` unless this node manages `entry`.
    pub(super) fn new(context: &'a Context, entry: &'a Entry) -> Option<Job<'a>> {
        let version = Mutex::new(entry.record.version());
        Some(Job {
            context,
            entry,
            managed: entry.managed.as_ref()?,
            version,
            added: Mutex::default(),
            record_set: Mutex::default(),
            has_reserved_order: AtomicBool::new(false),
        })
    }

    /// Changes the record on disk and on every live node. Fails if another process has taken over
    /// the task, or if the change cannot be stored.
    pub(super) async fn commit(&self, edit: impl FnOnce(&mut Record)) -> Result<(), Failure> {
        let acme = &self.context.acme;
        self.write(edit)?;
        self.context.share(self.id()).await;
        let state = acme.state.lock();
        if !state.replica.get(self.id()).is_some_and(|entry| self.is_current(&entry.record)) {
            return Err(superseded());
        }
        if let Some(error) = &state.store_error
            && state.unsaved.contains(&self.id())
        {
            return Err(Failure::new(FailureKind::Local, error));
        }
        Ok(())
    }

    /// Records an account or a certificate. These are valuable even if another node has taken over,
    /// or if the disk fails.
    pub(super) async fn publish_result(&self, edit: impl FnOnce(&mut Record)) {
        let acme = &self.context.acme;
        acme.edit(&mut acme.state.lock(), &self.entry.record.key, |_| true, edit);
        self.context.share(self.id()).await;
    }

    /// Changes the record in memory, unless the job has been superseded.
    pub(super) fn write(&self, edit: impl FnOnce(&mut Record)) -> Result<(), Failure> {
        let (acme, role) = (&self.context.acme, self.context.role());
        let is_allowed = |record: &Record| role != Role::Detached && self.is_current(record);
        let version = acme.edit(&mut acme.state.lock(), &self.entry.record.key, is_allowed, edit);
        *self.version.lock() = version.ok_or_else(superseded)?;
        Ok(())
    }

    /// Whether `record` is the version that this job last read or wrote.
    pub(super) fn is_current(&self, record: &Record) -> bool {
        record.version() == *self.version.lock()
    }

    /// The record's settings after any reloads since the start of the job.
    pub(super) fn current_managed(&self) -> Option<Managed> {
        self.context.acme.state.lock().replica.get(self.id())?.managed.clone()
    }

    pub(super) fn id(&self) -> RecordId {
        self.entry.record.key.id()
    }

    pub(super) fn account_id(&self) -> RecordId {
        RecordKey::account(&self.entry.record.key.directory).id()
    }

    /// The certificate's name, or the directory of an account.
    pub(super) fn subject(&self) -> &str {
        let key = &self.entry.record.key;
        key.name.as_deref().unwrap_or(&key.directory)
    }
}

pub(super) fn superseded() -> Failure {
    Failure::new(FailureKind::Superseded, "another process has taken over the order")
}
