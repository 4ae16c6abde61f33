//! The ACME state that a node owns, and the changes of its records.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::sign::CertifiedKey;
use tidegate_acme::message::PROTOCOL;
use tidegate_acme::{
    AskClient, Ca, CertificateError, CertificateStatus, DnsProvider, FailureKind, FailureStatus,
    IssuerPlan, OnDemandPlan, OrderCounts, PeerTable, Queue, Record, RecordId, RecordKey, Replica,
    SelfSigner, Store, Takeovers, Turns, Version,
};
use tidegate_base::common::events::EventSink;
use tidegate_base::common::{NodeName, time};
use tidegate_cluster::replication::channel::Channel;
use tidegate_cluster::state::DiskActivity;
use tidegate_config::Plan;
use tidegate_net::Resolver;
use tidegate_net::tls::ManagedCertificates;
use tokio::sync::Notify;

use super::validations::HttpValidations;
use super::waiting::WaitingHandshakes;
use crate::change::build::RuleDeps;

const LOG_TARGET: &str = "tidegate::node::acme::state";

/// Why a renewal cannot be requested.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RenewError {
    /// No rule has the name in `tls.acme.domains`, or adds it with `from_routes`.
    #[error("no rule has this name in `tls.acme.domains`, or adds it with `from_routes`")]
    UnknownName,
    /// The CA's `Retry-After` has not passed.
    #[error("the CA accepts no new attempt before {}: {message}", time::rfc3339(*.until_ms))]
    RateLimited { until_ms: u64, message: String },
}

/// The parts of the node that ACME uses.
pub(crate) struct AcmeDeps {
    pub(crate) node_name: NodeName,
    /// `None` unless the node is in a cluster with keys.
    pub(crate) channel: Option<Arc<Channel>>,
    pub(crate) served: Arc<ManagedCertificates>,
    pub(crate) resolver: Resolver,
    pub(crate) events: EventSink,
}

/// The automatic certificates of a node.
pub(crate) struct Acme {
    pub(crate) deps: AcmeDeps,
    /// Identifies this process's changes to records.
    pub(super) writer: u64,
    /// Set by the first plan that has names.
    pub(super) store: OnceLock<Store>,
    pub(super) state: Mutex<State>,
    /// Serializes writes to the store. Only blocking threads take it.
    pub(super) write_lock: Mutex<()>,
    /// The write of the thread that holds `write_lock`.
    pub(super) disk: DiskActivity,
    /// Wakes the scheduler.
    pub(super) wake: Notify,
    /// Wakes the task that takes over names.
    pub(super) reconfigured: Notify,
    pub(super) waiting: Arc<WaitingHandshakes>,
    pub(super) issued: AtomicU64,
    pub(super) failed: AtomicU64,
    pub(super) signer: OnceLock<Result<SelfSigner, CertificateError>>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) replica: Replica,
    pub(super) peers: PeerTable,
    /// Whether the stored records of all managed names have been read.
    pub(super) is_loaded: bool,
    /// Records that have changed since they were stored.
    pub(super) unsaved: HashSet<RecordId>,
    /// Records whose file the system could not read, with the error.
    pub(super) unreadable: HashMap<RecordId, String>,
    /// Why the last write failed.
    pub(super) store_error: Option<String>,
    /// Records that an operator has changed, and that peers have not been sent yet.
    pub(super) unsent: HashSet<RecordId>,
    /// Records for which this process is running a task.
    pub(super) running: HashMap<RecordId, Queue>,
    pub(super) turns: Turns,
    /// Whether the last round of the scheduler has found a due task.
    pub(super) has_due_tasks: bool,
    /// Records for which no task starts before the given time, unless they change.
    pub(super) paused: HashMap<RecordId, Instant>,
    /// The end of the pause of each account's queues.
    pub(super) paused_queues: HashMap<(RecordId, Queue), Instant>,
    /// Whether this node disagreed with the CA about the time when it last obtained a certificate.
    pub(super) had_wrong_clock: bool,
    /// Every DNS provider that this process has been configured with, by ID. A TXT value must be
    /// removed even if its name or its provider no longer is.
    pub(super) dns_providers: HashMap<String, DnsProvider>,
    /// Serializes the calls of each DNS hook program.
    pub(super) hook_locks: HashMap<PathBuf, Arc<tokio::sync::Mutex<()>>>,
    /// Serializes the validations that use one TXT record set through a hook.
    pub(super) record_set_locks: HashMap<String, Weak<tokio::sync::Mutex<()>>>,
    /// The number of failed removals of a record's TXT values, and the time of the next attempt.
    pub(super) cleanups: HashMap<RecordId, (u32, Instant)>,
    /// The connected account of each directory.
    pub(super) sessions: HashMap<String, Session>,
    pub(super) on_demand: Option<Arc<OnDemandSettings>>,
    pub(super) takeovers: Takeovers,
    /// Why the latest `ask` request failed.
    pub(super) ask_error: Option<String>,
    /// When this process last warned about `max_orders_per_hour`.
    pub(super) order_limit_warned_at: Option<Instant>,
    pub(super) challenges: HashMap<RecordId, ServedChallenge>,
    /// Whether the self-signed default certificate has been installed.
    pub(super) has_default_certificate: bool,
}

