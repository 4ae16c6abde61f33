//! Adds on-demand names ahead of their visitors: takeovers, and `tidegate certificates order`.

use std::time::Duration;

use futures_util::future::join_all;
use tidegate_acme::{
    DemandOutcome, LoadedCertificate, Permission, Record, RecordKey, Replica, Takeovers, Validity,
    is_orderable,
};
use tidegate_admin::api::certificates::names::OrderResult;
use tidegate_base::common::time;
use tidegate_config::Plan;
use tidegate_net::tls::ServedPlan;
use tidegate_net::tls::plan::wildcard_for;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::services::acme::context::{Context, Role};
use crate::services::acme::state::{Acme, State};
use crate::services::certificate_fallbacks::load_saved;

const LOG_TARGET: &str = "tidegate::node::acme::on_demand";

const BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of concurrent `ask` requests of one batch.
const MAX_BATCH: usize = 20;

impl Context {
    /// Takes over the due names until it is cancelled. Every node does so, which is harmless,
    /// because they create the same record.
    pub(in crate::services::acme) async fn take_over_names(self) {
        loop {
            let is_idle = self.acme.state.lock().takeovers.is_empty();
            if is_idle {
                self.acme.reconfigured.notified().await;
            }
            sleep(BATCH_INTERVAL).await;
            if self.role() == Role::Active {
                let due = self.acme.state.lock().due_takeovers();
                join_all(due.iter().map(|(expiry_ms, name)| self.acme.take_over(name, *expiry_ms)))
                    .await;
            }
        }
    }
}

impl Acme {
    /// Finds the names whose files were removed during a restart, or by the change that enables
    /// `on_demand`.
    pub(in crate::services::acme) async fn load_removed_files(&self, plan: &Plan) {
        let Some(dir) = plan.state_dir.clone() else { return };
        let saved = spawn_blocking(move || load_saved(&dir)).await.unwrap_or_default();
        let rules = plan.rules.iter().filter(|rule| rule.acme_on_demand);
        let earlier = rules.filter_map(|rule| saved.get(&rule.name)).flatten();
        // Replay the change from the earlier files to the current ones.
        let mut state = self.state.lock();
        state.takeovers.set_files(earlier.flat_map(names_with_validity), time::unix_ms());
        state.configure_takeovers(plan);
    }

    /// Queues an order for each approved name. Returns `None` if background orders are disabled.
    pub(crate) async fn order_ahead(&self, names: &[String]) -> Option<Vec<OrderResult>> {
        let batch_size = self.state.lock().background_batch_size()?;
        let mut results = Vec::with_capacity(names.len());
        for batch in names.chunks(batch_size) {
            let adding = batch.iter().map(|name| self.add_in_background(name, time::unix_ms()));
            results.extend(join_all(adding).await);
        }
        Some(results)
    }

    async fn take_over(&self, name: &str, expiry_ms: u64) {
        match self.add_in_background(name, expiry_ms).await {
            OrderResult::Queued | OrderResult::Issued => {
                tracing::info!(target: LOG_TARGET, name, "taking over a name")
            }
            result => tracing::debug!(target: LOG_TARGET, name, ?result, "name not taken over"),
        }
    }

    /// Nothing waits for the new record, so the peers get it with their next comparison.
    async fn add_in_background(&self, name: &str, needed_at_ms: u64) -> OrderResult {
        if let Some(result) = self.known_result(name) {
            return result;
        }
        if !is_orderable(name) {
            return OrderResult::InvalidName;
        }
        match self.ask(name).await {
            Permission::Approved => {}
            Permission::Denied => return OrderResult::Denied,
            Permission::Unknown => return OrderResult::AskFailed,
        }
        let directory = self.state.lock().replica.on_demand_directory().map(str::to_owned);
        // A reload may have removed the endpoint during the request.
        let Some(directory) = directory else { return OrderResult::AskFailed };
        let key = RecordKey::certificate(&directory, name);
        // A name that was removed from `domains` keeps its certificate, and is simply renewed.
        self.merge_stored(&key).await;
        if self.create_record(&key, Some(needed_at_ms)) == Err(DemandOutcome::NameLimit) {
            return OrderResult::MaxNames;
        }
        self.known_result(name).unwrap_or(OrderResult::AskFailed)
    }

