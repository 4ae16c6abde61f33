//! The shared state of a pool. Every change to its backends updates [`PoolState`] under one lock
//! and is published as a new [`BackendSet`]. The lock is never held across an await, and a
//! successful dial does not take it.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::backend::{BackendCounters, FailureObserver};
use super::backend_set::BackendSet;
use super::check::ProbeResult;
use super::deps::PoolDeps;
use super::plan::{OnDown, PoolPlan};
use super::queue::SharedQueue;
use super::request_cap::RequestCap;
use super::session_health::CutReason;
use super::state::{BackendEntry, PoolState};
use super::subset::SetInputs;
use crate::base::events::EventKind;
use crate::base::{BackendKey, Publisher, time};
use crate::health::{Transition, Verdict, Vote};

mod backends;
mod checker;
mod circuits;
mod dns;

pub(super) use circuits::{ProbeRequest, StartedProbe};

/// If a backend could not be ejected, the next attempt follows after this many further failures.
/// This keeps a storm of failures from making workers contend for the pool's lock.
const EJECTION_RETRY: u32 = 64;

/// The log target, which `log.level` filters can name.
const LOG: &str = "tidegate::upstream::core";

/// The counters of each address that is still referenced. They keep connection limits accurate
/// across reloads and DNS changes.
pub(super) type CountersByAddress = Arc<Mutex<HashMap<SocketAddr, Weak<BackendCounters>>>>;

/// The state that a pool's dials and background tasks share.
pub(super) struct PoolInner {
    pub(super) plan: PoolPlan,
    pub(super) deps: PoolDeps,
    pub(super) queue: SharedQueue,
    pub(super) counters_by_address: CountersByAddress,
    pub(super) state: Mutex<PoolState>,
    pub(super) publisher: Publisher<BackendSet>,
    /// True once every backend has had its first check and every name its first lookup.
    pub(super) ready: watch::Sender<bool>,
    /// Some backend is waiting for a probe request.
    pub(super) probe_due: AtomicBool,
    /// The number of backends with an open circuit.
    pub(super) open_circuits: AtomicU32,
    /// A retryable request has arrived since the last maintenance tick.
    pub(super) repeatable_came: AtomicBool,
    /// The limit on concurrent requests.
    pub(super) request_cap: Option<RequestCap>,
    /// Notified when a timer such as an ejection or a slow start begins.
    pub(super) wake_keeper: Notify,
    /// Notified when open sessions are cut, so that their tasks can be woken.
    pub(super) cut: OnceLock<Arc<Notify>>,
    pub(super) seed: u64,
    /// Runs the health checks and DNS lookups.
    pub(super) runtime: Handle,
}

impl PoolInner {
    /// Applies the result of a check that took `took`.
    pub(super) fn apply_check(
        &self,
        address: SocketAddr,
        found: ProbeResult,
        took: Duration,
        now: Instant,
    ) {
        let mut state = self.state.lock();
        let Some(entry) = state.find(address) else { return };
        let (good, message) = match found {
            ProbeResult::Good(message) => (true, message),
            ProbeResult::Bad(message) => (false, message),
            // Neither a success nor a failure: a node that runs out of file descriptors must not
            // mark its backends down or report them as down to its peers.
            ProbeResult::Inconclusive(message) => return entry.health.last_check = message,
        };
        let checked = entry.health.tracker.record_check(good, took, &self.plan.check, now);
        if let Some(result) = checked.result {
            entry.verdict.record(now, result);
        }
        if let Some(transition) = checked.transition {
            self.apply_transition(entry, transition, &message, now);
        }
        entry.health.last_check = message;
        self.refresh(&mut state, now, false);
        if checked.transition.is_some() {
            // A slow start may have begun, and the maintenance task advances it.
            self.wake_keeper.notify_one();
        }
    }

