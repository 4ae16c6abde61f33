//! The record of one request: counted and logged once when it ends, whatever ends it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::base::{BackendAddr, ClientAddr, time};
use crate::http::compression::Coding;
use crate::http::grpc::GrpcStatus;
use crate::net::ByteCounter;
use crate::net::body::Passed;
use crate::proxy::access_log::{Record, RequestDetails};
use crate::proxy::live_connection::{Activity, LiveConnection};
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;
use crate::upstream::{DialError, Reached};

use super::call::GrpcCall;
use super::request::Request;
use super::rule::Route;

/// One request. Dropped before it was finished, it was cut with its connection.
pub(super) struct RequestRecord<'c> {
    session: &'c SessionRecord,
    rule: &'c Rule,
    route: Option<Arc<Route>>,
    /// Of a call of gRPC.
    grpc: Option<GrpcCall>,
    began: Instant,
    backend: Option<BackendAddr>,
    /// Only where there is an access log.
    logged: Option<Box<Logged>>,
    /// Since when it waits for a backend: a try that has failed is no wait.
    sought: Instant,
    wait: Duration,
    connect: Duration,
    first_byte: Duration,
    /// 0: the client got none.
    status: u16,
    finished: bool,
    ended: Instant,
}

/// Bytes of the bodies of one request at one backend, without what only frames them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Moved {
    pub(super) up: u64,
    pub(super) down: u64,
}

/// What nobody but the log asks for.
struct Logged {
    details: RequestDetails,
    client: ClientAddr,
    attempts: u32,
    /// Bytes of the bodies; atomic because a relay counts them through a shared reference.
    up: AtomicU64,
    down: AtomicU64,
}

