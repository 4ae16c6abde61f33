//! Counts and logs one request, exactly once, however it ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::base::{ClientAddr, time};
use crate::http::cache::status::CacheResult;
use crate::http::compression::ContentEncoding;
use crate::http::grpc::GrpcStatus;
use crate::net::ByteCounter;
use crate::proxy::access_log::{Record, RequestDetails};
use crate::proxy::live_connection::{Activity, LiveConnection};
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::rule::Rule;
use crate::proxy::session_record::SessionRecord;

use super::backend_timings::BackendTimings;
use super::error::RequestReason;
use super::grpc_call::GrpcCall;
use super::request::Request;
use super::request_strings::RequestStrings;
use super::route::Route;

/// The timings and the outcome of one request. Dropping it unfinished records that the request was
/// cut with its connection.
pub(super) struct RequestRecord<'c> {
    session: &'c SessionRecord,
    rule: &'c Rule,
    route: Option<Arc<Route>>,
    grpc: Option<GrpcCall>,
    started_at: Instant,
    pub(super) timings: BackendTimings,
    /// `None` without an access log.
    log_fields: Option<Box<LogFields>>,
    first_byte: Duration,
    /// 0 until a response is sent.
    status: u16,
    is_finished: bool,
    ended_at: Instant,
}

/// The details that only the access log needs.
struct LogFields {
    details: RequestDetails,
    client: ClientAddr,
    shadow_limits: Option<Box<str>>,
    /// Body bytes. They are atomic because a relay counts them through a shared reference.
    up: AtomicU64,
    down: AtomicU64,
}

impl<'c> RequestRecord<'c> {
    pub(super) fn new(session: &'c SessionRecord, rule: &'c Rule, request: &Request) -> Self {
        let log_fields = request.is_logged.then(|| {
            let route = request.route.as_ref().map(|route| Arc::clone(&route.name));
            let secrets = rule.http.as_ref().map_or(&[][..], |http| &http.key_parameters[..]);
            let strings = RequestStrings::new(&request.head, request.host(), secrets);
            let version = request.head.version;
            Box::new(LogFields {
                details: RequestDetails { strings, version, route, ..Default::default() },
                client: request.client,
                shadow_limits: None,
                up: AtomicU64::new(0),
                down: AtomicU64::new(0),
            })
        });
        RequestRecord {
            session,
            rule,
            route: request.route.clone(),
            grpc: request.grpc.clone(),
            started_at: request.started_at,
            timings: BackendTimings::new(request.started_at),
            log_fields,
            first_byte: Duration::ZERO,
            status: 0,
            is_finished: false,
            ended_at: request.started_at,
        }
    }

    /// Sets the user that the request names, whether or not it is verified.
    pub(super) fn set_user(&mut self, name: &str) {
        if let Some(log_fields) = &mut self.log_fields {
            log_fields.details.user = Some(name.into());
        }
    }

