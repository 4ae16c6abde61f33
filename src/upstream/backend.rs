//! A backend's counters and limits, and the lease that holds one of its connection slots.

use std::fmt;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::capped_idle::CappedIdle;
use super::probe_permit::ProbeRight;
use super::request_cap::RequestCap;
use super::session_health::{CutReason, Cuts, SilentEnds};
use crate::balance::BackendLoad;
use crate::base::{BackendAddr, Endpoint, time};
use crate::health::{BreakerPlan, RequestTotals, SharedCircuit};
use crate::http::RequestStats;
use crate::net::tls::{OriginatePlan, Originator};
use crate::traffic::{AdaptiveCap, Pacer, PermitStore, SharedCap};

/// Notified when a slot is released. Implemented by the backend queue.
pub(super) trait PlaceObserver: fmt::Debug + Send + Sync {
    /// A slot was released at some backend.
    fn place_freed(&self);
}

/// Notified of failures at a backend. Implemented by the pool, which may eject the backend.
pub(super) trait FailureObserver: Send + Sync {
    /// A request failed for `reason`, bringing the consecutive failures to `in_a_row`.
    fn request_failed(&self, backend: &BackendCounters, reason: &dyn fmt::Display, in_a_row: u32);

    /// The backend has closed the sessions of `clients` different clients immediately and without
    /// data, and has responded to no other client in between.
    fn sessions_ended_silently(&self, backend: &BackendCounters, clients: u32);
}

/// Receives the result of a circuit breaker probe. Dropping it first means that there was no
/// result.
pub(super) trait ProbeObserver: fmt::Debug + Send + Sync {
    /// Reports whether the probe succeeded. Only the first call counts.
    fn probe_ended(&self, good: bool);
}

/// The counters of one address. They persist across reloads, and across DNS changes that remove and
/// restore the address while it still has connections.
#[derive(Debug)]
pub(super) struct BackendCounters {
    pub(super) address: SocketAddr,
    /// Open and opening connections, local and on peers. A connection is counted before the
    /// connect, so that concurrent dials cannot exceed the limit together.
    pub(super) load: Arc<BackendLoad>,
    /// Successful connects since startup.
    pub(super) connections: AtomicU64,
    /// Failed connects since startup.
    pub(super) failures: AtomicU64,
    /// Failed connects and requests since the last success.
    pub(super) failures_in_a_row: AtomicU32,
    /// The failure streak that the last success ended. It is restored if that response is
    /// truncated.
    forgiven: AtomicU32,
    /// Other nodes check the backend, so a failed connect triggers a local check.
    pub(super) delegated: AtomicBool,
    /// Sticky clients still use the backend, although it receives no new clients.
    pub(super) is_kept: AtomicBool,
    /// Idle connections, tracked only if the backend has a connection limit.
    pub(super) idle: CappedIdle,
    /// When and why its open sessions were last closed by force.
    pub(super) cuts: Cuts,
    pub(super) silent_ends: SilentEnds,
    /// Set if a circuit breaker is configured.
    circuit: OnceLock<Arc<SharedCircuit>>,
    pub(super) probe_right: Mutex<ProbeRight>,
    /// Requests that the circuit breaker has evaluated; the next field counts the failed ones.
    requests: AtomicU64,
    request_failures: AtomicU64,
    /// Status and time to first byte of all requests.
    pub(super) answers: RequestStats,
    /// When its circuit was last closed.
    closings: Cuts,
    pub(super) observer: Arc<dyn PlaceObserver>,
}

impl BackendCounters {
    pub(super) fn new(
        address: SocketAddr,
        load: Arc<BackendLoad>,
        observer: Arc<dyn PlaceObserver>,
    ) -> Self {
        BackendCounters {
            address,
            load,
            connections: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            failures_in_a_row: AtomicU32::new(0),
            forgiven: AtomicU32::new(0),
            delegated: AtomicBool::new(false),
            is_kept: AtomicBool::new(false),
            idle: CappedIdle::default(),
            cuts: Cuts::new(time::now()),
            silent_ends: SilentEnds::default(),
            circuit: OnceLock::new(),
            probe_right: Mutex::default(),
            requests: AtomicU64::new(0),
            request_failures: AtomicU64::new(0),
            answers: RequestStats::default(),
            closings: Cuts::new(time::now()),
            observer,
        }
    }