    /// Applies a change of verdict, caused by local checks or by the peers' votes.
    fn apply_transition(
        &self,
        entry: &mut BackendEntry,
        transition: Transition,
        reason: &str,
        now: Instant,
    ) {
        let Transition { verdict, first } = transition;
        if verdict == Verdict::Up && (!first || entry.health.late) {
            entry.health.slow_start.begin(now);
        }
        // The backend went down and came back, probably by restarting. The cause of its ejection is
        // gone, so the ejection ends early.
        if verdict == Verdict::Up && !first {
            entry.health.ejection.cancel(now);
            entry.hasten_probe(now);
        }
        let (rule, name) = (&self.plan.rule, &entry.backend.name);
        let (address, state) = (entry.address(), verdict.label());
        // A new backend coming up is not an event.
        if verdict == Verdict::Down || !first {
            let kind = match verdict {
                Verdict::Up => EventKind::BackendUp,
                Verdict::Down => EventKind::BackendDown,
            };
            self.tell(kind, address, &format!("is {state}: {reason}"));
        }
        match verdict {
            Verdict::Up => {
                tracing::info!(target: LOG, %rule, %address, %name, reason, "backend is {state}")
            }
            Verdict::Down => {
                tracing::warn!(target: LOG, %rule, %address, %name, reason, "backend is {state}");
                if self.plan.on_down == OnDown::Reset {
                    self.cut_sessions(&entry.backend.counters, CutReason::Down, now);
                }
            }
        }
    }

    /// Publishes an event about a backend.
    pub(super) fn tell(&self, kind: EventKind, address: SocketAddr, what: &str) {
        let rule = &self.plan.rule;
        let text = format!("backend {address} of {rule} {what}");
        self.deps.events.tell(kind, format_args!("{rule}/{address}"), text);
    }

    /// Closes the open sessions of a backend.
    pub(super) fn cut_sessions(&self, counters: &BackendCounters, reason: CutReason, now: Instant) {
        let connections = counters.active();
        counters.cuts.cut(reason, now);
        if let Some(cut) = self.cut.get() {
            cut.notify_one();
        }
        if connections > 0 {
            let (rule, address) = (&self.plan.rule, counters.address);
            tracing::info!(target: LOG, %rule, %address, connections, "closing active connections to the backend");
        }
    }

    /// Whether other nodes check the backend at `address`.
    pub(super) fn delegated(&self, address: SocketAddr) -> bool {
        let mut state = self.state.lock();
        state.find(address).is_some_and(|entry| entry.health.tracker.delegated())
    }

    /// Starts checking a delegated backend locally, after a connect to it has failed.
    pub(super) fn take_over_checks(&self, counters: &BackendCounters, now: Instant) {
        let mut state = self.state.lock();
        let Some(entry) = state.find(counters.address) else { return };
        counters.delegated.store(false, Ordering::Relaxed);
        if entry.health.tracker.connect_failed(&self.plan.check, now) {
            entry.poke.notify_one();
        }
    }

    /// Ejects a backend after `in_a_row` consecutive failures, if the outlier settings allow it.
    pub(super) fn eject_failing(
        &self,
        counters: &BackendCounters,
        reason: &str,
        in_a_row: u32,
        now: Instant,
    ) {
        if self.open_failing(counters, reason, in_a_row, now) {
            return;
        }
        let outlier = &self.plan.outlier;
        if outlier.failures == 0 || in_a_row < outlier.failures {
            return;
        }
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        let Some(length) = state.eject(counters.address, &self.plan, now) else { return };
        counters.failures_in_a_row.store(0, Ordering::Relaxed);
        counters.silent_ends.clear();
        let what = format!("is ejected for {} s: {reason}, {in_a_row} in a row", length.as_secs());
        self.tell(EventKind::BackendEjected, counters.address, &what);
        tracing::warn!(
            target: LOG,
            rule = %self.plan.rule,
            address = %counters.address,
            failures = in_a_row,
            seconds = length.as_secs_f64(),
            "backend is ejected: {reason}"
        );
        self.refresh(&mut state, now, false);
        drop(state);
        self.wake_keeper.notify_one();
    }

    /// Applies expired timers and returns when the next one is due.
    pub(super) fn tick(&self, now: Instant) -> Option<Instant> {
        let mut state = self.state.lock();
        for entry in state.backends_mut() {
            if entry.health.ejection.readmit(now) {
                entry.health.slow_start.begin(now);
                let (rule, address) = (&self.plan.rule, entry.address());
                self.tell(
                    EventKind::BackendReadmitted,
                    address,
                    "is back in service after its ejection",
                );
                tracing::info!(target: LOG, %rule, %address, "backend ejection ended");
            }
        }
        self.tick_circuits(&mut state, now);
        self.refresh(&mut state, now, false);
        let circuits = self.next_circuit_change(&state, now);
        state.next_change(&self.plan, now).into_iter().chain(circuits).min()
    }

