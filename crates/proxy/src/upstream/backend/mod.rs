//! A backend's counters and limits, and the lease that holds one of its connection slots.

mod abandoned;
mod moves;
mod permits;
mod reports;

use std::any::Any;
use std::fmt;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::balance::BackendLoad;
use tidegate_base::common::{BackendSocket, Endpoint, Host, time};
use tidegate_base::health::failover::{Anomaly, Grade};
use tidegate_base::health::{BreakerPlan, RequestTotals, SharedCircuit};
use tidegate_http::RequestStats;
use tidegate_limits::{AdaptiveCap, LearnedLimit, Pacer, PermitStore, SharedCap};
use tidegate_net::tls::{OriginatePlan, Originator};

use super::connections::capped_idle::CappedIdle;
use super::passive_health::activity::Activity;
use super::passive_health::delivery::DeliveryWatch;
use super::passive_health::probe_permit::ProbePermit;
use super::passive_health::sampler::Sampler;
use super::passive_health::session_health::{CutReason, LastCut, SilentCloses};
use super::passive_health::trouble::Trouble;
use super::waiting::request_cap::RequestCap;

/// Notified when a slot is released. Implemented by the backend queue.
pub(super) trait SlotObserver: fmt::Debug + Send + Sync {
    /// A slot was released at some backend.
    fn slot_released(&self);
}

/// Notified of failures at a backend. Implemented by the pool, which may eject the backend.
pub(super) trait FailureObserver: Send + Sync {
    /// Called when a request has failed for `reason`, with the new length of the failure streak.
    fn request_failed(
        &self,
        backend: &BackendCounters,
        reason: &dyn fmt::Display,
        consecutive_failures: u32,
    );

    /// Called when the backend has closed the sessions of `client_count` different clients
    /// immediately and without data, and has responded to no other client in between.
    fn sessions_closed_silently(&self, backend: &BackendCounters, client_count: u32);

    /// Called while the backend has had only failures for long enough to lose its clients.
    fn failures_lasted(&self, backend: &BackendCounters, failures: u32, now: Instant);

    /// Called when the comparison has found backends whose samples are unusually bad.
    fn anomalies_found(&self, anomalies: &[Anomaly], now: Instant);

    /// Called when a request to a suspended backend becomes a sample. It may be a trial.
    fn sampled_while_suspended(&self, backend: &BackendCounters, now: Instant);

    /// Called with the result of a suspended backend's sample that began at `started_at`.
    fn graded_while_suspended(
        &self,
        backend: &BackendCounters,
        started_at: Instant,
        grade: Grade,
        now: Instant,
    );
}

/// Receives the result of a circuit breaker probe. Dropping it first means that there was no
/// result.
pub(super) trait ProbeObserver: fmt::Debug + Send + Sync {
    /// Reports whether the probe succeeded. Only the first call counts.
    fn probe_ended(&self, succeeded: bool);
}

