//! Loads and deletes on-demand names.

use std::sync::Arc;

use tidegate_acme::{AcmePlan, AskClient, LETSENCRYPT_STAGING, Record};
use tidegate_base::common::time;
use tokio::task::spawn_blocking;

use crate::services::acme::state::{Acme, OnDemandSettings, State};

const LOG_TARGET: &str = "tidegate::node::acme::on_demand";

impl Acme {
    /// Applies the settings of `plan`, with which the replica is already configured.
    pub(in crate::services::acme) fn configure_on_demand(
        &self,
        state: &mut State,
        plan: &AcmePlan,
    ) {
        state.on_demand = None;
        let Some(plan) = plan.on_demand.clone() else { return };
        self.waiting.configure(plan.max_asks_per_second);
        state.on_demand =
            Some(Arc::new(OnDemandSettings { client: AskClient::new(&plan.ask), plan }));
        for (_, entry) in state.replica.on_demand_entries() {
            self.serve_on_demand(entry);
        }
    }

    /// Reads the stored on-demand names, if they are enabled.
    pub(in crate::services::acme) async fn load_on_demand(self: &Arc<Self>) {
        let acme = Arc::clone(self);
        let _ = spawn_blocking(move || acme.read_on_demand_records()).await;
    }

    /// Deletes an on-demand name on all nodes. Returns false if there is no such name.
    pub(crate) fn delete(&self, name: &str) -> bool {
        let mut state = self.state.lock();
        let Some(entry) = state.replica.on_demand_entry(name) else { return false };
        let key = entry.record.key.clone();
        let expiry_ms = entry.validity().map_or(0, |validity| validity.not_after_ms);
        self.edit(&mut state, &key, |_| true, |record| record.delete(expiry_ms, time::unix_ms()));
        state.unsent.insert(key.id());
        true
    }

    fn read_on_demand_records(&self) {
        let directory = self.state.lock().replica.on_demand_directory().map(str::to_owned);
        let (Some(store), Some(directory)) = (self.store.get(), directory) else { return };
        {
            // Peers may have sent records before this node's configuration enabled them.
            let state = &mut *self.state.lock();
            state.unsaved.extend(state.replica.on_demand_entries().map(|(id, _)| id));
        }
        for (file, result) in store.load_all() {
            match result {
                Ok(record) if record.on_demand.is_some() => self.adopt_stored(record, &directory),
                Ok(record) => self.state.lock().add_stored_takeover(&record),
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, file = %file.display(), %error, "cannot read an ACME record");
                }
            }
        }
    }

    /// Merges an on-demand record that was read from disk. A record from another CA than the
    /// configured `directory` is moved to that CA with its certificate, unless it comes from the
    /// staging CA.
    fn adopt_stored(&self, mut record: Record, directory: &str) {
        let mut state = self.state.lock();
        if record.key.directory == directory {
            let (id, version) = (record.key.id(), record.version());
            self.merge_into(&mut state, record);
            // Merging marks the record as unsaved, but this version is already on disk.
            if state.replica.get(id).is_some_and(|entry| entry.record.version() == version) {
                state.unsaved.remove(&id);
            }
        } else if record.key.directory != LETSENCRYPT_STAGING {
            // Ordering all names at a new CA would take days, so each moves with its next renewal.
            directory.clone_into(&mut record.key.directory);
            self.merge_into(&mut state, Record { order: None, backoff: None, ..record });
        }
    }
}
