//! Counts and logs one request, exactly once, however it ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::base::{BackendAddr, ClientAddr, time};
use crate::http::compression::Coding;
use crate::http::grpc::GrpcStatus;
use crate::net::ByteCounter;
use crate::proxy::access_log::{Record, RequestDetails};
use crate::proxy::live_connection::{Activity, LiveConnection};
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;
use crate::upstream::{DialError, Reached};

use super::error::RequestReason;
use super::grpc_call::GrpcCall;
use super::request::Request;
use super::route::Route;
use super::texts::RequestTexts;

/// The timings and the outcome of one request. Dropping it unfinished records that the request was
/// cut with its connection.
pub(super) struct RequestRecord<'c> {
    session: &'c SessionRecord,
    rule: &'c Rule,
    route: Option<Arc<Route>>,
    grpc: Option<GrpcCall>,
    started: Instant,
    backend: Option<BackendAddr>,
    /// `None` without an access log.
    logged: Option<Box<Logged>>,
    /// When the current wait for a backend started. A failed attempt does not count as waiting.
    waiting_since: Instant,
    wait: Duration,
    connect: Duration,
    first_byte: Duration,
    /// 0 until a response is sent.
    status: u16,
    is_finished: bool,
    ended: Instant,
}

/// The details that only the access log needs.
struct Logged {
    details: RequestDetails,
    client: ClientAddr,
    attempts: u32,
    /// Body bytes. They are atomic because a relay counts them through a shared reference.
    up: AtomicU64,
    down: AtomicU64,
}

impl<'c> RequestRecord<'c> {
    pub(super) fn new(session: &'c SessionRecord, rule: &'c Rule, request: &Request) -> Self {
        let logged = request.is_logged.then(|| {
            let route = request.route.as_ref().map(|route| Arc::clone(&route.name));
            let texts = RequestTexts::new(&request.head, request.host());
            let version = request.head.version;
            Box::new(Logged {
                details: RequestDetails { texts, version, route, ..Default::default() },
                client: request.client,
                attempts: 0,
                up: AtomicU64::new(0),
                down: AtomicU64::new(0),
            })
        });
        RequestRecord {
            session,
            rule,
            route: request.route.clone(),
            grpc: request.grpc.clone(),
            started: request.started,
            backend: None,
            logged,
            waiting_since: request.started,
            wait: Duration::ZERO,
            connect: Duration::ZERO,
            first_byte: Duration::ZERO,
            status: 0,
            is_finished: false,
            ended: request.started,
        }
    }

    /// Sets the user that the request names, whether or not it is verified.
    pub(super) fn set_user(&mut self, name: &str) {
        if let Some(logged) = &mut self.logged {
            logged.details.user = Some(name.into());
        }
    }

    pub(super) fn set_backend(&mut self, address: BackendAddr) {
        self.backend = Some(address);
    }

    pub(super) fn connected(&mut self, reached: &Reached) {
        self.backend = Some(reached.lease.address());
        if let Some(logged) = &mut self.logged {
            logged.attempts += reached.attempts;
        }
        self.connect += reached.connect;
        self.wait += reached.at.duration_since(self.waiting_since).saturating_sub(reached.connect);
    }

    pub(super) fn connect_failed(&mut self, error: &DialError) {
        if let DialError::Connect { address, .. } | DialError::Timeout { address, .. } = error {
            self.backend = Some(*address);
        }
        if let Some(logged) = &mut self.logged {
            logged.attempts += error.attempts();
        }
        let since = self.waiting_since;
        self.attempt_ended();
        self.connect += error.took();
        self.wait += self.waiting_since.duration_since(since).saturating_sub(error.took());
    }

    /// Starts the wait for the next attempt.
    pub(super) fn attempt_ended(&mut self) {
        self.waiting_since = time::now();
    }

    /// Records the head of the final response. `coding` is set if this node compresses its body.
    pub(super) fn response_started(&mut self, status: u16, at: Instant, coding: Option<Coding>) {
        self.status = status;
        self.first_byte = at.duration_since(self.started);
        if let Some(logged) = &mut self.logged {
            logged.details.encoding = coding.map(Coding::name);
        }
    }

    /// When the request was finished.
    pub(super) fn ended(&self) -> Instant {
        self.ended
    }