/// The counters of one address. They persist across reloads, and across DNS changes that remove and
/// restore the address while it still has connections.
#[derive(Debug)]
pub(super) struct BackendCounters {
    pub(super) address: BackendSocket,
    /// Open and opening connections, local and on peers. A connection is counted before the
    /// connect, so that concurrent dials cannot exceed the limit together.
    pub(super) load: Arc<BackendLoad>,
    /// The part of the local count in `load` that belongs to old processes.
    #[cfg(feature = "node")]
    pub(super) inherited: AtomicU32,
    /// Successful connects since startup.
    pub(super) connections: AtomicU64,
    /// Failed connects since startup.
    pub(super) connect_failures: AtomicU64,
    /// Failed connects and requests since the last success.
    pub(super) consecutive_failures: AtomicU32,
    /// The failure streak that the last success ended. It is restored if that response is
    /// truncated.
    previous_streak: AtomicU32,
    pub(super) activity: Activity,
    pub(super) trouble: Trouble,
    /// The backend returns after a successful trial, so the pool needs the results of its samples.
    pub(super) is_suspended: AtomicBool,
    /// The backend's age in milliseconds when it last sent a datagram to a UDP flow.
    pub(super) last_datagram_ms: AtomicU64,
    pub(super) delivery: Mutex<DeliveryWatch>,
    /// Other nodes check the backend, so a failed connect triggers a local check.
    pub(super) delegated: AtomicBool,
    /// Sticky clients still use the backend, although it receives no new clients.
    pub(super) has_sticky_clients: AtomicBool,
    /// Idle connections, tracked only if the backend has a connection limit.
    pub(super) idle: CappedIdle,
    /// The time and reason of the last forced close of the backend's open sessions.
    pub(super) last_cut: LastCut,
    /// The last forced close that also ended HTTP requests.
    pub(super) last_request_cut: LastCut,
    /// The backend has failed a check, or discovery reports it as failed, and it has passed no check
    /// since. The flag is stored here because the sessions of a removed backend still need it.
    pub(super) has_failed: AtomicBool,
    pub(super) silent_closes: SilentCloses,
    /// The number of slots that are held for requests whose clients have left.
    abandoned: AtomicU32,
    /// Set if a circuit breaker is configured.
    circuit: OnceLock<Arc<SharedCircuit>>,
    pub(super) probe_permit: Mutex<ProbePermit>,
    /// Requests that the circuit breaker has evaluated; the next field counts the failed ones.
    requests: AtomicU64,
    request_failures: AtomicU64,
    /// Status and time to first byte of all requests.
    pub(super) request_stats: RequestStats,
    /// The time at which the backend's circuit last closed.
    last_circuit_close: LastCut,
    moves: moves::MoveLinks,
    pub(super) observer: Arc<dyn SlotObserver>,
}

impl BackendCounters {
    /// The ICMP error that a flow received in the last `period`, unless the backend has responded
    /// since. Hosts rate-limit these errors, so silence on another socket then proves nothing.
    pub(super) fn recent_icmp_error(&self, now: Instant, period: Duration) -> Option<ErrorKind> {
        if self.connect_failures.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let (kind, at) = self.delivery.lock().last_icmp_error?;
        let has_responded =
            self.last_datagram_ms.load(Ordering::Relaxed) > self.age(at).as_millis() as u64;
        (now < at + period && !has_responded).then_some(kind)
    }

    pub(super) fn new(
        address: BackendSocket,
        load: Arc<BackendLoad>,
        observer: Arc<dyn SlotObserver>,
    ) -> Self {
        BackendCounters {
            address,
            load,
            #[cfg(feature = "node")]
            inherited: AtomicU32::new(0),
            connections: AtomicU64::new(0),
            connect_failures: AtomicU64::new(0),
            consecutive_failures: AtomicU32::new(0),
            previous_streak: AtomicU32::new(0),
            activity: Activity::default(),
            trouble: Trouble::default(),
            is_suspended: AtomicBool::new(false),
            last_datagram_ms: AtomicU64::new(0),
            delivery: Mutex::default(),
            delegated: AtomicBool::new(false),
            has_sticky_clients: AtomicBool::new(false),
            idle: CappedIdle::default(),
            last_cut: LastCut::new(time::now()),
            last_request_cut: LastCut::new(time::now()),
            has_failed: AtomicBool::new(false),
            silent_closes: SilentCloses::default(),
            abandoned: AtomicU32::new(0),
            circuit: OnceLock::new(),
            probe_permit: Mutex::default(),
            requests: AtomicU64::new(0),
            request_failures: AtomicU64::new(0),
            request_stats: RequestStats::default(),
            last_circuit_close: LastCut::new(time::now()),
            moves: moves::MoveLinks::default(),
            observer,
        }
    }

