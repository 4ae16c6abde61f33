//! Admits UDP flows, and moves them to another backend when theirs fails.
//!
//! A flow that has left its backend has no entry, so its next datagram is queued again.

use std::io;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Instant;

use tidegate_base::common::BackendSocket;
use tidegate_netfilter::{Event, FlowState, Packet};

use super::{Engine, state_of};
use crate::kernel::edge::{Disposal, Entry, Operation};
use crate::kernel::flow::Flow;
use crate::kernel::routes::rule_for;
use crate::kernel::traffic::Amount;
use crate::listener::client_checks::{AddressRole, check_address};
use crate::outcome::{Outcome, Reason, Side};
use crate::rule::Rule;
use crate::stats::udp::DropReason;
use crate::udp::flow_admission::FlowAdmission;
use crate::udp::retries::RETRY_WINDOW;
use crate::udp::table::FlowId;
use crate::upstream::{DialError, FlowBackend};

/// Maximum number of flows that are examined to find one that may be evicted.
const MAX_EVICTION_CANDIDATES: usize = 8;

impl Engine {
    pub(super) fn start_udp(&mut self, packet: &Packet, rule: Arc<Rule>) {
        let mut flow = Flow::new(packet.key, rule, self.now);
        if let Err((outcome, reason)) = self.admit_udp(&mut flow) {
            self.count_drop(&flow.rule, reason);
            return self.report_end(flow, outcome, None);
        }
        (flow.is_counted, flow.is_dns) = (true, packet.is_dns_query());
        flow.rule.stats.shard(self.worker.index).record_open();
        let id = self.insert(flow);
        self.route(id, slice::from_ref(packet), Vec::new(), None);
        if self.flows.get(id).is_some() {
            self.set_unverified(id, true);
        }
    }

    /// Forwards a queued datagram of the flow `id`. Returns `false` if that flow has ended.
    pub(super) fn handle_further_datagram(&mut self, id: FlowId, packet: &Packet) -> bool {
        // A datagram this late was not queued before the entry existed, so an event may be lost.
        if self.flows[id].has_entry && self.now >= self.flows[id].selected_at.get() + RETRY_WINDOW {
            self.poll_flows(&[id]);
        }
        if self.flows.get(id).is_none() {
            return false;
        }
        let (is_kept, packets) = (self.keep_copy(id, packet), slice::from_ref(packet));
        if self.flows[id].has_entry {
            self.edge.dispose(packet, Disposal::Resend);
        } else if self.refused.contains_key(&id) {
            if !is_kept {
                self.count_drop(&self.flows[id].rule, DropReason::ConnectFailed);
            }
        } else {
            // The flow of a finished DNS exchange still has its backend.
            let has_backend = self.flows[id].lease.is_some();
            if !has_backend || self.enter_backend(id, packets, &[]).is_err() {
                self.flows[id].lease = None;
                self.route(id, packets, Vec::new(), None);
            }
        }
        true
    }

    pub(super) fn handle_udp_event(&mut self, id: FlowId, event: &Event) {
        match event {
            Event::Established(entry) => {
                self.retries.take(id);
                self.watch_dns_exchange(id);
                self.report_delivery(id, entry, true);
            }
            Event::Ended(entry) => {
                self.observe(id, Some(&Entry { state: FlowState::Closed, ..*entry }))
            }
            Event::Refused(_) | Event::Unreachable(_) => self.handle_unreachable(id),
            Event::Lost => {}
        }
    }

    /// Reports the traffic that a poll has found to the backend's health, and to the eviction order.
    /// The traffic passed at an unknown time after `since`.
    pub(super) fn observe_datagrams(
        &mut self,
        id: FlowId,
        entry: &Entry,
        up: Amount,
        down: Amount,
        since: Instant,
    ) {
        let flow = &self.flows[id];
        let counts = flow.rule.stats.udp().shard(self.worker.index);
        counts.up.fetch_add(up.packets, Relaxed);
        counts.down.fetch_add(down.packets, Relaxed);
        // A sender that continues after a response is the least likely to be forged.
        let is_two_way = flow.down.total().packets > 0 && flow.up.total().packets > 1;
        // Without a response, only time shows that the backend has not refused the datagrams.
        let is_settled = self.now >= flow.selected_at.get() + RETRY_WINDOW;
        if entry.state != FlowState::Closed
            && (down.packets > 0 || is_settled && (up.packets > 0 || flow.source.is_none()))
        {
            // A response from before an ICMP error does not show that the backend has recovered.
            let backend = flow.lease.as_ref().map(FlowBackend::of_lease);
            let may_be_outdated =
                backend.is_some_and(|backend| backend.has_icmp_error_since(since));
            self.report_delivery(id, entry, down.packets > 0 && !may_be_outdated);
        }
        // Further datagrams also change the flow's rank.
        if self.flows[id].is_unverified && up.packets + down.packets > 0 {
            self.set_unverified(id, !is_two_way);
        }
    }

