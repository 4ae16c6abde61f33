//! A listener's view of its rule. Flows can last indefinitely, so they follow the current rule
//! instead of keeping the rule under which they started. A rule on probation applies only to new
//! flows, because a rollback could not return a flow to its backend and port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use tidegate_base::common::{ListenAddr, time};
use tidegate_limits::Permit;

use super::backends::{RuleBackends, pool_of};
use super::clock::{Clock, Timestamp};
use super::flow::{FlowRecord, Limits, Traffic};
use crate::plan::{BalanceEach, UdpPlan};
use crate::rule::{Rule, Snapshot};
use crate::stats::Shard;
use crate::stats::udp::{DatagramCounts, DropReason};
use crate::upstream::{DialError, FlowBackend};
use crate::worker::context::WorkerContext;

pub(super) struct RuleContext {
    pub(super) worker: Arc<WorkerContext>,
    pub(super) address: ListenAddr,
    pub(super) snapshot: Arc<Snapshot>,
    /// The listener's rule, or its last rule if a reload has removed it.
    pub(super) rule: Arc<Rule>,
    pub(super) plan: UdpPlan,
    pub(super) backends: RuleBackends,
    /// Incremented when the rule or its backends change.
    pub(super) version: u32,
    /// The version in which the rule last changed.
    pub(super) rule_version: u32,
    pub(super) clock: Clock,
    committed: Option<CommittedRule>,
}

/// The rule that a rule on probation has replaced.
struct CommittedRule {
    rule: Arc<Rule>,
    plan: UdpPlan,
    backends: RuleBackends,
    replaced_at: Timestamp,
}

/// The rule that applies to one flow.
#[derive(Clone, Copy)]
pub(super) struct FlowRule<'a> {
    pub(super) rule: &'a Rule,
    pub(super) plan: &'a UdpPlan,
    pub(super) backends: &'a RuleBackends,
}

impl RuleContext {
    /// Returns `None` if no rule is published for `address`.
    pub(super) fn new(worker: &Arc<WorkerContext>, address: ListenAddr) -> Option<Self> {
        let snapshot = Arc::clone(&worker.snapshot.load());
        let rule = Arc::clone(snapshot.by_udp_listener.get(&address)?);
        Some(RuleContext {
            worker: Arc::clone(worker),
            address,
            snapshot,
            plan: rule.plan.udp.unwrap_or_default(),
            backends: RuleBackends::new(&rule),
            rule,
            version: 1,
            rule_version: 1,
            clock: Clock::new(time::now()),
            committed: None,
        })
    }

    /// Reads the clock, the rule and its backends. After a reload, returns the previous rule.
    pub(super) fn refresh(&mut self) -> Option<Arc<Rule>> {
        self.clock.set(time::now());
        // The probation can start or end while the snapshot is loaded.
        let was_on_probation = self.worker.is_on_probation.load(SeqCst);
        let (snapshot, mut previous) = (self.worker.snapshot.load(), None);
        let is_on_probation = was_on_probation || self.worker.is_on_probation.load(SeqCst);
        if !Arc::ptr_eq(&snapshot, &self.snapshot) {
            self.snapshot = Arc::clone(&snapshot);
            if let Some(rule) = snapshot.by_udp_listener.get(&self.address) {
                // The new rule may still be rolled back, so existing flows keep the previous rule.
                if is_on_probation && self.committed.is_none() {
                    self.committed = Some(CommittedRule {
                        rule: Arc::clone(&self.rule),
                        plan: self.plan,
                        backends: RuleBackends::new(&self.rule),
                        replaced_at: self.clock.now,
                    });
                }
                previous = Some(std::mem::replace(&mut self.rule, Arc::clone(rule)));
                self.plan = rule.plan.udp.unwrap_or_default();
                self.version += 1;
                self.rule_version = self.version;
            }
        }
        // After a commit or a rollback, all flows use the current rule.
        if self.committed.take_if(|_| !is_on_probation).is_some() {
            self.version += 1;
            self.rule_version = self.version;
        }
        if !self.backends.is_current(&self.rule) {
            self.backends = RuleBackends::new(&self.rule);
            self.version += 1;
        }
        previous
    }