    /// Time since the backend was added.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.last_cut.age(now)
    }

    /// The number of open and opening connections from this node to the backend.
    pub(super) fn active(&self) -> u32 {
        self.load.own()
    }

    /// Counts a successful connect. It does not reset the failure streak, because a backend that
    /// accepts connections may still fail every request.
    pub(super) fn record_connect(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a failed connect in the statistics.
    pub(super) fn count_connect_failure(&self) {
        self.connect_failures.fetch_add(1, Ordering::Relaxed);
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.request_failures.fetch_add(1, Ordering::Relaxed);
    }

    /// Resets the failure streak, and saves it in case the response later turns out to be
    /// truncated.
    pub(super) fn record_success(&self) {
        // Read before writing, so that workers keep sharing the cache line while nothing fails.
        let failures = self.consecutive_failures.load(Ordering::Relaxed);
        if failures != 0 {
            self.consecutive_failures.store(0, Ordering::Relaxed);
        }
        if self.previous_streak.load(Ordering::Relaxed) != failures {
            self.previous_streak.store(failures, Ordering::Relaxed);
        }
        self.activity.record_success();
    }

    /// Restores the failure streak after a response that first counted as a success has failed.
    fn revert_success(&self) {
        self.trouble.revert_success();
        let failures = self.previous_streak.swap(0, Ordering::Relaxed);
        self.consecutive_failures.fetch_max(failures, Ordering::Relaxed);
    }

    /// Counts a failure and returns the number of consecutive failures.
    pub(super) fn record_failure(&self) -> u32 {
        self.record_balancer_failure();
        self.activity.record_failure(self.age(time::now()));
        self.consecutive_failures.fetch_add(1, Ordering::Relaxed).saturating_add(1)
    }

    /// Records a failure, so that load-aware balancing policies send this backend less traffic.
    pub(super) fn record_balancer_failure(&self) {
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
        // Only the time of this record is used, so the reason is arbitrary.
        self.last_circuit_close.record(CutReason::Down, now);
        self.consecutive_failures.store(0, Ordering::Relaxed);
    }
}

/// A backend's counters together with its settings in one pool.
#[derive(Debug)]
// The alignment keeps the reference count, which all workers write, off the fields' cache lines.
#[repr(align(64))]
pub(super) struct PoolBackend {
    pub(super) counters: Arc<BackendCounters>,
    /// Receives failure reports while the pool exists.
    pub(super) pool: Weak<dyn FailureObserver>,
    /// The endpoint as configured.
    pub(super) name: Endpoint,
    /// The backend's `name` in the configuration.
    pub(super) label: Option<Arc<str>>,
    /// The name of the backend's upstream.
    pub(super) upstream: Option<Arc<str>>,
    /// A hash of the address, the same on every node.
    pub(super) id: u64,
    pub(super) weight: u32,
    /// 0 for a primary. A backup is used only if no backend with a lower rank is usable.
    pub(super) rank: u32,
    pub(super) zone: Option<Arc<str>>,
    /// Maximum number of concurrent connections.
    pub(super) cap: Option<u32>,
    /// Lowers the limit when latency rises.
    pub(super) adaptive: Option<Arc<AdaptiveCap>>,
    /// The balancing policy uses this backend's latency.
    pub(super) measures_latency: bool,
    /// Permits, if the limit is cluster-wide.
    pub(super) shared_cap: Option<Arc<SharedCap>>,
    /// TLS toward the backend.
    pub(super) tls: Option<Arc<Originator>>,
    /// `tls` offers only HTTP/1.1, whichever protocol the route uses.
    pub(super) forces_http1: bool,
    /// The settings behind `tls`, which can be compared across reloads.
    pub(super) tls_plan: Option<Arc<OriginatePlan>>,
    /// Connections start with a PROXY header, so each belongs to one client.
    pub(super) sends_proxy_header: bool,
    /// The ID of the latest published backend set if that set can select this backend, or else 0.
    pub(super) selectable_in: AtomicUsize,
    /// Set if a circuit breaker evaluates this backend's responses.
    pub(super) breaker: Option<BreakerPlan>,
    /// Set if the backend is compared with its peers.
    pub(super) sampler: Option<Arc<Sampler>>,
    /// The limit on concurrent requests across the whole pool.
    pub(super) request_cap: Option<RequestCap>,
    /// The cluster-wide permit to probe this backend. `None` on a standalone node.
    pub(super) probe_cap: Option<Arc<SharedCap>>,
    /// Set on the copy that is leased for a probe, whose result decides whether the circuit closes.
    pub(super) probe: Option<Box<dyn ProbeObserver>>,
    /// Set on the copy that is leased for a connection which ties its client to this backend.
    pub(super) _client_tie: Option<Arc<dyn Any + Send + Sync>>,
    pub(super) upload: Option<Arc<Pacer>>,
    pub(super) download: Option<Arc<Pacer>>,
}

