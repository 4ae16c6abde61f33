//! Creates and polls the entries of flows, and applies timeouts, cuts and reloads to them.
//!
//! Polling supplies the byte counts and idle times, and repairs the effect of lost events.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidegate_base::common::{BackendSocket, time};
use tidegate_base::health::failover::RequestResult;
use tidegate_netfilter::{Ending, FlowCopy, FlowState, NewFlow};

use super::{Engine, OPEN};
use crate::kernel::edge::{Entry, Operation};
use crate::kernel::flow::Flow;
use crate::kernel::keepalive::Watch;
use crate::outcome::{Outcome, Reason, Side};
use crate::plan::NatObstacle;
use crate::session_record::from_micros;
use crate::tcp::session_watch::EARLY_CLOSE_THRESHOLD;
use crate::udp::table::FlowId;
use crate::upstream::CutReason;

/// Each open flow adds this to the poll interval, which limits polling to 5,000 flows per second.
const POLL_TIME_PER_FLOW: Duration = Duration::from_micros(200);
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of flows in one poll, during which no packet is read.
pub(super) const MAX_POLLED_FLOWS: usize = 1024;
/// An entry that expires sooner gets [`EXTENDED_TIMEOUT`], so that only `idle_timeout` ends a flow.
const MIN_TIMEOUT: Duration = Duration::from_secs(25);
pub(super) const EXTENDED_TIMEOUT: Duration = Duration::from_secs(60);
/// The kernel's default timeout of an established TCP entry.
pub(super) const ESTABLISHED_TIMEOUT: Duration = Duration::from_secs(5 * 86_400);
/// The flows of a floating IP count as moved once this host has lacked the address for this long,
/// unless the address has a journal.
const MAX_ABSENCE: Duration = Duration::from_secs(10);
const REVALIDATION_INTERVAL: Duration = Duration::from_millis(200);

impl Engine {
    /// Cuts the flows of the clients that were banned, and of the backends that were cut.
    pub(in crate::kernel) fn check_cuts(&mut self, now: Instant) {
        self.set_time(now);
        let carried = self.all_ids().filter(|id| !self.is_handed_over(&self.flows[*id]));
        let cuts = Vec::from_iter(carried.filter_map(|id| Some((id, self.cut_outcome(id)?))));
        self.cut(&cuts);
        self.flush();
    }

    /// Polls the flows that are due, and applies changes of the rules and their backends.
    pub(super) fn maintain_flows(&mut self) {
        let count = u32::try_from(self.flows.count()).unwrap_or(u32::MAX);
        let interval = (POLL_TIME_PER_FLOW * count).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        let is_due = |id: &FlowId| {
            let polled_at = self.flows[*id].polled_at.get();
            self.now >= polled_at + interval || polled_at < self.events_lost_at
        };
        let due = Vec::from_iter(self.flows.ids(OPEN).take_while(is_due).take(MAX_POLLED_FLOWS));
        for &id in &due {
            self.flows.touch(id, OPEN);
            self.flows[id].polled_at = self.now.into();
        }
        // Without current counters, an active flow would seem idle.
        if self.poll_flows(&due) {
            self.expire(&due);
        }
        self.poll_dns_flows();
        self.maintain_retries();
        if self.now >= self.revalidated_at + REVALIDATION_INTERVAL && !self.is_on_probation() {
            self.revalidate();
        }
    }

