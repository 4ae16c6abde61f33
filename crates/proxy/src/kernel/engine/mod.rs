//! The table of kernel flows, and the turn in which packets, events and time are applied to it.
//!
//! A flow enters through [`Engine::insert`] and leaves through [`Engine::take`], which keep all
//! counts and indexes consistent.

mod closing;
mod dns;
mod liveness;
mod rejections;
mod reporting;
mod retry;
mod tcp;
mod transfer;
mod udp;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tidegate_base::common::RuleName;
use tidegate_netfilter::{Batch, CreateError, Event, FlowKey, Packet, Protocol};

use self::closing::Closings;
use self::liveness::Liveness;
use super::edge::{Disposal, Edge, Kernel};
use super::flow::Flow;
use super::routes::{Routes, RuleBackends, rule_for};
use super::suspicion::{SeenSyns, Suspicion};
use super::witnesses::Witnesses;
use crate::access_log::flood::FloodLines;
use crate::copies::FlowChange;
use crate::rule::{Rule, Snapshot};
use crate::udp::retries::Retries;
use crate::udp::table::{FlowId, FlowTable, Stage};
use crate::udp::wakeups::Wakeups;
use crate::upstream::{AttemptResult, DialError};
use crate::worker::context::WorkerContext;
use crate::worker::kernel_link::KernelLink;

/// The table's list of the TCP flows that are not verified yet.
const OPENING: Stage = Stage::Single;
/// The table's list of all other flows, in the order in which they are polled.
const OPEN: Stage = Stage::TwoWay;

/// Maximum number of TCP flows that are not verified yet. The listeners take any further clients,
/// and verify them with SYN cookies.
pub(super) const MAX_OPENINGS: usize = if cfg!(test) { 64 } else { 8192 };

/// The time between turns while flows are being opened. It bounds the delay before a retry.
const BUSY_INTERVAL: Duration = Duration::from_millis(5);
/// How long turns stay frequent after a flow was being opened.
const BUSY_PERIOD: Duration = Duration::from_millis(100);
/// The time between two checks of the timeouts.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const WAKEUPS_PER_TURN: usize = 256;

/// All kernel flows of this process.
pub(super) struct Engine {
    worker: Arc<WorkerContext>,
    link: Arc<KernelLink>,
    edge: Edge,
    snapshot: Arc<Snapshot>,
    now: Instant,
    flows: FlowTable<Flow>,
    hasher: RandomState,
    opening_count: usize,
    rules: HashMap<RuleName, RuleState>,
    seen_syns: SeenSyns,
    witnesses: Witnesses,
    liveness: Liveness,
    closings: Closings,
    routes: Routes,
    batch: Batch,
    /// The first packets since the last call of [`Engine::take_packet_count`].
    packet_count: u32,
    wakeups: Arc<Wakeups>,
    woken: Vec<FlowId>,
    retries: Retries<FlowId, Packet>,
    /// The UDP flows that try another backend in the next turn, with the error of the last backend.
    refused: BTreeMap<FlowId, Option<DialError>>,
    /// The additional polls of DNS flows, by their time.
    dns_polls: BTreeSet<(Instant, FlowId)>,
    journals: HashMap<IpAddr, Vec<FlowChange>>,
    /// The addresses whose first packets are dropped.
    paused: Vec<IpAddr>,
    flood_lines: FloodLines,
    busy_until: Instant,
    scanned_at: Instant,
    /// Flows that were last polled before this time may have lost an event.
    events_lost_at: Instant,
    /// A rule or its backends have changed since the flows were last compared with them.
    needs_revalidation: bool,
    revalidated_at: Instant,
}

/// The engine's state for one rule name.
#[derive(Default)]
struct RuleState {
    flow_count: u32,
    suspicion: Suspicion,
    /// The UDP flows whose source may be forged, in eviction order: first the flows with a single
    /// datagram, and then by start time.
    evictable: BTreeSet<(bool, Instant, FlowId)>,
    backends: Option<Arc<RuleBackends>>,
}

impl Engine {
    pub(super) fn new(
        worker: Arc<WorkerContext>,
        link: Arc<KernelLink>,
        kernel: Box<dyn Kernel>,
        now: Instant,
    ) -> Self {
        Engine {
            snapshot: worker.snapshot.load_full(),
            edge: Edge::new(kernel, Arc::clone(&link)),
            worker,
            link,
            now,
            flows: FlowTable::new(),
            hasher: RandomState::new(),
            opening_count: 0,
            rules: HashMap::new(),
            seen_syns: SeenSyns::default(),
            witnesses: Witnesses::default(),
            liveness: Liveness::default(),
            closings: Closings::default(),
            routes: Routes::default(),
            batch: Batch::default(),
            packet_count: 0,
            wakeups: Arc::default(),
            woken: Vec::new(),
            retries: Retries::new(),
            refused: BTreeMap::new(),
            dns_polls: BTreeSet::new(),
            journals: HashMap::new(),
            paused: Vec::new(),
            flood_lines: FloodLines::default(),
            busy_until: now,
            scanned_at: now,
            events_lost_at: now,
            needs_revalidation: false,
            revalidated_at: now,
        }
    }

