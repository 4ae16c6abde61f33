//! A pool as its users see it: started, drained, shown and closed; [`super::dial`] adds connecting.

use std::collections::HashSet;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::backend::BackendCounters;
use super::backend_set::BackendSet;
use super::deps::PoolDeps;
use super::error::DialError;
use super::inner::PoolInner;
use super::maintenance;
use super::plan::{BackendPlan, PoolPlan};
use super::queue::SharedQueue;
use super::request_cap::RequestCap;
use super::session_health::CutReason;
use super::source::Source;
use super::state::{BackendEntry, Inherited, PoolState, Task};
use super::status::PoolStatus;
use super::subset::{SetInputs, Subset};
use crate::balance::PickSeed;
use crate::base::{Endpoint, View, publish_and_view, spawn_supervised, time};
use crate::traffic::{PermitStore, RetryBudget};

/// A check that runs into its timeout has its result a moment later.
const GRACE: Duration = Duration::from_millis(100);

/// A rule's backends, shared by all workers. Its tasks run on the runtime it was started on, until
/// it is closed or dropped. They hold the shared state, and that state holds them: closing the pool
/// breaks the cycle.
pub struct Pool {
    inner: Arc<PoolInner>,
    view: View<BackendSet>,
    /// Counts dials; the only position that all workers share.
    dials: AtomicU64,
    /// Counts dials with a filter, for what is random in them.
    filtered_dials: AtomicU64,
    /// Goes over to the pool that replaces this one.
    retries: Arc<RetryBudget>,
    generation: u64,
    /// Another pool was started to replace this one.
    replaced: AtomicBool,
    began: Instant,
    keeper: Mutex<Option<Task>>,
}