    /// Reads the entries of `ids`, and applies them. Returns `false` if the kernel did not respond.
    pub(super) fn poll_flows(&mut self, ids: &[FlowId]) -> bool {
        let has_entry = |id: &FlowId| self.flows.get(*id).is_some_and(|flow| flow.has_entry);
        let polled = Vec::from_iter(
            ids.iter().copied().filter(has_entry).map(|id| (id, self.flows[id].key())),
        );
        let keys = Vec::from_iter(polled.iter().map(|(_, key)| *key));
        let Some(entries) = self.edge.apply(Operation::Get, &keys) else { return false };
        let (mut expiring, mut spent) = (Vec::new(), Vec::new());
        for (id, key) in polled {
            // An entry with another backend is not this flow's, for example that of a proxied client.
            let entry =
                entries.get(&key).filter(|entry| Some(entry.backend) == self.flows[id].backend());
            self.observe(id, entry);
            if entry.is_some_and(|entry| entry.expires_in < MIN_TIMEOUT)
                && self.flows.get(id).is_some_and(|flow| self.must_keep_entry(flow))
            {
                expiring.push(key);
            }
            if entry.is_some_and(|entry| self.is_spent_dns_entry(id, entry)) {
                spent.push((id, key));
            }
        }
        self.shorten_dns_entries(&spent);
        if !expiring.is_empty() {
            let result = self.edge.kernel.set_timeout(&expiring, EXTENDED_TIMEOUT);
            self.edge.check("cannot extend the timeout of flows", result);
        }
        true
    }

    /// Applies the state of a flow's entry. `None` means that the kernel has no entry.
    pub(super) fn observe(&mut self, id: FlowId, entry: Option<&Entry>) {
        self.observe_opening(id, entry);
        if self.flows.get(id).is_none_or(|flow| flow.opening.is_some()) {
            return;
        }
        if let Some(entry) = entry {
            self.count_traffic(id, entry);
        }
        if entry.is_none_or(|entry| entry.state == FlowState::Closed)
            && self.flows[id].has_finished_dns_exchange()
        {
            return self.forget_entry(id);
        }
        if entry.is_some_and(|entry| entry.state != FlowState::Closed) {
            return;
        }
        if let Some(entry) = entry {
            self.report_early_close(id, entry);
        }
        let ending = entry.and_then(|entry| entry.ending);
        // The ends have not noticed the loss of an entry, and ignore a reset that a challenge drew.
        let is_challenged = self.liveness.get(id).is_some_and(Watch::is_challenging);
        if ending.is_none_or(|ending| ending.is_reset && is_challenged)
            && !self.is_handed_over(&self.flows[id])
            && let Some(connection) = self.flows[id].connection()
        {
            self.start_closing(id, connection);
        }
        self.finish(id, outcome_of(ending));
    }

    /// Adds the new traffic in `entry` to the flow, its rule and its backend's health.
    pub(super) fn count_traffic(&mut self, id: FlowId, entry: &Entry) {
        let flow = &mut self.flows[id];
        let up = flow.up.update(entry.from_client, flow.headers);
        let down = flow.down.update(entry.from_backend, flow.headers);
        let was_active_at = flow.active_at.get();
        let is_open = entry.state != FlowState::Closed && flow.opening.is_none();
        let is_active = self.count_activity(id, [up.packets, down.packets], is_open);
        let flow = &mut self.flows[id];
        if is_active {
            flow.active_at = self.now.into();
        }
        flow.rule.stats.shard(self.worker.index).record_bytes(up.bytes, down.bytes);
        if flow.is_udp() {
            return self.observe_datagrams(id, entry, up, down, was_active_at);
        }
        if down.bytes > 0
            && let Some(lease) = &flow.lease
        {
            let is_first = flow.down.total().bytes == down.bytes;
            lease.report_data_received(is_first);
            if is_first {
                lease.report_to_comparison(
                    flow.sample.take(),
                    RequestResult::Served,
                    (self.now, self.now),
                );
            }
        }
    }

