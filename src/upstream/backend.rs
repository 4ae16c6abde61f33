//! One backend as connections see it: its counters, its cap, its bandwidth; and the lease that
//! gives a place back.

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

/// What is to know when a place at a backend comes free: the queue of connections that wait for
/// one.
pub(super) trait PlaceObserver: fmt::Debug + Send + Sync {
    /// A place went back, at whichever backend.
    fn place_freed(&self);
}

/// What is to know when requests to a backend fail: its pool, which may eject it.
pub(super) trait FailureObserver: Send + Sync {
    /// Requests have failed `in_a_row`, the last one for `reason`.
    fn request_failed(&self, backend: &BackendCounters, reason: &dyn fmt::Display, in_a_row: u32);

    /// The backend has ended sessions of so many `clients` at once and without a byte, and answered
    /// nobody meanwhile.
    fn sessions_ended_silently(&self, backend: &BackendCounters, clients: u32);
}

/// What is to know what became of the one request for which a lease is. Dropped before, it went without
/// a result.
pub(super) trait ProbeObserver: fmt::Debug + Send + Sync {
    /// The backend did what was asked of it, or not. Only the first call counts.
    fn probe_ended(&self, good: bool);
}

/// The counters of an address. They outlive pools: a reload carries it over, and so does a name
/// that leaves an address and comes back to it while connections to it live.
#[derive(Debug)]
pub(super) struct BackendCounters {
    pub(super) address: SocketAddr,
    /// Connections live or being made, and those of the other nodes. Counted before the connect,
    /// so that a hundred dials at once cannot pass a cap together.
    pub(super) load: Arc<BackendLoad>,
    /// Connections made since start.
    pub(super) connections: AtomicU64,
    /// Connects that failed since start.
    pub(super) failures: AtomicU64,
    /// Connects and requests that failed since the last success.
    pub(super) failures_in_a_row: AtomicU32,
    /// What the last success has put an end to: it may turn out to be none.
    forgiven: AtomicU32,
    /// Other nodes check the backend: a connect that fails is news.
    pub(super) delegated: AtomicBool,
    /// Clients that keep it still come, though it is not chosen for others.
    pub(super) is_kept: AtomicBool,
    /// Idle connections, where there is a cap.
    pub(super) idle: CappedIdle,
    /// Ends its live sessions.
    pub(super) cuts: Cuts,
    pub(super) silent_ends: SilentEnds,
    /// Set where a breaker opens circuits.
    circuit: OnceLock<Arc<SharedCircuit>>,
    pub(super) probe_right: Mutex<ProbeRight>,
    /// Requests that a breaker has judged, and those of them that failed.
    requests: AtomicU64,
    request_failures: AtomicU64,
    /// All requests that it got, and how long its answers took to begin.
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

    /// How long it is used at `now`.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.cuts.age(now)
    }

    pub(super) fn active(&self) -> u32 {
        self.load.own()
    }

    /// A connect succeeded, which says nothing yet of what the backend makes of the connection.
    pub(super) fn connected(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// A connect failed; how many connects and requests have in a row.
    pub(super) fn connect_failed(&self) -> u32 {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.request_failures.fetch_add(1, Ordering::Relaxed);
        self.failed()
    }

    /// The backend did what was asked of it.
    fn succeeded(&self) {
        // Read first: the cache line stays shared between workers as long as nothing fails.
        let failures = self.failures_in_a_row.load(Ordering::Relaxed);
        if failures != 0 {
            self.failures_in_a_row.store(0, Ordering::Relaxed);
        }
        if self.forgiven.load(Ordering::Relaxed) != failures {
            self.forgiven.store(failures, Ordering::Relaxed);
        }
    }

    /// What began as a success was none.
    fn take_back_success(&self) {
        let failures = self.forgiven.swap(0, Ordering::Relaxed);
        self.failures_in_a_row.fetch_max(failures, Ordering::Relaxed);
    }

    /// The backend did not; how many times in a row.
    fn failed(&self) -> u32 {
        self.count_failure();
        self.failures_in_a_row.fetch_add(1, Ordering::Relaxed).saturating_add(1)
    }

    /// Records a failure of any kind for the load-aware policies.
    fn count_failure(&self) {
        self.load.failures.failed(self.age(time::now()));
    }

    /// The circuit of the backend, which a breaker may open.
    pub(super) fn circuit(&self) -> &SharedCircuit {
        self.circuit.get_or_init(Arc::default)
    }

    /// Shares the circuit with whoever else has it; the first one stays.
    pub(super) fn set_circuit(&self, circuit: Arc<SharedCircuit>) {
        let _ = self.circuit.set(circuit);
    }

    /// Requests that a breaker has judged, since start.
    pub(super) fn request_totals(&self) -> RequestTotals {
        let failures = self.request_failures.load(Ordering::Relaxed);
        RequestTotals { requests: self.requests.load(Ordering::Relaxed), failures }
    }

    /// The circuit was closed: the backend begins anew, whatever becomes of requests that it got before.
    pub(super) fn circuit_closed(&self, now: Instant) {
        self.closings.cut(CutReason::Down, now);
        self.failures_in_a_row.store(0, Ordering::Relaxed);
    }
}

