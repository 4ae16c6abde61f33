//! Applies the reports of backend sources: creates, keeps or removes one backend per address.

use std::collections::{HashMap, HashSet};
use std::num::NonZeroU64;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tidegate_base::balance::Policy;
use tidegate_base::common::{BackendKey, BackendSocket, Endpoint, KeyHash, id, time};
use tidegate_base::health::BreakerPlan;
use tidegate_base::health::failover::Cause;
use tidegate_limits::{AdaptiveCap, CapKey, Pacer, SharedCap};
use tidegate_net::resolver::SrvRecord;
use tidegate_net::tls::{OriginatePlan, Originator};

use super::previous_entries::PreviousEntries;
use super::{LOG_TARGET, PoolInner, dns, service};
use crate::upstream::backend::{BackendCounters, PoolBackend};
use crate::upstream::carryover::SavedBackend;
use crate::upstream::health_checks::checker::{Demand, Subscriber};
use crate::upstream::health_checks::verdict_entry::VerdictEntry;
use crate::upstream::passive_health::session_health::CutReason;
use crate::upstream::plan::{BackendPlan, BackendProtocol, ResetPolicy};
use crate::upstream::selection::order::OrderKey;
use crate::upstream::sources::discovery::ServiceState;
use crate::upstream::sources::lists::{Source, Sources};
use crate::upstream::sources::target::Target;
use crate::upstream::state::{
    AbortOnDropTask, BackendEntry, BackendHealth, InheritedBackend, InheritedState, ListedBackend,
    LookupTask, PoolState,
};

impl PoolInner {
    /// Creates the backends of the plan, and those that the previous pool had from other sources.
    pub(in crate::upstream) fn populate(self: &Arc<Self>, inherited: InheritedState, now: Instant) {
        let mut state = self.state.lock();
        state.sources = inherited.sources;
        state.merge_drains = inherited.merge_drains;
        state.sources.set(Source::Config, self.plan.backends.clone());
        self.reconcile(&mut state, inherited.by_address, now);
    }

    /// Replaces the backends of `source`. Implements `Pool::update`.
    pub(in crate::upstream) fn update(
        self: &Arc<Self>,
        source: Source,
        backends: Vec<BackendPlan>,
    ) {
        self.apply_report(&source, |sources| {
            // Every new pool receives this report, which must not rebuild it.
            let adds_nothing =
                source == Source::Admin && backends.is_empty() && !sources.has_reported(&source);
            sources.set(source.clone(), backends) && !adds_nothing
        });
    }

    /// Replaces the records of the SRV name `name`.
    pub(in crate::upstream) fn update_srv(
        self: &Arc<Self>,
        name: &Endpoint,
        records: Vec<SrvRecord>,
    ) {
        self.apply_report(&Source::Lookup(name.clone()), |sources| sources.set_srv(name, records));
    }

    /// Applies the `latest` state of the service `name`. The caller batches the changes.
    pub(in crate::upstream) fn update_service(
        self: &Arc<Self>,
        name: &Endpoint,
        latest: ServiceState,
    ) {
        let mut state = self.state.lock();
        let is_repeat = !state.sources.is_pending(name);
        let failed_addresses = Arc::clone(&latest.failed);
        if state.closed || !state.sources.set_service(name, latest) {
            return;
        }
        state.is_running |= is_repeat;
        // A failed instance leaves the pool, so this node's health checks cannot mark it down.
        let mut failed = Vec::new();
        for address in failed_addresses.iter() {
            if let Some(entry) = state.get(&BackendSocket::Tcp(*address)) {
                self.record_failed(&state, entry);
                failed.push(Arc::clone(&entry.backend.counters));
            }
        }
        let now = time::now();
        self.refresh(&mut state, now);
        for counters in failed {
            if self.plan.resets == ResetPolicy::WhenDown && state.owner(&counters.address).is_none()
            {
                self.cut_sessions(&counters, CutReason::Down, now);
            }
        }
        // A round of maintenance visits every backend, so request it only if timers can have changed.
        if !self.plan.slow_start.is_zero() || self.plan.breaker.is_some() {
            self.maintenance.wake();
        }
    }

