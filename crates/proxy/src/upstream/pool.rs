//! The pool's lifecycle: start, update, drain, status and close. [`super::dial`] adds connecting.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::mem::discriminant;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::balance::PickSeed;
use tidegate_base::common::{BackendSocket, Endpoint, View, publish_and_view, time};
use tidegate_base::health::CheckKind;
use tidegate_limits::{PermitStore, RetryBudget};
use tokio::runtime::Handle;
use tokio::sync::{Notify, SetOnce};

use super::backend::BackendCounters;
use super::backend_set::BackendSet;
use super::carryover::{SavedHealth, SavedLimits, SharedCarryover};
use super::deps::PoolDeps;
use super::error::DialError;
use super::health_checks::checker::Checker;
use super::inner::{Evidence, Maintenance, PoolInner};
use super::passive_health::sampler::Sampler;
use super::passive_health::session_health::CutReason;
use super::plan::{BackendPlan, PoolPlan};
use super::selection::subset::{SetInputs, Subset};
use super::selection::zone_demand;
use super::sources::dns::BackendNames;
use super::sources::lists::Source;
use super::sources::lookups::Lookups;
use super::state::{BackendEntry, InheritedState, PoolState};
use super::status::PoolStatus;
use super::waiting::queue::SharedQueue;
use super::waiting::request_cap::RequestCap;
use super::waiting::waiting_room::WaitingRoom;

const LOG_TARGET: &str = "tidegate::upstream::pool";

/// Extra time for a timed-out check to deliver its result.
const CHECK_GRACE_PERIOD: Duration = Duration::from_millis(100);

/// A rule's backends, shared by all workers. Its tasks run on the runtime on which it was started,
/// until it is closed or dropped. The tasks and the shared state reference each other, and closing
/// the pool breaks that cycle.
pub struct Pool {
    inner: Arc<PoolInner>,
    view: View<BackendSet>,
    /// Set if this value is a handle to another pool; see [`Pool::variant`].
    variant: Option<Variant>,
    dials: DialCounters,
    /// Allocated on first use, and inherited by the replacement pool.
    retry_budget: Arc<OnceLock<Box<RetryBudget>>>,
    serves_grpc: Arc<AtomicBool>,
    generation: u64,
    /// Another pool was started to replace this one, or has adopted its connections.
    replaced: AtomicBool,
    started_at: Instant,
}

/// The counters that all workers advance. They have their own cache line, because selections only
/// read the rest of the pool.
#[repr(align(64))]
struct DialCounters {
    /// The round-robin position.
    position: AtomicU64,
    /// Counts filtered dials, to seed their random choices.
    filtered: AtomicU64,
}

impl DialCounters {
    fn starting_at(position: u64) -> Self {
        DialCounters { position: AtomicU64::new(position), filtered: AtomicU64::new(0) }
    }
}

/// The pool behind a variant, and the settings with which the variant uses it.
struct Variant {
    base: Arc<Pool>,
    plan: Box<PoolPlan>,
}

/// The running pools from which a new pool takes its state.
#[derive(Clone, Copy)]
pub enum Predecessor<'a> {
    /// The pool with the same key, which the new pool replaces.
    Replaced(&'a Pool),
    /// The pools from which backends move into or out of an upstream. They pass on their health.
    Moved(&'a [&'a Pool]),
}

impl<'a> From<Option<&'a Pool>> for Predecessor<'a> {
    fn from(replaced: Option<&'a Pool>) -> Self {
        replaced.map_or(Predecessor::Moved(&[]), Predecessor::Replaced)
    }
}