    /// Describes the entry for the flow's current backend.
    pub(super) fn new_entry(&mut self, id: FlowId) -> io::Result<NewFlow> {
        let flow = &self.flows[id];
        // The selection excludes such backends, but the pool may have changed since.
        let is_reachable = |backend| {
            NatObstacle::is_reachable(&BackendSocket::Tcp(backend), flow.key.client.ip(), &[])
        };
        let Some(mut backend) = flow.backend().filter(|backend| is_reachable(*backend)) else {
            return Err(io::Error::from_raw_os_error(libc::EADDRNOTAVAIL));
        };
        backend.set_ip(backend.ip().to_canonical());
        let source = if flow.rule.plan.forwarding.preserves_client_ip() {
            None
        } else {
            Some(self.routes.source(
                &*self.edge.kernel,
                flow.key.listener.ip(),
                backend,
                self.now,
            )?)
        };
        let entry = NewFlow {
            key: flow.key(),
            backend,
            source,
            tag: start_tag(self.now.saturating_duration_since(flow.started_at.get())),
        };
        self.flows[id].backend = Some(backend.into());
        Ok(entry)
    }

    /// Why the flow must be cut, if it must. A UDP flow leaves a failed backend instead.
    pub(super) fn cut_outcome(&self, id: FlowId) -> Option<Outcome> {
        let flow = &self.flows[id];
        if self.snapshot.bans.load().cuts(flow.key.client.ip()) {
            return Some(Outcome::new(Reason::BanCut, Side::Proxy));
        }
        let reason = flow.lease.as_ref()?.cut_reason(|| flow.selected_at.get())?;
        (!flow.is_udp() || reason == CutReason::Drained).then(|| reason.into())
    }

    /// Resets both ends of each flow, and ends it with its outcome.
    pub(super) fn cut(&mut self, cuts: &[(FlowId, Outcome)]) {
        if !cuts.is_empty() {
            self.end_flows(cuts, Operation::Cut);
            self.send_challenges();
        }
    }

    /// Applies `operation` to the entry of each flow, and ends the flow with its outcome.
    pub(super) fn end_flows(&mut self, flows: &[(FlowId, Outcome)], operation: Operation) {
        for chunk in flows.chunks(MAX_POLLED_FLOWS) {
            let with_entry =
                chunk.iter().map(|(id, _)| &self.flows[*id]).filter(|flow| flow.has_entry);
            let keys = Vec::from_iter(with_entry.map(Flow::key));
            // If that fails, the flows still exist, and must continue to count.
            let Some(entries) = self.edge.apply(operation, &keys) else { continue };
            for &(id, outcome) in chunk {
                let entry = entries.get(&self.flows[id].key());
                if let Some(entry) = entry {
                    self.count_traffic(id, &Entry { state: FlowState::Closed, ..*entry });
                }
                if operation == Operation::Cut {
                    self.reject_syn(id);
                    if let Some(connection) = connection_to_reset(&self.flows[id], entry) {
                        self.start_closing(id, connection);
                    }
                }
                self.finish(id, outcome);
            }
        }
    }

    /// Whether the flow's entry must outlast the kernel's timeout. Without counters or an
    /// `idle_timeout`, nothing else would end the flow of a client that has vanished.
    fn must_keep_entry(&self, flow: &Flow) -> bool {
        let max_idle = flow.rule.plan.idle_timeout.max(ESTABLISHED_TIMEOUT);
        !flow.lacks_counters()
            && !flow.has_finished_dns_exchange()
            && self.now.saturating_duration_since(flow.active_at.get()) < max_idle
    }

    /// Ends those of the freshly polled `ids` that are idle or dead, or whose address has moved away.
    /// It also repeats the cuts that the kernel did not accept.
    fn expire(&mut self, ids: &[FlowId]) {
        let (mut cuts, mut moved, mut remaining) = (Vec::new(), Vec::new(), Vec::new());
        for &id in ids {
            let Some(flow) = self.flows.get(id) else { continue };
            let timeout = flow.rule.plan.idle_timeout;
            let is_idle = !timeout.is_zero()
                && !flow.lacks_counters()
                && self.now.saturating_duration_since(flow.active_at.get()) >= timeout;
            let address = flow.key.listener.ip();
            match self.routes.absence(&*self.edge.kernel, address, self.now) {
                // The reader of a journal knows whether another node has taken the address.
                Some(absence)
                    if absence >= MAX_ABSENCE && !self.journals.contains_key(&address) =>
                {
                    moved.push(id);
                }
                // The flow may be active on another node, where a reset would end it.
                Some(_) => {}
                None if self.is_handed_over(flow) => {}
                None if is_idle => cuts.push((id, Outcome::new(Reason::IdleTimeout, Side::Proxy))),
                None => match self.cut_outcome(id) {
                    Some(outcome) => cuts.push((id, outcome)),
                    None => remaining.push(id),
                },
            }
        }
        self.cut(&cuts);
        self.end_moved_flows(&moved);
        self.probe_silent_ends(&remaining);
    }