    /// Stores a report of `source` with `store`, which returns whether anything changed.
    pub(super) fn apply_report(
        self: &Arc<Self>,
        source: &Source,
        store: impl FnOnce(&mut Sources) -> bool,
    ) {
        let mut state = self.state.lock();
        // A source's first report is part of the pool's startup.
        let is_repeat = state.sources.has_reported(source);
        if state.closed || !store(&mut state.sources) {
            return;
        }
        state.is_running |= is_repeat;
        // A large pool applies DNS results in batches, from its maintenance task.
        if matches!(source, Source::Lookup(_)) && state.is_batched() {
            state.has_unmerged_lookups = true;
        } else {
            self.refresh(&mut state, time::now());
        }
        drop(state);
        self.maintenance.wake();
    }

    /// After the set of drained backends changes, reassigns the addresses that several configured
    /// backends resolve to, because a drained name may give up such an address.
    pub(in crate::upstream) fn sync_merge_drains(self: &Arc<Self>, state: &mut PoolState) {
        if state.merge_drains != state.drained {
            state.merge_drains.clone_from(&state.drained);
            if !state.aliases.is_empty() && !state.closed {
                self.refresh(state, time::now());
                self.maintenance.wake();
            }
        }
    }

    /// Applies the DNS results that have arrived since the last batch.
    pub(super) fn merge_lookups(self: &Arc<Self>, state: &mut PoolState, now: Instant) {
        if state.has_unmerged_lookups && !state.closed {
            self.refresh(state, now);
        }
    }

    /// Records that `source` could not be refreshed; its backends stay in the pool. Returns whether
    /// this is the first failure since its last success, which is the only one worth logging.
    pub(in crate::upstream) fn source_failed(&self, source: Source, error: String) -> bool {
        let mut state = self.state.lock();
        // A lookup in flight can finish just after its pool was closed.
        if state.closed {
            return false;
        }
        let is_first = state.sources.set_error(source, error);
        // A repeated failure changes no backend, and an outage repeats it for every name.
        if is_first {
            self.backend_changed(&mut state, time::now());
        }
        is_first
    }

    /// Reconciles a pool that already has its backends. The active backend may have a new address.
    fn refresh(self: &Arc<Self>, state: &mut PoolState, now: Instant) {
        self.reconcile(state, HashMap::new(), now);
        if let Some(choice) = state.active.as_ref().map(|active| active.choice) {
            self.follow_choice(state, choice);
        }
    }

    /// Makes the backends match the sources, and publishes the result.
    ///
    /// A backend with unchanged settings is not touched. One with new settings is rebuilt and keeps
    /// its health, as does one that is `inherited` from the previous pool. A removed backend keeps
    /// its open connections and receives no new ones.
    fn reconcile(
        self: &Arc<Self>,
        state: &mut PoolState,
        mut inherited: HashMap<BackendSocket, InheritedBackend>,
        now: Instant,
    ) {
        // Tasks run on the pool's runtime, whichever thread reports the update.
        let _runtime = self.runtime.enter();
        self.carryover.lock().lookups.fill(&mut state.sources, &self.plan, now);
        self.sync_lookup_tasks(state);
        let (merged, aliases) = state.sources.merge(&state.merge_drains, |address| {
            state.owner(address).or_else(|| Some(&inherited.get(address)?.backend.name))
        });
        state.aliases = aliases;
        let lowered_limit = self.lowered_limit(state, &inherited);
        let mut current = PreviousEntries::take_from(state);
        state.has_unmerged_lookups = false;
        state.positions = Vec::with_capacity(merged.iter().map(|(_, targets)| targets.len()).sum());
        state.listed.reserve_exact(merged.len());
        for (plan, targets) in merged {
            let mut entries = Vec::with_capacity(targets.len());
            // The targets of a service all have the same previous plan, which is compared once.
            let mut equal_plan = None;
            for target in targets {
                let Target { ref address, weight, rank, ref zone, is_draining } = target;
                state.positions.push((address.clone(), (state.listed.len(), entries.len())));
                let previous = match current.remove(address) {
                    Some((old_plan, mut entry))
                        if (equal_plan == Some(ptr::from_ref(old_plan)) || *old_plan == plan)
                            && entry.zone == *zone
                            && (entry.order_key.weight, entry.order_key.rank) == (weight, rank) =>
                    {
                        equal_plan = Some(ptr::from_ref(old_plan));
                        entry.is_draining = is_draining;
                        entries.push(entry);
                        continue;
                    }
                    Some((_, entry)) => Some(entry.inherited_state()),
                    None => inherited.remove(address),
                };
                let is_new = previous.is_none();
                let entry = self.new_entry(&plan, target, previous, state.is_running, now);
                if is_new {
                    self.start_adaptive_limit(&entry.backend, lowered_limit.as_deref(), now);
                }
                entries.push(entry);
            }
            state.listed.push(ListedBackend { plan, entries });
        }
        state.positions.sort();
        state.may_have_removed_backends = true;
        if self.plan.active_standby {
            state.update_names();
        }
        self.publish_if_changed(state, now, true);
    }

