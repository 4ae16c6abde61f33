//! Reads and writes the records in `state_dir`, on blocking threads.

use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::state::Acme;
use crate::acme::{AcmePlan, RecordId, RecordKey, Store};
use crate::base::time;

impl Acme {
    /// Manages the names of `plan`. On return, each has a stored or a self-signed certificate.
    pub(in crate::node) async fn configure(self: &Arc<Self>, plan: &AcmePlan) {
        if let Some(state_dir) = plan.state_dir.as_ref().filter(|_| !plan.names.is_empty()) {
            self.store.get_or_init(|| Store::new(state_dir));
        }
        let added = {
            let mut state = self.state.lock();
            let added = state.replica.configure(plan, time::unix_ms());
            // A name must not be ordered before its stored certificate has been read.
            state.is_loaded = added.is_empty();
            state.peers.invalidate();
            added
        };
        if !added.is_empty() {
            self.load(added).await;
            self.state.lock().is_loaded = true;
        }
        self.wake.notify_one();
    }

    /// Stops serving the names that `plan` lacks. Call it once no rule lists them any more.
    pub(in crate::node) fn release_removed_names(&self, plan: &AcmePlan) {
        self.deps.served.retain(|name| plan.names.contains_key(name));
    }

    /// Reads all managed records again, to see the last changes of a previous process.
    pub(super) async fn reload(self: &Arc<Self>) {
        let keys: Vec<_> = {
            let state = self.state.lock();
            state.replica.managed().map(|(_, entry)| entry.record.key.clone()).collect()
        };
        self.load(keys).await;
    }

    /// Reads the record `id` again if that has failed before.
    pub(super) async fn retry_read(self: &Arc<Self>, id: RecordId) {
        let key = {
            let state = self.state.lock();
            let entry = state.replica.get(id).filter(|_| state.unreadable.contains_key(&id));
            entry.map(|entry| entry.record.key.clone())
        };
        if let Some(key) = key {
            self.load(vec![key]).await;
        }
    }

    /// Stores the changed records. Those that cannot be written stay in `unsaved`.
    pub(super) async fn flush(self: &Arc<Self>) {
        let acme = Arc::clone(self);
        let _ = spawn_blocking(move || acme.write_unsaved()).await;
    }

    /// Deletes the expired certificates of removed names.
    pub(super) async fn prune(self: &Arc<Self>) {
        let acme = Arc::clone(self);
        let prune = move || {
            let (_writing, Some(store)) = (acme.write_lock.lock(), acme.store.get()) else {
                return;
            };
            let is_managed = |key: &RecordKey| {
                acme.state.lock().replica.get(key.id()).is_some_and(|entry| entry.managed.is_some())
            };
            store.prune(is_managed, time::unix_ms());
        };
        let _ = spawn_blocking(prune).await;
    }

    async fn load(self: &Arc<Self>, keys: Vec<RecordKey>) {
        let acme = Arc::clone(self);
        let load = move || {
            for key in &keys {
                acme.load_record(key);
            }
        };
        let _ = spawn_blocking(load).await;
    }

    fn load_record(&self, key: &RecordKey) {
        let (id, Some(store)) = (key.id(), self.store.get()) else { return };
        let mut read_error = None;
        let stored = store.load(key).unwrap_or_else(|error| {
            let file = store.path(key);
            tracing::error!(file = %file.display(), %error, "cannot read an ACME record");
            // A damaged file may be replaced, but a system error may be temporary.
            read_error =
                error.raw_os_error().map(|_| format!("cannot read {}: {error}", file.display()));
            None
        });
        let needs_interim = stored.as_ref().is_none_or(|record| record.certificate.is_none());
        let interim = needs_interim.then(|| store.load_from_other_directory(key)).flatten();
        let stored_version = stored.as_ref().map(|record| record.version()).unwrap_or_default();

        let mut state = self.state.lock();
        state.unreadable.remove(&id);
        state.unreadable.extend(read_error.map(|error| (id, error)));
        if let Some(record) = stored {
            self.merge_into(&mut state, record);
        }
        if let Some(interim) = &interim {
            state.replica.offer_interim(id, interim, time::unix_ms());
        }
        // A peer may have sent a newer record before this node's configuration had the name.
        if state.replica.get(id).is_some_and(|entry| entry.record.version() > stored_version) {
            state.unsaved.insert(id);
        } else {
            state.unsaved.remove(&id);
        }
        self.install(&state, id);
    }

    fn write_unsaved(&self) {
        let (_writing, Some(store)) = (self.write_lock.lock(), self.store.get()) else { return };
        let ids: Vec<_> = self.state.lock().unsaved.iter().copied().collect();
        let mut first_error = None;
        for id in ids {
            let record = self.state.lock().replica.get(id).map(|entry| entry.record.clone());
            let is_unreadable = self.state.lock().unreadable.contains_key(&id);
            if let Some(record) = &record
                && (record.has_result() || !is_unreadable)
                && let Err(error) = store.save(record)
            {
                let file = store.path(&record.key);
                first_error
                    .get_or_insert_with(|| format!("cannot write {}: {error}", file.display()));
                continue;
            }
            let mut state = self.state.lock();
            // The record may have changed again during the write.
            if state.replica.get(id).map(|entry| &entry.record) == record.as_ref() {
                state.unsaved.remove(&id);
            }
        }
        let previous = std::mem::replace(&mut self.state.lock().store_error, first_error.clone());
        match (previous, first_error) {
            (None, Some(error)) => tracing::error!(error, "cannot store ACME records"),
            (Some(_), None) => tracing::info!("ACME records are stored again"),
            _ => {}
        }
    }
}
