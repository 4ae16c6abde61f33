//! The backends of a pool: one for each address that its plan lists or that a configured name
//! resolves to. Names are resolved again and again on the control runtime.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use super::PoolInner;
use super::checker;
use crate::balance::Policy;
use crate::base::{BackendKey, Endpoint, KeyHash, id, spawn_supervised, time};
use crate::health::BreakerPlan;
use crate::net::tls::{OriginatePlan, Originator};
use crate::traffic::{AdaptiveCap, CapKey, Pacer};
use crate::upstream::backend::{BackendCounters, PlaceObserver as _, PoolBackend};
use crate::upstream::state::{BackendEntry, BackendHealth, Inherited, PoolState, Task};
use crate::upstream::verdict_entry::VerdictEntry;

/// What `log.level` knows the events of this file by.
const LOG: &str = "tidegate::upstream::core";

/// How long a resolved address is used without asking again, whatever the name server says.
const MIN_TTL: Duration = Duration::from_secs(1);
const MAX_TTL: Duration = Duration::from_secs(60);
/// Longest pause after a name could not be resolved.
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Resolves the name of a source, by its index, again and again. A failure changes nothing, and the
/// failure of one address family nothing of its addresses.
pub(in crate::upstream) async fn keep_resolved(inner: Arc<PoolInner>, source: usize) {
    let host = &inner.plan.backends[source].address.host;
    // The name's own list, not that of its backends: an address that another name has as well may
    // stand there.
    let mut known = inner.addresses(source);
    let mut backoff = MIN_TTL;
    loop {
        let pause = match inner.deps.resolver.resolve(host).await {
            Ok(resolved) => {
                known = resolved.with_known(&known);
                inner.resolved(source, &known, time::now());
                backoff = MIN_TTL;
                resolved.valid_for.clamp(MIN_TTL, MAX_TTL)
            }
            Err(error) => {
                inner.unresolved(source, error.to_string(), time::now());
                let pause = backoff;
                backoff = (backoff * 2).min(MAX_BACKOFF);
                pause
            }
        };
        tokio::time::sleep(pause).await;
    }
}

impl PoolInner {
    fn addresses(&self, source: usize) -> Vec<IpAddr> {
        let state = self.state.lock();
        let backends = state.sources.get(source).into_iter().flat_map(|source| &source.backends);
        backends.map(|entry| entry.address().ip()).collect()
    }