    /// Adds the request's `activity` and backend to a query for live connections, if one is running.
    /// `extend` adds what is not known here.
    pub(super) fn report(&self, activity: Activity, extend: impl FnOnce(&mut LiveConnection)) {
        let registry = &self.session.listener.worker.registry;
        if !registry.is_asking() {
            return;
        }
        registry.tell(|live| {
            let Some(live) = live else { return };
            live.activity = live.activity.max(activity);
            let backend = self.backend.filter(|backend| !live.backends.contains(backend));
            live.backends.extend(backend);
            (live.up, live.down) = self.session.bytes();
            extend(live);
        });
    }

    /// Like [`RequestRecord::finish`], with the status that was sent.
    pub(super) fn finish_as(&mut self, reason: RequestReason, side: Side) {
        self.finish(self.status, reason, side);
    }

    /// Counts and logs the request. Only the first call has an effect.
    pub(super) fn finish(&mut self, status: u16, reason: RequestReason, side: Side) {
        if std::mem::replace(&mut self.is_finished, true) {
            return;
        }
        self.ended = time::now();
        let total = self.ended.duration_since(self.started);
        let grpc = self.grpc.as_ref().map(|call| call.outcome(total, status, reason, side));
        let worker = &self.session.listener.worker;
        let unrouted = || self.rule.http.as_ref().map(|http| &http.unrouted);
        let stats = self.route.as_ref().map(|route| &route.parts.stats).or_else(unrouted);
        if let Some(stats) = stats {
            // A tunnel may have been open for hours.
            let took = if status == 101 { self.first_byte } else { total };
            stats.observe(worker.index, status, took);
            if grpc.is_none() && reason == Reason::AnswerTruncated.into() {
                stats.observe_cut(worker.index, status);
            }
            if let Some(call) = grpc {
                stats.observe_call(worker.index, call, status);
            }
        }
        let shard = self.rule.stats.shard(worker.index);
        shard.observe_request([self.wait, self.connect, self.first_byte, total]);
        if reason == Reason::NoLocalPort.into() {
            // This is a failure of the host, so one series and one alert cover TCP and HTTP rules.
            shard.request_failed(Reason::NoLocalPort);
        }
        let Some(logged) = self.logged.take() else { return };
        let Logged { mut details, client, attempts, up, down } = *logged;
        (details.status, details.reason, details.first_byte) =
            (status, reason.label(), self.first_byte);
        details.grpc_status = grpc.map(GrpcStatus::name);
        let snapshot = worker.snapshot.load();
        let Some(log) = &snapshot.access_log else { return };
        log.push(Record {
            ended_ms: time::unix_ms(),
            rule: self.rule.plan.name.clone(),
            client,
            listener: self.session.listener.address,
            backend: self.backend,
            handshake: Duration::ZERO,
            wait: self.wait,
            connect: self.connect,
            total,
            up: up.into_inner(),
            down: down.into_inner(),
            attempts,
            outcome: Outcome::new(Reason::Ok, side),
            tls: self.session.tls.clone(),
            request: Some(Box::new(details)),
        });
    }
}

impl ByteCounter for RequestRecord<'_> {
    fn moved(&self, up: u64, down: u64) {
        if let Some(logged) = &self.logged {
            logged.up.store(logged.up.load(Relaxed) + up, Relaxed);
            logged.down.store(logged.down.load(Relaxed) + down, Relaxed);
        }
        self.session.moved(up, down);
    }

    fn wants_progress(&self) -> bool {
        self.session.is_asked()
    }

    fn progress(&self, last_moved: Instant) {
        let idle = || time::now().saturating_duration_since(last_moved);
        self.report(Activity::Relaying, |live| live.idle = Some(idle()));
    }
}

impl Drop for RequestRecord<'_> {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let cut = || self.session.listener.worker.registry.cutting();
        let reason = match std::thread::panicking() {
            true => Reason::Panic,
            false => cut().map_or(Reason::ShutdownCut, |cut| Outcome::from(cut).reason),
        };
        // An operator disconnected the client, which is not a failure of this node or a backend.
        if self.status == 0 && matches!(reason, Reason::BanCut | Reason::KillCut) {
            self.status = 499;
        }
        self.finish_as(reason.into(), Side::Proxy);
    }
}