impl PoolBackend {
    pub(super) fn is_backup(&self) -> bool {
        self.rank > 0
    }

    /// Reserves a connection slot at this backend until the returned lease is dropped. Returns
    /// `None` if the backend's connection limit or the pool's request limit is reached.
    pub(super) fn try_acquire_slot(self: &Arc<Self>) -> Option<Lease> {
        self.within_request_cap(|| self.try_acquire_backend_slot())
    }

    /// Like [`PoolBackend::try_acquire_slot`], within this node's equal share of a cluster-wide limit.
    pub(super) fn try_acquire_share(self: &Arc<Self>) -> Option<Lease> {
        let Some(shared_cap) = &self.shared_cap else { return self.try_acquire_slot() };
        self.within_request_cap(|| {
            shared_cap.acquire_share().then(|| {
                self.counters.load.own.fetch_add(1, Ordering::SeqCst);
                self.lease()
            })
        })
    }

    /// Reserves a slot for a connection that is already open, even if that exceeds a limit.
    pub(super) fn force_slot(self: &Arc<Self>) -> Lease {
        if let Some(cap) = &self.request_cap {
            // This adds one request without checking the limit.
            cap.replace_adopted(0, 1);
        }
        if let Some(shared_cap) = &self.shared_cap {
            shared_cap.force_acquire();
        }
        self.counters.load.own.fetch_add(1, Ordering::SeqCst);
        self.lease()
    }

    /// Calls `acquire` if the pool's request limit allows one more request.
    fn within_request_cap(&self, acquire: impl FnOnce() -> Option<Lease>) -> Option<Lease> {
        let Some(cap) = &self.request_cap else { return acquire() };
        if !cap.acquire() {
            return None;
        }
        let lease = acquire();
        if lease.is_none() {
            cap.release();
        }
        lease
    }

    /// Reserves a slot under this backend's connection limit, which may be cluster-wide, absent,
    /// fixed or adaptive. The pool's request limit is not checked. `load.own` is this node's count.
    fn try_acquire_backend_slot(self: &Arc<Self>) -> Option<Lease> {
        let active = &self.counters.load.own;
        // SeqCst here and on release prevents lost wakeups; see the `queue` module.
        let acquired = match (&self.shared_cap, &self.adaptive, self.cap) {
            (Some(shared_cap), ..) => {
                let acquired = shared_cap.acquire();
                active.fetch_add(u32::from(acquired), Ordering::SeqCst);
                acquired
            }
            (None, None, None) => {
                active.fetch_add(1, Ordering::SeqCst);
                true
            }
            (None, None, Some(cap)) => self.try_increment_active(cap),
            (None, Some(adaptive), _) => {
                // A full adaptive limit can rise when it is queried, so the increment is repeated.
                self.try_increment_active(adaptive.limit())
                    || adaptive.has_room_after_all(time::now())
                        && self.try_increment_active(adaptive.limit())
            }
        };
        acquired.then(|| self.lease())
    }

    /// The lease for a slot that was just counted.
    fn lease(self: &Arc<Self>) -> Lease {
        self.counters.update_successors();
        Lease(Arc::clone(self))
    }

    /// The current connection limit. With `auto`, there is none until the backend is overloaded.
    pub(super) fn limit(&self) -> Option<u32> {
        let learned = self.adaptive.as_ref().map(|adaptive| adaptive.limit());
        learned.filter(|limit| *limit < u32::MAX).or(self.cap)
    }

    /// Increments the connection count unless it has reached `cap`.
    fn try_increment_active(&self, cap: u32) -> bool {
        let increment = |active| (active < cap).then_some(active + 1);
        let active = &self.counters.load.own;
        active.fetch_update(Ordering::SeqCst, Ordering::SeqCst, increment).is_ok()
    }