/// A backend in one pool: its counters and what this pool's plan says of it.
#[derive(Debug)]
pub(super) struct PoolBackend {
    pub(super) counters: Arc<BackendCounters>,
    /// Hears of failed requests, as long as it lives.
    pub(super) pool: Weak<dyn FailureObserver>,
    /// As configured.
    pub(super) name: Endpoint,
    /// The same on every node.
    pub(super) id: u64,
    pub(super) weight: u32,
    pub(super) backup: bool,
    /// Most connections at once.
    pub(super) cap: Option<u32>,
    /// Goes below the cap as latency says.
    pub(super) adaptive: Option<Arc<AdaptiveCap>>,
    /// How long it takes to answer decides whether it is chosen.
    pub(super) measures_latency: bool,
    /// Permits, when the cap is over the cluster.
    pub(super) shared_cap: Option<Arc<SharedCap>>,
    /// TLS towards it.
    pub(super) tls: Option<Arc<Originator>>,
    /// The settings behind `tls`, which can be compared across reloads.
    pub(super) tls_plan: Option<Arc<OriginatePlan>>,
    /// Connections begin with a PROXY header, so that each belongs to one client.
    pub(super) names_clients: bool,
    /// It can be chosen, by the backend set that was published last.
    pub(super) in_use: AtomicBool,
    /// Judges the answers to requests, where there is one that opens circuits.
    pub(super) breaker: Option<BreakerPlan>,
    /// Requests at once, to all backends of the pool together.
    pub(super) request_cap: Option<RequestCap>,
    /// The right to probe it, where other nodes may have that.
    pub(super) probe_cap: Option<Arc<SharedCap>>,
    /// The lease of this one is for a probe: what comes of it decides on the circuit.
    pub(super) probe: Option<Box<dyn ProbeObserver>>,
    pub(super) upload: Option<Arc<Pacer>>,
    pub(super) download: Option<Arc<Pacer>>,
}

impl PoolBackend {
    /// Takes a place, or `None` when it is full.
    pub(super) fn take_place(self: &Arc<Self>) -> Option<Lease> {
        self.within_request_cap(|| self.take_own_place())
    }

    /// What `take` gives, if the pool may have one more request.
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
        // SeqCst here and where a place goes back: see the docs of `queue`.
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

    /// Most connections at once as it is now.
    pub(super) fn limit(&self) -> Option<u32> {
        self.adaptive.as_ref().map(|adaptive| adaptive.limit()).or(self.cap)
    }

    /// Counts one more, unless there are `cap` already.
    fn take_one_of(&self, cap: u32) -> bool {
        let one_more = |active| (active < cap).then_some(active + 1);
        let active = &self.counters.load.own;
        active.fetch_update(Ordering::SeqCst, Ordering::SeqCst, one_more).is_ok()
    }

    /// Whether connections to it may rest for other clients' requests.
    pub(super) fn keeps_idle(&self) -> bool {
        let used = || self.counters.is_kept.load(Ordering::Relaxed);
        !self.names_clients && (self.in_use.load(Ordering::Relaxed) || used())
    }

    /// Before a connect: ends idle connections that, with all places taken, are more than the cap.
    pub(super) fn make_room(&self) {
        let Some(cap) = self.cap else { return };
        let load = &self.counters.load;
        let used = if self.shared_cap.is_some() { load.load() } else { load.own() };
        self.counters.idle.shrink(cap.saturating_sub(used) as usize);
    }

    /// As [`PoolBackend::take_place`], when no owner of the permits answers.
    pub(super) fn take_place_without_owner(self: &Arc<Self>, all: &PermitStore) -> Option<Lease> {
        let shared_cap = self.shared_cap.as_ref()?;
        self.within_request_cap(|| {
            all.acquire_shared_unconfirmed(shared_cap).then(|| {
                self.counters.load.own.fetch_add(1, Ordering::SeqCst);
                Lease(Arc::clone(self))
            })
        })
    }