/// The `on_demand` section, and the client for its `ask` URL.
pub(super) struct OnDemandSettings {
    pub(super) plan: OnDemandPlan,
    pub(super) client: AskClient,
}

/// A connected account, and what it was connected with.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) account_url: String,
    pub(super) issuer: Arc<IssuerPlan>,
    pub(super) ca: Ca,
}

pub(super) enum ServedChallenge {
    Http { token: String, key_authorization: String },
    TlsAlpn { server_name: String, certificate: Arc<CertifiedKey> },
}

impl State {
    /// Whether the node has names, or TXT values to remove.
    pub(super) fn has_work(&self) -> bool {
        self.replica.managed().next().is_some() || !self.cleanups.is_empty()
    }

    /// Whether this process is running a task that excludes a task for `id`.
    pub(super) fn is_busy(&self, id: RecordId) -> bool {
        let conflicting = self.replica.get(id).and_then(|entry| entry.conflicting_record());
        conflicting.into_iter().chain([id]).any(|id| self.running.contains_key(&id))
    }

    pub(super) fn is_managed(&self, id: RecordId) -> bool {
        self.replica.get(id).is_some_and(|entry| entry.managed.is_some())
    }

    /// Starts no task for `id` for at least `millis`, or until the record changes.
    pub(super) fn pause(&mut self, id: RecordId, millis: u64) {
        let until = time::now() + Duration::from_millis(millis);
        self.paused.entry(id).and_modify(|known| *known = until.max(*known)).or_insert(until);
    }
}

impl Acme {
    pub(crate) fn new(
        plan: &Plan,
        name: &NodeName,
        deps: &RuleDeps,
    ) -> Result<Arc<Acme>, rustls::Error> {
        // A node without names needs the channel too, because it serves its peers' challenges.
        let channel = plan.cluster.as_ref().and_then(|cluster| {
            let keyring = &cluster.keys.as_ref()?.keyring;
            Some(Channel::new(PROTOCOL, &cluster.label, keyring, cluster.sync_bind.ip()))
        });
        let deps = AcmeDeps {
            node_name: name.clone(),
            channel: channel.transpose()?.map(Arc::new),
            served: Arc::clone(&deps.managed),
            resolver: deps.resolver.clone(),
            events: deps.events.clone(),
        };
        let validations = HttpValidations::new(Arc::downgrade(&deps.served));
        let waiting = Arc::new(WaitingHandshakes::new(validations));
        deps.served.on_demand().set_source(Arc::<WaitingHandshakes>::clone(&waiting));
        Ok(Arc::new(Acme {
            deps,
            writer: rand::random(),
            store: OnceLock::new(),
            state: Mutex::default(),
            write_lock: Mutex::default(),
            disk: DiskActivity::default(),
            wake: Notify::new(),
            reconfigured: Notify::new(),
            waiting,
            issued: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            signer: OnceLock::new(),
        }))
    }

    /// The status of each configured name, sorted by name. A name whose record cannot be stored
    /// shows the disk error, unless it has another failure.
    pub(crate) fn statuses(&self) -> Vec<CertificateStatus> {
        let (state, now_ms) = (self.state.lock(), time::unix_ms());
        let mut statuses = state.replica.statuses(now_ms);
        let Some(message) = &state.store_error else { return statuses };
        for status in statuses.iter_mut().filter(|status| status.failure.is_none()) {
            let id = RecordKey::certificate(&status.directory, &status.name).id();
            status.failure = state.unsaved.contains(&id).then(|| FailureStatus {
                kind: FailureKind::Local,
                message: message.clone(),
                count: 1,
                at_ms: now_ms,
                retry_at_ms: now_ms,
            });
        }
        statuses
    }

    /// The orders that this process has run.
    pub(crate) fn counts(&self) -> OrderCounts {
        OrderCounts { issued: self.issued.load(Relaxed), failed: self.failed.load(Relaxed) }
    }

