//! The mutable state from which a pool's backend set is computed. [`super::inner`] owns the lock
//! and publishes the result.

mod active;
mod ejection;
mod names;
mod order_keys;
mod recheck;
mod rotation;
mod standby;
mod succession;
mod unlisted;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{BackendSocket, Endpoint};
use tidegate_base::health::active::{BackendName, RoleHistory};
use tidegate_base::health::failover::{
    Affinity, CheckHistory, CheckScope, EjectionSlot, Exclusions, Suspension,
};
use tidegate_base::health::{
    BreakerPlan, Circuit, CombinedVerdict, Condition, Ejection, Eligibility, ErrorRate,
    HealthTracker, RequestTotals, ServerRole, SlowStart,
};
use tidegate_http::RequestCounts;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

pub(super) use self::active::{ActiveBackend, ChoiceEffect, LatestCheck};
pub(super) use self::recheck::{Recheck, RecheckEffect};
use super::backend::PoolBackend;
use super::health_checks::checker::Subscription;
use super::health_checks::verdict_entry::VerdictEntry;
use super::passive_health::probe_permit::ProbePermit;
use super::plan::{BackendPlan, PoolPlan};
use super::selection::order::OrderKey;
use super::sources::lists::{Aliases, Sources};
use super::status::{BackendState, BackendStatus, CircuitStatus, EjectionStatus, PoolStatus};

/// A pool with more backends publishes changes in batches, because each new backend set takes time
/// in proportion to the size of the pool.
const MAX_UNBATCHED_BACKENDS: usize = 64;
/// The time between two batches, per backend. It keeps their share of the CPU constant.
const BATCH_INTERVAL_PER_BACKEND: Duration = Duration::from_micros(20);

/// All backends of a pool.
#[derive(Debug, Default)]
pub(super) struct PoolState {
    /// The latest report of each source.
    pub(super) sources: Sources,
    /// The merged list of all sources.
    pub(super) listed: Vec<ListedBackend>,
    /// Each address in sorted order, with its index in `listed` and among the entries there.
    pub(super) positions: Vec<(BackendSocket, (usize, usize))>,
    pub(super) aliases: Aliases,
    /// `sources` has DNS results that the next batch will add to `listed`.
    pub(super) has_unmerged_lookups: bool,
    /// `listed` has changed since the last search for removed backends whose sessions need a reset.
    pub(super) may_have_removed_backends: bool,
    /// Counted on first use in each batch.
    pub(super) exclusions: Option<Exclusions>,
    /// The task that follows each listed host name or service.
    pub(super) lookup_tasks: HashMap<Endpoint, LookupTask>,
    /// Startup is over, so new backends begin with a slow start.
    pub(super) is_running: bool,
    /// The eligibility in the published backend set.
    pub(super) eligibility: Vec<Eligibility>,
    /// Backends that receive no new connections, as configured names or single addresses.
    pub(super) drained: HashSet<Endpoint>,
    /// The drains that apply to the assignment of shared addresses. A new pool assigns addresses
    /// before it receives `drained`, so it inherits this set.
    pub(super) merge_drains: HashSet<Endpoint>,
    /// The drained backends that also lose their sticky clients.
    pub(super) dismissed: HashSet<Endpoint>,
    /// The Unix time in seconds at which a command drained each backend or set its weight to 0.
    pub(super) drain_starts: HashMap<Endpoint, u32>,
    /// The choice of an `active_standby` pool, once it has one.
    pub(super) active: Option<ActiveBackend>,
    /// Each address of each name, in an `active_standby` pool.
    pub(super) names: Vec<BackendName>,
    /// The time at which a retryable request was last seen.
    pub(super) last_retryable_at: Option<Instant>,
    /// The pool was replaced or dropped, and ignores further changes.
    pub(super) closed: bool,
}

/// A backend as a source lists it: an IP address, or a host name with any number of addresses.
#[derive(Debug)]
pub(super) struct ListedBackend {
    pub(super) plan: BackendPlan,
    pub(super) entries: Vec<BackendEntry>,
}