    /// The rule that applies to `flow`. While a reload can still be rolled back, a flow that
    /// started before it keeps the previous rule.
    pub(super) fn rule_of(&self, flow: &FlowRecord) -> FlowRule<'_> {
        match self.committed.as_ref().filter(|rule| flow.started_at < rule.replaced_at) {
            Some(CommittedRule { rule, plan, backends, .. }) => FlowRule { rule, plan, backends },
            None => FlowRule { rule: &self.rule, plan: &self.plan, backends: &self.backends },
        }
    }

    /// The address to which `flow` sends its datagrams for `backend`.
    pub(super) fn destination(&self, flow: &FlowRecord, backend: &FlowBackend) -> SocketAddr {
        let mut address = backend.address();
        if self.rule_of(flow).rule.plan.keep_port {
            address.set_port(flow.addresses.local.port());
        }
        address
    }

    /// Whether the failures of `flow` count against `backend`. With `keep_port`, any client can
    /// choose a closed port, so only the configured port counts.
    pub(super) fn affects_health(&self, flow: &FlowRecord, backend: &FlowBackend) -> bool {
        self.destination(flow, backend) == backend.address()
    }

    /// Reports a refused or undeliverable datagram of `flow`, and returns it as a connect error.
    pub(super) fn report_unreachable(
        &self,
        flow: &FlowRecord,
        backend: &FlowBackend,
        error: io::Error,
    ) -> DialError {
        if !self.affects_health(flow, backend) {
            return backend.connect_error(error);
        }
        pool_of(self.rule_of(flow).rule, backend).report_unreachable(backend, error)
    }

    /// The idle timeout of all flows. While a reload can still be rolled back, the longer of the
    /// old and the new timeout applies, because all flows share one expiry order.
    pub(super) fn idle_timeout(&self) -> Duration {
        let committed = self.committed.as_ref().map(|committed| committed.rule.plan.idle_timeout);
        self.rule.plan.idle_timeout.max(committed.unwrap_or_default())
    }

    /// Combines `permit` with the bandwidth limits of the flow's client.
    pub(super) fn limits(&self, flow: &FlowRecord, permit: Option<Permit>) -> Option<Box<Limits>> {
        let (pacers, client) = (self.rule_of(flow).rule.client_pacers.as_ref(), flow.client().ip());
        let pacer = pacers.map(|pacers| pacers.for_address(client, self.clock.instant));
        (permit.is_some() || pacer.is_some()).then(|| Box::new(Limits { _permit: permit, pacer }))
    }

    pub(super) fn stats(&self) -> &Shard {
        self.rule.stats.shard(self.worker.index)
    }

    pub(super) fn count_upload(&self, traffic: Traffic) {
        self.datagram_counts().up.fetch_add(traffic.datagrams, Relaxed);
        self.stats().record_bytes(traffic.bytes, 0);
    }

    pub(super) fn count_download(&self, traffic: Traffic) {
        self.datagram_counts().down.fetch_add(traffic.datagrams, Relaxed);
        self.stats().record_bytes(0, traffic.bytes);
    }

    pub(super) fn count_drops(&self, reason: DropReason, count: usize) {
        self.datagram_counts().dropped[reason as usize].fetch_add(count as u64, Relaxed);
    }

    fn datagram_counts(&self) -> &DatagramCounts {
        self.rule.stats.udp().shard(self.worker.index)
    }
}

impl FlowRule<'_> {
    pub(super) fn balances_flows(self) -> bool {
        self.plan.balance_each == BalanceEach::Flow
    }

    /// The number of responses that each datagram must get.
    pub(super) fn expected_responses(self) -> u32 {
        self.plan.responses.unwrap_or(0)
    }
}
