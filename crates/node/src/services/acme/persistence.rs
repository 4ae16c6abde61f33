//! Reads and writes the records in `state_dir`, on blocking threads.

use std::sync::Arc;

use tidegate_acme::{AcmePlan, DEFAULT_CERTIFICATE_NAME, DnsProvider, RecordId, RecordKey, Store};
use tidegate_base::common::time;
use tidegate_config::Plan;
use tokio::task::spawn_blocking;

use super::state::{Acme, State};
use crate::storage::disk_queue::STALL_TIMEOUT;

const LOG_TARGET: &str = "tidegate::node::acme::persistence";

/// Which of the unsaved records a flush tries to write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FlushScope {
    All,
    Urgent,
}

impl Acme {
    /// Manages the names of `plan`. On return, each has a stored or a self-signed certificate.
    pub(super) async fn configure(self: &Arc<Self>, plan: &Plan) {
        let is_used = plan.acme.may_order() || !plan.acme.dns_hooks.is_empty();
        if is_used && let Some(state_dir) = &plan.state_dir {
            self.store.get_or_init(|| Store::new(state_dir));
        }
        let (added, has_new_directory) = {
            let mut state = self.state.lock();
            let previous = state.replica.on_demand_directory().map(str::to_owned);
            let added = state.replica.configure(&plan.acme, time::unix_ms());
            let has_new_directory = state.replica.on_demand_directory() != previous.as_deref();
            self.configure_on_demand(&mut state, &plan.acme);
            state.configure_takeovers(plan);
            if plan.rules.iter().any(|rule| rule.has_self_signed_default) {
                self.install_default_certificate(&mut state);
            }
            for provider in dns_providers(plan) {
                state.dns_providers.insert(provider.id(), provider);
            }
            // A name must not be ordered before its stored certificate has been read.
            state.is_loaded = added.is_empty() && !has_new_directory;
            (added, has_new_directory)
        };
        if !added.is_empty() {
            self.load(added).await;
        }
        if has_new_directory {
            self.load_removed_files(plan).await;
            self.load_on_demand().await;
        }
        self.state.lock().is_loaded = true;
        self.wake.notify_one();
        self.reconfigured.notify_one();
    }

    /// The managed names for which a certificate has been issued, or those for which none has.
    pub(super) fn names(&self, is_issued: bool) -> Vec<String> {
        let state = self.state.lock();
        let mut names = Vec::new();
        for (_, entry) in state.replica.managed() {
            if entry.record.certificate.is_some() == is_issued
                && let Some(name) = entry.record.key.name.as_deref()
            {
                names.push(name.to_owned());
            }
        }
        names
    }

    /// Stops serving the names that `plan` lacks. Call it once no rule lists them any more.
    pub(super) fn release_removed_names(&self, plan: &AcmePlan) {
        let is_needed =
            |name: &str| name == DEFAULT_CERTIFICATE_NAME || plan.names.contains_key(name);
        self.deps.served.retain(is_needed);
        let state = self.state.lock();
        self.deps.served.on_demand().retain(|name| state.replica.on_demand_entry(name).is_some());
    }

    /// Reads all managed records again, to see the last changes of a previous process.
    pub(super) async fn reread(self: &Arc<Self>) {
        self.load(self.managed_keys()).await;
        self.load_on_demand().await;
    }

    /// Reads the records of removed names for which a previous process has left TXT values.
    pub(super) async fn load_leftovers(self: &Arc<Self>) {
        // Without a provider, the values cannot be removed.
        if self.state.lock().dns_providers.is_empty() {
            return;
        }
        let Some(store) = self.store.get().cloned() else { return };
        let known = self.managed_keys();
        let leftovers = spawn_blocking(move || store.load_with_txt_values(&known)).await;
        self.merge(leftovers.unwrap_or_default());
    }

    fn managed_keys(&self) -> Vec<RecordKey> {
        self.state.lock().replica.managed().map(|(_, entry)| entry.record.key.clone()).collect()
    }