/// One backend address and its health.
#[derive(Debug)]
pub(super) struct BackendEntry {
    pub(super) backend: Arc<PoolBackend>,
    pub(super) verdict: Arc<VerdictEntry>,
    pub(super) order_key: OrderKey,
    /// A copy of the backend's zone, so that an update need not read an unchanged backend.
    pub(super) zone: Option<Arc<str>>,
    /// Boxed, because each update of the list moves all entries.
    pub(super) health: Box<BackendHealth>,
    /// Service discovery reports that the backend is about to stop.
    pub(super) is_draining: bool,
    pub(super) check_scope: CheckScope,
    /// A check was requested ahead of the interval, and has not finished.
    pub(super) awaits_fast_check: bool,
    /// `None` if health checks are disabled.
    pub(super) check: Option<Subscription>,
}

/// The health of an address, which persists across reloads.
#[derive(Clone, Debug, Default)]
pub(super) struct BackendHealth {
    pub(super) tracker: HealthTracker,
    pub(super) checks: CheckHistory,
    pub(super) latest_check: Option<LatestCheck>,
    pub(super) recheck: Option<Recheck>,
    /// The role that the server last reported; `None` while it is down.
    pub(super) role: Option<ServerRole>,
    pub(super) role_history: RoleHistory,
    /// The sessions were reset during the current run of failed checks.
    pub(super) has_reset_sessions: bool,
    /// The backend receives no clients even if it is healthy. Assigned before each publication.
    pub(super) is_standby: bool,
    pub(super) ejection: Ejection,
    pub(super) suspension: Suspension,
    pub(super) slot: EjectionSlot,
    /// Describes the current ejection or suspension. Read it with `BackendEntry::ejection_status`.
    pub(super) ejection_record: Option<Box<EjectionStatus>>,
    pub(super) ejection_count: u64,
    /// When the comparison last found the backend's samples to be unusually bad.
    pub(super) anomaly_at: Option<Instant>,
    pub(super) slow_start: SlowStart,
    /// The slow start for tied clients. It does not follow an ejection in which they stayed, because
    /// a lower weight would hash them to other backends.
    pub(super) tied_slow_start: SlowStart,
    /// The backend's circuit is open, and the pool has applied that change.
    pub(super) circuit_open: bool,
    /// The circuit opened while the backend accepted no connections, as during a restart.
    pub(super) circuit_opened_unreachable: bool,
    pub(super) error_rate: ErrorRate,
    /// The request totals at the last evaluation of the circuits.
    pub(super) last_totals: RequestTotals,
    /// The backend was added to a running pool, so even its first successful check begins a slow
    /// start.
    pub(super) added_at_runtime: bool,
    /// The check has changed, and has no result yet.
    pub(super) has_new_check: bool,
    /// The verdict from the carryover or from the previous address, until the first check has finished.
    pub(super) was_healthy: Option<bool>,
    pub(super) last_check: String,
}

impl BackendHealth {
    /// Starts the slow start for all clients.
    pub(super) fn begin_slow_start(&mut self, now: Instant) {
        self.slow_start.begin(now);
        self.tied_slow_start.begin(now);
    }
}

/// The task that follows one host name or service.
#[derive(Debug)]
pub(super) struct LookupTask {
    pub(super) _task: AbortOnDropTask,
    /// Requests a lookup ahead of the TTL.
    pub(super) refresh: Arc<Notify>,
}

/// A task that is aborted on drop.
#[derive(Debug)]
pub(super) struct AbortOnDropTask(pub(super) JoinHandle<()>);

impl Drop for AbortOnDropTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl BackendEntry {
    pub(super) fn address(&self) -> &BackendSocket {
        &self.backend.counters.address
    }

    /// Triggers a health check ahead of the interval.
    pub(super) fn check_now(&self) {
        self.check.iter().for_each(Subscription::check_now);
    }

    /// The state that a replacement for this entry starts with.
    pub(super) fn inherited_state(&self) -> InheritedBackend {
        InheritedBackend {
            backend: Arc::clone(&self.backend),
            verdict: Arc::clone(&self.verdict),
            health: Box::new(BackendHealth { is_standby: false, ..(*self.health).clone() }),
        }
    }