    /// Ends a flow for which this host could not create an entry.
    pub(super) fn fail_locally(&mut self, id: FlowId, error: io::Error) {
        let Some(lease) = &self.flows[id].lease else { return };
        let error = FlowBackend::of_lease(lease).connect_error(error);
        self.fail_udp(id, &error, 1);
    }

    /// Whether UDP flows keep their rule for now, because the published rules may be rolled back.
    pub(super) fn is_on_probation(&self) -> bool {
        self.worker.is_on_probation.load(SeqCst)
    }

    /// Applies the current rule and its backends to a flow. Returns the outcome if it must end.
    pub(super) fn revalidate_udp(
        &mut self,
        id: FlowId,
        leaving: &mut Vec<FlowId>,
    ) -> Option<Outcome> {
        let Some(rule) = rule_for(&self.snapshot, &self.flows[id].key()).cloned() else {
            return Some(Outcome::new(Reason::ShutdownCut, Side::Proxy));
        };
        if !rule.access.allows(self.flows[id].key.client.ip()) {
            return Some(Outcome::new(Reason::AccessDenied, Side::Client));
        }
        if !Arc::ptr_eq(&rule, &self.flows[id].rule) {
            self.change_rule(id, Arc::clone(&rule));
        }
        let backends = self.backends_of(&rule);
        let flow = &mut self.flows[id];
        if !flow.has_entry && flow.lease.is_none() {
            return None;
        }
        let found = flow.backend().and_then(|backend| backends.find(&rule, backend));
        // The slot moves to the current version of the backend.
        flow.lease = None;
        flow.lease = found.as_ref().map(|(backend, _)| backend.force_lease());
        // A backend that is down is better than none, because its health check may be wrong.
        if !found.is_some_and(|(_, is_usable)| is_usable) && rule.pool.has_available_backend() {
            leaving.push(id);
        }
        None
    }

    /// Deletes the entries of `ids`, so that their next datagrams select a backend again.
    pub(super) fn leave_backends(&mut self, ids: &[FlowId]) {
        let keys = Vec::from_iter(ids.iter().map(|id| self.flows[*id].key()));
        let entries = self.edge.apply(Operation::Remove, &keys).unwrap_or_default();
        for (&id, key) in ids.iter().zip(&keys) {
            if let Some(entry) = entries.get(key) {
                self.count_traffic(id, &Entry { state: FlowState::Closed, ..*entry });
            }
            self.forget_entry(id);
            self.flows[id].lease = None;
        }
    }

    /// Records that the entry of a flow is gone, so that its next datagram is queued again.
    pub(super) fn forget_entry(&mut self, id: FlowId) {
        self.withdraw_copy(id);
        self.retries.take(id);
        let flow = &mut self.flows[id];
        flow.up.end_entry();
        flow.down.end_entry();
        flow.has_entry = false;
    }

    /// Applies the checks and limits of a proxied flow.
    fn admit_udp(&mut self, flow: &mut Flow) -> Result<(), (Outcome, DropReason)> {
        let with_reason = |outcome: Outcome| (outcome, DropReason::from(outcome.reason));
        let (rule, client) = (&flow.rule, flow.key.client.ip());
        check_address(&self.snapshot, rule, client, AddressRole::Client).map_err(with_reason)?;
        let admission =
            FlowAdmission::check(&self.worker, rule, client, self.now).map_err(with_reason)?;
        flow.is_shadow_rejected = admission.is_shadow_rejected;
        let has_evicted = admission.needs_eviction() && self.evict(rule);
        flow.permit = admission.finish(rule, has_evicted).map_err(with_reason)?.map(Box::new);
        let max_flows = rule.plan.udp.unwrap_or_default().max_flows;
        let count = state_of(&mut self.rules, rule).flow_count;
        if count >= max_flows && !self.evict(rule) {
            return Err((Outcome::new(Reason::RuleCap, Side::Proxy), DropReason::MaxFlows));
        }
        // After a reload has lowered the limit, the total shrinks with each new flow.
        if count > max_flows {
            self.evict(rule);
        }
        Ok(())
    }

    /// Ends the flow of `rule` that is most likely to be forged. Returns whether there was one.
    fn evict(&mut self, rule: &Rule) -> bool {
        for _ in 0..MAX_EVICTION_CANDIDATES {
            let evictable = &state_of(&mut self.rules, rule).evictable;
            let Some(candidate @ (_, _, id)) = evictable.first().copied() else { return false };
            // The flow may have sent more datagrams since its last poll.
            self.poll_flows(&[id]);
            if state_of(&mut self.rules, rule).evictable.contains(&candidate) {
                self.cut(&[(id, Outcome::new(Reason::CrowdedOut, Side::Proxy))]);
            }
            if self.flows.get(id).is_none() {
                return true;
            }
        }
        false
    }

