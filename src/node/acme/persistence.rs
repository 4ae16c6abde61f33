//! Reads and writes the records in `state_dir`, on blocking threads.

use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::state::Acme;
use crate::acme::{AcmePlan, DnsProvider, RecordId, RecordKey, Store};
use crate::base::time;
use crate::config::Plan;

impl Acme {
    /// Manages the names of `plan`. On return, each has a stored or a self-signed certificate.
    pub(super) async fn configure(self: &Arc<Self>, plan: &Plan) {
        let (rules, plan) = (&plan.rules, &plan.acme);
        let is_used = !plan.names.is_empty() || !plan.dns_hooks.is_empty();
        if let Some(state_dir) = plan.state_dir.as_ref().filter(|_| is_used) {
            self.store.get_or_init(|| Store::new(state_dir));
        }
        let added = {
            let mut state = self.state.lock();
            let added = state.replica.configure(plan, time::unix_ms());
            let hooks = plan.dns_hooks.clone().into_iter();
            let hooks = hooks.map(|(name, program)| DnsProvider::Hook { name, program });
            let name_lists = rules.acme_names().into_values();
            let issuers = name_lists.filter_map(|names| plan.names.get(names.first()?));
            let used = issuers.filter_map(|issuer| Some(issuer.dns.as_ref()?.provider.clone()));
            state.dns_providers.extend(hooks.chain(used).map(|provider| (provider.id(), provider)));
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

    /// The managed names for which a certificate has been issued, or those for which none has.
    pub(super) fn names(&self, is_issued: bool) -> Vec<String> {
        let state = self.state.lock();
        let records = state.replica.managed().map(|(_, entry)| &entry.record);
        let matching = records.filter(|record| record.certificate.is_some() == is_issued);
        matching.filter_map(|record| Some(record.key.name.as_deref()?.to_owned())).collect()
    }

    /// Stops serving the names that `plan` lacks. Call it once no rule lists them any more.
    pub(super) fn release_removed_names(&self, plan: &AcmePlan) {
        self.deps.served.retain(|name| plan.names.contains_key(name));
    }

    /// Reads all managed records again, to see the last changes of a previous process.
    pub(super) async fn reread(self: &Arc<Self>) {
        self.load(self.managed_keys()).await;
    }

    /// Reads the records of removed names for which a previous process has left TXT values.
    pub(super) async fn load_leftovers(self: &Arc<Self>) {
        let has_provider = !self.state.lock().dns_providers.is_empty();
        let Some(store) = self.store.get().filter(|_| has_provider).cloned() else { return };
        let known = self.managed_keys();
        self.merge(
            spawn_blocking(move || store.load_with_txt_values(&known)).await.unwrap_or_default(),
        );
    }

    fn managed_keys(&self) -> Vec<RecordKey> {
        self.state.lock().replica.managed().map(|(_, entry)| entry.record.key.clone()).collect()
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

    /// Stores the changed and the deleted records, and returns the error if one cannot be written.
    pub(super) async fn save(self: &Arc<Self>) -> Result<(), String> {
        self.find_lost_files().await;
        self.flush().await;
        self.state.lock().store_error.clone().map_or(Ok(()), Err)
    }

    /// Marks the accounts and certificates whose files have been deleted as unsaved.
    pub(super) async fn find_lost_files(self: &Arc<Self>) {
        let acme = Arc::clone(self);
        let find = move || {
            let Some(store) = acme.store.get() else { return };
            let files: Vec<_> = {
                let state = acme.state.lock();
                let records = state.replica.managed().filter(|(_, e)| e.record.has_result());
                let records = records.chain(state.replica.spares());
                records.map(|(id, entry)| (id, store.path(&entry.record.key))).collect()
            };
            for (id, _) in files.iter().filter(|(_, file)| matches!(file.try_exists(), Ok(false))) {
                acme.state.lock().unsaved.insert(*id);
            }
        };
        let _ = spawn_blocking(find).await;
    }

    /// Deletes the expired certificates of removed names.
    pub(super) async fn prune(self: &Arc<Self>) {
        let acme = Arc::clone(self);
        let prune = move || {
            let (_writing, Some(store)) = (acme.write_lock.lock(), acme.store.get()) else {
                return;
            };
            let is_in_use = |key: &RecordKey| {
                let replica = &acme.state.lock().replica;
                replica.get(key.id()).is_some_and(|e| e.managed.is_some() || replica.is_spare(e))
            };
            store.prune(is_in_use, time::unix_ms());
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
        let others = store.load_from_other_directories(key).into_iter().flatten();
        let stored_version = stored.as_ref().map(|record| record.version()).unwrap_or_default();

        let mut state = self.state.lock();
        state.unreadable.remove(&id);
        state.unreadable.extend(read_error.map(|error| (id, error)));
        if let Some(record) = stored {
            self.merge_into(&mut state, record);
        }
        for other in others.filter(|record| record.certificate.is_some()) {
            // An unusable spare certificate is as harmless as a missing one.
            let _ = state.replica.merge(other);
        }
        state.replica.check_after_return(key);
        // A peer may have sent a newer record before this node's configuration had the name.
        if state.replica.get(id).is_some_and(|entry| entry.record.version() > stored_version) {
            state.unsaved.insert(id);
        } else {
            state.unsaved.remove(&id);
        }
        self.install(&state, key);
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
