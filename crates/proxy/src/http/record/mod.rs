//! Counts and logs one request, exactly once, however it ends.

mod added_log_fields;
pub(super) mod backend_timings;
pub(super) mod request_strings;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tidegate_base::common::redact::{Mask, SecretNames};
use tidegate_base::common::{ClientAddr, time};
use tidegate_http::cache_rules::status::CacheResult;
use tidegate_http::compression::ContentEncoding;
use tidegate_http::grpc::GrpcStatus;
use tidegate_limits::request_limits::ShadowRejections;
use tidegate_net::ByteCounter;

use super::error::RequestReason;
use super::meter::Meter;
use super::record::added_log_fields::FieldInputs;
use super::record::backend_timings::BackendTimings;
use super::record::request_strings::RequestStrings;
use super::request::Request;
use super::request::grpc_call::GrpcCall;
use super::request::route_ref::RouteRef;
use super::route::Action;
use crate::access_log::{BackendNames, Record, RequestDetails};
use crate::outcome::{Outcome, Reason, Side};
use crate::plan::AccessLogFormat;
use crate::rule::Rule;
use crate::session_record::SessionRecord;
use crate::survey::live_connection::{Activity, LiveConnection};
use crate::upstream::Lease;

/// The timings and the outcome of one request. Dropping it unfinished records that the request was
/// cut with its connection.
pub(super) struct RequestRecord<'c> {
    session: &'c SessionRecord,
    rule: &'c Rule,
    route: Option<RouteRef<'c>>,
    grpc: Option<GrpcCall>,
    pub(super) started_at: Instant,
    pub(super) timings: BackendTimings,
    /// Set if a limit with `charge` has admitted the request.
    pub(super) meter: Option<Meter>,
    /// Set once the rate limits have admitted the request.
    pub(super) limit_admission: Option<ShadowRejections>,
    /// Set if the response reports the intended shedding of low priority.
    pub(super) is_shed_as_intended: bool,
    /// `None` without an access log or a tail.
    log_fields: Option<Box<LogFields>>,
    /// Whether the request had `log_fields` from its start.
    is_observed: bool,
    first_byte: Duration,
    /// 0 until a response is sent.
    status: u16,
    /// The logged status, and why and by which side the request ended. Set once it is finished.
    result: Option<(u16, RequestReason, Side)>,
    ended_at: Instant,
}

/// The details that only the access log and tails need.
struct LogFields {
    audience: Audience,
    details: RequestDetails,
    client: ClientAddr,
    shadow_limits: Option<Box<str>>,
    /// `None` unless the last attempt of this request reached a backend.
    names: Option<BackendNames>,
    field_inputs: Option<Box<FieldInputs>>,
    /// Body bytes. They are atomic because a relay counts them through a shared reference.
    up: AtomicU64,
    down: AtomicU64,
}

/// The readers of a request's entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    LogAndTail,
    Tail,
    /// A tail that started after the request, whose headers and byte counts are therefore unknown.
    LateTail,
}

impl LogFields {
    #[inline(never)]
    fn new(session: &SessionRecord, rule: &Rule, request: &Request) -> Box<Self> {
        let snapshot = session.listener.worker.snapshot.load();
        let options = &snapshot.log_options;
        let mask = Mask([&options.secrets, secret_names(rule)]);
        let strings = RequestStrings::new(&request.head, request.host(), mask);
        let field_inputs = FieldInputs::new(options, rule, request);
        // Allocating first lets the compiler build the value in place.
        Box::write(
            Box::new_uninit(),
            LogFields {
                details: RequestDetails {
                    strings,
                    version: request.head.version,
                    trace_id: request.trace.as_ref().map(|trace| trace.context.trace_id),
                    ..Default::default()
                },
                audience: if request.is_logged { Audience::LogAndTail } else { Audience::Tail },
                client: request.client,
                shadow_limits: None,
                names: None,
                field_inputs,
                up: AtomicU64::new(0),
                down: AtomicU64::new(0),
            },
        )
    }

    fn set_result(
        &mut self,
        status: u16,
        reason: RequestReason,
        first_byte: Duration,
        grpc: Option<GrpcStatus>,
    ) {
        self.details.status = status;
        self.details.reason = reason.label();
        self.details.first_byte = first_byte;
        self.details.grpc_status = grpc.map(GrpcStatus::name);
    }
}