    /// The backend's health according to this node's checks combined with the peers' checks.
    pub(super) fn combined_verdict(&self, plan: &PoolPlan) -> CombinedVerdict {
        match plan.check.kind {
            // Without checks, every backend counts as healthy.
            None => CombinedVerdict::Good,
            Some(_) => self.health.tracker.combined(),
        }
    }

    /// The state to show in the admin API. An open circuit appears as `Ejected`. A backend that
    /// only the peers report down (`Doubted`) still appears as `Up`.
    fn state(&self, plan: &PoolPlan) -> BackendState {
        if self.is_ejected() || self.health.circuit_open {
            return BackendState::Ejected;
        }
        match self.combined_verdict(plan) {
            CombinedVerdict::Good | CombinedVerdict::Doubted => BackendState::Up,
            CombinedVerdict::Bad => BackendState::Down,
            CombinedVerdict::Unknown => BackendState::Unchecked,
        }
    }

    /// A snapshot of this backend for the admin API and metrics. `elsewhere` counts the connections
    /// of other nodes, `own` is this node's health check result, and `votes` are the peers'
    /// results.
    fn status(&self, plan: &PoolPlan, now: Instant) -> BackendStatus {
        let (counters, tracker) = (&self.backend.counters, &self.health.tracker);
        let count = |counter: &std::sync::atomic::AtomicU64| {
            counter.load(std::sync::atomic::Ordering::Relaxed)
        };
        let has_local_result = plan.check.kind.is_some() && tracker.own().is_some();
        BackendStatus {
            name: self.backend.name.clone(),
            label: self.backend.label.clone(),
            address: Some(counters.address.clone()),
            state: self.state(plan),
            role: plan.role.and(self.health.role),
            is_standby: self.health.is_standby,
            weight: self.backend.weight,
            zone: self.backend.zone.clone(),
            backup: self.backend.is_backup(),
            active: counters.active(),
            elsewhere: counters.load.elsewhere(),
            limit: self.backend.limit(),
            connections: count(&counters.connections),
            connect_failures: count(&counters.connect_failures),
            requests: counters.request_stats.counts(),
            last_check: self.health.last_check.clone(),
            own: if has_local_result { self.verdict.report() } else { None },
            votes: tracker.votes().to_vec(),
            checked_here: plan.check.kind.is_some() && !tracker.delegated(),
            circuit: self.circuit_status(plan, now),
            ejection: self.ejection_status(plan),
            ejections: self.health.ejection_count,
        }
    }

    /// Adopts the state of a circuit that the previous pool may have opened.
    pub(super) fn inherit_circuit(&mut self, breaker: Option<&BreakerPlan>) {
        let is_open = || self.backend.counters.circuit().with(|circuit| circuit.is_open());
        let breaker_enabled = breaker.is_some_and(BreakerPlan::opens);
        let was_open =
            std::mem::replace(&mut self.health.circuit_open, breaker_enabled && is_open());
        if !breaker_enabled {
            if was_open {
                // A breaker that is enabled again later starts with a closed circuit.
                self.backend.counters.circuit().with(|circuit| *circuit = Circuit::default());
            }
            // Release the permit: other nodes may still have a breaker and need to probe.
            *self.backend.counters.probe_permit.lock() = ProbePermit::default();
        }
    }

    /// The state of the backend's circuit, or `None` without a circuit breaker.
    fn circuit_status(&self, plan: &PoolPlan, now: Instant) -> Option<CircuitStatus> {
        plan.breaker.filter(BreakerPlan::opens)?;
        let open_state = self.backend.counters.circuit().with(|circuit| circuit.state(now));
        Some(open_state.map_or(CircuitStatus::Closed, CircuitStatus::Open))
    }

    /// Makes the next probe due now, for example because health checks saw the backend recover.
    pub(super) fn make_probe_due(&self, now: Instant) {
        if self.health.circuit_open {
            self.backend.counters.circuit().with(|circuit| circuit.hasten_probe(now));
        }
    }
}

impl PoolState {
    /// All backends, in listed order.
    pub(super) fn backends(&self) -> impl Iterator<Item = &BackendEntry> {
        self.listed.iter().flat_map(|listed| &listed.entries)
    }