    /// Gives a new backend its limit from before an upgrade, or else the limit of an overloaded `peer`.
    fn start_adaptive_limit(
        &self,
        backend: &PoolBackend,
        peer: Option<&AdaptiveCap>,
        now: Instant,
    ) {
        let Some(limit) = &backend.adaptive else { return };
        let saved = self.carryover.lock().adaptive_limits.get(&self.plan, backend);
        if let Some(learned) = saved {
            limit.resume(learned, now);
        } else if let Some(peer) = peer {
            limit.start_like(peer, now);
        }
    }

    /// The adaptive limit of an overloaded backend in this pool or the previous pool.
    fn lowered_limit(
        &self,
        state: &PoolState,
        inherited: &HashMap<BackendSocket, InheritedBackend>,
    ) -> Option<Arc<AdaptiveCap>> {
        if !self.plan.adaptive {
            return None;
        }
        let current = state.backends().map(|entry| &entry.backend);
        let mut backends = current.chain(inherited.values().map(|previous| &previous.backend));
        backends.find(|backend| backend.is_overloaded())?.adaptive.clone()
    }

    /// Runs exactly one task for each listed host name or service.
    fn sync_lookup_tasks(self: &Arc<Self>, state: &mut PoolState) {
        let names: HashSet<_> = state.sources.names().into_iter().collect();
        state.sources.retain_lookups(&names);
        state.lookup_tasks.retain(|name, _| names.contains(name));
        for name in names {
            state.lookup_tasks.entry(name).or_insert_with_key(|name| {
                let pool = Arc::clone(self);
                let Some(service) = name.service() else {
                    return dns::start(pool, name, &state.sources);
                };
                let task = service::start(pool, &service, &mut state.sources);
                LookupTask { _task: AbortOnDropTask(task), refresh: Arc::default() }
            });
        }
    }