    /// Time since the backend was added.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.cuts.age(now)
    }

    pub(super) fn active(&self) -> u32 {
        self.load.own()
    }

    /// Counts a successful connect. It does not reset the failure streak, because a backend that
    /// accepts connections may still fail every request.
    pub(super) fn connected(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a failed connect and returns the number of consecutive failures.
    pub(super) fn connect_failed(&self) -> u32 {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.request_failures.fetch_add(1, Ordering::Relaxed);
        self.failed()
    }

    /// Resets the failure streak.
    fn succeeded(&self) {
        // Read before writing, so that workers keep sharing the cache line while nothing fails.
        let failures = self.failures_in_a_row.load(Ordering::Relaxed);
        if failures != 0 {
            self.failures_in_a_row.store(0, Ordering::Relaxed);
        }
        if self.forgiven.load(Ordering::Relaxed) != failures {
            self.forgiven.store(failures, Ordering::Relaxed);
        }
    }

    /// Restores the failure streak after a response that first counted as a success has failed.
    fn take_back_success(&self) {
        let failures = self.forgiven.swap(0, Ordering::Relaxed);
        self.failures_in_a_row.fetch_max(failures, Ordering::Relaxed);
    }

    /// Counts a failure and returns the number of consecutive failures.
    fn failed(&self) -> u32 {
        self.count_failure();
        self.failures_in_a_row.fetch_add(1, Ordering::Relaxed).saturating_add(1)
    }

    /// Records a failure of any kind for the load-aware policies.
    fn count_failure(&self) {
        self.load.failures.failed(self.age(time::now()));
    }

    pub(super) fn circuit(&self) -> &SharedCircuit {
        self.circuit.get_or_init(Arc::default)
    }

    /// Attaches the circuit that is shared with the cluster. Only the first call has an effect.
    pub(super) fn set_circuit(&self, circuit: Arc<SharedCircuit>) {
        let _ = self.circuit.set(circuit);
    }

    /// Requests that the circuit breaker has evaluated since startup.
    pub(super) fn request_totals(&self) -> RequestTotals {
        let failures = self.request_failures.load(Ordering::Relaxed);
        RequestTotals { requests: self.requests.load(Ordering::Relaxed), failures }
    }

    /// Resets the failure state after the circuit closes. Requests sent before `now` no longer
    /// count against the backend.
    pub(super) fn circuit_closed(&self, now: Instant) {
        self.closings.cut(CutReason::Down, now);
        self.failures_in_a_row.store(0, Ordering::Relaxed);
    }
}

/// A backend's counters together with its settings in one pool.
#[derive(Debug)]
pub(super) struct PoolBackend {
    pub(super) counters: Arc<BackendCounters>,
    /// Receives failure reports while the pool exists.
    pub(super) pool: Weak<dyn FailureObserver>,
    /// The endpoint as configured.
    pub(super) name: Endpoint,
    /// A hash of the address, the same on every node.
    pub(super) id: u64,
    pub(super) weight: u32,
    pub(super) backup: bool,
    /// Maximum number of concurrent connections.
    pub(super) cap: Option<u32>,
    /// Lowers the limit when latency rises.
    pub(super) adaptive: Option<Arc<AdaptiveCap>>,
    /// The balancing policy uses its latency.
    pub(super) measures_latency: bool,
    /// Permits, if the limit is cluster-wide.
    pub(super) shared_cap: Option<Arc<SharedCap>>,
    /// TLS toward the backend.
    pub(super) tls: Option<Arc<Originator>>,
    /// The settings behind `tls`, which can be compared across reloads.
    pub(super) tls_plan: Option<Arc<OriginatePlan>>,
    /// Connections start with a PROXY header, so each belongs to one client.
    pub(super) names_clients: bool,
    /// The latest published backend set can select it.
    pub(super) in_use: AtomicBool,
    /// Set if a circuit breaker evaluates its responses.
    pub(super) breaker: Option<BreakerPlan>,
    /// The limit on concurrent requests across the whole pool.
    pub(super) request_cap: Option<RequestCap>,
    /// The cluster-wide permit to probe it. `None` on a standalone node.
    pub(super) probe_cap: Option<Arc<SharedCap>>,
    /// Set on the copy that is leased for a probe, whose result decides whether the circuit closes.
    pub(super) probe: Option<Box<dyn ProbeObserver>>,
    pub(super) upload: Option<Arc<Pacer>>,
    pub(super) download: Option<Arc<Pacer>>,
}