impl Pool {
    /// Starts a pool on the current Tokio runtime.
    ///
    /// Backends that `previous` also has keep their health, counters, bandwidth limits and queue.
    /// `previous` keeps running until it is closed, so a failed reload has nothing to undo. `seed`
    /// determines all random choices, and its upper 32 bits are the initial round-robin position.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start(plan: PoolPlan, deps: PoolDeps, previous: Option<&Pool>, seed: u64) -> Arc<Pool> {
        let (carryover, checker, names) = Default::default();
        Pool::start_in_node(plan, carryover, checker, names, deps, previous, seed)
    }

    /// Like [`Pool::start`], with the state that all pools of a node share.
    pub fn start_in_node<'a>(
        plan: PoolPlan,
        carryover: SharedCarryover,
        checker: Checker,
        names: BackendNames,
        deps: PoolDeps,
        predecessor: impl Into<Predecessor<'a>>,
        seed: u64,
    ) -> Arc<Pool> {
        let now = time::now();
        let (previous, moved_from) = match predecessor.into() {
            Predecessor::Replaced(pool) => (Some(pool), &[][..]),
            Predecessor::Moved(pools) => (None, pools),
        };
        if let Some(old) = previous {
            old.replaced.store(true, Ordering::Relaxed);
        }
        let (publisher, view) = publish_and_view(BackendSet::new(SetInputs {
            policy: plan.policy,
            hash_factor: plan.hash_factor,
            panic_threshold: plan.panic_threshold,
            backup_policy: plan.backup_policy,
            backends: Arc::from([]),
            order_keys: Vec::new(),
            eligibility: Vec::new(),
            tied_eligibility: None,
            drain_starts: HashMap::new(),
            standings: Vec::new(),
            unresolved: Vec::new(),
            relies_on_unlisted: false,
            zone_demand: None,
        }));
        let mut inherited =
            previous.map_or_else(InheritedState::default, |old| old.inherited_state(&plan));
        for old in moved_from {
            for (address, backend) in old.inherited_state(&plan).by_address {
                // Prefer a pool that ran the same health check. If a pool with a TCP check and one
                // that checks `/healthz` merge into a pool that checks `/healthz`, only the second
                // pool's results still apply.
                if !backend.health.has_new_check || !inherited.by_address.contains_key(&address) {
                    inherited.by_address.insert(address, backend);
                }
            }
        }
        let is_running = previous.is_some() || !moved_from.is_empty();
        let max_requests = plan.breaker.and_then(|breaker| breaker.max_requests);
        let previous_cap = previous.and_then(|old| old.inner.request_cap.as_ref());
        let request_cap =
            max_requests.map(|max_requests| RequestCap::new(max_requests, previous_cap));
        let previous_demand = previous.and_then(|old| old.inner.zone_demand.as_ref());
        let zone_demand = zone_demand::start(&plan, &deps, previous_demand);
        let active = match previous {
            Some(old) if plan.active_standby => old.inner.state.lock().active.clone(),
            _ => None,
        };
        let inner = Arc::new(PoolInner {
            sampler: Sampler::for_plan(&plan),
            waiting_room: WaitingRoom::default(),
            plan,
            deps,
            carryover,
            checker,
            names,
            queue: previous.map_or_else(SharedQueue::default, |old| Arc::clone(&old.inner.queue)),
            counters_by_address: previous
                .map(|old| Arc::clone(&old.inner.counters_by_address))
                .unwrap_or_default(),
            client_ties: previous.map(|old| Arc::clone(&old.inner.client_ties)).unwrap_or_default(),
            state: Mutex::new(PoolState { is_running, active, ..PoolState::default() }),
            publisher,
            ready: SetOnce::new(),
            probe_due: AtomicBool::new(false),
            open_circuits: AtomicU32::new(0),
            retryable_seen: AtomicBool::new(false),
            has_tied_clients: AtomicBool::new(false),
            is_idle: AtomicBool::new(previous.is_some_and(Pool::is_idle)),
            moved_clients: Default::default(),
            request_cap,
            zone_demand,
            maintenance: Maintenance::default(),
            cut_notify: OnceLock::new(),
            seed,
            runtime: Handle::current(),
        });
        inner.populate(inherited, now);
        inner.maintenance.start(&inner);
        Arc::new(Pool {
            inner,
            view,
            variant: None,
            dials: DialCounters::starting_at(
                previous.map_or(seed >> 32, |old| old.dials.position.load(Ordering::Relaxed)),
            ),
            retry_budget: previous.map_or_else(Arc::default, |old| Arc::clone(&old.retry_budget)),
            serves_grpc: previous.map_or_else(Arc::default, |old| Arc::clone(&old.serves_grpc)),
            generation: previous.map_or(0, |old| old.generation + 1),
            replaced: AtomicBool::new(false),
            started_at: now,
        })
    }

    /// Returns a handle to this pool that uses the HTTP version, PROXY header and balancing policy
    /// of `plan`. Backends, health, limits and the queue are shared.
    pub fn variant(self: &Arc<Self>, plan: PoolPlan) -> Arc<Pool> {
        Arc::new(Pool {
            inner: Arc::clone(&self.inner),
            view: self.view.clone(),
            variant: Some(Variant { base: Arc::clone(self), plan: Box::new(plan) }),
            dials: DialCounters::starting_at(self.dials.position.load(Ordering::Relaxed)),
            retry_budget: Arc::clone(&self.retry_budget),
            serves_grpc: Arc::clone(&self.serves_grpc),
            generation: self.generation,
            replaced: AtomicBool::new(false),
            started_at: self.started_at,
        })
    }

    /// Makes this pool's limits and drains cover the open connections that `removed` has to the same
    /// backends. `removed` must not have a replacement with its own key. When it is closed, its
    /// queued connections continue in the pool that their rule or route then uses.
    pub fn adopt_connections(&self, removed: &Pool) {
        removed.replaced.store(true, Ordering::Relaxed);
        let backends: Vec<_> =
            self.inner.state.lock().backends().map(|entry| Arc::clone(&entry.backend)).collect();
        for backend in backends {
            let old = removed.inner.counters_by_address.lock().get(&backend.counters.address);
            if let Some(old) = old {
                backend.adopt_connections(&old);
            }
        }
    }

    /// The pool of which this is a variant, or else this pool.
    pub fn base(self: &Arc<Self>) -> &Arc<Pool> {
        self.variant.as_ref().map_or(self, |variant| &variant.base)
    }

    /// The plan that the pool was started with. It does not include backends from other sources.
    pub fn plan(&self) -> &PoolPlan {
        self.variant.as_ref().map_or(&self.inner.plan, |variant| &variant.plan)
    }

    /// Replaces the backends that come from `source` with `backends`. The backends of other sources
    /// are not affected, and every address that stays keeps its health state and connections.
    ///
    /// May be called from any thread. Does nothing if the list is unchanged or the pool is closed.
    pub fn update(&self, source: Source, backends: Vec<BackendPlan>) {
        self.inner.update(source, backends);
    }

    pub(crate) fn retry_budget(&self) -> &RetryBudget {
        self.retry_budget.get_or_init(|| Box::new(RetryBudget::new(self.started_at)))
    }

    /// Whether the pool has a gRPC health check, or a backend has sent a gRPC response. A response
    /// is remembered across reloads, but not across upgrades.
    pub(crate) fn serves_grpc(&self) -> bool {
        self.serves_grpc.load(Ordering::Relaxed)
            || matches!(self.plan().check.kind, Some(CheckKind::Grpc { .. }))
    }

    pub(crate) fn record_grpc_response(&self) {
        self.serves_grpc.store(true, Ordering::Relaxed);
    }

    /// Waits until every backend has had its first check and every name its first lookup. The wait
    /// ends at most one check timeout after the pool started, so waiting for several pools in turn
    /// takes no longer than waiting for one.
    pub async fn first_checks(&self) {
        let deadline = self.started_at + self.plan().check.timeout + CHECK_GRACE_PERIOD;
        // Both readiness and the timeout end the wait.
        let _ = tokio::time::timeout_at(deadline.into(), self.inner.ready.wait()).await;
    }

    /// Replaces the set of drained backends, given as configured names or single addresses. They
    /// receive no new connections; open connections and health checks continue.
    pub fn drain(&self, drained: HashSet<Endpoint>) {
        let mut state = self.inner.state.lock();
        if state.drained != drained {
            state.drained = drained;
            self.inner.publish_if_changed(&mut state, time::now(), false);
        }
        self.inner.sync_merge_drains(&mut state);
    }

    /// Sets which backends also lose their sticky sessions while they are drained. Other drained
    /// backends continue to serve their sticky clients.
    pub fn dismiss_clients(&self, dismissed: HashSet<Endpoint>) {
        let mut state = self.inner.state.lock();
        if state.dismissed != dismissed {
            state.dismissed = dismissed;
            self.inner.publish_if_changed(&mut state, time::now(), false);
        }
    }

    /// Sets the Unix time in seconds at which a command drained each backend or set its weight to 0.
    pub fn set_drain_starts(&self, drain_starts: HashMap<Endpoint, u32>) {
        let mut state = self.inner.state.lock();
        if state.drain_starts != drain_starts {
            state.drain_starts = drain_starts;
            self.inner.publish_if_changed(&mut state, time::now(), false);
        }
    }

    /// Closes the open connections of a drained backend, given as a configured name or an address.
    pub fn cut_drained(&self, backend: &Endpoint) {
        let state = self.inner.state.lock();
        let backends = HashSet::from([backend.clone()]);
        let is_match = |entry: &&BackendEntry| state.is_listed(&backends, entry);
        for entry in state.backends().filter(is_match) {
            self.inner.cut_sessions(&entry.backend.counters, CutReason::Drained, time::now());
        }
    }

    /// Registers `wake` to be notified when open connections must close because their backend went
    /// down or was drained. Their tasks notice this on their next poll. Only the first call has an
    /// effect.
    pub fn wake_on_cut(&self, wake: Arc<Notify>) {
        let _ = self.inner.cut_notify.set(wake);
    }

    /// The configured name of the backend at `address`, or `None` if there is no such backend.
    pub(crate) fn backend_name_at(&self, address: &BackendSocket) -> Option<Option<Arc<str>>> {
        let set = self.view().load();
        let mut backends = set.inputs().backends.iter();
        Some(backends.find(|backend| backend.counters.address == *address)?.label.clone())
    }

    /// The name and address of every backend. An unresolved name has the unspecified address.
    pub fn members(&self) -> Vec<(Endpoint, BackendSocket)> {
        let set = self.view().load();
        let inputs = set.inputs();
        let mut members = Vec::with_capacity(inputs.backends.len() + inputs.unresolved.len());
        for backend in &*inputs.backends {
            members.push((backend.name.clone(), backend.counters.address.clone()));
        }
        for name in &inputs.unresolved {
            let unspecified = SocketAddr::from((Ipv4Addr::UNSPECIFIED, name.port));
            members.push((name.clone(), BackendSocket::Tcp(unspecified)));
        }
        members
    }

    /// The other entries whose drain also applies to the backend at `address`.
    pub fn aliases(&self, address: &BackendSocket) -> Vec<Endpoint> {
        let state = self.inner.state.lock();
        let aliases = state.aliases.get(address).into_iter().flatten();
        aliases.filter(|alias| alias.can_drain).map(|alias| alias.name.clone()).collect()
    }

    /// The addresses of `name` that use the settings of another entry, each with that entry.
    pub fn shared_addresses(&self, name: &Endpoint) -> Vec<(BackendSocket, Endpoint)> {
        let state = self.inner.state.lock();
        let shared = state.aliases.iter().filter_map(|(address, aliases)| {
            let owner = state.owner(address).filter(|owner| *owner != name)?;
            aliases
                .iter()
                .any(|alias| alias.name == *name)
                .then(|| (address.clone(), owner.clone()))
        });
        shared.collect()
    }

    /// The addresses that another entry takes over if `name` is drained, each with that entry.
    pub fn drain_takeovers(&self, name: &Endpoint) -> Vec<(BackendSocket, Endpoint)> {
        let state = self.inner.state.lock();
        let takeovers = state.aliases.iter().filter_map(|(address, aliases)| {
            let alias = aliases.iter().find(|alias| alias.takes_over)?;
            (state.owner(address) == Some(name)).then(|| (address.clone(), alias.name.clone()))
        });
        takeovers.collect()
    }

    /// Describes each host name and SRV name whose last lookup failed.
    pub fn dns_failures(&self) -> Vec<String> {
        self.inner.state.lock().sources.dns_failures()
    }

    /// The host names and SRV names whose last lookup failed.
    pub fn unresolved_names(&self) -> Vec<String> {
        self.inner.state.lock().sources.unresolved_names()
    }

    /// Whether the backends may be outdated, because DNS or service discovery is failing.
    pub fn has_failed_lookup(&self) -> bool {
        self.inner.state.lock().sources.has_failed_lookup()
    }

    /// Adds the names that this pool has resolved to `lookups`.
    pub fn export_lookups(&self, lookups: &mut Lookups) {
        lookups.add(&self.inner.state.lock().sources);
    }

    /// Adds the verdicts of this pool's health checks to `health`.
    pub fn export_health(&self, health: &mut SavedHealth) {
        health.add(self.plan(), &self.inner.state.lock());
    }

    /// Adds the adaptive limits of this pool's overloaded backends to `limits`.
    pub fn export_adaptive_limits(&self, limits: &mut SavedLimits) {
        limits.add(self.plan(), &self.inner.state.lock(), time::now());
    }

    /// The current state of the pool and its backends.
    pub fn snapshot(&self) -> PoolStatus {
        let now = time::now();
        let mut status = self.inner.state.lock().status(&self.inner.plan, now);
        status.panic = self.view.load().is_panic_mode();
        status.queued = self.inner.queue.admitted_count();
        let oldest = self.inner.queue.oldest_enqueued_at();
        status.longest_wait =
            oldest.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        status
    }

    /// The `Retry-After` value, in seconds, for a client that found all backends full.
    pub(crate) fn retry_after(&self) -> u32 {
        self.queue().retry_after()
    }

    /// Stops health checks, DNS lookups and vote processing. Call this once a replacement has been
    /// started with this pool as `previous`, because open connections may keep the pool alive for
    /// days.
    ///
    /// Dials in flight continue with the last backend set. A rule's queued connections move to the
    /// replacement pool.
    pub fn close(&self) {
        self.inner.close();
        if self.replaced.load(Ordering::Relaxed) {
            self.queue().pool_replaced(self.generation);
        }
    }

    /// The state that the replacement pool, which will run `next`, starts with.
    ///
    /// Check results stay valid while the check sends the same probe. For example, a new `interval`
    /// keeps them. After a new `path` or port, the first result decides the health.
    fn inherited_state(&self, next: &PoolPlan) -> InheritedState {
        let old = self.plan();
        // Renewed TLS files do not make it a different check.
        let all_changed = old.check.kind != next.check.kind
            || old.datagram_check != next.datagram_check
            || old.check_request != next.check_request
            || old.role.is_some() != next.role.is_some()
            || old.mysql_password != next.mysql_password
            || discriminant(&old.check_tls) != discriminant(&next.check_tls);
        let check_changed =
            |backend: &Endpoint| all_changed || old.check_port(backend) != next.check_port(backend);
        self.inner.state.lock().inherited_state(check_changed)
    }

    pub(super) fn inner(&self) -> &Arc<PoolInner> {
        &self.inner
    }

    /// Whether any backend could serve a request: not all are down, ejected, drained or at weight
    /// 0.
    pub fn has_available_backend(&self) -> bool {
        self.view.load().has_available_backend()
    }

    /// Whether the pool leaves its requests to the other `groups` of a route, because it has only
    /// instances that service discovery no longer lists.
    pub(crate) fn yields_to<'a>(&self, mut groups: impl Iterator<Item = &'a Pool>) -> bool {
        let is_unlisted = |pool: &Pool| pool.view.load().inputs().relies_on_unlisted;
        is_unlisted(self) && groups.any(|pool| pool.has_available_backend() && !is_unlisted(pool))
    }

    /// Whether all backends are down and connections to them are attempted anyway.
    pub(crate) fn is_last_resort(&self) -> bool {
        self.view.load().order().last_resort
    }

    /// Whether some backend is waiting for a probe request.
    pub(super) fn is_probe_due(&self) -> bool {
        self.inner.probe_due.load(Ordering::Relaxed)
    }

    /// Whether the circuit breaker's `max_requests` is reached.
    pub(super) fn is_at_max_requests(&self) -> bool {
        self.inner.request_cap.as_ref().is_some_and(|cap| cap.is_reached())
    }

    /// Records that a retryable request arrived while a circuit is open. Circuit breaker probes
    /// then wait briefly for another such request, instead of risking one that cannot be retried.
    pub(super) fn record_retryable_request(&self) {
        let inner = &self.inner;
        if self.has_open_circuit() && !inner.retryable_seen.load(Ordering::Relaxed) {
            inner.retryable_seen.store(true, Ordering::Relaxed);
        }
    }

    /// Whether any backend is excluded by an open circuit.
    pub(super) fn has_open_circuit(&self) -> bool {
        self.inner.open_circuits.load(Ordering::Relaxed) > 0
    }

    pub(super) fn view(&self) -> &View<BackendSet> {
        &self.view
    }

    pub(super) fn queue(&self) -> &SharedQueue {
        &self.inner.queue
    }

    pub(super) fn permits(&self) -> &Arc<PermitStore> {
        &self.inner.deps.permits
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the balancer's input for a selection among all backends: the round-robin position, a
    /// random value and the hash key. Advances the round-robin position.
    pub(super) fn next_seed(&self, client_key: u64) -> PickSeed {
        PickSeed::new(
            self.inner.seed,
            self.dials.position.fetch_add(1, Ordering::Relaxed),
            client_key,
        )
    }

    /// Returns the balancer's input for a selection without advancing the pool's round-robin
    /// position. Filtered selections get their position later, from `next_seed_in_subset`.
    pub(super) fn filtered_seed(&self, client_key: u64) -> PickSeed {
        PickSeed::new(
            !self.inner.seed,
            self.dials.filtered.fetch_add(1, Ordering::Relaxed),
            client_key,
        )
    }

    /// Gives `seed` the next round-robin position of `subset`, the backends that a client may use.
    /// The pool-wide position advances only if the subset contains all backends, so that round
    /// robin stays exact for other clients.
    pub(super) fn next_seed_in_subset(&self, subset: &Subset, seed: PickSeed) -> PickSeed {
        match subset.next_position() {
            Some(number) => PickSeed { number, ..seed },
            None => self.next_seed(seed.client),
        }
    }

    /// Counts a failed connect against a backend. Do not call it if this node ran out of resources.
    pub(super) fn record_connect_failure(&self, counters: &BackendCounters, error: &DialError) {
        counters.count_connect_failure();
        let consecutive_failures = counters.record_failure();
        tracing::debug!(target: LOG_TARGET, rule = %self.plan().rule, address = %counters.address, fault = %error, "connect failed");
        let now = time::now();
        if counters.delegated.load(Ordering::Relaxed) {
            self.inner.take_over_checks(counters, now);
        }
        self.inner.state.lock().refresh_name_of(&counters.address);
        // Refusals cost a backend its clients by their duration, and other failures by their number.
        let is_conclusive = !counters.activity.may_be_restarting(counters.age(now));
        let evidence = Evidence {
            reason: "connection attempts failed",
            failures: consecutive_failures,
            is_conclusive,
        };
        self.inner.eject_if_failing(counters, evidence, now);
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        if self.variant.is_none() {
            self.inner.close();
        }
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("rule", &self.plan().rule).finish_non_exhaustive()
    }
}