    /// Applies the addresses that a name has now.
    pub(in crate::upstream) fn resolved(
        self: &Arc<Self>,
        source: usize,
        addresses: &[IpAddr],
        now: Instant,
    ) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        let port = self.plan.backends[source].address.port;
        let wanted: Vec<_> = addresses.iter().map(|ip| SocketAddr::new(*ip, port)).collect();
        // The first addresses of a name belong to the start of the pool.
        let late = self.replaces || !state.sources[source].pending;
        state.sources[source].pending = false;
        state.sources[source].error = None;
        let changed =
            self.reconcile(&mut state, source, &wanted, &mut Inherited::default(), late, now);
        if changed {
            let (rule, name) = (&self.plan.rule, &self.plan.backends[source].address);
            tracing::info!(target: LOG, %rule, %name, addresses = ?wanted, "backend name resolved");
        }
        self.refresh(&mut state, now, changed);
        if changed {
            self.wake_keeper.notify_one();
        }
    }

    /// Records that a name could not be resolved: the addresses that it had stay.
    pub(in crate::upstream) fn unresolved(&self, source: usize, why: String, now: Instant) {
        let mut state = self.state.lock();
        // A query under way outlives its pool by a moment.
        let Some(named) = state.sources.get_mut(source) else { return };
        if named.error.is_none() {
            let (rule, name) = (&self.plan.rule, &self.plan.backends[source].address);
            let kept = named.backends.len();
            tracing::warn!(target: LOG, %rule, %name, kept, reason = why, "cannot resolve backend name");
        }
        named.pending = false;
        named.error = Some(why);
        self.refresh(&mut state, now, false);
    }

    /// Gives a source exactly the `wanted` addresses; returns whether that changed it. An address
    /// that another source has already is left to that one. A backend that leaves keeps its live
    /// connections and gets no more.
    pub(in crate::upstream) fn reconcile(
        self: &Arc<Self>,
        state: &mut PoolState,
        source: usize,
        wanted: &[SocketAddr],
        inherited: &mut Inherited,
        late: bool,
        now: Instant,
    ) -> bool {
        let mut old = std::mem::take(&mut state.sources[source].backends);
        let before: Vec<_> = old.iter().map(BackendEntry::address).collect();
        let mut kept = Vec::new();
        for &address in wanted {
            if state.find(address).is_some() {
                continue;
            }
            let known = old.iter().position(|entry| entry.address() == address);
            kept.push(match known {
                Some(index) => old.swap_remove(index),
                None => self.new_entry(source, address, inherited, late, now),
            });
        }
        let changed = before.iter().copied().ne(kept.iter().map(BackendEntry::address));
        state.sources[source].backends = kept;
        changed
    }

    fn new_entry(
        self: &Arc<Self>,
        source: usize,
        address: SocketAddr,
        inherited: &mut Inherited,
        late: bool,
        now: Instant,
    ) -> BackendEntry {
        let configured = &self.plan.backends[source];
        let previous = inherited.by_address.remove(&address);
        let before = previous.as_ref().map(|previous| &previous.backend);
        let rates = &self.plan.bandwidth;
        let cap = configured.max_connections.or(self.plan.connection_limit);
        let stable_id = id::stable_hash(0, address.to_string().as_bytes());
        let shared_cap = self.plan.shared_caps.zip(cap).map(|(rule, cap)| {
            let key = CapKey { limit: rule.part("backend"), key: KeyHash(stable_id) };
            let shared_cap = self.deps.permits.shared_cap(key, cap.get());
            let queue = Arc::clone(&self.queue);
            shared_cap.on_more(Box::new(move || queue.place_freed()));
            shared_cap
        });
        // The previous pacer when its rate and key are the same.
        let pacer = |way: &str, rate: Option<NonZeroU64>, before: Option<&Arc<Pacer>>| {
            let rate = rate?;
            let limit = self.plan.shared_bandwidth.map(|rule| rule.part("backend").part(way));
            let key = limit.map(|limit| CapKey { limit, key: KeyHash(stable_id) });
            let same = before.filter(|pacer| pacer.rate() == rate && pacer.key() == key).cloned();
            Some(same.unwrap_or_else(|| match key {
                Some(key) => self.deps.shared_pacers.pacer(key, rate, now),
                None => Arc::new(Pacer::new(rate, now)),
            }))
        };
        let adaptive = cap.filter(|_| self.plan.adaptive).map(|cap| {
            let before = before.and_then(|backend| backend.adaptive.as_ref());
            let same = before.filter(|before| before.most() == cap.get()).cloned();
            // All nodes try the same backend at the same moment, and each backend at another.
            let phase = Duration::from_millis(time::unix_ms()) + Duration::from_nanos(stable_id);
            same.unwrap_or_else(|| Arc::new(AdaptiveCap::new(cap.get(), now, phase)))
        });
        let backend = Arc::new(PoolBackend {
            counters: self.counters(address),
            pool: Arc::<PoolInner>::downgrade(self),
            name: configured.address.clone(),
            id: stable_id,
            weight: configured.weight,
            backup: configured.backup,
            cap: cap.map(|cap| cap.get()),
            adaptive,
            measures_latency: self.plan.policy == Policy::PeakEwma,
            shared_cap,
            names_clients: self.plan.send_proxy.is_some(),
            in_use: AtomicBool::new(false),
            tls: configured.tls.as_ref().map(|tls| {
                let originator = originator(tls, &configured.address);
                Arc::new(match self.plan.protocol.offered() {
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
                before.and_then(|backend| backend.upload.as_ref()),
            ),
            download: pacer(
                "download",
                rates.download,
                before.and_then(|backend| backend.download.as_ref()),
            ),
        });
        let unchecked = self.plan.check.kind.is_none();
        let (before, health) = match previous {
            Some(previous) => (Some(previous.verdict), previous.health),
            None => {
                let mut health = BackendHealth { late, ..BackendHealth::default() };
                if late && unchecked {
                    health.slow_start.begin(now);
                }
                (None, health)
            }
        };
        // Without checks an old verdict would never be corrected: it is not taken over.
        let verdict = before.filter(|_| !unchecked).unwrap_or_else(|| {
            let key = BackendKey { rule: self.plan.rule.clone(), address };
            Arc::new(VerdictEntry::new(Arc::clone(&self.deps.verdicts), key))
        });
        if !unchecked {
            verdict.enroll();
        }
        let poke = Arc::new(Notify::new());
        let checker = self.plan.check.kind.is_some().then(|| {
            let work = checker::run(Arc::clone(self), Arc::clone(&backend), Arc::clone(&poke));
            Task(spawn_supervised("backend checker", work))
        });
        let mut entry = BackendEntry { backend, verdict, health, poke, _checker: checker };
        entry.inherit_circuit(self.plan.breaker.as_ref());
        entry
    }

    fn counters(&self, address: SocketAddr) -> Arc<BackendCounters> {
        let counters = self.counters_of(address);
        if self.plan.breaker.is_some_and(|breaker| breaker.opens()) {
            let key = BackendKey { rule: self.plan.rule.clone(), address };
            counters.set_circuit(self.deps.circuits.circuit(&key));
        }
        counters
    }

    fn counters_of(&self, address: SocketAddr) -> Arc<BackendCounters> {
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

fn originator(plan: &OriginatePlan, backend: &Endpoint) -> Originator {
    let tls = Originator::new(plan, backend);
    if let Some(fault) = tls.fault() {
        tracing::error!(target: LOG, %backend, %fault, "cannot set up TLS to the backend");
    }
    tls
}