    /// It could not be reached, and is to blame: where it was to be probed, that has failed.
    pub(super) fn probe_failed(&self) {
        if let Some(probe) = &self.probe {
            probe.probe_ended(false);
        }
    }

    /// The same backend for one request, its `probe`. Its connection serves no other.
    pub(super) fn probed(&self, probe: Box<dyn ProbeObserver>) -> Arc<PoolBackend> {
        Arc::new(PoolBackend { probe: Some(probe), ..self.apart() })
    }

    /// The same backend for a connection that goes by HTTP/1.1, whatever else is offered to it.
    pub(super) fn by_http1(&self) -> PoolBackend {
        let tls = self.tls.as_ref().map(|tls| Arc::new(tls.offering(&[b"http/1.1"])));
        PoolBackend { tls, ..self.apart() }
    }

    /// The same backend, without others that know of it.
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

/// A place at a backend, given back on drop. One pointer: it is held as long as the connection.
#[derive(Debug)]
#[must_use = "the place is given back when the lease is dropped"]
pub struct Lease(Arc<PoolBackend>);

impl Lease {
    /// The backend's address.
    pub fn address(&self) -> BackendAddr {
        BackendAddr(self.0.counters.address)
    }

    /// The backend's bandwidth from clients, shared by all its connections; `None` is unlimited.
    pub fn upload(&self) -> Option<&Pacer> {
        self.0.upload.as_deref()
    }

    /// The backend's bandwidth to clients, shared by all its connections; `None` is unlimited.
    pub fn download(&self) -> Option<&Pacer> {
        self.0.download.as_deref()
    }

    /// Reports what came of the connection, or of one request on it; `Err` says why the backend is to
    /// blame. Failures in a row eject it, as failed connects do (those are reported where they
    /// happen). A success costs one read.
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

    /// As [`Lease::report`], of a request that `worker` sent at `began`: the status of its answer and
    /// how long that took to begin, or why there was none. Where there is a circuit breaker, an answer
    /// may be a failure as well: whether it was one.
    pub(crate) fn report_request(
        &self,
        (worker, began): (usize, Instant),
        answer: Result<(u16, Duration), &dyn fmt::Display>,
    ) -> bool {
        self.count_request((worker, began), answer.unwrap_or_default());
        self.judge_request(began, answer)
    }

    /// Counts a request. Without a status there was no answer; how long one took to begin may not be
    /// known.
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
        // What was sent before the circuit closed may fail long after it, and says nothing any more.
        if counters.closings.since(|| began).is_some() {
            return true;
        }
        counters.request_failures.fetch_add(1, Ordering::Relaxed);
        match fault {
            Ok(Some(fault)) if breaker.failures > 0 => self.report(Err(&fault)),
            // It counts for the share of failures alone; in a row only those without an answer do.
            Ok(_) => {
                self.0.probe_failed();
                self.report(Ok(()));
            }
            Err(reason) => self.report(Err(reason)),
        }
        true
    }

    /// As [`Lease::report_request`], of an answer that is a failure to who sends requests again. A breaker
    /// judges it by itself: a 429 is meant for the client.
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

    /// Reports that the backend has not sent all of an answer, which was reported by its `status` when it
    /// began. One that `has_failed` then is no second failure.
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

    /// Counts a request that `worker` sent at `began`, and whose client waited no longer.
    pub(crate) fn count_given_up(&self, (worker, began): (usize, Instant)) {
        self.count_request((worker, began), (499, Duration::ZERO));
    }

    /// Whether what has the lease decides about the circuit of its backend.
    pub(crate) fn is_probe(&self) -> bool {
        self.0.probe.is_some()
    }

    /// Why what has the lease since `began` is to end now, if it is: the backend's live sessions were
    /// cut.
    pub(crate) fn cut_reason(&self, began: impl FnOnce() -> Instant) -> Option<CutReason> {
        self.counters().cuts.since(began)
    }

    /// The output of `session`, which has the lease since `began`, or why the live sessions of its
    /// backend were cut before. Whoever cuts them has their tasks woken, see
    /// `Pool::wake_on_cut`.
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

    /// Reports that the backend has ended such a connection of `client` at once, before the client did,
    /// and without a byte. When that befalls several clients and no other gets an answer, it counts as
    /// so many failed connects. Load balancing counts every such session, even from a single client.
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