    /// Applies the pending events, one batch of packets and the timeouts. Returns whether the next
    /// turn should follow immediately.
    pub(super) fn turn(&mut self, now: Instant) -> bool {
        self.set_time(now);
        let refused = Vec::from_iter(self.refused.keys().copied());
        let mut batch = self.receive();
        // Events come first, because a new packet may reuse the addresses of a flow that has ended.
        for event in batch.events.drain(..) {
            self.handle_event(event);
        }
        if !batch.segments.is_empty() {
            self.handle_segments(&std::mem::take(&mut batch.segments));
        }
        for packet in batch.copies.drain(..) {
            if let Some(id) = self.find(&packet.key) {
                self.keep_copy(id, &packet);
            }
        }
        for id in refused {
            self.retry_udp(id);
        }
        for id in std::mem::take(&mut self.woken) {
            self.drive(id);
        }
        self.handle_packets(&mut batch);
        if now >= self.scanned_at + SCAN_INTERVAL {
            self.scanned_at = now;
            self.scan_openings();
            self.maintain_flows();
            self.decide_silent_flows();
            self.maintain_closings();
        }
        self.flush();
        let has_more = batch.more || !self.refused.is_empty();
        self.batch = batch;
        has_more
    }

    /// Sets the time, and reads the current rules.
    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = now;
        let snapshot = self.worker.snapshot.load();
        if !Arc::ptr_eq(&snapshot, &self.snapshot) {
            self.snapshot = Arc::clone(&snapshot);
            self.needs_revalidation = true;
            self.rules.retain(|name, state| state.flow_count > 0 || snapshot.rule(name).is_some());
        }
    }

    /// The time until the next turn, unless a packet arrives first.
    pub(super) fn turn_interval(&self) -> Duration {
        if self.opening_count > 0 || self.now < self.busy_until {
            BUSY_INTERVAL
        } else if self.is_empty() && !self.is_closing() {
            IDLE_INTERVAL
        } else {
            SCAN_INTERVAL
        }
    }

    /// Ready when a waiting flow can continue in the next turn.
    pub(super) fn poll_wakeups(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.woken.extend(self.wakeups.take(cx, WAKEUPS_PER_TURN));
        if self.woken.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// The number of first packets since the last call.
    pub(super) fn take_packet_count(&mut self) -> u32 {
        std::mem::take(&mut self.packet_count)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.flows.count() == 0
    }

    pub(super) fn report_error(&mut self, action: &str, error: &dyn fmt::Display) {
        self.edge.report_error(action, error);
    }

    fn receive(&mut self) -> Batch {
        let mut batch = std::mem::take(&mut self.batch);
        let result = self.edge.kernel.receive(&mut batch);
        if self.edge.check("cannot read packets and events", result).is_none() {
            (batch.more, self.events_lost_at) = (false, self.now);
        }
        if batch.dropped > 0 {
            self.link.dropped_packets.fetch_add(std::mem::take(&mut batch.dropped), Relaxed);
        }
        // An ICMP error does not name its backend. All of a flow's errors in one batch predate the
        // retry that the first error causes, so they must not count against the next backend.
        let mut unreachable = BTreeSet::new();
        batch.events.retain(|event| match event {
            Event::Unreachable(key) => unreachable.insert(*key),
            _ => true,
        });
        batch
    }

    fn handle_event(&mut self, event: Event) {
        let (key, entry) = match &event {
            Event::Established(entry) | Event::Refused(entry) | Event::Ended(entry) => {
                (entry.key, Some(entry))
            }
            Event::Unreachable(key) => (*key, None),
            Event::Lost => {
                self.link.lost_events.fetch_add(1, Relaxed);
                self.events_lost_at = self.now;
                return;
            }
        };
        let Some(id) = self.find(&key) else { return };
        let flow = &self.flows[id];
        // The event may belong to an earlier attempt.
        if !flow.has_entry || entry.is_some_and(|entry| Some(entry.backend) != flow.backend()) {
            return;
        }
        match key.protocol {
            Protocol::Tcp => self.handle_tcp_event(id, &event),
            Protocol::Udp => self.handle_udp_event(id, &event),
        }
    }

    fn handle_packets(&mut self, batch: &mut Batch) {
        for packet in batch.packets.drain(..) {
            self.busy_until = self.now + BUSY_PERIOD;
            self.packet_count = self.packet_count.saturating_add(1);
            if !self.paused.contains(&packet.key.listener.ip()) {
                self.handle_packet(packet);
            }
        }
    }

    fn handle_packet(&mut self, packet: Packet) {
        let key = packet.key;
        if let Some(id) = self.flows.find(self.hasher.hash_one(key)) {
            // A collision of 64-bit hashes must not mix the packets of two clients.
            if self.flows[id].key() != key {
                return;
            }
            let is_consumed = match key.protocol {
                Protocol::Tcp => self.handle_repeated_syn(id, &packet),
                Protocol::Udp => self.handle_further_datagram(id, &packet),
            };
            if is_consumed {
                return;
            }
        }
        // A reload may have removed the rule, or made it a proxy rule.
        let Some(rule) = rule_for(&self.snapshot, &key).cloned() else {
            return self.edge.dispose(&packet, Disposal::Pass);
        };
        match key.protocol {
            Protocol::Tcp => self.start_tcp(packet, rule),
            Protocol::Udp => self.start_udp(&packet, rule),
        }
    }

    /// Sends the buffered packets. A flow whose entry the kernel rejects may try another backend.
    fn flush(&mut self) {
        loop {
            let failed = self.edge.take_failed_admissions();
            if failed.is_empty() {
                break;
            }
            for (key, error) in failed {
                let Some(id) = self.find(&key) else { continue };
                // These codes say that this host is to blame, and not the backend.
                let code = if matches!(error, CreateError::NoSourcePort) {
                    libc::EADDRNOTAVAIL
                } else {
                    libc::ENOBUFS
                };
                let error = std::io::Error::from_raw_os_error(code);
                match key.protocol {
                    Protocol::Tcp => self.fail_attempt(id, AttemptResult::Failed(error)),
                    Protocol::Udp => self.fail_locally(id, error),
                }
            }
        }
        self.link.flows.store(self.flows.count() as u64, Relaxed);
    }

    fn find(&self, key: &FlowKey) -> Option<FlowId> {
        self.flows.find(self.hasher.hash_one(key)).filter(|id| self.flows[*id].key() == *key)
    }

    fn all_ids(&self) -> impl Iterator<Item = FlowId> {
        self.flows.ids(OPENING).chain(self.flows.ids(OPEN))
    }

    /// Adds a flow whose hash is not in use.
    fn insert(&mut self, flow: Flow) -> FlowId {
        self.closings.cancel(&flow.key());
        self.opening_count += usize::from(flow.opening.is_some());
        flow.rule.stats.kernel.flows.fetch_add(1, Relaxed);
        state_of(&mut self.rules, &flow.rule).flow_count += 1;
        let stage = if flow.opening.is_some() { OPENING } else { OPEN };
        self.flows.insert(self.hasher.hash_one(flow.key()), stage, |_| flow)
    }

    /// Removes a flow from the table, but not from the kernel.
    fn take(&mut self, id: FlowId) -> Option<Flow> {
        self.flows.get(id)?;
        self.withdraw_copy(id);
        self.set_unverified(id, false);
        self.retries.take(id);
        self.refused.remove(&id);
        self.liveness.remove(id);
        let flow = self.flows.remove(id)?;
        self.opening_count -= usize::from(flow.opening.is_some());
        flow.rule.stats.kernel.flows.fetch_sub(1, Relaxed);
        state_of(&mut self.rules, &flow.rule).flow_count -= 1;
        Some(flow)
    }

    /// Sets whether the flow holds limits although its source may be forged.
    fn set_unverified(&mut self, id: FlowId, is_unverified: bool) {
        let flow = &mut self.flows[id];
        if !std::mem::replace(&mut flow.is_unverified, is_unverified) && !is_unverified {
            return;
        }
        let (state, started_at) = (state_of(&mut self.rules, &flow.rule), flow.started_at.get());
        if !flow.is_udp() {
            return state.suspicion.set_unverified(
                flow.key.client.ip(),
                (started_at, id),
                is_unverified,
            );
        }
        for has_repeated in [false, true] {
            state.evictable.remove(&(has_repeated, started_at, id));
        }
        if is_unverified {
            state.evictable.insert((flow.up.total().packets > 1, started_at, id));
        }
    }

    /// The current backends of `rule`.
    fn backends_of(&mut self, rule: &Rule) -> Arc<RuleBackends> {
        let cached = &mut state_of(&mut self.rules, rule).backends;
        if let Some(backends) = cached.as_ref().filter(|backends| backends.is_current(rule)) {
            return Arc::clone(backends);
        }
        self.needs_revalidation = true;
        let local_ips = self.routes.local_ips(&*self.edge.kernel, self.now);
        Arc::clone(cached.insert(Arc::new(RuleBackends::new(rule, &local_ips))))
    }
}

fn state_of<'a>(rules: &'a mut HashMap<RuleName, RuleState>, rule: &Rule) -> &'a mut RuleState {
    rules.entry(rule.plan.name.clone()).or_default()
}