impl PoolBackend {
    /// Takes a slot, or returns `None` if the backend is full.
    pub(super) fn take_place(self: &Arc<Self>) -> Option<Lease> {
        self.within_request_cap(|| self.take_own_place())
    }

    /// Calls `take` if the pool's request limit allows one more request.
    fn within_request_cap(&self, take: impl FnOnce() -> Option<Lease>) -> Option<Lease> {
        let Some(cap) = &self.request_cap else { return take() };
        if !cap.acquire() {
            return None;
        }
        let lease = take();
        if lease.is_none() {
            cap.release();
        }
        lease
    }

    fn take_own_place(self: &Arc<Self>) -> Option<Lease> {
        let active = &self.counters.load.own;
        // SeqCst here and on release prevents lost wakeups; see the `queue` module.
        let taken = match (&self.shared_cap, self.cap) {
            (Some(shared_cap), _) => {
                let taken = shared_cap.acquire();
                active.fetch_add(u32::from(taken), Ordering::SeqCst);
                taken
            }
            (None, None) => {
                active.fetch_add(1, Ordering::SeqCst);
                true
            }
            (None, Some(cap)) => match &self.adaptive {
                None => self.take_one_of(cap),
                Some(adaptive) => {
                    self.take_one_of(adaptive.limit())
                        || adaptive.has_room_after_all(time::now())
                            && self.take_one_of(adaptive.limit())
                }
            },
        };
        taken.then(|| Lease(Arc::clone(self)))
    }

    /// The current connection limit.
    pub(super) fn limit(&self) -> Option<u32> {
        self.adaptive.as_ref().map(|adaptive| adaptive.limit()).or(self.cap)
    }

    /// Increments the connection count unless it has reached `cap`.
    fn take_one_of(&self, cap: u32) -> bool {
        let one_more = |active| (active < cap).then_some(active + 1);
        let active = &self.counters.load.own;
        active.fetch_update(Ordering::SeqCst, Ordering::SeqCst, one_more).is_ok()
    }

    /// Whether its connections may be kept idle and reused for other clients.
    pub(super) fn keeps_idle(&self) -> bool {
        let used = || self.counters.is_kept.load(Ordering::Relaxed);
        !self.names_clients && (self.in_use.load(Ordering::Relaxed) || used())
    }

    /// Closes idle connections until active and idle connections together fit the limit. Called
    /// before each connect.
    pub(super) fn make_room(&self) {
        let Some(cap) = self.cap else { return };
        let load = &self.counters.load;
        let used = if self.shared_cap.is_some() { load.load() } else { load.own() };
        self.counters.idle.shrink(cap.saturating_sub(used) as usize);
    }

    /// Like [`PoolBackend::take_place`], for when no permit owner responds.
    pub(super) fn take_place_without_owner(self: &Arc<Self>, all: &PermitStore) -> Option<Lease> {
        let shared_cap = self.shared_cap.as_ref()?;
        self.within_request_cap(|| {
            all.acquire_shared_unconfirmed(shared_cap).then(|| {
                self.counters.load.own.fetch_add(1, Ordering::SeqCst);
                Lease(Arc::clone(self))
            })
        })
    }

    /// Fails the probe, if this backend was leased for one.
    pub(super) fn probe_failed(&self) {
        if let Some(probe) = &self.probe {
            probe.probe_ended(false);
        }
    }

    /// A copy of this backend for a single probe request. Its connection is not reused.
    pub(super) fn probed(&self, probe: Box<dyn ProbeObserver>) -> Arc<PoolBackend> {
        Arc::new(PoolBackend { probe: Some(probe), ..self.apart() })
    }