    /// Reads the record `id` again if that has failed before.
    pub(super) async fn retry_read(self: &Arc<Self>, id: RecordId) {
        let key = {
            let state = self.state.lock();
            if !state.unreadable.contains_key(&id) {
                return;
            }
            let Some(entry) = state.replica.get(id) else { return };
            entry.record.key.clone()
        };
        self.load(vec![key]).await;
    }

    /// Stores the changed records. Those that cannot be written stay in `unsaved`.
    pub(super) async fn flush(self: &Arc<Self>) {
        let ids = self.state.lock().unsaved.iter().copied().collect();
        let acme = Arc::clone(self);
        let _ = spawn_blocking(move || acme.write_unsaved(ids, FlushScope::All)).await;
    }

    /// Like [`Acme::flush`], but skips the on-demand records other than `id`. A new node can have
    /// thousands of them to write, which must not delay an order.
    pub(super) async fn flush_for_task(self: &Arc<Self>, id: RecordId) {
        // Each call would occupy another blocking thread. The scheduler writes the records later.
        if self.disk.is_busy_for(time::now(), STALL_TIMEOUT) {
            return;
        }
        let ids = {
            let state = self.state.lock();
            let is_urgent = |other: &RecordId| {
                *other == id || state.replica.get(*other).is_none_or(|entry| !entry.is_on_demand)
            };
            state.unsaved.iter().copied().filter(is_urgent).collect()
        };
        let acme = Arc::clone(self);
        let _ = spawn_blocking(move || acme.write_unsaved(ids, FlushScope::Urgent)).await;
    }

