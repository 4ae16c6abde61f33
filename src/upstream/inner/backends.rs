//! Applies the reports of backend sources: creates, keeps or removes one backend per address.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::{LOG_TARGET, PoolInner, checker, dns};
use crate::balance::Policy;
use crate::base::{BackendKey, Endpoint, KeyHash, id, spawn_supervised, time};
use crate::health::BreakerPlan;
use crate::net::tls::{OriginatePlan, Originator};
use crate::traffic::{AdaptiveCap, CapKey, Pacer};
use crate::upstream::backend::{BackendCounters, PoolBackend, SlotObserver as _};
use crate::upstream::plan::BackendPlan;
use crate::upstream::source::Source;
use crate::upstream::state::{
    AbortOnDropTask, BackendEntry, BackendHealth, InheritedBackend, InheritedState, ListedBackend,
    PoolState,
};
use crate::upstream::verdict_entry::VerdictEntry;

impl PoolInner {
    /// Creates the backends of the plan, and those that the previous pool had from other sources.
    pub(in crate::upstream) fn populate(self: &Arc<Self>, inherited: InheritedState, now: Instant) {
        let mut state = self.state.lock();
        state.sources = inherited.sources;
        state.sources.set(Source::Config, self.plan.backends.clone());
        self.reconcile(&mut state, inherited.by_address, now);
    }

    /// Replaces the backends of `source`. Implements `Pool::update`.
    pub(in crate::upstream) fn update(
        self: &Arc<Self>,
        source: Source,
        backends: Vec<BackendPlan>,
    ) {
        let mut state = self.state.lock();
        // A source's first report is part of the pool's startup.
        let is_repeat = state.sources.has_reported(&source);
        if state.closed || !state.sources.set(source, backends) {
            return;
        }
        state.is_running |= is_repeat;
        self.reconcile(&mut state, HashMap::new(), time::now());
        drop(state);
        self.wake_maintenance.notify_one();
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
        self.publish_if_changed(&mut state, time::now(), false);
        is_first
    }

    /// Makes the backends match the sources, and publishes the result.
    ///
    /// A backend with unchanged settings is not touched. One with new settings is rebuilt and keeps
    /// its health, as does one that is `inherited` from the previous pool. A removed backend keeps
    /// its open connections and receives no new ones.
    fn reconcile(
        self: &Arc<Self>,
        state: &mut PoolState,
        mut inherited: HashMap<SocketAddr, InheritedBackend>,
        now: Instant,
    ) {
        // Tasks run on the pool's runtime, whichever thread reports the update.
        let _runtime = self.runtime.enter();
        let mut current = HashMap::new();
        for ListedBackend { plan, entries } in std::mem::take(&mut state.listed) {
            for entry in entries {
                current.insert(entry.address(), (plan.clone(), entry));
            }
        }
        let merged = state.sources.merge(|address| match current.get(&address) {
            Some((plan, _)) => Some(&plan.address),
            None => inherited.get(&address).map(|previous| &previous.backend.name),
        });
        for (plan, addresses) in merged {
            let mut entries = Vec::new();
            for address in addresses {
                let previous = match current.remove(&address) {
                    Some((old_plan, entry)) if old_plan == plan => {
                        entries.push(entry);
                        continue;
                    }
                    Some((_, entry)) => Some(entry.inherited_state()),
                    None => inherited.remove(&address),
                };
                entries.push(self.new_entry(&plan, address, previous, state.is_running, now));
            }
            state.listed.push(ListedBackend { plan, entries });
        }
        self.sync_dns_tasks(state);
        self.publish_if_changed(state, now, true);
    }

    /// Runs exactly one DNS task for each listed host name.
    fn sync_dns_tasks(self: &Arc<Self>, state: &mut PoolState) {
        let endpoints = state.listed.iter().map(|listed| &listed.plan.address);
        let names: HashSet<_> =
            endpoints.filter(|name| name.literal().is_none()).cloned().collect();
        state.sources.retain_lookups(&names);
        state.dns_tasks.retain(|name, _| names.contains(name));
        for name in names {
            state.dns_tasks.entry(name).or_insert_with_key(|name| {
                let task = dns::run(Arc::clone(self), name.clone());
                AbortOnDropTask(spawn_supervised("backend DNS refresh", task))
            });
        }
    }