    /// Selects a backend that is not in `tried`, and sends `packets` to it. Without one, the flow ends
    /// with `last_error`.
    pub(super) fn route(
        &mut self,
        id: FlowId,
        packets: &[Packet],
        mut tried: Vec<BackendSocket>,
        mut last_error: Option<DialError>,
    ) {
        let (rule, client) = (Arc::clone(&self.flows[id].rule), self.flows[id].client());
        let backends = self.backends_of(&rule);
        while rule.pool.allows_attempt_after(tried.len()) {
            let excluded = [backends.unreachable_for(client.ip()), &tried].concat();
            let mut selected = rule.pool.select_for_flow(client, &excluded, true, self.now);
            if matches!(selected, Err(DialError::Full))
                && self.flows[id].backend().is_none()
                && self.evict(&rule)
            {
                selected = rule.pool.select_for_flow(client, &excluded, true, self.now);
            }
            let (backend, lease) = match selected {
                Ok(selected) => selected,
                Err(error) => {
                    return self.fail_udp(id, &last_error.unwrap_or(error), packets.len());
                }
            };
            let (flow, mut destination) = (&mut self.flows[id], backend.address());
            if rule.plan.keep_port {
                destination.set_port(flow.key.listener.port());
            }
            (flow.backend, flow.lease) = (Some(destination.into()), lease);
            flow.attempts = flow.attempts.saturating_add(1);
            match self.enter_backend(id, packets, &tried) {
                Ok(()) => return,
                Err(error) => {
                    last_error = self.report_unreachable(id, error);
                    self.flows[id].lease = None;
                    tried.push(BackendSocket::Tcp(backend.address()));
                }
            }
        }
        self.fail_udp(id, &last_error.unwrap_or(DialError::NoBackend), packets.len());
    }

    /// Creates the entry for the flow's backend, and sends `packets` to that backend.
    fn enter_backend(
        &mut self,
        id: FlowId,
        packets: &[Packet],
        tried: &[BackendSocket],
    ) -> io::Result<()> {
        let mut disposal = Disposal::Admit(self.new_entry(id)?);
        self.retries.start(id, tried, self.now);
        for packet in packets {
            self.edge.dispose(packet, std::mem::replace(&mut disposal, Disposal::Resend));
            self.retries.keep(id, packet.size(), || packet.clone());
        }
        let flow = &mut self.flows[id];
        (flow.selected_at, flow.active_at) = (self.now.into(), self.now.into());
        flow.has_entry = true;
        Ok(())
    }

    /// Counts `error` against the flow's backend, unless the flow uses another port.
    pub(super) fn report_unreachable(&self, id: FlowId, error: io::Error) -> Option<DialError> {
        let flow = &self.flows[id];
        let backend = FlowBackend::of_lease(flow.lease.as_ref()?);
        Some(match flow.health_lease() {
            Some(_) => flow.rule.pool.report_unreachable(&backend, error),
            None => backend.connect_error(error),
        })
    }

    /// Reports that the backend has responded, or at least has not refused the flow's datagrams.
    fn report_delivery(&mut self, id: FlowId, entry: &Entry, is_response: bool) {
        let flow = &self.flows[id];
        if let Some(backend) = flow.lease.as_ref().map(FlowBackend::of_lease) {
            if flow.source.is_none() {
                backend.record_connect();
            }
            if is_response {
                backend.report_response(self.now);
            } else {
                backend.report_one_way_send(self.now);
            }
        }
        self.offer_copy(id, entry.source);
    }

    fn fail_udp(&mut self, id: FlowId, error: &DialError, lost_datagrams: usize) {
        let outcome = Outcome::from(error);
        for _ in 0..lost_datagrams {
            self.count_drop(&self.flows[id].rule, outcome.reason.into());
        }
        self.finish_with_error(id, outcome, Some(error));
    }

    /// Moves a flow to the `rule` that now has its listener. It counts toward the new limits even if
    /// it exceeds them.
    fn change_rule(&mut self, id: FlowId, rule: Arc<Rule>) {
        let is_unverified = self.flows[id].is_unverified;
        self.set_unverified(id, false);
        let flow = &mut self.flows[id];
        let old = std::mem::replace(&mut flow.rule, rule);
        flow.permit = None;
        let client = flow.key.client.ip();
        flow.permit =
            flow.rule.caps.as_ref().and_then(|caps| caps.force_acquire(client)).map(Box::new);
        old.stats.kernel.flows.fetch_sub(1, Relaxed);
        old.stats.shard(self.worker.index).record_transfer();
        flow.rule.stats.kernel.flows.fetch_add(1, Relaxed);
        flow.rule.stats.shard(self.worker.index).record_import();
        state_of(&mut self.rules, &old).flow_count -= 1;
        state_of(&mut self.rules, &flow.rule).flow_count += 1;
        self.set_unverified(id, is_unverified);
    }

    pub(super) fn count_drop(&self, rule: &Rule, reason: DropReason) {
        rule.stats.udp().shard(self.worker.index).dropped[reason as usize].fetch_add(1, Relaxed);
    }
}