impl<'c> RequestRecord<'c> {
    pub(super) fn begin(session: &'c SessionRecord, rule: &'c Rule, request: &Request) -> Self {
        let logged = request.logged.then(|| {
            let route = request.route.as_ref().map(|route| Arc::clone(&route.name));
            let (texts, version) = (request.texts.clone(), request.version);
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
            began: request.began,
            backend: None,
            logged,
            sought: request.began,
            wait: Duration::ZERO,
            connect: Duration::ZERO,
            first_byte: Duration::ZERO,
            status: 0,
            finished: false,
            ended: request.began,
        }
    }

    /// Who asks, or pretends to.
    pub(super) fn user(&mut self, name: &str) {
        if let Some(logged) = &mut self.logged {
            logged.details.user = Some(name.into());
        }
    }

    /// A backend was reached.
    pub(super) fn reached(&mut self, reached: &Reached) {
        self.backend = Some(reached.lease.address());
        if let Some(logged) = &mut self.logged {
            logged.attempts += reached.attempts;
        }
        self.connect += reached.connect;
        self.wait += reached.at.duration_since(self.sought).saturating_sub(reached.connect);
    }

    /// It may be about to go to another backend.
    pub(super) fn try_ended(&mut self) {
        self.sought = time::now();
    }

    /// None was.
    pub(super) fn failed(&mut self, error: &DialError) {
        if let DialError::Connect { address, .. } | DialError::Timeout { address, .. } = error {
            self.backend = Some(*address);
        }
        if let Some(logged) = &mut self.logged {
            logged.attempts += error.attempts();
        }
        let sought = self.sought;
        self.try_ended();
        self.connect += error.took();
        self.wait += self.sought.duration_since(sought).saturating_sub(error.took());
    }

    /// The answer has begun.
    pub(super) fn answered(&mut self, status: u16) {
        self.status = status;
        self.first_byte = time::now().duration_since(self.began);
    }

    /// This node compresses the answer.
    pub(super) fn coded(&mut self, coding: Coding) {
        if let Some(logged) = &mut self.logged {
            logged.details.encoding = Some(coding.name());
        }
    }

    /// The answer of an earlier backend is the one that counts.
    pub(super) fn goes_back_to(&mut self, address: BackendAddr) {
        self.backend = Some(address);
    }

    /// The status of the answer.
    pub(super) fn status(&self) -> u16 {
        self.status
    }

    /// The status by which to judge its backend, and when it began.
    pub(super) fn answer(&self) -> (u16, Instant) {
        let status = self.grpc.as_ref().map_or(self.status, |call| call.judge(self.status));
        (status, self.began + self.first_byte)
    }

    /// When it was finished.
    pub(super) fn ended(&self) -> Instant {
        self.ended
    }

    /// Counts what has moved of the two bodies since `counted`, which it brings up to date. While they
    /// move, so that a request which is cut tells how far it came.
    pub(super) fn count(&self, counted: &mut Moved, up: Passed, down: Passed) {
        // What frames a piece is known before the piece has gone out.
        let (up, down) = (up.content().max(counted.up), down.content().max(counted.down));
        let now = Moved { up, down };
        if now != *counted {
            self.moved(up - counted.up, down - counted.down);
            *counted = now;
        }
    }

    /// Tells who asks, if somebody does, what it is doing at its backend; `more` adds what is not known
    /// here.
    pub(super) fn tell(&self, activity: Activity, more: impl FnOnce(&mut LiveConnection)) {
        let registry = &self.session.listener.worker.registry;
        if !registry.is_asking() {
            return;
        }
        registry.tell(|told| {
            let Some(told) = told else { return };
            told.activity = told.activity.max(activity);
            let backend = self.backend.filter(|backend| !told.backends.contains(backend));
            told.backends.extend(backend);
            (told.up, told.down) = self.session.bytes();
            more(told);
        });
    }

    pub(super) fn finish_ok(&mut self) {
        self.finish_as(Reason::Ok.label(), Side::Client);
    }

    pub(super) fn finish_as(&mut self, reason: &'static str, side: Side) {
        self.finish(self.status, reason, side);
    }

    /// The client has gone before it had an answer; `fault`: for what was wrong with its request.
    pub(super) fn finish_gone(&mut self, fault: Option<&'static str>) {
        let (status, reason) =
            fault.map_or((499, Reason::ClientGone.label()), |fault| (400, fault));
        self.finish(status, reason, Side::Client);
    }

    /// Counts and logs the end; only the first one counts.
    pub(super) fn finish(&mut self, status: u16, reason: &'static str, side: Side) {
        if std::mem::replace(&mut self.finished, true) {
            return;
        }
        self.ended = time::now();
        let total = self.ended.duration_since(self.began);
        let grpc = self.grpc.as_ref().map(|call| call.outcome(total, status, reason, side));
        let worker = &self.session.listener.worker;
        let unrouted = || self.rule.http.as_ref().map(|http| &http.unrouted);
        let stats = self.route.as_ref().map(|route| &route.parts.stats).or_else(unrouted);
        if let Some(stats) = stats {
            // Another protocol may have been spoken for hours.
            let took = if status == 101 { self.first_byte } else { total };
            stats.observe(worker.index, status, took);
            if grpc.is_none() && reason == Reason::AnswerTruncated.label() {
                stats.observe_cut(worker.index, status);
            }
            if let Some(call) = grpc {
                stats.observe_call(worker.index, call, status);
            }
        }
        let shard = self.rule.stats.shard(worker.index);
        shard.observe_request([self.wait, self.connect, self.first_byte, total]);
        if reason == Reason::NoLocalPort.label() {
            // This is a failure of the host, so one series and one alert cover TCP and HTTP rules.
            shard.request_failed(Reason::NoLocalPort);
        }
        let Some(logged) = self.logged.take() else { return };
        let Logged { mut details, client, attempts, up, down } = *logged;
        (details.status, details.reason, details.first_byte) = (status, reason, self.first_byte);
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
        self.tell(Activity::Relaying, |told| told.idle = Some(idle()));
    }
}

impl Drop for RequestRecord<'_> {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        let cut = || self.session.listener.worker.registry.cutting();
        let reason = match std::thread::panicking() {
            true => Reason::Panic,
            false => cut().map_or(Reason::ShutdownCut, |cut| Outcome::from(cut).reason),
        };
        // An operator sent the client away: no fault of ours or of a backend.
        if self.status == 0 && matches!(reason, Reason::BanCut | Reason::KillCut) {
            self.status = 499;
        }
        self.finish_as(reason.label(), Side::Proxy);
    }
}