    /// Makes UDP flows follow their current rule, and finds the backends of adopted TCP flows that
    /// the pool did not have before. Other TCP flows keep the rule under which they started.
    fn revalidate(&mut self) {
        self.revalidated_at = self.now;
        if self.is_empty() {
            return;
        }
        let snapshot = Arc::clone(&self.snapshot);
        for rule in snapshot.rules.iter().filter(|rule| rule.plan.forwarding.is_kernel()) {
            self.backends_of(rule);
        }
        if !std::mem::take(&mut self.needs_revalidation) {
            return;
        }
        let (mut cuts, mut leaving) = (Vec::new(), Vec::new());
        for id in Vec::from_iter(self.flows.ids(OPEN)) {
            let flow = &self.flows[id];
            let outcome = if flow.is_udp() {
                // A cut is recorded at the backend that the flow is about to leave.
                self.cut_outcome(id).or_else(|| self.revalidate_udp(id, &mut leaving))
            } else if flow.lease.is_none() {
                self.attach_backend(id)
            } else {
                None
            };
            cuts.extend(outcome.map(|outcome| (id, outcome)));
        }
        self.leave_backends(&leaving);
        self.cut(&cuts);
    }

    /// Reports a TCP flow that the backend closed immediately, before the client did, and without
    /// sending data.
    fn report_early_close(&self, id: FlowId, entry: &Entry) {
        let flow = &self.flows[id];
        let connected_at =
            flow.started_at.get() + from_micros(flow.wait_us) + from_micros(flow.connect_us);
        if entry.ending.is_some_and(|ending| ending.by_backend)
            && flow.attempts > 0
            && self.now < connected_at + EARLY_CLOSE_THRESHOLD
            && flow.headers.explain(entry.from_backend)
            && let Some(lease) = flow.health_lease()
        {
            lease.report_silent_close(flow.key.client.ip());
        }
    }
}

/// The tag of an entry: the start of its flow in Unix seconds, from which another process derives
/// the flow's age.
pub(super) fn start_tag(age: Duration) -> u32 {
    (time::unix_ms() / 1000).saturating_sub(age.as_secs()) as u32
}

/// The connection whose ends need resets when `flow` is cut. `entry` is its state before the cut.
fn connection_to_reset(flow: &Flow, entry: Option<&Entry>) -> Option<FlowCopy> {
    let Some(entry) = entry else { return flow.connection() };
    let has_ends = !matches!(entry.state, FlowState::Unanswered | FlowState::Closed);
    (has_ends && !flow.is_udp()).then(|| entry.into())
}

/// The outcome of a flow whose entry is closed or gone.
fn outcome_of(ending: Option<Ending>) -> Outcome {
    let Some(Ending { by_backend, is_reset }) = ending else {
        return Outcome::new(Reason::FlowLost, Side::Proxy);
    };
    match (by_backend, is_reset) {
        (false, false) => Outcome::new(Reason::Ok, Side::Client),
        (true, false) => Outcome::new(Reason::Ok, Side::Upstream),
        (false, true) => Outcome::new(Reason::ClientReset, Side::Client),
        (true, true) => Outcome::new(Reason::UpstreamReset, Side::Upstream),
    }
}
