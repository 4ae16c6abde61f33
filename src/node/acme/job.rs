//! A claimed task's access to its record.

use parking_lot::Mutex;

use super::context::{Context, Role};
use crate::acme::{
    Entry, Failure, FailureKind, Journal, Managed, PendingOrder, Record, RecordId, RecordKey,
    Version,
};
use crate::base::time;

/// A task that this node has claimed.
pub(super) struct Job<'a> {
    pub(super) context: &'a Context,
    /// The record at the start.
    pub(super) entry: &'a Entry,
    pub(super) managed: &'a Managed,
    /// The version that this job last read or wrote. A higher one means that another node has taken
    /// over.
    version: Mutex<Version>,
}

impl<'a> Job<'a> {
    /// Returns `None` unless this node manages `entry`.
    pub(super) fn new(context: &'a Context, entry: &'a Entry) -> Option<Job<'a>> {
        let version = Mutex::new(entry.record.version());
        Some(Job { context, entry, managed: entry.managed.as_ref()?, version })
    }

    /// Changes the record on disk and on every live node.
    pub(super) async fn commit(&self, edit: impl FnOnce(&mut Record)) -> Result<(), Failure> {
        let acme = &self.context.acme;
        self.write(edit)?;
        tokio::join!(acme.flush(), self.context.push(self.id()));
        let state = acme.state.lock();
        if state.replica.get(self.id()).map(|e| e.record.version()) != Some(*self.version.lock()) {
            return Err(superseded());
        }
        match state.store_error.as_ref().filter(|_| state.unsaved.contains(&self.id())) {
            Some(error) => Err(Failure::new(FailureKind::Local, error)),
            None => Ok(()),
        }
    }

    /// Records an account or a certificate. These are valuable even if another node has taken over,
    /// or if the disk fails.
    pub(super) async fn publish_result(&self, edit: impl FnOnce(&mut Record)) {
        let acme = &self.context.acme;
        {
            let mut state = acme.state.lock();
            let current = state.replica.get(self.id()).map_or(&self.entry.record, |e| &e.record);
            let edited = current.edited(acme.writer, time::unix_ms(), edit);
            acme.merge_into(&mut state, edited);
        }
        let owns_state_dir = self.context.role() != Role::Detached;
        let flush = async {
            if owns_state_dir {
                acme.flush().await;
            }
        };
        tokio::join!(flush, self.context.push(self.id()));
    }

    /// Changes the record in memory, unless the job has been superseded.
    pub(super) fn write(&self, edit: impl FnOnce(&mut Record)) -> Result<(), Failure> {
        let (acme, role) = (&self.context.acme, self.context.role());
        let (mut state, mut version) = (acme.state.lock(), self.version.lock());
        let current = state.replica.get(self.id()).filter(|entry| {
            role != Role::Detached && entry.managed.is_some() && entry.record.version() == *version
        });
        let edited =
            current.ok_or_else(superseded)?.record.edited(acme.writer, time::unix_ms(), edit);
        *version = edited.version();
        acme.merge_into(&mut state, edited);
        Ok(())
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

impl Journal for Job<'_> {
    async fn save(&self, order: Option<PendingOrder>) -> Result<(), Failure> {
        self.commit(|record| record.order = order).await
    }
}

pub(super) fn superseded() -> Failure {
    Failure::new(FailureKind::Superseded, "another process has taken over the order")
}
