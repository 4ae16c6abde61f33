//! Carries a TCP flow from its SYN to the end of its handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use tidegate_netfilter::{End, Event, FlowCopy, FlowState, Numbers, Packet, Signal};

use super::{Engine, MAX_OPENINGS, OPEN, OPENING, state_of};
use crate::kernel::edge::{Disposal, Entry, Operation};
use crate::kernel::flow::{Flow, Opening};
use crate::kernel::handshake::{Finding, History, PROBE_INTERVAL, Phase, Step};
use crate::kernel::opening::{Applicant, Opened};
use crate::kernel::traffic::Headers;
use crate::listener::client_checks::{AddressRole, check_address};
use crate::rule::Rule;
use crate::session_record::to_micros;
use crate::udp::table::FlowId;
use crate::upstream::AttemptResult;

/// Stands in for a connect timeout that overflows the clock.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(86_400);

impl Engine {
    /// Starts the decision about a new flow.
    pub(super) fn start_tcp(&mut self, packet: Packet, rule: Arc<Rule>) {
        let (key, client) = (packet.key, packet.key.client.ip());
        // The listener repeats this check, and logs the client once its address is verified.
        if check_address(&self.snapshot, &rule, client, AddressRole::Client).is_err() {
            return self.pass_to_listener(&packet, None);
        }
        let is_full = self.opening_count >= MAX_OPENINGS;
        if is_full || state_of(&mut self.rules, &rule).suspicion.must_verify(client, self.now) {
            if !rule.plan.forwarding.preserves_client_ip() {
                return self.pass_to_listener(&packet, None);
            }
            // The listener cannot serve this rule. A real client retransmits a dropped SYN.
            if !self.record_syn(&packet) || is_full && !self.displace_handshake() {
                return;
            }
        }
        let headers = Headers::of_syn(&key, packet.size(), packet.has_timestamps());
        let opening = Opening::new(Phase::Waiting, Some(packet));
        let applicant = Applicant {
            needs_filter: !self.backends_of(&rule).unreachable_for(client).is_empty(),
            local_ips: self.routes.local_ips(&*self.edge.kernel, self.now),
            worker: Arc::clone(&self.worker),
            rule: Arc::clone(&rule),
            mailbox: Arc::clone(&opening.mailbox),
            key,
        };
        let id =
            self.insert(Flow { opening: Some(opening), headers, ..Flow::new(key, rule, self.now) });
        if let Some(opening) = &mut self.flows[id].opening {
            opening.decision = Some((Box::pin(applicant.open()), self.wakeups.waker(id)));
        }
        self.drive(id);
    }

    /// Handles a SYN with the addresses of the flow `id`. Returns `false` if that flow has ended, so
    /// that the SYN starts a new one.
    pub(super) fn handle_repeated_syn(&mut self, id: FlowId, packet: &Packet) -> bool {
        let flow = &mut self.flows[id];
        if let Some(opening) = &mut flow.opening
            && !matches!(opening.phase, Phase::Answered { .. })
        {
            // The client may have started another connection from the same port.
            opening.packet = Some(packet.clone());
            opening.has_retransmitted = true;
            return true;
        }
        // The SYN was queued before the entry existed, or else an event was lost.
        self.poll_flows(&[id]);
        self.flows.get(id).is_some()
    }

    pub(super) fn handle_tcp_event(&mut self, id: FlowId, event: &Event) {
        match event {
            Event::Established(entry) => self.apply_finding(id, Finding::Verified, Some(entry)),
            Event::Ended(entry) => {
                self.observe(id, Some(&Entry { state: FlowState::Closed, ..*entry }))
            }
            Event::Refused(_) => self.fail_attempt(
                id,
                AttemptResult::Failed(io::Error::from_raw_os_error(libc::ECONNREFUSED)),
            ),
            Event::Unreachable(_) => self.fail_attempt(
                id,
                AttemptResult::Failed(io::Error::from_raw_os_error(libc::EHOSTUNREACH)),
            ),
            Event::Lost => {}
        }
    }

