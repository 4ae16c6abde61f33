//! Describes flows to connection listings, metrics and the access log.

use std::time::Duration;

use tidegate_base::common::{BackendSocket, ListenAddr, time};

use super::LOG_TARGET;
use super::context::RuleContext;
use super::flow::{FlowRecord, Link};
use crate::access_log::flood::FloodLines;
use crate::access_log::{BackendNames, Record, TlsDetails};
use crate::outcome::{Level, Outcome, Reason};
use crate::session_record::connection_fields;
use crate::stats::Phase;
use crate::survey::live_connection::{Activity, ConnectionId, LiveConnection, Protocol};
use crate::upstream::{DialError, FlowBackend};

/// Counts and logs the flows of one listening socket as they end.
#[derive(Default)]
pub(super) struct FlowLog {
    flood_lines: FloodLines,
}

impl FlowLog {
    /// Counts an ended flow, and passes it to the access log and to any tail. Access log lines for
    /// rejected and evicted flows are rate-limited, because a flood produces many of them.
    pub(super) fn finish(
        &mut self,
        context: &RuleContext,
        record: &FlowRecord,
        outcome: Outcome,
        error: Option<&DialError>,
    ) {
        let (rule, total) = (&context.rule, context.clock.since(record.started_at));
        context.stats().observe(Phase::Total, total);
        context.stats().record_close(outcome.reason);
        let backend = record.last_backend.as_ref();
        warn_of_failure(context, record, backend, outcome, error);
        let may_be_flood = record.up.datagrams == 0 || outcome.reason == Reason::CrowdedOut;
        let mut log = context.snapshot.access_log.as_ref();
        if log.is_some() && may_be_flood && !self.flood_lines.admit(context.clock.instant) {
            log = None;
        }
        let tap = context.worker.active_tap();
        if log.is_none() && tap.is_none() {
            return;
        }
        let datagrams = Some((record.up.datagrams, record.down.datagrams));
        let entry = Record {
            ended_ms: time::unix_ms(),
            rule: rule.plan.name.clone(),
            client: record.client(),
            listener: ListenAddr(record.addresses.local),
            backend: backend.map(socket),
            handshake: Duration::ZERO,
            wait: Duration::ZERO,
            connect: Duration::ZERO,
            total,
            up: record.up.bytes,
            down: record.down.bytes,
            attempts: record.attempts.into(),
            outcome,
            tls: Some(Box::new(TlsDetails {
                error: error_text(error),
                datagrams,
                ..TlsDetails::default()
            })),
            request: None,
            shadow_limits: record.is_shadow_rejected.then(|| Box::from(&*rule.plan.name.0)),
            names: BackendNames {
                upstream: match backend {
                    Some(backend) => backend.upstream().cloned(),
                    None if rule.groups.is_empty() => rule.pool.plan().upstream.clone(),
                    None => None,
                },
                backend: backend.and_then(FlowBackend::name),
            },
            added_fields: connection_fields(&context.snapshot.log_options, record.client(), None),
        };
        if let Some(tap) = tap {
            tap.offer(&entry, false);
        }
        if let Some(log) = log {
            log.push(entry);
        }
    }
}

/// Logs a throttled warning if `outcome` is a failure.
pub(super) fn warn_of_failure(
    context: &RuleContext,
    record: &FlowRecord,
    backend: Option<&FlowBackend>,
    outcome: Outcome,
    error: Option<&DialError>,
) {
    let rule = &context.rule;
    if outcome.reason.level() == Level::Fault
        && let Some(suppressed) = rule.stats.throttle_warning(time::unix_ms())
    {
        tracing::warn!(
            target: LOG_TARGET,
            rule = %rule.plan.name,
            reason = outcome.reason.label(),
            side = outcome.side.label(),
            backend = backend.map(|backend| tracing::field::display(backend.address())),
            client = %record.client(),
            fault = error_text(error).as_deref(),
            unsaid = suppressed,
            "flow failed"
        );
    }
}

/// Whether `link` can still carry a datagram. A flow that balances each datagram keeps its socket to
/// a drained backend, but uses it only for outstanding responses.
fn carries_traffic(context: &RuleContext, link: &Link) -> bool {
    let may_get_response = link.pending > 0 || link.is_waiting && context.plan.responses.is_none();
    link.lease.is_some()
        || link.backend.as_ref().is_some_and(FlowBackend::is_in_use)
        || may_get_response && context.clock.since(link.sent_at) < context.idle_timeout()
}

/// The listing of the flow that has `slot` in the worker's registry.
pub(super) fn describe(
    context: &RuleContext,
    record: &FlowRecord,
    links: &[Link],
    slot: u32,
) -> LiveConnection {
    let (salt, listener) = (context.worker.registry.salt, context.address);
    let used_links = links.iter().filter(|link| carries_traffic(context, link));
    LiveConnection {
        id: ConnectionId::new(salt, slot, listener, record.started_at.0 as u64),
        rule: context.rule.plan.name.clone(),
        listener,
        client: record.client(),
        backends: used_links.filter_map(|link| link.backend.as_ref()).map(socket).collect(),
        protocol: Protocol::Udp,
        is_kernel: false,
        activity: Activity::Relaying,
        age: context.clock.since(record.started_at),
        idle: Some(context.clock.since(record.active_at)),
        requests: None,
        up: record.up.bytes,
        down: record.down.bytes,
        tls: None,
        server_name: None,
        identity: None,
    }
}

pub(crate) fn error_text(error: Option<&DialError>) -> Option<Box<str>> {
    match error {
        Some(DialError::Connect { error, .. }) => Some(error.to_string().into_boxed_str()),
        _ => None,
    }
}

fn socket(backend: &FlowBackend) -> BackendSocket {
    BackendSocket::Tcp(backend.address())
}