    /// Builds the backend for a target and starts its health checks. It takes over the health and
    /// the unchanged limits of `previous`.
    fn new_entry(
        self: &Arc<Self>,
        configured: &BackendPlan,
        Target { address, weight, rank, zone, is_draining }: Target,
        previous: Option<InheritedBackend>,
        added_at_runtime: bool,
        now: Instant,
    ) -> BackendEntry {
        let previous_backend = previous.as_ref().map(|previous| &previous.backend);
        // On another node, the same socket path is another server, so its health, load, circuit and
        // limits are not shared with the cluster.
        let is_shared = address.tcp().is_some();
        let rates = &self.plan.bandwidth;
        let cap = configured.max_connections.or(self.plan.connection_limit);
        let stable_id = id::stable_hash(0, address.to_wire().to_string().as_bytes());
        let cluster_key = is_shared.then_some(KeyHash(stable_id));
        let shared_cap = cap.and_then(|cap| self.shared_backend_cap(cap.get(), cluster_key));
        let adaptive = self.plan.adaptive.then(|| {
            let previous_cap = previous_backend.and_then(|backend| backend.adaptive.as_ref());
            Self::adaptive_cap(cap.map_or(u32::MAX, u32::from), stable_id, previous_cap, now)
        });
        let previous_upload = previous_backend.and_then(|backend| backend.upload.as_ref());
        let previous_download = previous_backend.and_then(|backend| backend.download.as_ref());
        let backend = Arc::new(PoolBackend {
            counters: self.counters_with_circuit(&address, is_shared),
            pool: Arc::<PoolInner>::downgrade(self),
            name: configured.address.clone(),
            label: configured.name.clone(),
            upstream: self.plan.upstream.clone(),
            id: stable_id,
            weight,
            rank,
            zone,
            cap: cap.map(|cap| cap.get()),
            adaptive,
            measures_latency: self.plan.policy == Policy::PeakEwma,
            shared_cap,
            sends_proxy_header: self.plan.send_proxy.is_some(),
            selectable_in: AtomicUsize::new(0),
            tls: configured
                .tls
                .as_ref()
                .map(|tls| new_originator(tls, &configured.address, self.plan.protocol)),
            forces_http1: false,
            tls_plan: configured.tls.clone(),
            breaker: self.plan.breaker.filter(BreakerPlan::opens),
            sampler: self.sampler.clone(),
            request_cap: self.request_cap.clone(),
            probe_cap: if is_shared { self.probe_cap(stable_id) } else { None },
            probe: None,
            _client_tie: None,
            upload: self.pacer("upload", rates.upload, cluster_key, previous_upload, now),
            download: self.pacer("download", rates.download, cluster_key, previous_download, now),
        });
        let checks_disabled = self.plan.check.kind.is_none();
        // Without checks, nothing else clears the failure of an instance that has returned.
        if checks_disabled {
            backend.counters.has_failed.store(false, Ordering::Relaxed);
        }
        // Shared verdicts decide whether this node is impaired, and thus whether it is ready.
        let shares_verdict = is_shared && !self.plan.is_mirror;
        let mut resumes_failover = false;
        let (mut previous_verdict, health) = match previous {
            // The cluster shares verdicts and circuits by pool, so a moved backend needs new ones.
            Some(previous)
                if previous.verdict.key().rule != self.plan.rule
                    || previous.verdict.is_shared != shares_verdict =>
            {
                if previous.health.circuit_open {
                    let open = previous.backend.counters.circuit().with(|circuit| circuit.clone());
                    backend.counters.circuit().with(|circuit| *circuit = open);
                }
                (None, previous.health)
            }
            Some(previous) => (Some(previous.verdict), previous.health),
            None => {
                let SavedBackend { was_healthy, was_positive, had_failed_over } =
                    self.carryover.lock().health.get(&self.plan, &backend);
                resumes_failover = had_failed_over && self.sampler.is_some();
                let mut health =
                    BackendHealth { added_at_runtime, was_healthy, ..BackendHealth::default() };
                if was_positive {
                    health.checks.adopt_positive();
                }
                if added_at_runtime && checks_disabled {
                    health.begin_slow_start(now);
                }
                (None, Box::new(health))
            }
        };
        // Without checks, an inherited verdict would never be corrected.
        if checks_disabled {
            previous_verdict = None;
        }
        let verdict = previous_verdict.unwrap_or_else(|| {
            let key = BackendKey { rule: self.plan.rule.clone(), address: address.to_wire() };
            let table = shares_verdict.then_some(&self.deps.verdicts);
            Arc::new(VerdictEntry::new(table, key))
        });
        if !checks_disabled {
            verdict.register();
        }
        let has_result =
            health.tracker.checked_once() && !health.has_new_check && verdict.report().is_some();
        let subscriber = Subscriber {
            pool: Arc::<PoolInner>::clone(self),
            backend: Arc::clone(&backend),
            demand: if has_result { Demand::Periodic } else { Demand::NextResult },
        };
        let check_scope = subscriber.scope();
        let check = (!checks_disabled).then(|| self.checker.subscribe(subscriber, self.seed));
        let is_suspended = health.suspension.cause().is_some();
        backend.counters.is_suspended.store(is_suspended, Ordering::Relaxed);
        let mut entry = BackendEntry {
            order_key: OrderKey { id: stable_id, weight, rank },
            zone: backend.zone.clone(),
            backend,
            verdict,
            health,
            is_draining,
            check_scope,
            awaits_fast_check: false,
            check,
        };
        entry.inherit_circuit(self.plan.breaker.as_ref());
        if resumes_failover {
            entry.record_ejection("requests failed before an upgrade or a rollback", true, now);
            entry.begin_suspension(Cause::Errors, &self.plan, now);
        }
        entry
    }