    /// A copy of this backend that offers only HTTP/1.1 in ALPN.
    pub(super) fn by_http1(&self) -> PoolBackend {
        let tls = self.tls.as_ref().map(|tls| Arc::new(tls.offering(&[b"http/1.1"])));
        PoolBackend { tls, ..self.apart() }
    }

    /// A copy that shares the counters but belongs to no backend set.
    fn apart(&self) -> PoolBackend {
        PoolBackend {
            counters: Arc::clone(&self.counters),
            pool: Weak::clone(&self.pool),
            name: self.name.clone(),
            id: self.id,
            weight: self.weight,
            backup: self.backup,
            cap: self.cap,
            shared_cap: self.shared_cap.clone(),
            tls: self.tls.clone(),
            tls_plan: self.tls_plan.clone(),
            adaptive: self.adaptive.clone(),
            measures_latency: self.measures_latency,
            names_clients: self.names_clients,
            in_use: AtomicBool::new(false),
            breaker: self.breaker,
            request_cap: self.request_cap.clone(),
            probe_cap: None,
            probe: None,
            upload: self.upload.clone(),
            download: self.download.clone(),
        }
    }
}

/// A connection slot at a backend, released on drop. It is a single pointer because it lives as
/// long as the connection.
#[derive(Debug)]
#[must_use = "the place is given back when the lease is dropped"]
pub struct Lease(Arc<PoolBackend>);

impl Lease {
    /// The backend's address.
    pub fn address(&self) -> BackendAddr {
        BackendAddr(self.0.counters.address)
    }

    /// The upload limit that all connections to the backend share; `None` means unlimited.
    pub fn upload(&self) -> Option<&Pacer> {
        self.0.upload.as_deref()
    }

    /// The download limit that all connections to the backend share; `None` means unlimited.
    pub fn download(&self) -> Option<&Pacer> {
        self.0.download.as_deref()
    }

    /// Reports the result of the connection, or of one request on it. `Err` describes a failure of
    /// the backend. Consecutive failures eject it, as failed connects do; those are reported by the
    /// connect itself. A success normally only reads atomics.
    pub(crate) fn report(&self, result: Result<(), &dyn fmt::Display>) {
        let counters = self.counters();
        if let Some(probe) = &self.0.probe {
            probe.probe_ended(result.is_ok());
        }
        match result {
            Ok(()) => counters.succeeded(),
            Err(reason) => {
                let in_a_row = counters.failed();
                if let Some(pool) = self.0.pool.upgrade() {
                    pool.request_failed(counters, reason, in_a_row);
                }
            }
        }
    }

    /// Like [`Lease::report`], for a request that `worker` sent at `began`. `answer` is the
    /// status and time to first byte, or the reason why there was none. Returns whether the request
    /// counts as a failure; with a circuit breaker, a response can be one too.
    pub(crate) fn report_request(
        &self,
        (worker, began): (usize, Instant),
        answer: Result<(u16, Duration), &dyn fmt::Display>,
    ) -> bool {
        self.count_request((worker, began), answer.unwrap_or_default());
        self.judge_request(began, answer)
    }

    /// Records a request in the statistics. Status 0 means no response, and a zero duration means
    /// that the time to first byte was not measured.
    fn count_request(&self, (worker, began): (usize, Instant), (status, took): (u16, Duration)) {
        let took = if took.is_zero() { time::now().duration_since(began) } else { took };
        self.counters().answers.observe(worker, status, took);
    }

    fn judge_request(
        &self,
        began: Instant,
        answer: Result<(u16, Duration), &dyn fmt::Display>,
    ) -> bool {
        let Some(breaker) = &self.0.breaker else {
            self.report(answer.map(drop));
            return answer.is_err();
        };
        let counters = self.counters();
        counters.requests.fetch_add(1, Ordering::Relaxed);
        let fault = answer.map(|(status, took)| breaker.fault(status, took));
        if let Ok(None) = fault {
            self.report(Ok(()));
            return false;
        }
        // A request sent before the circuit closed can fail much later, and must not reopen it.
        if counters.closings.since(|| began).is_some() {
            return true;
        }
        counters.request_failures.fetch_add(1, Ordering::Relaxed);
        match fault {
            Ok(Some(fault)) if breaker.failures > 0 => self.report(Err(&fault)),
            // The response counts toward the error rate only. Here, only requests without any
            // response count as consecutive failures.
            Ok(_) => {
                self.0.probe_failed();
                self.report(Ok(()));
            }
            Err(reason) => self.report(Err(reason)),
        }
        true
    }

