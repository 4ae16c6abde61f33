//! Turns a handshake's request into a replicated record, if `ask` and the limits allow it.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tidegate_acme::message::{Request, Response};
use tidegate_acme::{Attempt, DemandOutcome, Permission, Record, RecordKey};
use tidegate_base::common::time;
use tidegate_cluster::MemberView;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::services::acme::context::{Context, Reply};
use crate::services::acme::state::{Acme, State};
use crate::services::acme::waiting::MAX_WAIT;

const LOG_TARGET: &str = "tidegate::node::acme::on_demand";

/// A request keeps its permit for at least this long, so permits bound both rate and concurrency.
const MIN_PERMIT_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The interval and the timeout of the queries to peers about a validation.
const QUERY_INTERVAL: Duration = Duration::from_millis(400);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval between warnings about `max_orders_per_hour`.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

impl Context {
    /// Handles the requests of handshakes until it is cancelled.
    pub(in crate::services::acme) async fn admit_names(self) {
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                requests = self.acme.waiting.next_requests() => {
                    for (name, client) in requests {
                        tasks.spawn(self.clone().handle_demand(name, client));
                    }
                }
                Some(_) = tasks.join_next() => {}
            }
        }
    }

    /// Handles a handshake's request for `name`: queries the `ask` endpoint unless the name is
    /// known, waits for the certificate, and resumes the waiting handshakes. The client's permit is
    /// returned without waiting for the order.
    async fn handle_demand(self, name: String, client: IpAddr) {
        let permit_time = sleep(MIN_PERMIT_TIME);
        let is_known = self.acme.state.lock().replica.on_demand_entry(&name).is_some();
        let permission = if is_known { Permission::Approved } else { self.acme.ask(&name).await };
        let release = async {
            permit_time.await;
            self.acme.waiting.release(client);
        };
        let respond = async {
            let outcome = match permission {
                Permission::Approved => {
                    let obtaining = timeout(MAX_WAIT, Box::pin(self.obtain(&name)));
                    tokio::select! {
                        outcome = obtaining => outcome.unwrap_or(DemandOutcome::NotReady),
                        () = Box::pin(self.follow_validation(&name)) => DemandOutcome::NotReady,
                    }
                }
                Permission::Denied => DemandOutcome::Denied,
                Permission::Unknown => DemandOutcome::AskFailed,
            };
            tracing::debug!(target: LOG_TARGET, name, result = outcome.label(), "on-demand request finished");
            self.acme.waiting.finish(&name, outcome);
        };
        tokio::join!(release, respond);
    }

    /// Waits for the certificate of an approved name, unless its order cannot start in time.
    async fn obtain(&self, name: &str) -> DemandOutcome {
        let deadline_ms = time::unix_ms() + MAX_WAIT.as_millis() as u64;
        let directory = self.acme.state.lock().replica.on_demand_directory().map(str::to_owned);
        let Some(directory) = directory else { return DemandOutcome::NotReady };
        let key = RecordKey::certificate(&directory, name);
        // A peer may respond with an earlier deletion, which the second attempt overrides.
        for _ in 0..2 {
            if let Err(outcome) = self.add_name(name, &key).await {
                return outcome;
            }
        }
        self.acme.deps.served.on_demand().record_use(name, time::unix_ms());
        if let Err(outcome) = self.acme.expedite(name) {
            return outcome;
        }
        loop {
            if let Some(outcome) = self.acme.order_outcome(name, deadline_ms) {
                return outcome;
            }
            sleep(POLL_INTERVAL).await;
            // After an upgrade, the new process resumes the stored orders and stores their results.
            if self.is_superseded() && !self.acme.merge_stored(&key).await {
                return DemandOutcome::NotReady;
            }
        }
    }

    /// Finds out whether the CA validates `name` directly through a peer, until it is cancelled.
    async fn follow_validation(&self, name: &str) {
        loop {
            sleep(QUERY_INTERVAL).await;
            let Some(token) = self.acme.waiting.validations.undecided_token(name) else { continue };
            let (_, peers) = self.members();
            let queries =
                join_all(peers.iter().map(|peer| self.query_validation(peer, name, &token)));
            let _ = timeout(QUERY_TIMEOUT, queries).await;
        }
    }

    async fn query_validation(&self, peer: &MemberView, name: &str, token: &str) {
        let request = Request::Validation { name: name.to_owned(), token: token.to_owned() };
        if let Reply::Response(Response::IsDirect(true)) = self.send(peer, &request).await {
            self.acme.waiting.validations.set_direct_on_peer(name, token);
        }
    }

    /// Adds `name` on all nodes, unless this node already has it.
    async fn add_name(&self, name: &str, key: &RecordKey) -> Result<(), DemandOutcome> {
        if self.acme.state.lock().replica.on_demand_entry(name).is_some() {
            return Ok(());
        }
        // A name that was removed from `domains` may still have a certificate on disk.
        self.acme.merge_stored(key).await;
        self.acme.create_record(key, None)?;
        self.push(key.id()).await;
        Ok(())
    }
}