    /// Builds the backend at `address` and starts its health checks. It takes over the health and
    /// the unchanged limits of `previous`.
    fn new_entry(
        self: &Arc<Self>,
        configured: &BackendPlan,
        address: SocketAddr,
        previous: Option<InheritedBackend>,
        added_at_runtime: bool,
        now: Instant,
    ) -> BackendEntry {
        let previous_backend = previous.as_ref().map(|previous| &previous.backend);
        let rates = &self.plan.bandwidth;
        let cap = configured.max_connections.or(self.plan.connection_limit);
        let stable_id = id::stable_hash(0, address.to_string().as_bytes());
        let shared_cap = self.plan.shared_caps.zip(cap).map(|(rule, cap)| {
            let key = CapKey { limit: rule.part("backend"), key: KeyHash(stable_id) };
            let shared_cap = self.deps.permits.shared_cap(key, cap.get());
            let queue = Arc::clone(&self.queue);
            shared_cap.on_more(Box::new(move || queue.slot_released()));
            shared_cap
        });
        // Reuse the previous pacer if its rate and key are unchanged.
        let pacer = |direction: &str,
                     rate: Option<NonZeroU64>,
                     previous_pacer: Option<&Arc<Pacer>>| {
            let rate = rate?;
            let limit = self.plan.shared_bandwidth.map(|rule| rule.part("backend").part(direction));
            let key = limit.map(|limit| CapKey { limit, key: KeyHash(stable_id) });
            let reusable =
                previous_pacer.filter(|pacer| pacer.rate() == rate && pacer.key() == key).cloned();
            Some(reusable.unwrap_or_else(|| match key {
                Some(key) => self.deps.shared_pacers.pacer(key, rate, now),
                None => Arc::new(Pacer::new(rate, now)),
            }))
        };
        let adaptive = cap.filter(|_| self.plan.adaptive).map(|cap| {
            let previous_cap = previous_backend.and_then(|backend| backend.adaptive.as_ref());
            let reusable =
                previous_cap.filter(|previous_cap| previous_cap.most() == cap.get()).cloned();
            // All nodes measure a backend at the same moment, and each backend at a different one.
            let phase = Duration::from_millis(time::unix_ms()) + Duration::from_nanos(stable_id);
            reusable.unwrap_or_else(|| Arc::new(AdaptiveCap::new(cap.get(), now, phase)))
        });
        let backend = Arc::new(PoolBackend {
            counters: self.counters_with_circuit(address),
            pool: Arc::<PoolInner>::downgrade(self),
            name: configured.address.clone(),
            id: stable_id,
            weight: configured.weight,
            backup: configured.backup,
            cap: cap.map(|cap| cap.get()),
            adaptive,
            measures_latency: self.plan.policy == Policy::PeakEwma,
            shared_cap,
            sends_proxy_header: self.plan.send_proxy.is_some(),
            in_use: AtomicBool::new(false),
            tls: configured.tls.as_ref().map(|tls| {
                let originator = new_originator(tls, &configured.address);
                Arc::new(match self.plan.protocol.alpn_protocols() {
                    [] => originator,
                    offered => originator.offering(offered),
                })
            }),
            tls_plan: configured.tls.clone(),
            breaker: self.plan.breaker.filter(BreakerPlan::opens),
            request_cap: self.request_cap.clone(),
            probe_cap: self.probe_cap(stable_id),
            probe: None,
            upload: pacer(
                "upload",
                rates.upload,
                previous_backend.and_then(|backend| backend.upload.as_ref()),
            ),
            download: pacer(
                "download",
                rates.download,
                previous_backend.and_then(|backend| backend.download.as_ref()),
            ),
        });
        let checks_disabled = self.plan.check.kind.is_none();
        let (previous_verdict, health) = match previous {
            Some(previous) => (Some(previous.verdict), previous.health),
            None => {
                let mut health = BackendHealth { added_at_runtime, ..BackendHealth::default() };
                if added_at_runtime && checks_disabled {
                    health.slow_start.begin(now);
                }
                (None, health)
            }
        };
        // Without checks, an inherited verdict would never be corrected.
        let verdict = previous_verdict.filter(|_| !checks_disabled).unwrap_or_else(|| {
            let key = BackendKey { rule: self.plan.rule.clone(), address };
            Arc::new(VerdictEntry::new(Arc::clone(&self.deps.verdicts), key))
        });
        if !checks_disabled {
            verdict.register();
        }
        let check_now = Arc::new(Notify::new());
        let checker = self.plan.check.kind.is_some().then(|| {
            let task = checker::run(Arc::clone(self), Arc::clone(&backend), Arc::clone(&check_now));
            AbortOnDropTask(spawn_supervised("backend checker", task))
        });
        let mut entry = BackendEntry { backend, verdict, health, check_now, _checker: checker };
        entry.inherit_circuit(self.plan.breaker.as_ref());
        entry
    }

    /// Returns the counters for `address`. If a circuit breaker is configured, they are linked to
    /// the circuit state that is shared with the cluster.
    fn counters_with_circuit(&self, address: SocketAddr) -> Arc<BackendCounters> {
        let counters = self.get_or_create_counters(address);
        if self.plan.breaker.is_some_and(|breaker| breaker.opens()) {
            let key = BackendKey { rule: self.plan.rule.clone(), address };
            counters.set_circuit(self.deps.circuits.circuit(&key));
        }
        counters
    }

    /// Returns the counters for `address`, reusing those that a previous pool or an open connection
    /// still references.
    fn get_or_create_counters(&self, address: SocketAddr) -> Arc<BackendCounters> {
        let mut counters_by_address = self.counters_by_address.lock();
        if let Some(counters) = counters_by_address.get(&address).and_then(Weak::upgrade) {
            return counters;
        }
        counters_by_address.retain(|_, counters| counters.strong_count() > 0);
        let key = BackendKey { rule: self.plan.rule.clone(), address };
        let load = self.deps.loads.add(&key);
        let queue = Arc::clone(&self.queue);
        let counters = Arc::new(BackendCounters::new(address, load, queue));
        counters_by_address.insert(address, Arc::downgrade(&counters));
        counters
    }
}

/// Creates the TLS client for `backend`, and logs any setup error.
fn new_originator(plan: &OriginatePlan, backend: &Endpoint) -> Originator {
    let tls = Originator::new(plan, backend);
    if let Some(error) = tls.fault() {
        tracing::error!(target: LOG_TARGET, %backend, fault = %error, "cannot set up TLS to the backend");
    }
    tls
}
