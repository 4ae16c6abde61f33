//! Describes flows to connection listings, metrics and the access log.

use std::hash::BuildHasher as _;
use std::time::Duration;

use tidegate_base::common::{BackendSocket, ListenAddr, time};

use super::Engine;
use crate::access_log::{BackendNames, Record, TlsDetails};
use crate::kernel::flow::Flow;
use crate::outcome::{Level, Outcome, Reason, Side};
use crate::session_record::{connection_fields, from_micros};
use crate::stats::Phase;
use crate::survey::live_connection::{Activity, ConnectionId, LiveConnection, Protocol};
use crate::udp::reporting::error_text;
use crate::udp::table::FlowId;
use crate::upstream::DialError;
use crate::worker::kernel_link::SurveyRequest;

const LOG_TARGET: &str = "tidegate::proxy::kernel";
/// A survey of more flows shows the counters of their last poll, so that it does not delay admission.
const MAX_REFRESHED_FLOWS: usize = 4096;

impl Engine {
    /// Lists or kills the flows that match a survey. A kill is complete once the ends are reset.
    pub(in crate::kernel) fn survey(&mut self, request: SurveyRequest) {
        let survey = &request.0;
        let may_match = |id: &FlowId| survey.may_match(*id, self.flows[*id].key.client.ip());
        let is_carried = |id: &FlowId| !self.is_handed_over(&self.flows[*id]);
        let ids = Vec::from_iter(self.all_ids().filter(may_match).filter(is_carried));
        if ids.len() <= MAX_REFRESHED_FLOWS {
            self.poll_flows(&ids);
        }
        let mut kills = Vec::new();
        for id in ids {
            if self.flows.get(id).is_some_and(|flow| survey.record_report(self.describe(id, flow)))
            {
                kills.push((id, Outcome::new(Reason::KillCut, Side::Proxy)));
            }
        }
        let keys = Vec::from_iter(kills.iter().map(|(id, _)| self.flows[*id].key()));
        self.cut(&kills);
        self.flush();
        // A flow remains if the kernel has rejected its cut.
        survey.postpone_kills(keys.iter().filter(|key| self.find(key).is_some()).count() as u64);
        self.await_resets(request, keys);
    }

    /// Ends a flow whose entry is gone or closed.
    pub(super) fn finish(&mut self, id: FlowId, outcome: Outcome) {
        self.finish_with_error(id, outcome, None);
    }

    pub(super) fn finish_with_error(
        &mut self,
        id: FlowId,
        outcome: Outcome,
        error: Option<&DialError>,
    ) {
        let Some(flow) = self.take(id) else { return };
        self.refund(&flow);
        self.report_end(flow, outcome, error);
    }

    /// Counts an ended flow, and passes it to the access log and to any tail.
    pub(super) fn report_end(&mut self, flow: Flow, outcome: Outcome, error: Option<&DialError>) {
        let stats = flow.rule.stats.shard(self.worker.index);
        if !flow.is_counted {
            stats.record_open();
        }
        // An adopted flow has no attempts in this process.
        if !flow.is_udp() && flow.attempts > 0 {
            stats.observe(Phase::Wait, from_micros(flow.wait_us));
            stats.observe(Phase::Connect, from_micros(flow.connect_us));
        }
        stats.observe(Phase::Total, self.now.saturating_duration_since(flow.started_at.get()));
        stats.record_close(outcome.reason);
        if outcome.reason.level() == Level::Fault {
            warn_of_failure(&flow, outcome, error);
        }
        let is_undelivered = flow.is_udp() && flow.up.total().packets == 0;
        let may_be_flood =
            flow.opening.is_some() || is_undelivered || outcome.reason == Reason::CrowdedOut;
        let mut log = self.snapshot.access_log.as_ref();
        if log.is_some() && may_be_flood && !self.flood_lines.admit(self.now) {
            log = None;
        }
        let tap = self.worker.active_tap();
        if log.is_none() && tap.is_none() {
            return;
        }
        let record = self.record(&flow, outcome, error);
        if let Some(tap) = tap {
            tap.offer(&record, false);
        }
        if let Some(log) = log {
            log.push(record);
        }
    }

    fn record(&self, flow: &Flow, outcome: Outcome, error: Option<&DialError>) -> Record {
        let (rule, up, down) = (&flow.rule, flow.up.total(), flow.down.total());
        let backend = backend_of(flow);
        Record {
            ended_ms: time::unix_ms(),
            rule: rule.plan.name.clone(),
            client: flow.client(),
            listener: ListenAddr(flow.key.listener.get()),
            handshake: Duration::ZERO,
            wait: from_micros(flow.wait_us),
            connect: from_micros(flow.connect_us),
            total: self.now.saturating_duration_since(flow.started_at.get()),
            up: up.bytes,
            down: down.bytes,
            attempts: flow.attempts.into(),
            outcome,
            tls: Some(Box::new(TlsDetails {
                error: error_text(error),
                datagrams: flow.is_udp().then_some((up.packets, down.packets)),
                is_kernel: true,
                ..TlsDetails::default()
            })),
            request: None,
            shadow_limits: flow.is_shadow_rejected.then(|| Box::from(&*rule.plan.name.0)),
            names: match &flow.lease {
                Some(lease) => BackendNames::from_lease(lease),
                None => BackendNames::find(rule.pools(), backend.as_ref()),
            },
            backend,
            added_fields: connection_fields(&self.snapshot.log_options, flow.client(), None),
        }
    }

    fn describe(&self, id: FlowId, flow: &Flow) -> LiveConnection {
        let listener = ListenAddr(flow.key.listener.get());
        let is_open = flow.opening.is_none();
        LiveConnection {
            id: ConnectionId::new(
                self.worker.registry.salt,
                id,
                listener,
                self.hasher.hash_one((flow.key(), flow.started_at.get())),
            ),
            rule: flow.rule.plan.name.clone(),
            listener,
            client: flow.client(),
            backends: if flow.has_entry {
                backend_of(flow).into_iter().collect()
            } else {
                Vec::new()
            },
            protocol: if flow.is_udp() { Protocol::Udp } else { Protocol::Tcp },
            is_kernel: true,
            activity: if is_open { Activity::Relaying } else { Activity::Waiting },
            age: self.now.saturating_duration_since(flow.started_at.get()),
            idle: is_open.then(|| self.now.saturating_duration_since(flow.active_at.get())),
            requests: None,
            up: flow.up.total().bytes,
            down: flow.down.total().bytes,
            tls: None,
            server_name: None,
            identity: None,
        }
    }
}

/// The backend with its configured port, by which filters select it.
fn backend_of(flow: &Flow) -> Option<BackendSocket> {
    match &flow.lease {
        Some(lease) => Some(lease.address()),
        None => flow.backend().map(BackendSocket::Tcp),
    }
}

/// Logs a warning, at most once per second and rule.
fn warn_of_failure(flow: &Flow, outcome: Outcome, error: Option<&DialError>) {
    if let Some(suppressed) = flow.rule.stats.throttle_warning(time::unix_ms()) {
        tracing::warn!(
            target: LOG_TARGET,
            rule = %flow.rule.plan.name,
            reason = outcome.reason.label(),
            side = outcome.side.label(),
            backend = flow.backend().map(tracing::field::display),
            client = %flow.client(),
            fault = error_text(error).as_deref(),
            unsaid = suppressed,
            "flow failed"
        );
    }
}