    /// The state of a name that the node already manages.
    fn known_result(&self, name: &str) -> Option<OrderResult> {
        let now_ms = time::unix_ms();
        let status = self.state.lock().replica.status_of(name, now_ms)?;
        Some(match (status.certificate, status.failure) {
            (Some(served), _) if now_ms < served.not_after_ms => OrderResult::Issued,
            (_, Some(_)) => OrderResult::OrderFailed,
            (_, None) => OrderResult::Queued,
        })
    }
}

impl State {
    /// Finds the names in the certificate files of `plan`, and those that have left `domains`.
    pub(in crate::services::acme) fn configure_takeovers(&mut self, plan: &Plan) {
        if self.on_demand.is_none() {
            self.takeovers = Takeovers::default();
            return;
        }
        let rules = plan.rules.iter().filter(|rule| rule.acme_on_demand);
        let names = rules.flat_map(|rule| rule.certificate_files()).flat_map(names_with_validity);
        self.takeovers.set_files(names, time::unix_ms());
        for (_, entry) in self.replica.all().filter(|(_, entry)| entry.managed.is_none()) {
            if let Some(validity) = entry.validity() {
                add_takeover(&mut self.takeovers, &self.replica, &entry.record.key, validity);
            }
        }
    }

    /// Considers a stored record for a takeover, because its name may have left `domains`.
    pub(super) fn add_stored_takeover(&mut self, record: &Record) {
        if !self.is_managed(record.key.id())
            && let (Some(name), Some(obtained)) = (&record.key.name, &record.certificate)
            && let Ok(certificate) = LoadedCertificate::parse(name, &obtained.issued)
        {
            let validity = Validity::of(&certificate.info);
            add_takeover(&mut self.takeovers, &self.replica, &record.key, validity);
        }
    }

    fn due_takeovers(&mut self) -> Vec<(u64, String)> {
        match self.background_batch_size() {
            Some(max) if self.is_loaded => self.takeovers.take_due(
                max,
                |name| is_managed_or_deleted(&self.replica, name),
                time::unix_ms(),
            ),
            _ => Vec::new(),
        }
    }

    /// A batch gets at most the share of `max_asks_per_second` that one client has.
    fn background_batch_size(&self) -> Option<usize> {
        let plan = &self.on_demand.as_ref()?.plan;
        let share = plan.max_asks_per_second.div_ceil(10) as usize;
        (plan.order_limits.background > 0).then_some(share.min(MAX_BATCH))
    }
}

/// Adds the name of an unmanaged record. A certificate from another CA requires a new order.
fn add_takeover(takeovers: &mut Takeovers, replica: &Replica, key: &RecordKey, validity: Validity) {
    let Some(name) = &key.name else { return };
    if replica.on_demand_directory() == Some(key.directory.as_str()) {
        takeovers.add_reusable(name, validity);
    } else {
        takeovers.add(name, validity);
    }
}

/// Whether ACME renews `name` or its wildcard, or the name has been deleted.
fn is_managed_or_deleted(replica: &Replica, name: &str) -> bool {
    let key = RecordKey::certificate(replica.on_demand_directory().unwrap_or_default(), name);
    let is_configured = |name: &str| replica.status_of(name, time::unix_ms()).is_some();
    replica.get(key.id()).is_some_and(|entry| entry.is_on_demand)
        || is_configured(name)
        || is_configured(&wildcard_for(name))
}

fn names_with_validity(served: &ServedPlan) -> Vec<(String, Validity)> {
    let validity = Validity::of(&served.certificate.facts);
    served.server_names().into_iter().map(|name| (name, validity)).collect()
}