    /// The cluster-wide form of a backend's connection limit, if the pool shares its limits.
    /// `cluster_key` is `None` for a backend that only this node can reach.
    fn shared_backend_cap(&self, cap: u32, cluster_key: Option<KeyHash>) -> Option<Arc<SharedCap>> {
        let key = CapKey { limit: self.plan.shared_caps?.part("backend"), key: cluster_key? };
        Some(self.deps.permits.shared_cap(key, cap))
    }

    /// The adaptive connection limit of a backend. Reuses `previous` if `max` is unchanged.
    fn adaptive_cap(
        max: u32,
        backend_id: u64,
        previous: Option<&Arc<AdaptiveCap>>,
        now: Instant,
    ) -> Arc<AdaptiveCap> {
        if let Some(previous) = previous
            && previous.most() == max
        {
            return Arc::clone(previous);
        }
        // All nodes measure a backend at the same moment, and each backend at a different one.
        let phase = Duration::from_millis(time::unix_ms()) + Duration::from_nanos(backend_id);
        Arc::new(AdaptiveCap::new(max, now, phase))
    }

    /// The pacer for one direction of a backend. Reuses `previous` if its rate and key are unchanged.
    fn pacer(
        &self,
        direction: &str,
        rate: Option<NonZeroU64>,
        cluster_key: Option<KeyHash>,
        previous: Option<&Arc<Pacer>>,
        now: Instant,
    ) -> Option<Arc<Pacer>> {
        let rate = rate?;
        let key = match (self.plan.shared_bandwidth, cluster_key) {
            (Some(rule), Some(key)) => {
                Some(CapKey { limit: rule.part("backend").part(direction), key })
            }
            _ => None,
        };
        if let Some(previous) = previous
            && previous.rate() == rate
            && previous.key() == key
        {
            return Some(Arc::clone(previous));
        }
        Some(match key {
            Some(key) => self.deps.shared_pacers.pacer(key, rate, now),
            None => Arc::new(Pacer::new(rate, now)),
        })
    }

    /// Returns the counters for `address`. With `is_shared`, the cluster shares their load and, if
    /// a circuit breaker is configured, their circuit.
    fn counters_with_circuit(
        &self,
        address: &BackendSocket,
        is_shared: bool,
    ) -> Arc<BackendCounters> {
        let counters = self.get_or_create_counters(address, is_shared);
        if is_shared && self.plan.breaker.is_some_and(|breaker| breaker.opens()) {
            let key = BackendKey { rule: self.plan.rule.clone(), address: address.to_wire() };
            counters.set_circuit(self.deps.circuits.circuit(&key));
        }
        counters
    }

    /// Returns the counters for `address`, reusing those that a previous pool or an open connection
    /// still references.
    fn get_or_create_counters(
        &self,
        address: &BackendSocket,
        is_shared: bool,
    ) -> Arc<BackendCounters> {
        let mut counters_by_address = self.counters_by_address.lock();
        if let Some(counters) = counters_by_address.get(address) {
            return counters;
        }
        let key = BackendKey { rule: self.plan.rule.clone(), address: address.to_wire() };
        let load = if is_shared { self.deps.loads.add(&key) } else { Arc::default() };
        let queue = Arc::clone(&self.queue);
        let counters = Arc::new(BackendCounters::new(address.clone(), load, queue));
        counters_by_address.insert(address.clone(), &counters);
        counters
    }
}

/// Creates the TLS client for `backend`, and logs any setup error.
pub(super) fn new_originator(
    plan: &OriginatePlan,
    backend: &Endpoint,
    protocol: BackendProtocol,
) -> Arc<Originator> {
    let tls = Originator::new(plan, backend);
    if let Some(error) = tls.fault() {
        tracing::error!(target: LOG_TARGET, %backend, fault = %error, "cannot set up TLS to the backend");
    }
    Arc::new(match protocol.alpn_protocols() {
        [] => tls,
        offered => tls.offering(offered),
    })
}