impl Acme {
    /// Sends an `ask` request. Only the start and the end of an outage are logged.
    pub(super) async fn ask(&self, name: &str) -> Permission {
        let settings = self.state.lock().on_demand.clone();
        let Some(settings) = settings else { return Permission::Unknown };
        let result = settings.client.approves(name, &self.deps.resolver).await;
        let previous = std::mem::replace(&mut self.state.lock().ask_error, result.clone().err());
        match (&result, previous) {
            (Err(error), None) => {
                tracing::warn!(target: LOG_TARGET, name, %error, "ask request failed")
            }
            (Ok(_), Some(_)) => tracing::info!(target: LOG_TARGET, "ask endpoint recovered"),
            _ => {}
        }
        match result {
            Ok(true) => Permission::Approved,
            Ok(false) => Permission::Denied,
            Err(_) => Permission::Unknown,
        }
    }

    /// Merges the stored record of `key`. Returns false if there is no readable record.
    pub(in crate::services::acme) async fn merge_stored(&self, key: &RecordKey) -> bool {
        let (store, key) = (self.store.get().cloned(), key.clone());
        let stored = spawn_blocking(move || store?.load(&key).ok()?).await;
        let Ok(Some(record)) = stored else { return false };
        self.merge([record]);
        true
    }

    /// Adds the record of an approved name to this node's replica, which makes the scheduler order
    /// its certificate. Fails if that would exceed `max_names` or `max_orders_per_hour`. With
    /// `needed_at_ms`, the order runs in the background and waits for its budget instead.
    pub(super) fn create_record(
        &self,
        key: &RecordKey,
        needed_at_ms: Option<u64>,
    ) -> Result<(), DemandOutcome> {
        let (mut state, now_ms) = (self.state.lock(), time::unix_ms());
        let plan = &state.on_demand.as_ref().ok_or(DemandOutcome::NotReady)?.plan;
        let replica = &state.replica;
        let mut record = match replica.get(key.id()) {
            // A peer has added the name in the meantime.
            Some(entry) if entry.demand().is_some() => return Ok(()),
            // The name is in the `domains` of another rule.
            Some(entry) if entry.managed.is_some() => return Err(DemandOutcome::InvalidName),
            Some(entry) => entry.record.demanded(now_ms),
            None => Record::new(key.clone()).demanded(now_ms),
        };
        if replica.on_demand_len() >= plan.max_names {
            return Err(DemandOutcome::NameLimit);
        }
        if record.certificate.is_none() {
            if needed_at_ms.is_none() && !replica.has_order_for_new_name(now_ms) {
                state.warn_of_order_limit(key);
                return Err(DemandOutcome::OrderLimit);
            }
            record.on_demand.get_or_insert_default().needed_at_ms = needed_at_ms;
        }
        self.merge_into(&mut state, record);
        Ok(())
    }

    /// Starts the background or postponed first order of a name that now has a visitor. Fails if no
    /// budget allows the order.
    fn expedite(&self, name: &str) -> Result<(), DemandOutcome> {
        let (mut state, now_ms) = (self.state.lock(), time::unix_ms());
        let Some(entry) = state.replica.on_demand_entry(name) else { return Ok(()) };
        let (record, key) = (&entry.record, entry.record.key.clone());
        let is_postponed = entry.demand().is_some_and(|demand| demand.postponed_until_ms > now_ms);
        let is_waiting = record.certificate.is_none() && (is_postponed || record.is_background());
        // A change would make the ordering node abandon its task.
        if !is_waiting || record.has_first_order_in_flight() || state.is_busy(key.id()) {
            return Ok(());
        }
        let (budget, attempt) = (state.replica.order_budget(now_ms), Attempt::of(record, now_ms));
        if budget.allows(false, attempt, 1) {
            self.edit(&mut state, &key, |_| true, |record| record.expedite(now_ms));
            state.unsent.insert(key.id());
        } else if !budget.allows(record.is_background(), attempt, 1) {
            state.warn_of_order_limit(&key);
            return Err(DemandOutcome::OrderLimit);
        }
        Ok(())
    }

    /// The result for the handshakes that wait for `name`, or `None` to keep waiting because its
    /// order is due before `deadline_ms`.
    fn order_outcome(&self, name: &str, deadline_ms: u64) -> Option<DemandOutcome> {
        let state = self.state.lock();
        let entry = state.replica.on_demand_entry(name);
        if self.deps.served.on_demand().covers(name, time::unix_ms()) {
            return Some(DemandOutcome::Issued);
        }
        match entry.and_then(|entry| entry.next_task(time::unix_ms())) {
            Some((_, due_ms)) if due_ms < deadline_ms => None,
            _ => Some(DemandOutcome::NotReady),
        }
    }
}

impl State {
    /// Logs that `max_orders_per_hour` has blocked the name of `key`, unless a warning is recent.
    fn warn_of_order_limit(&mut self, key: &RecordKey) {
        let (name, now) = (key.name.as_deref(), time::now());
        if self.order_limit_warned_at.is_none_or(|at| now >= at + WARNING_INTERVAL) {
            self.order_limit_warned_at = Some(now);
            tracing::warn!(target: LOG_TARGET, name, "max_orders_per_hour reached: rejecting new names");
        }
    }
}