    /// Like [`Lease::report_request`], for a response that the retry policy treats as a failure. A
    /// circuit breaker applies its own rules instead, under which a 429 is not a failure.
    pub(crate) fn report_failed_answer(
        &self,
        (worker, began): (usize, Instant),
        status: u16,
        took: Duration,
    ) -> bool {
        self.count_request((worker, began), (status, took));
        match &self.0.breaker {
            Some(_) => self.judge_request(began, Ok((status, took))),
            None => self.judge_request(began, Err(&format_args!("status {status}"))),
        }
    }

    /// Reports a truncated response whose `status` was already reported. If it was counted as a
    /// failure then (`has_failed`), it is not counted again.
    pub(crate) fn report_cut_answer(
        &self,
        (worker, began): (usize, Instant),
        (status, has_failed): (u16, bool),
        reason: &dyn fmt::Display,
    ) {
        let counters = self.counters();
        counters.answers.observe_cut(worker, status);
        if !has_failed && counters.closings.since(|| began).is_none() {
            counters.request_failures.fetch_add(1, Ordering::Relaxed);
            counters.take_back_success();
            self.report(Err(reason));
        }
    }

    /// Counts a request whose client disconnected before the response.
    pub(crate) fn count_given_up(&self, (worker, began): (usize, Instant)) {
        self.count_request((worker, began), (499, Duration::ZERO));
    }

    /// Whether this lease is for a circuit breaker probe.
    pub(crate) fn is_probe(&self) -> bool {
        self.0.probe.is_some()
    }

    /// Why a session that took this lease at `began` must close now, if it must.
    pub(crate) fn cut_reason(&self, began: impl FnOnce() -> Instant) -> Option<CutReason> {
        self.counters().cuts.since(began)
    }

    /// Runs `session`, which took this lease at `began`, until it completes or the backend's
    /// sessions are cut. No waker is registered here; see `Pool::wake_on_cut`.
    pub(crate) async fn unless_cut<F: Future>(
        &self,
        began: Instant,
        mut session: Pin<&mut F>,
    ) -> Result<F::Output, CutReason> {
        poll_fn(|cx| match self.cut_reason(|| began) {
            Some(reason) => Poll::Ready(Err(reason)),
            None => session.as_mut().poll(cx).map(Ok),
        })
        .await
    }

    /// Reports that the backend has sent data on a TCP session. Only the first data of a session
    /// counts as a success: a backend can keep serving old sessions while it drops all new ones.
    pub(crate) fn report_answer(&self, is_first: bool) {
        let counters = self.counters();
        counters.silent_ends.clear();
        if is_first {
            counters.load.failures.succeeded(|| counters.age(time::now()));
        }
    }

    /// Reports that the backend closed a session of `client` immediately, before the client did and
    /// without sending data. If this happens to several clients while no other gets a response,
    /// each counts as a failed connect. Load balancing counts every such session, even from a
    /// single client.
    pub(crate) fn report_silent_end(&self, client: IpAddr) {
        let counters = self.counters();
        counters.count_failure();
        let Some(clients) = counters.silent_ends.add(client) else { return };
        if let Some(pool) = self.0.pool.upgrade() {
            pool.sessions_ended_silently(counters, clients);
        }
    }

    pub(super) fn counters(&self) -> &BackendCounters {
        &self.0.counters
    }

    pub(super) fn backend(&self) -> &Arc<PoolBackend> {
        &self.0
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let counters = &self.0.counters;
        counters.load.own.fetch_sub(1, Ordering::SeqCst);
        if let Some(shared_cap) = &self.0.shared_cap {
            shared_cap.release();
        }
        if let Some(cap) = &self.0.request_cap {
            cap.release();
        }
        counters.observer.place_freed();
    }
}