    /// One value per backend, in listed order. Unlike collecting [`PoolState::backends`], it
    /// allocates only once.
    pub(super) fn map_backends<T>(&self, value: impl Fn(&BackendEntry) -> T) -> Vec<T> {
        let mut values = Vec::with_capacity(self.positions.len());
        for listed in &self.listed {
            values.extend(listed.entries.iter().map(&value));
        }
        values
    }

    pub(super) fn backends_mut(&mut self) -> impl Iterator<Item = &mut BackendEntry> {
        self.listed.iter_mut().flat_map(|listed| &mut listed.entries)
    }

    /// The listed host names that have no backend.
    pub(super) fn unresolved_names(&self) -> Vec<Endpoint> {
        let empty = self.listed.iter().filter(|listed| listed.entries.is_empty());
        let endpoints = empty.map(|listed| &listed.plan.address);
        endpoints.filter(|name| name.fixed_address().is_none()).cloned().collect()
    }

    /// The backend at `address`.
    pub(super) fn find(&mut self, address: &BackendSocket) -> Option<&mut BackendEntry> {
        let (listed, entry) = self.position(address)?;
        self.listed.get_mut(listed)?.entries.get_mut(entry)
    }

    /// Like [`PoolState::find`], for reading.
    pub(super) fn get(&self, address: &BackendSocket) -> Option<&BackendEntry> {
        let (listed, entry) = self.position(address)?;
        self.listed.get(listed)?.entries.get(entry)
    }

    /// The listed backend to which `address` belongs.
    pub(super) fn owner(&self, address: &BackendSocket) -> Option<&Endpoint> {
        let (listed, _) = self.position(address)?;
        Some(&self.listed.get(listed)?.plan.address)
    }

    /// Looks up the name of the failing backend at `address` again, in case it has moved.
    pub(super) fn refresh_name_of(&self, address: &BackendSocket) {
        if let Some(task) = self.owner(address).and_then(|name| self.lookup_tasks.get(name)) {
            task.refresh.notify_one();
        }
    }

    fn position(&self, address: &BackendSocket) -> Option<(usize, usize)> {
        let index = self.positions.binary_search_by_key(&address, |(address, _)| address).ok()?;
        Some(self.positions[index].1)
    }

    /// The minimum time between two batches, or `None` if each change is published immediately.
    pub(super) fn batch_interval(&self) -> Option<Duration> {
        let size = self.listed.len().max(self.positions.len());
        (size > MAX_UNBATCHED_BACKENDS).then(|| BATCH_INTERVAL_PER_BACKEND * size as u32)
    }

    /// Whether changes are left for the maintenance task to publish.
    pub(super) fn is_batched(&self) -> bool {
        self.batch_interval().is_some()
    }

    /// Whether `entry` is among `backends`, by its address or by any name that can drain it.
    pub(super) fn is_listed(&self, backends: &HashSet<Endpoint>, entry: &BackendEntry) -> bool {
        if backends.is_empty() {
            return false;
        }
        if backends.contains(&entry.backend.name) {
            return true;
        }
        if let Some(aliases) = self.aliases.get(entry.address())
            && aliases.iter().any(|alias| alias.can_drain && backends.contains(&alias.name))
        {
            return true;
        }
        entry.address().endpoint().is_some_and(|address| backends.contains(&address))
    }

    /// Whether a backend is drained.
    pub(super) fn is_drained(&self, entry: &BackendEntry) -> bool {
        entry.is_draining || self.is_listed(&self.drained, entry)
    }

    /// Whether every backend has a result from its current check, and every name was looked up.
    pub(super) fn is_ready(&self, plan: &PoolPlan) -> bool {
        if self.has_unmerged_lookups
            || self.listed.iter().any(|listed| self.sources.is_pending(&listed.plan.address))
        {
            return false;
        }
        if plan.check.kind.is_none() {
            return true;
        }
        self.backends()
            .all(|entry| entry.health.tracker.checked_once() && !entry.health.has_new_check)
    }