    /// Polls the decision about a flow, and carries out what it requests.
    pub(super) fn drive(&mut self, id: FlowId) {
        if self.flows.get(id).is_none() {
            return;
        }
        let flow = &mut self.flows[id];
        let Some(opening) = &mut flow.opening else { return };
        let Some((future, waker)) = &mut opening.decision else { return };
        let polled = future.as_mut().poll(&mut Context::from_waker(waker));
        flow.is_shadow_rejected = opening.mailbox.is_shadow_rejected.load(Relaxed);
        let Poll::Ready(result) = polled else {
            let request = opening.mailbox.request.lock().take();
            if let Some((backend, timeout)) = request {
                self.start_attempt(id, backend, timeout);
            }
            return;
        };
        opening.decision = None;
        match result {
            Ok(opened) => self.accept(id, opened),
            Err(failure) => self.handle_failure(id, failure),
        }
    }

    /// Ends the flow's attempt, if it is connecting.
    pub(super) fn fail_attempt(&mut self, id: FlowId, result: AttemptResult) {
        let flow = &mut self.flows[id];
        let Some(opening) = &mut flow.opening else { return };
        if !matches!(opening.phase, Phase::Connecting { .. }) {
            return;
        }
        opening.phase = Phase::Waiting;
        if std::mem::take(&mut flow.has_entry) {
            self.edge.apply(Operation::Remove, &[flow.key()]);
        }
        self.set_unverified(id, false);
        self.complete_attempt(id, result);
    }

    /// Applies the timeouts of the flows that are not verified yet.
    pub(super) fn scan_openings(&mut self) {
        self.witnesses.update(self.now);
        let mut probes = Vec::new();
        for id in Vec::from_iter(self.flows.ids(OPENING)) {
            let Some(flow) = self.flows.get(id) else { continue };
            let Some(opening) = &flow.opening else { continue };
            let suspicion = &mut state_of(&mut self.rules, &flow.rule).suspicion;
            if let Phase::Held { scope, .. } = opening.phase {
                suspicion.contest(scope, self.now);
            }
            let history = History {
                client: flow.key.client.ip(),
                started_at: flow.started_at.get(),
                probed_at: flow.polled_at.get(),
                has_retransmitted: opening.has_retransmitted,
            };
            match opening.phase.step(history, suspicion, self.now) {
                Step::Wait => {}
                Step::Probe => probes.push(id),
                Step::Reject(verdict) => self.give_to_listener(id, Some(verdict)),
                Step::Verify(scope) => self.decide_again(id, scope),
            }
        }
        for &id in &probes {
            if self.flows.get(id).is_some() {
                self.flows[id].polled_at = self.now.into();
            }
        }
        self.poll_flows(&probes);
        self.request_witnesses();
        self.rules.values_mut().for_each(|state| state.suspicion.end_other_contests(self.now));
    }

    /// Tests the backends that have not responded to a SYN by its first probe, or by half of a
    /// shorter timeout.
    fn request_witnesses(&mut self) {
        for id in self.flows.ids(OPENING) {
            let flow = &self.flows[id];
            let selected_at = flow.selected_at.get();
            if let (Some(opening), Some(backend)) = (&flow.opening, flow.backend())
                && let Phase::Connecting { deadline } = opening.phase
                && self.now >= selected_at + PROBE_INTERVAL.min((deadline - selected_at) / 2)
            {
                self.witnesses.request(&*self.edge.kernel, backend, selected_at, self.now);
            }
        }
    }

    /// Applies the kernel's `entry` to a flow that is not verified yet.
    pub(super) fn observe_opening(&mut self, id: FlowId, entry: Option<&Entry>) {
        let flow = &self.flows[id];
        let Some(opening) = &flow.opening else { return };
        let is_contested =
            state_of(&mut self.rules, &flow.rule).suspicion.is_contested(flow.key.client.ip());
        let has_fin = entry.and_then(|entry| entry.ending).is_some_and(|ending| !ending.is_reset);
        let finding =
            opening.phase.evaluate(entry.map(|entry| entry.state), has_fin, is_contested, self.now);
        self.apply_finding(id, finding, entry);
    }