    /// Stores the changed and the deleted records, and returns the error if one cannot be written.
    pub(super) async fn save(self: &Arc<Self>) -> Result<(), String> {
        self.find_lost_files(true).await;
        self.flush().await;
        match &self.state.lock().store_error {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Marks the accounts and certificates whose files have been deleted as unsaved, so that they
    /// are written again. On-demand names are checked only with `includes_on_demand`, because they
    /// are too numerous for frequent checks.
    pub(super) async fn find_lost_files(self: &Arc<Self>, includes_on_demand: bool) {
        let acme = Arc::clone(self);
        let _ = spawn_blocking(move || acme.mark_lost_files(includes_on_demand)).await;
    }

    fn mark_lost_files(&self, includes_on_demand: bool) {
        let Some(store) = self.store.get() else { return };
        // Collect the paths first, so that the state is not locked during disk access.
        let files: Vec<_> = {
            let state = self.state.lock();
            let completed = state.replica.managed().filter(|(_, entry)| entry.record.has_result());
            let on_demand = includes_on_demand.then(|| state.replica.on_demand_entries());
            completed
                .chain(state.replica.spares())
                .chain(on_demand.into_iter().flatten())
                .map(|(id, entry)| (id, store.path(&entry.record.key)))
                .collect()
        };
        for (id, file) in files {
            if matches!(file.try_exists(), Ok(false)) {
                self.state.lock().unsaved.insert(id);
            }
        }
    }

    /// Deletes the expired certificates of removed names, and restores missing files.
    pub(super) async fn prune(self: &Arc<Self>) {
        let acme = Arc::clone(self);
        let _ = spawn_blocking(move || acme.delete_expired_files()).await;
        self.find_lost_files(true).await;
    }

    fn delete_expired_files(&self) {
        let _writing = self.write_lock.lock();
        let Some(store) = self.store.get() else { return };
        self.disk.track(|| store.prune(|key| self.is_in_use(key), time::unix_ms()));
    }

    fn is_in_use(&self, key: &RecordKey) -> bool {
        let state = self.state.lock();
        let Some(entry) = state.replica.get(key.id()) else { return false };
        entry.managed.is_some() || entry.is_on_demand || state.replica.is_spare(entry)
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

    /// Merges the stored record of `key`, and the certificates that other CAs issued for its name.
    fn load_record(&self, key: &RecordKey) {
        let id = key.id();
        let Some(store) = self.store.get() else { return };
        let mut read_error = None;
        let stored = match store.load(key) {
            Ok(stored) => stored,
            Err(error) => {
                let file = store.path(key);
                tracing::error!(target: LOG_TARGET, file = %file.display(), %error, "cannot read an ACME record");
                // A damaged file may be replaced, but a system error may be temporary.
                if error.raw_os_error().is_some() {
                    read_error = Some(format!("cannot read {}: {error}", file.display()));
                }
                None
            }
        };
        let others = store.load_from_other_directories(key).into_iter().flatten();
        let stored_version = stored.as_ref().map(|record| record.version()).unwrap_or_default();

        let mut state = self.state.lock();
        state.unreadable.remove(&id);
        if let Some(error) = read_error {
            state.unreadable.insert(id, error);
        }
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

    /// Writes those of the records `ids` that are still unsaved. A record that cannot be written
    /// stays unsaved, and the first error becomes `store_error`.
    fn write_unsaved(&self, ids: Vec<RecordId>, scope: FlushScope) {
        let Some(store) = self.store.get() else { return };
        let mut first_error = None;
        for id in ids {
            // Concurrent flushes take turns, so another may have stored the record.
            let _writing = self.write_lock.lock();
            if !self.state.lock().unsaved.contains(&id) {
                continue;
            }
            let record = self.state.lock().replica.get(id).map(|entry| entry.record.clone());
            let is_unreadable = self.state.lock().unreadable.contains_key(&id);
            // An unreadable file may contain a certificate or account, so a record without either
            // must not replace it.
            if let Some(record) = &record
                && (record.has_result() || !is_unreadable)
                && let Err(error) = self.disk.track(|| store.save(record))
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
        record_flush(&mut self.state.lock(), scope, first_error);
    }
}

/// Updates `store_error` after a flush, and logs when writes start to fail or recover.
fn record_flush(state: &mut State, scope: FlushScope, error: Option<String>) {
    // The skipped records may still be unwritable. The scheduler's next flush retries them.
    if error.is_none() && scope == FlushScope::Urgent && !state.unsaved.is_empty() {
        return;
    }
    let previous = std::mem::replace(&mut state.store_error, error.clone());
    match (previous, error) {
        (None, Some(error)) => {
            tracing::error!(target: LOG_TARGET, error, "cannot store ACME records")
        }
        (Some(_), None) => tracing::info!(target: LOG_TARGET, "ACME records are stored again"),
        _ => {}
    }
}

/// The configured DNS hooks, followed by the providers that the rules use.
fn dns_providers(plan: &Plan) -> Vec<DnsProvider> {
    let mut providers = Vec::new();
    for (name, program) in plan.acme.dns_hooks.clone() {
        providers.push(DnsProvider::Hook { name, program });
    }
    for names in plan.rules.acme_names().into_values() {
        if let Some(name) = names.first()
            && let Some(issuer) = plan.acme.names.get(name)
            && let Some(dns) = &issuer.dns
        {
            providers.push(dns.provider.clone());
        }
    }
    if let Some(on_demand) = &plan.acme.on_demand
        && let Some(dns) = &on_demand.issuer.dns
    {
        providers.push(dns.provider.clone());
    }
    providers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_flush_keeps_the_error_until_all_records_are_saved() {
        let mut state = State::default();
        state.unsaved.insert(RecordId(1));
        record_flush(&mut state, FlushScope::All, Some("disk full".to_owned()));
        record_flush(&mut state, FlushScope::Urgent, None);
        assert_eq!(state.store_error.as_deref(), Some("disk full"));
        state.unsaved.clear();
        record_flush(&mut state, FlushScope::Urgent, None);
        assert_eq!(state.store_error, None);
    }
}