    /// Sets the names of the shadow limits that would have rejected the request.
    pub(super) fn set_shadow_limits<'n>(&mut self, names: impl Iterator<Item = &'n str>) {
        if let Some(log_fields) = &mut self.log_fields {
            let mut names = Vec::from_iter(names);
            names.sort_unstable();
            log_fields.shadow_limits = (!names.is_empty()).then(|| names.join(",").into());
        }
    }

    /// Sets what the cache did for the request.
    pub(super) fn set_cache_result(&mut self, result: CacheResult) {
        if let Some(log_fields) = &mut self.log_fields {
            log_fields.details.cache = Some(result.label());
        }
    }

    /// Records the final response's `status`, and the time `at` which its head was available.
    /// `coding` is set if this node compresses the body.
    pub(super) fn record_response_start(
        &mut self,
        status: u16,
        at: Instant,
        coding: Option<ContentEncoding>,
    ) {
        self.status = status;
        self.first_byte = at.duration_since(self.started_at);
        if let Some(log_fields) = &mut self.log_fields {
            log_fields.details.encoding = coding.map(ContentEncoding::name);
        }
    }

    /// When the request was finished.
    pub(super) fn ended_at(&self) -> Instant {
        self.ended_at
    }

    /// If the admin API is querying this connection, adds the request's `activity` and backend to the
    /// connection's report. `add_details` fills in details that the record lacks.
    pub(super) fn report(&self, activity: Activity, add_details: impl FnOnce(&mut LiveConnection)) {
        let registry = &self.session.listener.worker.registry;
        if !registry.is_report_requested() {
            return;
        }
        registry.update_report(|live| {
            let Some(live) = live else { return };
            live.activity = live.activity.max(activity);
            let backend =
                self.timings.backend.clone().filter(|backend| !live.backends.contains(backend));
            live.backends.extend(backend);
            (live.up, live.down) = self.session.bytes();
            add_details(live);
        });
    }

    /// Like [`RequestRecord::finish`], with the status that was sent.
    pub(super) fn finish_with_sent_status(&mut self, reason: RequestReason, side: Side) {
        self.finish(self.status, reason, side);
    }

    /// Counts and logs the request. Only the first call has an effect.
    pub(super) fn finish(&mut self, status: u16, reason: RequestReason, side: Side) {
        if std::mem::replace(&mut self.is_finished, true) {
            return;
        }
        self.ended_at = time::now();
        let total = self.ended_at.duration_since(self.started_at);
        let grpc = self.grpc.as_ref().map(|call| call.final_status(total, status, reason, side));
        let worker = &self.session.listener.worker;
        let unrouted = || self.rule.http.as_ref().map(|http| &http.unrouted);
        let stats = self.route.as_ref().map(|route| &route.parts.stats).or_else(unrouted);
        if let Some(stats) = stats {
            // A tunnel may have been open for hours.
            let latency = if status == 101 { self.first_byte } else { total };
            stats.observe(worker.index, status, latency);
            if grpc.is_none() && reason == Reason::AnswerTruncated.into() {
                stats.observe_truncated(worker.index, status);
            }
            if let Some(call) = grpc {
                stats.observe_call(worker.index, call, status);
            }
        }
        let shard = self.rule.stats.shard(worker.index);
        shard.observe_request([self.timings.wait, self.timings.connect, self.first_byte, total]);
        if reason == Reason::NoLocalPort.into() {
            // This is a failure of the host, so one series and one alert cover TCP and HTTP rules.
            shard.record_request_failure(Reason::NoLocalPort);
        }
        let Some(log_fields) = self.log_fields.take() else { return };
        let LogFields { mut details, client, shadow_limits, up, down } = *log_fields;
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
            backend: self.timings.backend.clone(),
            handshake: Duration::ZERO,
            wait: self.timings.wait,
            connect: self.timings.connect,
            total,
            up: up.into_inner(),
            down: down.into_inner(),
            attempts: self.timings.attempts,
            outcome: Outcome::new(Reason::Ok, side),
            tls: self.session.tls.clone(),
            request: Some(details),
            shadow_limits,
        });
    }
}

impl ByteCounter for RequestRecord<'_> {
    /// Adds relayed body bytes to the counts of the request and of its connection.
    fn moved(&self, up: u64, down: u64) {
        if let Some(log_fields) = &self.log_fields {
            log_fields.up.store(log_fields.up.load(Relaxed) + up, Relaxed);
            log_fields.down.store(log_fields.down.load(Relaxed) + down, Relaxed);
        }
        self.session.moved(up, down);
    }

    fn wants_progress(&self) -> bool {
        self.session.is_report_requested()
    }

    /// Reports to a connection listing that the request is relaying, and how long it has been idle.
    fn progress(&self, last_transfer: Instant) {
        let idle = || time::now().saturating_duration_since(last_transfer);
        self.report(Activity::Relaying, |live| live.idle = Some(idle()));
    }
}

impl Drop for RequestRecord<'_> {
    /// Logs an unfinished request, with the panic or the cut that cancelled it.
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let cut_reason = || self.session.listener.worker.registry.cut_reason();
        let reason = match std::thread::panicking() {
            true => Reason::Panic,
            false => cut_reason()
                .map_or(Reason::ShutdownCut, |close_reason| Outcome::from(close_reason).reason),
        };
        // An operator disconnected the client, which is not a failure of this node or a backend.
        if self.status == 0 && matches!(reason, Reason::BanCut | Reason::KillCut) {
            self.status = 499;
        }
        self.finish_with_sent_status(reason.into(), Side::Proxy);
    }
}