    fn apply_finding(&mut self, id: FlowId, finding: Finding, entry: Option<&Entry>) {
        match finding {
            Finding::Pending => {}
            Finding::RepeatAttempt => self.send_syn(id),
            Finding::BackendTimedOut => {
                let flow = &self.flows[id];
                let (backend, selected_at) = (flow.backend(), flow.selected_at.get());
                let is_reachable =
                    backend.is_some_and(|backend| self.witnesses.has_reached(backend, selected_at));
                self.fail_attempt(
                    id,
                    if is_reachable { AttemptResult::Ignored } else { AttemptResult::TimedOut },
                );
            }
            Finding::BackendAnswered => self.complete_attempt(id, AttemptResult::Accepted),
            Finding::Verified => {
                self.complete_attempt(id, AttemptResult::Accepted);
                self.verify(id, entry.map(|entry| entry.source));
            }
            Finding::Aborted => self.abandon(id, false),
            Finding::Expired => {
                if let Some(entry) = entry {
                    self.reset_handshake(id, &entry.into());
                }
                self.abandon(id, true);
            }
        }
    }

    /// Resets the backend of an expired handshake. A client whose ACKs were lost responds to its
    /// challenge, and draws a reset too. Nothing waits for that, because the source may be forged.
    fn reset_handshake(&mut self, id: FlowId, flow: &FlowCopy) {
        if let Some(syn) = self.flows[id].opening.as_ref().and_then(|it| it.packet.as_ref()) {
            let numbers =
                Numbers { acknowledgment: syn.sequence().wrapping_add(1), ..Numbers::default() };
            self.edge.kernel.signal(flow, End::Backend, Signal::Reset(numbers));
        }
        self.edge.kernel.signal(flow, End::Client, Signal::Challenge);
    }

    fn start_attempt(&mut self, id: FlowId, backend: SocketAddr, timeout: Duration) {
        let flow = &mut self.flows[id];
        let Some(opening) = &mut flow.opening else { return };
        opening.phase = Phase::Connecting { deadline: self.now + timeout.min(MAX_CONNECT_TIMEOUT) };
        flow.backend = Some(backend.into());
        (flow.selected_at, flow.polled_at) = (self.now.into(), self.now.into());
        flow.attempts = flow.attempts.saturating_add(1);
        self.set_unverified(id, true);
        self.send_syn(id);
    }

    fn send_syn(&mut self, id: FlowId) {
        match self.new_entry(id) {
            Ok(entry) => {
                let flow = &mut self.flows[id];
                if let Some(packet) =
                    flow.opening.as_ref().and_then(|opening| opening.packet.as_ref())
                {
                    self.edge.dispose(packet, Disposal::Admit(entry));
                    flow.has_entry = true;
                }
            }
            Err(error) => self.fail_attempt(id, AttemptResult::Failed(error)),
        }
    }

    /// Passes `result` to the flow's decision, if that is still running.
    fn complete_attempt(&mut self, id: FlowId, result: AttemptResult) {
        if let Some(opening) = &self.flows[id].opening {
            *opening.mailbox.result.lock() = Some(result);
            self.drive(id);
        }
    }

    /// Starts to count a flow that a backend has accepted.
    fn accept(&mut self, id: FlowId, Opened { rule, permit, reached }: Opened) {
        let flow = &mut self.flows[id];
        let age = self.now.saturating_duration_since(flow.started_at.get());
        flow.connect_us = to_micros(reached.connect);
        flow.wait_us = to_micros(age.saturating_sub(reached.connect));
        flow.attempts = u8::try_from(reached.attempts).unwrap_or(u8::MAX);
        (flow.rule, flow.permit, flow.lease) = (rule, permit.map(Box::new), Some(reached.lease));
        // The time of the first data is unknown, so the sample measures no latency.
        flow.sample = flow.health_lease().and_then(|lease| lease.sample(self.now, || (0, None)));
        flow.is_counted = true;
        flow.rule.stats.shard(self.worker.index).record_open();
        if let Some(opening) = &mut flow.opening {
            opening.phase = Phase::Answered { since: self.now };
        }
        // The flow had no lease when its backend's sessions were cut.
        if let Some(outcome) = self.cut_outcome(id) {
            self.cut(&[(id, outcome)]);
        }
    }

    /// Makes a flow whose handshake is complete an ordinary open flow.
    fn verify(&mut self, id: FlowId, source: Option<SocketAddr>) {
        if self.flows.get(id).is_none() || self.flows[id].opening.take().is_none() {
            return;
        }
        self.opening_count -= 1;
        self.set_unverified(id, false);
        self.flows.touch(id, OPEN);
        (self.flows[id].polled_at, self.flows[id].active_at) = (self.now.into(), self.now.into());
        if let Some(source) = source {
            self.offer_copy(id, source);
        }
    }
}