    /// The time at which the next ejection ends, or the next trial or slow start step is due.
    pub(super) fn next_change(&self, plan: &PoolPlan, now: Instant) -> Option<Instant> {
        let next_change = |health: &BackendHealth| {
            let next_step = || health.slow_start.next_step(plan.slow_start, now);
            let next_trial = health.suspension.next_change(&plan.outlier, now);
            health.ejection.until().or_else(next_step).into_iter().chain(next_trial).min()
        };
        self.backends().filter_map(|entry| next_change(&entry.health)).min()
    }

    /// The pool's status, except for panic mode and the queue, which the caller fills in.
    pub(super) fn status(&self, plan: &PoolPlan, now: Instant) -> PoolStatus {
        let mut backends = Vec::with_capacity(self.positions.len());
        for ListedBackend { plan: configured, entries } in &self.listed {
            backends.extend(entries.iter().map(|entry| {
                let status = entry.status(plan, now);
                let state =
                    if self.is_drained(entry) { BackendState::Draining } else { status.state };
                let is_standby = status.is_standby && state == BackendState::Up;
                BackendStatus { state, is_standby, ..status }
            }));
            // A name without addresses still gets a row, which shows the reason.
            if entries.is_empty() {
                let error = self.sources.lookup_error(&configured.address);
                backends.push(BackendStatus {
                    name: configured.address.clone(),
                    label: configured.name.clone(),
                    address: None,
                    state: match error {
                        Some(_) => BackendState::Down,
                        None => BackendState::Unchecked,
                    },
                    role: None,
                    is_standby: false,
                    weight: configured.weight,
                    zone: configured.zone.clone(),
                    backup: configured.backup,
                    active: 0,
                    elsewhere: 0,
                    limit: None,
                    connections: 0,
                    connect_failures: 0,
                    requests: RequestCounts::default(),
                    last_check: match error {
                        Some(error) => error.to_owned(),
                        None if self.has_unmerged_lookups => String::new(),
                        None if self.sources.is_pending(&configured.address) => String::new(),
                        None => {
                            "all of its addresses belong to other backends in this pool".to_owned()
                        }
                    },
                    own: None,
                    votes: Vec::new(),
                    checked_here: false,
                    circuit: None,
                    ejection: None,
                    ejections: 0,
                });
            }
        }
        let eligibility = self.eligibility(plan, Affinity::Free, now);
        let is_usable = |(candidate, entry): &(&Eligibility, &BackendEntry)| {
            matches!(candidate.condition, Condition::Usable { .. }) && !self.is_drained(entry)
        };
        let usable = eligibility.iter().zip(self.backends()).filter(is_usable).count();
        let total = backends.len();
        let standbys = backends.iter().filter(|backend| backend.is_standby).count();
        PoolStatus { backends, usable, standbys, total, ..PoolStatus::default() }
    }
}

/// The state that a pool passes to its replacement.
#[derive(Debug, Default)]
pub(super) struct InheritedState {
    pub(super) by_address: HashMap<BackendSocket, InheritedBackend>,
    pub(super) sources: Sources,
    pub(super) merge_drains: HashSet<Endpoint>,
}

/// The state of one address that a replacement takes over.
#[derive(Debug)]
pub(super) struct InheritedBackend {
    pub(super) backend: Arc<PoolBackend>,
    pub(super) verdict: Arc<VerdictEntry>,
    pub(super) health: Box<BackendHealth>,
}

impl PoolState {
    /// The state for the replacement pool. If `check_changed` is true for a backend's name, the
    /// first result of the new check decides its health.
    pub(super) fn inherited_state(
        &self,
        check_changed: impl Fn(&Endpoint) -> bool,
    ) -> InheritedState {
        let inherit = |entry: &BackendEntry| {
            let mut previous = entry.inherited_state();
            if check_changed(&entry.backend.name) {
                previous.health.tracker.reset();
                previous.health.checks = CheckHistory::default();
                previous.health.latest_check = None;
                previous.health.was_healthy = None;
                previous.health.has_new_check = true;
            }
            (entry.address().clone(), previous)
        };
        let by_address = self.backends().map(inherit).collect();
        InheritedState {
            by_address,
            sources: self.sources.inherited(),
            merge_drains: self.merge_drains.clone(),
        }
    }
}