    /// Whether the backend has responded to other requests since `started_at`. A timeout then means
    /// overload, and ejecting the backend would only overload its peers. A circuit breaker counts
    /// every timeout, because its purpose is to shed load. So does a pool that does not compare its
    /// backends, because nothing else would detect a slow backend.
    pub(super) fn is_merely_busy(&self, started_at: Instant) -> bool {
        self.breaker.is_none()
            && self.sampler.is_some()
            && self.counters.activity.has_responded_since(self.counters.age(started_at))
    }

    /// Whether the adaptive limit currently restricts the backend.
    pub(super) fn is_overloaded(&self) -> bool {
        self.adaptive.as_ref().is_some_and(|adaptive| adaptive.limit() < adaptive.most())
    }

    /// See [`AdaptiveCap::learned_limit`].
    pub(super) fn learned_limit(&self, now: Instant) -> Option<LearnedLimit> {
        self.adaptive.as_ref()?.learned_limit(now)
    }

    /// Whether the latest published backend set can select this backend.
    pub(super) fn is_in_use(&self) -> bool {
        self.selectable_in.load(Ordering::Relaxed) != 0
    }

    /// Whether connections to this backend may be kept idle and reused for other clients.
    pub(super) fn allows_reuse(&self) -> bool {
        let has_sticky_clients = || self.counters.has_sticky_clients.load(Ordering::Relaxed);
        !self.sends_proxy_header && (self.is_in_use() || has_sticky_clients())
    }

    /// Closes idle connections until active and idle connections together fit the limit. With a
    /// cluster-wide limit, the active connections of all nodes count. Called before each connect.
    pub(super) fn close_excess_idle(&self) {
        let Some(cap) = self.cap else { return };
        let load = &self.counters.load;
        let active = if self.shared_cap.is_some() { load.load() } else { load.own() };
        self.counters.idle.shrink(cap.saturating_sub(active) as usize);
    }

    /// Reserves a slot under a cluster-wide connection limit without confirmation. This is the
    /// fallback when the node that grants permits for the limit does not respond.
    pub(super) fn try_acquire_unconfirmed_slot(
        self: &Arc<Self>,
        permits: &PermitStore,
    ) -> Option<Lease> {
        let shared_cap = self.shared_cap.as_ref()?;
        self.within_request_cap(|| {
            permits.acquire_shared_unconfirmed(shared_cap).then(|| {
                self.counters.load.own.fetch_add(1, Ordering::SeqCst);
                self.lease()
            })
        })
    }

    /// If this backend was selected for a circuit breaker probe, reports that the probe failed.
    pub(super) fn probe_failed(&self) {
        if let Some(probe) = &self.probe {
            probe.probe_ended(false);
        }
    }

    /// A copy of this backend for a single probe request. Its connection is not reused.
    pub(super) fn clone_for_probe(&self, probe: Box<dyn ProbeObserver>) -> Arc<PoolBackend> {
        Arc::new(PoolBackend { probe: Some(probe), ..self.clone_detached() })
    }

    /// A copy of this backend that offers only HTTP/1.1 in ALPN.
    pub(super) fn clone_for_http1(&self) -> PoolBackend {
        let tls = self.tls.as_ref().map(|tls| Arc::new(tls.offering(&[b"http/1.1"])));
        PoolBackend { tls, forces_http1: true, ..self.clone_detached() }
    }