impl<'c> RequestRecord<'c> {
    #[inline]
    pub(super) fn new(session: &'c SessionRecord, rule: &'c Rule, request: &Request) -> Self {
        let is_observed = request.is_logged || session.listener.worker.active_tap().is_some();
        let log_fields = is_observed.then(|| LogFields::new(session, rule, request));
        RequestRecord {
            session,
            rule,
            route: rule.http.as_deref().and_then(|http| request.route_in(http)),
            grpc: request.grpc.clone(),
            started_at: request.started_at,
            timings: BackendTimings::new(request.started_at),
            meter: None,
            limit_admission: None,
            is_shed_as_intended: false,
            log_fields,
            is_observed,
            first_byte: Duration::ZERO,
            status: 0,
            result: None,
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

    /// Sets the name of the limit that rejected the request.
    pub(super) fn set_rejected_by(&mut self, limit: &str) {
        if let Some(log_fields) = &mut self.log_fields {
            log_fields.details.rejected_by = Some(limit.into());
        }
    }

    /// Takes the names of the backend from the `lease` of the latest attempt, if it got one.
    #[inline]
    pub(super) fn set_backend_names(&mut self, lease: Option<&Lease>) {
        if let Some(log_fields) = &mut self.log_fields {
            log_fields.names = lease.map(BackendNames::from_lease);
        }
    }

    /// The inputs of the access log's `add_fields`, if it has any.
    pub(super) fn field_inputs(&self) -> Option<&FieldInputs> {
        self.log_fields.as_ref()?.field_inputs.as_deref()
    }

    fn field_inputs_mut(&mut self) -> Option<&mut FieldInputs> {
        self.log_fields.as_mut()?.field_inputs.as_deref_mut()
    }

    /// Takes the verified claims and headers from `request`. Call this once, after authentication.
    pub(super) fn set_authentication(&mut self, request: &Request) {
        if let Some(inputs) = self.field_inputs_mut() {
            inputs.set_authentication(request);
        }
    }

    /// Sets the request's plan. `name` is called only if the access log has custom fields.
    pub(super) fn set_plan(&mut self, name: impl FnOnce() -> String) {
        if let Some(inputs) = self.field_inputs_mut() {
            inputs.set_plan(name());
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

    /// The status of the response and the time at which its head was available, once it is sent.
    pub(super) fn response_start(&self) -> Option<(u16, Instant)> {
        if self.status == 0 {
            return None;
        }
        Some((self.status, self.started_at + self.first_byte))
    }

    /// When the request was finished.
    pub(super) fn ended_at(&self) -> Instant {
        self.ended_at
    }

    /// If the admin API is querying this connection, adds the request's `activity` and backend to the
    /// connection's report. `add_details` fills in details that the record lacks.
    #[inline]
    pub(super) fn report(&self, activity: Activity, add_details: impl FnOnce(&mut LiveConnection)) {
        if self.session.is_report_requested() {
            self.add_to_report(activity, add_details);
        }
    }

    #[cold]
    fn add_to_report(&self, activity: Activity, add_details: impl FnOnce(&mut LiveConnection)) {
        self.session.listener.worker.registry.update_report(|live| {
            let Some(live) = live else { return };
            live.activity = live.activity.max(activity);
            if let Some(backend) = &self.timings.backend
                && !live.backends.contains(backend)
            {
                live.backends.push(backend.clone());
            }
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
        if self.result.is_some() {
            return;
        }
        self.result = Some((status, reason, side));
        if self.meter.is_some() {
            self.finish_meter();
        }
        self.ended_at = time::now();
        let total = self.ended_at.duration_since(self.started_at);
        let grpc = self.grpc.as_ref().map(|call| call.final_status(total, status, reason, side));
        let worker = &self.session.listener.worker;
        let stats = match &self.route {
            Some(route) => Some(&route.parts.stats),
            None => self.rule.http.as_ref().map(|http| &http.unrouted),
        };
        if let Some(stats) = stats {
            // A tunnel may have been open for hours.
            let latency = if status == 101 { self.first_byte } else { total };
            if status == 503 && self.is_fixed_response(reason) {
                stats.observe_maintenance(worker.index, latency);
            } else if status == 503 && self.is_shed_as_intended {
                stats.observe_low_priority_shed(worker.index, latency);
            } else {
                stats.observe(worker.index, status, latency);
            }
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
        if let Some(fields) = &mut self.log_fields {
            fields.set_result(status, reason, self.first_byte, grpc);
            self.log(total, side);
        }
    }

    /// Whether the route's `respond` produced the response. A rejection has a `reason` of its own.
    #[cold]
    fn is_fixed_response(&self, reason: RequestReason) -> bool {
        reason == Reason::Ok.into()
            && self.route.as_ref().is_some_and(|route| matches!(route.action, Action::Respond(_)))
    }

    /// Shows the ending `request` to a tail that started after it.
    #[cold]
    pub(super) fn offer_to_late_tail(&mut self, request: &Request) {
        if self.is_observed {
            return;
        }
        let fields = self.log_fields.insert(LogFields::new(self.session, self.rule, request));
        fields.audience = Audience::LateTail;
        // An unfinished request is logged when the record is dropped.
        let Some((status, reason, side)) = self.result else { return };
        let total = self.ended_at.duration_since(self.started_at);
        let grpc = self.grpc.as_ref().map(|call| call.final_status(total, status, reason, side));
        fields.set_result(status, reason, self.first_byte, grpc);
        self.log(total, side);
    }

    /// Returns the logged status, the reason why the request ended, and the side that ended it. An
    /// unfinished request is first logged as cancelled.
    #[inline]
    pub(super) fn conclude(&mut self) -> Option<(u16, RequestReason, Side)> {
        if self.result.is_none() {
            self.finish_cancelled();
        }
        self.result
    }

    /// Logs an unfinished request, with the panic or the cut that cancelled it.
    #[cold]
    fn finish_cancelled(&mut self) {
        let reason = if std::thread::panicking() {
            Reason::Panic
        } else if let Some(cut_reason) = self.session.listener.worker.registry.cut_reason() {
            Outcome::from(cut_reason).reason
        } else {
            Reason::ShutdownCut
        };
        self.finish_aborted(reason);
    }

    /// Logs a request that the proxy has aborted for `reason`.
    #[cold]
    pub(super) fn finish_aborted(&mut self, reason: Reason) {
        // A cut by an operator or a floating IP move is not a failure of this node or a backend.
        if self.status == 0
            && matches!(reason, Reason::BanCut | Reason::KillCut | Reason::ClientReset)
        {
            self.status = 499;
        }
        self.finish_with_sent_status(reason.into(), Side::Proxy);
    }

    #[cold]
    fn finish_meter(&mut self) {
        let tokens = self.meter.take().and_then(Meter::finish);
        if let Some(log_fields) = &mut self.log_fields {
            log_fields.details.charged = tokens;
        }
    }

    /// Passes a request that took `total` to the access log and to any tail.
    #[inline(never)]
    fn log(&mut self, total: Duration, side: Side) {
        let snapshot = self.session.listener.worker.snapshot.load();
        let Some(mut fields) = self.log_fields.take() else { return };
        let log = match fields.audience {
            Audience::LogAndTail => {
                snapshot.access_log_for(self.route.as_ref().map(|route| &route.access_log))
            }
            Audience::Tail | Audience::LateTail => None,
        };
        let tap = self.session.listener.worker.active_tap();
        // The combined format has no route, and no TLS details other than the identity.
        let has_all_fields =
            tap.is_some() || log.is_some_and(|log| log.plan().format != AccessLogFormat::Combined);
        if has_all_fields && let Some(route) = &self.route {
            fields.details.route = Some(Arc::clone(&route.name));
        }
        let tls = self.session.tls.as_ref().filter(|tls| has_all_fields || tls.identity.is_some());
        let names = fields.names.take().unwrap_or_else(|| {
            let pools = self.route.iter().flat_map(|route| &route.parts.pools);
            BackendNames::find(pools, self.timings.backend.as_ref())
        });
        let added_fields = fields.field_inputs.as_ref().map(|inputs| {
            let identity = fields.details.user.as_deref().or(self.session.identity());
            inputs.render(&fields.details, fields.client.ip(), identity, secret_names(self.rule))
        });
        let entry = Record {
            ended_ms: time::unix_ms(),
            rule: self.rule.plan.name.clone(),
            client: fields.client,
            listener: self.session.local_address(),
            backend: self.timings.backend.clone(),
            handshake: Duration::ZERO,
            wait: self.timings.wait,
            connect: self.timings.connect,
            total,
            up: fields.up.load(Relaxed),
            down: fields.down.load(Relaxed),
            attempts: self.timings.attempts,
            outcome: Outcome::new(Reason::Ok, side),
            tls: tls.cloned(),
            request: Some(fields.details),
            shadow_limits: fields.shadow_limits,
            names,
            added_fields: added_fields.unwrap_or_default(),
        };
        if let Some(tap) = tap {
            tap.offer(&entry, fields.audience == Audience::LateTail);
        }
        if let Some(log) = log {
            log.push(entry);
        }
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
        self.report(Activity::Relaying, |live| {
            live.idle = Some(time::now().saturating_duration_since(last_transfer));
        });
    }
}

impl Drop for RequestRecord<'_> {
    fn drop(&mut self) {
        self.conclude();
    }
}

fn secret_names(rule: &Rule) -> &SecretNames {
    rule.http.as_ref().map_or(SecretNames::NONE, |http| &http.secret_names)
}