impl Pool {
    /// Starts a pool on the current tokio runtime. From `previous`, backends that stay keep their
    /// health, counts, pacers and queue; that pool goes on until it is closed, so that a reload
    /// that fails has nothing to undo. What is random follows from `seed`, and its upper 32 bits say
    /// at which place round robin begins.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start(plan: PoolPlan, deps: PoolDeps, previous: Option<&Pool>, seed: u64) -> Arc<Pool> {
        let now = time::now();
        if let Some(old) = previous {
            old.replaced.store(true, Ordering::Relaxed);
        }
        let (publisher, view) = publish_and_view(BackendSet::new(SetInputs {
            policy: plan.policy,
            panic_threshold: plan.panic_threshold,
            backends: Vec::new(),
            eligibility: Vec::new(),
            last_resort: Vec::new(),
            unresolved: Vec::new(),
        }));
        let inherited = previous.map_or_else(Inherited::default, |old| old.inherited(&plan));
        let most = plan.breaker.and_then(|breaker| breaker.max_requests);
        let before = previous.and_then(|old| old.inner.request_cap.as_ref());
        let request_cap = most.map(|most| RequestCap::new(most, before));
        let inner = Arc::new(PoolInner {
            plan,
            deps,
            queue: previous.map_or_else(SharedQueue::default, |old| Arc::clone(&old.inner.queue)),
            counters_by_address: previous
                .map(|old| Arc::clone(&old.inner.counters_by_address))
                .unwrap_or_default(),
            state: Mutex::new(PoolState { is_running: previous.is_some(), ..PoolState::default() }),
            publisher,
            ready: watch::Sender::new(false),
            probe_due: AtomicBool::new(false),
            open_circuits: AtomicU32::new(0),
            repeatable_came: AtomicBool::new(false),
            request_cap,
            wake_keeper: Notify::new(),
            cut: OnceLock::new(),
            seed,
            runtime: Handle::current(),
        });
        inner.populate(inherited, now);
        let keeper =
            Task(spawn_supervised("pool maintenance", maintenance::run(Arc::clone(&inner))));
        Arc::new(Pool {
            inner,
            view,
            dials: AtomicU64::new(
                previous.map_or(seed >> 32, |old| old.dials.load(Ordering::Relaxed)),
            ),
            filtered_dials: AtomicU64::new(0),
            retries: previous
                .map_or_else(|| Arc::new(RetryBudget::new(now)), |old| Arc::clone(&old.retries)),
            generation: previous.map_or(0, |old| old.generation + 1),
            replaced: AtomicBool::new(false),
            began: now,
            keeper: Mutex::new(Some(keeper)),
        })
    }

    /// What the pool was started with.
    pub fn plan(&self) -> &PoolPlan {
        &self.inner.plan
    }

    /// Replaces the backends that come from `source` with `backends`. The backends of other sources
    /// are not affected, and every address that stays keeps its health state and connections.
    ///
    /// May be called from any thread. Does nothing if the list is unchanged or the pool is closed.
    #[doc(hidden)]
    pub fn update(&self, source: Source, backends: Vec<BackendPlan>) {
        self.inner.update(source, backends);
    }

    /// What it grants to requests that have failed.
    pub(crate) fn retry_budget(&self) -> &RetryBudget {
        &self.retries
    }

    /// Waits until every backend had its first check and every name was resolved or failed to be,
    /// but no longer after the start than one check may take: waiting for several pools in turn
    /// takes no longer than for one.
    pub async fn first_checks(&self) {
        let mut ready = self.inner.ready.subscribe();
        let latest = self.began + self.plan().check.timeout + GRACE;
        // Both results end the wait: it is too late, or all are ready. The sender lives as long as
        // this.
        let _ = tokio::time::timeout_at(latest.into(), ready.wait_for(|ready| *ready)).await;
    }

    /// Drains exactly `drained` (names as configured, or single addresses) from now on: they take
    /// no new connections; live ones go on, and so do checks.
    pub fn drain(&self, drained: HashSet<Endpoint>) {
        let mut state = self.inner.state.lock();
        if state.drained != drained {
            state.drained = drained;
            self.inner.refresh(&mut state, time::now(), false);
        }
    }

    /// Has exactly `dismissed`, where they are drained, lose the clients that cookies bind to them:
    /// others that are drained keep theirs.
    pub fn dismiss_clients(&self, dismissed: HashSet<Endpoint>) {
        let mut state = self.inner.state.lock();
        if state.dismissed != dismissed {
            state.dismissed = dismissed;
            self.inner.refresh(&mut state, time::now(), false);
        }
    }

    /// Ends the live connections of a drained backend: a name as configured, or a single address.
    pub fn cut_drained(&self, backend: &Endpoint) {
        let state = self.inner.state.lock();
        let meant = |entry: &&BackendEntry| {
            entry.backend.name == *backend || Endpoint::from(entry.address()) == *backend
        };
        for entry in state.backends().filter(meant) {
            self.inner.cut_sessions(&entry.backend.counters, CutReason::Drained, time::now());
        }
    }

    /// Has `wake` notified whenever live connections are to end, because their backend went down or
    /// was drained: what carries them finds out when it is polled. Only the first call counts.
    pub fn wake_on_cut(&self, wake: Arc<Notify>) {
        let _ = self.inner.cut.set(wake);
    }

    /// Every backend by its name and address; one whose name has no address is there without one.
    pub fn members(&self) -> Vec<(Endpoint, SocketAddr)> {
        let set = self.view().load();
        let backends = &set.inputs().backends;
        let named = backends.iter().map(|backend| (backend.name.clone(), backend.counters.address));
        let unresolved = set.inputs().unresolved.iter();
        let unspecified = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        named.chain(unresolved.map(|name| (name.clone(), unspecified(name.port)))).collect()
    }

    /// The present state of the pool and its backends.
    pub fn snapshot(&self) -> PoolStatus {
        let now = time::now();
        let mut status = self.inner.state.lock().status(&self.inner.plan, now);
        status.panic = self.view.load().panic();
        status.queued = self.inner.queue.waiting();
        let oldest = self.inner.queue.oldest();
        status.longest_wait =
            oldest.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        status
    }

    /// Seconds after which a client that found all backends full is to come again.
    pub(crate) fn retry_after(&self) -> u32 {
        self.queue().retry_after()
    }

    /// Ends checks, name resolution and votes: another pool has taken over (and was started with
    /// this one as its `previous` before), though connections begun with this one may hold it for
    /// days. Dials under way go on by the last backend set, but a rule's connections in the queue
    /// go over to the other pool, whose places they can use.
    pub fn close(&self) {
        self.inner.close();
        self.keeper.lock().take();
        if self.replaced.load(Ordering::Relaxed) {
            self.queue().pool_replaced(self.generation);
        }
    }

    fn inherited(&self, next: &PoolPlan) -> Inherited {
        let (old, new) = (&self.plan().check, &next.check);
        let check_changed = old.kind != new.kind || old.port != new.port;
        self.inner.state.lock().inherited(check_changed)
    }

    pub(super) fn shared(&self) -> &Arc<PoolInner> {
        &self.inner
    }

    /// Whether some backend may answer a request: not all are down, ejected, drained or without weight.
    pub(crate) fn has_hope(&self) -> bool {
        self.view.load().has_hope()
    }

    /// Whether all backends are down and connections to them are attempted anyway.
    pub(crate) fn is_last_resort(&self) -> bool {
        self.view.load().order().last_resort
    }

    /// Whether a request may be the probe of some backend.
    pub(super) fn is_probe_due(&self) -> bool {
        self.inner.probe_due.load(Ordering::Relaxed)
    }

    /// Whether there are as many requests as there may be.
    pub(super) fn has_max_requests(&self) -> bool {
        self.inner.request_cap.as_ref().is_some_and(|cap| cap.is_reached())
    }

    /// A request has come that may be sent again: a probe may wait for the next one.
    pub(super) fn note_repeatable(&self) {
        let inner = &self.inner;
        if self.has_open_circuit() && !inner.repeatable_came.load(Ordering::Relaxed) {
            inner.repeatable_came.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a backend is left out because its circuit is open.
    pub(super) fn has_open_circuit(&self) -> bool {
        self.inner.open_circuits.load(Ordering::Relaxed) > 0
    }

    pub(super) fn view(&self) -> &View<BackendSet> {
        &self.view
    }

    pub(super) fn queue(&self) -> &SharedQueue {
        &self.inner.queue
    }

    pub(super) fn permits(&self) -> &PermitStore {
        &self.inner.deps.permits
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    pub(super) fn next_pick(&self, client: u64) -> PickSeed {
        PickSeed::new(self.inner.seed, self.dials.fetch_add(1, Ordering::Relaxed), client)
    }

    /// The seed of a choice among backends that are not known yet; see [`Pool::pick_among`].
    pub(super) fn filtered_pick(&self, client: u64) -> PickSeed {
        PickSeed::new(!self.inner.seed, self.filtered_dials.fetch_add(1, Ordering::Relaxed), client)
    }

    /// `pick` with its number among the dials to `subset`. The count of other dials is left alone, or
    /// their round robin would not be exact any more.
    pub(super) fn pick_among(&self, subset: &Subset, pick: PickSeed) -> PickSeed {
        match subset.next_dial() {
            Some(number) => PickSeed { number, ..pick },
            None => self.next_pick(pick.client),
        }
    }

    /// Counts a failed connect against a backend; not for lack of this node's own resources.
    pub(super) fn connect_failed(&self, counters: &BackendCounters, fault: &DialError) {
        let in_a_row = counters.connect_failed();
        tracing::debug!(rule = %self.plan().rule, address = %counters.address, %fault, "connect failed");
        let now = time::now();
        if counters.delegated.load(Ordering::Relaxed) {
            self.inner.take_over_checks(counters, now);
        }
        self.inner.eject_failing(counters, "connection attempts failed", in_a_row, now);
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.inner.close();
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("rule", &self.plan().rule).finish_non_exhaustive()
    }
}