    /// Copies this backend for one-off use. The copy shares the counters and limits, but is not
    /// marked as in use and has no circuit breaker probe attached.
    fn clone_detached(&self) -> PoolBackend {
        PoolBackend {
            counters: Arc::clone(&self.counters),
            pool: Weak::clone(&self.pool),
            name: self.name.clone(),
            label: self.label.clone(),
            upstream: self.upstream.clone(),
            id: self.id,
            weight: self.weight,
            rank: self.rank,
            zone: self.zone.clone(),
            cap: self.cap,
            shared_cap: self.shared_cap.clone(),
            tls: self.tls.clone(),
            forces_http1: self.forces_http1,
            tls_plan: self.tls_plan.clone(),
            adaptive: self.adaptive.clone(),
            measures_latency: self.measures_latency,
            sends_proxy_header: self.sends_proxy_header,
            selectable_in: AtomicUsize::new(0),
            breaker: self.breaker,
            sampler: self.sampler.clone(),
            request_cap: self.request_cap.clone(),
            probe_cap: None,
            probe: None,
            _client_tie: None,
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
    pub fn address(&self) -> BackendSocket {
        self.0.counters.address.clone()
    }

    /// The backend's `name` in the configuration.
    pub fn backend_name(&self) -> Option<&Arc<str>> {
        self.0.label.as_ref()
    }

    /// The backend's host as configured, in the syntax of a `Host` header without a port.
    #[cold]
    pub(crate) fn configured_host(&self) -> String {
        let name = &self.0.name;
        name.implied_host().unwrap_or_else(|| match &name.host {
            Host::Ip(ip) if ip.is_ipv6() => format!("[{ip}]"),
            Host::Ip(ip) => ip.to_string(),
            Host::Name(name) => name.trim_end_matches('.').to_owned(),
        })
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.0.tls.is_some()
    }

    /// The name of the backend's upstream.
    pub fn upstream(&self) -> Option<&Arc<str>> {
        self.0.upstream.as_ref()
    }

    /// The upload limit that all connections to the backend share; `None` means unlimited.
    pub fn upload(&self) -> Option<&Pacer> {
        self.0.upload.as_deref()
    }

    /// The download limit that all connections to the backend share; `None` means unlimited.
    pub fn download(&self) -> Option<&Pacer> {
        self.0.download.as_deref()
    }

    /// Whether this lease is for a circuit breaker probe.
    pub(crate) fn is_probe(&self) -> bool {
        self.0.probe.is_some()
    }

    /// Keeps `tie` alive until this lease is dropped. The backend is copied, so that the leases of
    /// other rules need no room for it.
    pub(super) fn hold_tie(&mut self, tie: Arc<dyn Any + Send + Sync>) {
        // A copy would lose the observer of a probe.
        if !self.is_probe() {
            self.0 = Arc::new(PoolBackend { _client_tie: Some(tie), ..self.0.clone_detached() });
        }
    }

    /// Returns why a session that started at `started_at` must be closed by force: its backend has
    /// since gone down or been drained. Returns `None` if the session may continue.
    pub(crate) fn cut_reason(&self, started_at: impl FnOnce() -> Instant) -> Option<CutReason> {
        self.counters().last_cut.reason_since(started_at)
    }

    /// Like [`Lease::cut_reason`], for an HTTP request. A planned switch ends it only after a grace period.
    pub(crate) fn request_cut_reason(
        &self,
        started_at: impl FnOnce() -> Instant,
    ) -> Option<CutReason> {
        self.counters().last_request_cut.reason_since(started_at)
    }

    /// Runs `session`, which started at `started_at`, until it completes. Returns `Err` if the
    /// backend's sessions are closed by force first. No waker is registered here; see
    /// `Pool::wake_on_cut`.
    pub(crate) async fn run_until_cut<F: Future>(
        &self,
        started_at: Instant,
        mut session: Pin<&mut F>,
    ) -> Result<F::Output, CutReason> {
        poll_fn(|cx| match self.cut_reason(|| started_at) {
            Some(reason) => Poll::Ready(Err(reason)),
            None => session.as_mut().poll(cx).map(Ok),
        })
        .await
    }

    pub(super) fn counters(&self) -> &BackendCounters {
        &self.0.counters
    }

    pub(super) fn backend(&self) -> &Arc<PoolBackend> {
        &self.0
    }
}

impl Drop for Lease {
    /// Releases the slot under every limit that counted it, and offers it to queued connections.
    fn drop(&mut self) {
        let counters = &self.0.counters;
        counters.load.own.fetch_sub(1, Ordering::SeqCst);
        if let Some(shared_cap) = &self.0.shared_cap {
            shared_cap.release();
        }
        if let Some(cap) = &self.0.request_cap {
            cap.release();
        }
        counters.observer.slot_released();
        counters.update_successors();
    }
}