    /// Makes the cluster renew the certificate for `name` now, or retry a failed order now.
    ///
    /// # Errors
    /// The name is unknown, or the CA has sent a `Retry-After` that has not passed.
    pub(crate) fn renew(&self, name: &str) -> Result<(), RenewError> {
        let mut state = self.state.lock();
        let now_ms = time::unix_ms();
        let certificate = state
            .replica
            .managed()
            .map(|(_, entry)| &entry.record)
            .find(|record| record.key.name.as_deref() == Some(name))
            .or_else(|| Some(&state.replica.on_demand_entry(name)?.record))
            .cloned()
            .ok_or(RenewError::UnknownName)?;
        let mut records = Vec::new();
        // The order needs an account, so a failed registration is retried too.
        if let Some(account) = state.replica.account(&certificate.key.directory)
            && account.record.backoff.is_some()
        {
            records.push(account.record.clone());
        }
        // A change would make the ordering node abandon an order that is going well.
        let is_progressing = certificate.order.is_some() && certificate.backoff.is_none();
        if !is_progressing {
            records.push(certificate);
        }
        for entry in records.iter().filter_map(|record| state.replica.get(record.key.id())) {
            let until_ms = entry.backoff(now_ms).map_or(0, |backoff| backoff.not_before_ms);
            if until_ms > now_ms
                && let Some(failure) = entry.failure(now_ms)
            {
                return Err(RenewError::RateLimited { until_ms, message: failure.message });
            }
        }
        let request = |record: &mut Record| {
            record.is_renewal_requested = record.certificate.is_some();
            if let Some(demand) = &mut record.on_demand {
                demand.postponed_until_ms = 0;
            }
            if record.is_background() {
                record.expedite(now_ms);
            }
            // A creation time of 0 marks the order for replacement.
            if let Some(order) = &mut record.order {
                order.created_ms = 0;
            }
            if let Some(backoff) = &mut record.backoff {
                backoff.retry_at_ms = backoff.at_ms.min(now_ms);
            }
        };
        for record in records {
            state.unsent.insert(record.key.id());
            self.edit(&mut state, &record.key, |_| true, request);
        }
        Ok(())
    }

    /// Makes a local change to a record that satisfies `condition`, and returns the new version.
    pub(super) fn edit(
        &self,
        state: &mut State,
        key: &RecordKey,
        condition: impl FnOnce(&Record) -> bool,
        edit: impl FnOnce(&mut Record),
    ) -> Option<Version> {
        let empty = Record::new(key.clone());
        let current = state.replica.get(key.id()).map_or(&empty, |entry| &entry.record);
        let mut edited =
            condition(current).then(|| current.edited(self.writer, time::unix_ms(), edit))?;
        if let Some(demand) = &mut edited.on_demand {
            demand.used_ms = demand.used_ms.max(self.last_use(key));
        }
        let version = edited.version();
        self.merge_into(state, edited);
        state.unsaved.insert(key.id());
        Some(version)
    }

    /// Adopts each of `records` that is newer than the known version.
    pub(super) fn merge(&self, records: impl IntoIterator<Item = Record>) {
        for record in records {
            self.merge_into(&mut self.state.lock(), record);
        }
    }

    /// Adopts `record` if it is newer, and serves its certificate and its challenge.
    pub(super) fn merge_into(&self, state: &mut State, record: Record) {
        let (id, name) = (record.key.id(), record.key.name.clone());
        match state.replica.merge(record) {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                return tracing::error!(target: LOG_TARGET, name, %error, "ignoring an unusable certificate");
            }
        }
        let Some(entry) = state.replica.get(id) else { return };
        state.paused.remove(&id);
        if entry.is_on_demand {
            state.unsaved.insert(id);
            self.serve_on_demand(entry);
        } else if entry.managed.is_some() || state.replica.is_spare(entry) {
            state.unsaved.insert(id);
            self.serve_best(state, &entry.record.key);
        }
        let has_changed = match self.respond_to_challenge(&entry.record) {
            Some(challenge) => {
                state.challenges.insert(id, challenge);
                true
            }
            None => state.challenges.remove(&id).is_some(),
        };
        if has_changed {
            self.publish_challenges(state);
        }
        self.wake.notify_one();
    }

    /// Ends pauses, replaces expired certificates with spare ones, and forgets the old records of
    /// names that this node does not manage.
    pub(super) fn expire(&self, state: &mut State, now_ms: u64) {
        let now = time::now();
        state.paused.retain(|_, until| now < *until);
        state.paused_queues.retain(|_, until| now < *until);
        state.replica.observe(now_ms);
        for (_, entry) in state.replica.spares() {
            self.serve_best(state, &entry.record.key);
        }
        let before = state.challenges.len();
        for id in state.replica.expire(now_ms) {
            state.challenges.remove(&id);
        }
        if state.challenges.len() != before {
            self.publish_challenges(state);
        }
    }
}