    /// Reads the peers' votes and applies them.
    pub(super) fn apply_votes(&self, now: Instant) {
        if self.plan.check.kind.is_none() {
            return;
        }
        // Call the vote source outside the lock, because its implementation is arbitrary.
        let sharing = self.deps.peers.check_sharing();
        let keys: Vec<BackendKey> =
            self.state.lock().backends().map(|entry| entry.verdict.key().clone()).collect();
        let votes: HashMap<SocketAddr, (u64, Vec<Vote>)> = keys
            .into_iter()
            .map(|key| (key.address, (key.id(), self.deps.peers.votes(&key))))
            .collect();
        let mut state = self.state.lock();
        for entry in state.backends_mut() {
            let Some((id, votes)) = votes.get(&entry.address()) else { continue };
            let effect = entry.health.tracker.apply_votes(*id, votes.clone(), &sharing, now);
            let delegated = entry.health.tracker.delegated();
            entry.backend.counters.delegated.store(delegated, Ordering::Relaxed);
            if let Some(transition) = effect.transition {
                entry.verdict.outdate();
                self.apply_transition(
                    entry,
                    transition,
                    "reported by a majority of the nodes that check it",
                    now,
                );
            }
            if effect.doubted {
                let (rule, address) = (&self.plan.rule, entry.address());
                tracing::info!(target: LOG, %rule, %address, "most peers report the backend down; halving its weight and checking it now");
            }
            if effect.check_now {
                entry.poke.notify_one();
            }
        }
        self.refresh(&mut state, now, false);
    }

    /// Publishes a new backend set if anything in it has changed.
    pub(super) fn refresh(&self, state: &mut PoolState, now: Instant, backends_changed: bool) {
        if state.closed {
            return;
        }
        if state.is_ready(&self.plan) {
            // Readiness never reverts. A backend that is added later is checked before use anyway.
            self.ready.send_if_modified(|ready| !std::mem::replace(ready, true));
        }
        let eligibility = state.eligibility(&self.plan, now);
        let last_resort = state.last_resort(&self.plan);
        let before = self.publisher.current();
        if !backends_changed
            && eligibility == state.eligibility
            && last_resort == before.inputs().last_resort
        {
            return;
        }
        let set = BackendSet::new(SetInputs {
            policy: self.plan.policy,
            panic_threshold: self.plan.panic_threshold,
            backends: state.backends().map(|entry| Arc::clone(&entry.backend)).collect(),
            eligibility: eligibility.clone(),
            last_resort,
            unresolved: state.unresolved_names(),
        });
        state.eligibility = eligibility;
        set.mark_in_use(&before);
        if set.panic() != before.panic() {
            let rule = &self.plan.rule;
            match set.panic() {
                true => {
                    tracing::warn!(target: LOG, %rule, "panic mode: too few healthy backends, using all backends")
                }
                false => {
                    tracing::info!(target: LOG, %rule, "panic mode ended: enough backends are healthy")
                }
            }
        }
        self.publisher.publish(set);
        // A backend that came up has slots for queued connections.
        self.queue.set_changed();
    }

    /// Stops all tasks and drops the verdicts. The last backend set remains for dials in flight.
    pub(super) fn close(&self) {
        let removed = {
            let mut state = self.state.lock();
            state.closed = true;
            self.publisher.current().mark_unused();
            (std::mem::take(&mut state.listed), std::mem::take(&mut state.dns_tasks))
        };
        // Drop outside the lock: the last reference to a verdict entry removes it from the table.
        drop(removed);
    }
}

impl FailureObserver for PoolInner {
    fn request_failed(&self, backend: &BackendCounters, reason: &dyn fmt::Display, in_a_row: u32) {
        let (rule, address) = (&self.plan.rule, backend.address);
        tracing::debug!(target: LOG, %rule, %address, %reason, "request failed");
        let beyond = in_a_row.checked_sub(self.failures_allowed());
        if beyond.is_some_and(|beyond| beyond.is_multiple_of(EJECTION_RETRY)) {
            let reason = format!("requests failed ({reason})");
            self.eject_failing(backend, &reason, in_a_row, time::now());
        }
    }

    fn sessions_ended_silently(&self, backend: &BackendCounters, clients: u32) {
        let reason = "sessions closed immediately without data";
        self.eject_failing(backend, reason, clients, time::now());
    }
}
