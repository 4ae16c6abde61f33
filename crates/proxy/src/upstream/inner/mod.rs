//! The shared state of a pool. Every change to its backends updates [`PoolState`] under one lock
//! and is published as a new [`BackendSet`]. The lock is never held across an await, and a
//! successful dial does not take it.
//!
//! In a large pool, an event at one backend updates only that backend. The maintenance task then
//! publishes all such changes as one batch.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use tidegate_base::balance::ZoneDemand;
use tidegate_base::common::events::EventKind;
use tidegate_base::common::weak_map::WeakMap;
use tidegate_base::common::{BackendSocket, Publisher};
use tidegate_base::health::failover::Affinity;
use tidegate_base::health::{CheckSharing, Transition, Verdict};
use tokio::runtime::Handle;
use tokio::sync::{Notify, SetOnce};

use super::backend::BackendCounters;
use super::backend_set::BackendSet;
use super::carryover::SharedCarryover;
use super::deps::PoolDeps;
use super::health_checks::checker::Checker;
use super::passive_health::moved_clients::MovedClients;
use super::passive_health::sampler::Sampler;
use super::passive_health::session_health::CutReason;
use super::plan::{PoolPlan, ResetPolicy};
use super::selection::sticky_backend::StickyBackend;
use super::selection::subset::SetInputs;
use super::sources::dns::BackendNames;
use super::state::{BackendEntry, PoolState};
use super::waiting::queue::SharedQueue;
use super::waiting::request_cap::RequestCap;
use super::waiting::waiting_room::WaitingRoom;

mod backends;
mod checks;
mod circuits;
mod containers;
mod dns;
mod ejections;
mod fast_checks;
mod maintenance;
mod previous_entries;
mod readmission;
mod resets;
mod roles;
mod service;

pub(super) use circuits::{ProbeRequest, StartedProbe};
pub(super) use ejections::Evidence;
pub(super) use maintenance::Maintenance;

/// The log target, which `log.level` filters can name.
const LOG_TARGET: &str = "tidegate::upstream::core";

/// The counters of each address that is still referenced. They keep connection limits accurate
/// across reloads and DNS changes.
pub(super) type CountersByAddress = Arc<Mutex<WeakMap<BackendSocket, BackendCounters>>>;

/// The state that a pool's dials and background tasks share.
pub(super) struct PoolInner {
    pub(super) plan: PoolPlan,
    pub(super) deps: PoolDeps,
    pub(super) carryover: SharedCarryover,
    pub(super) checker: Checker,
    pub(super) names: BackendNames,
    pub(super) queue: SharedQueue,
    pub(super) counters_by_address: CountersByAddress,
    /// The backend of each `keep_port` client that has an open connection to its configured port.
    pub(super) client_ties: Arc<Mutex<WeakMap<IpAddr, StickyBackend>>>,
    pub(super) state: Mutex<PoolState>,
    pub(super) publisher: Publisher<BackendSet>,
    /// Set once every backend has had its first check and every name its first lookup.
    pub(super) ready: SetOnce<()>,
    /// Some backend is waiting for a probe request.
    pub(super) probe_due: AtomicBool,
    /// The number of backends with an open circuit.
    pub(super) open_circuits: AtomicU32,
    /// A retryable request has arrived since the last maintenance tick.
    pub(super) retryable_seen: AtomicBool,
    /// A sticky cookie or a hash of a client has selected one of the backends.
    pub(super) has_tied_clients: AtomicBool,
    /// Only groups with weight 0 use the pool.
    pub(super) is_idle: AtomicBool,
    pub(super) moved_clients: MovedClients,
    /// Set if the backends are compared with each other.
    pub(super) sampler: Option<Arc<Sampler>>,
    pub(super) waiting_room: WaitingRoom,
    /// The limit on concurrent requests.
    pub(super) request_cap: Option<RequestCap>,
    /// Set with `prefer_zone`.
    pub(super) zone_demand: Option<Arc<ZoneDemand>>,
    pub(super) maintenance: Maintenance,
    /// Notified when open sessions are cut, so that their tasks can be woken.
    pub(super) cut_notify: OnceLock<Arc<Notify>>,
    pub(super) seed: u64,
    /// Runs the health checks and DNS lookups.
    pub(super) runtime: Handle,
}

impl PoolInner {
    /// Publishes a change to one backend, immediately or with the next batch. Also wakes the
    /// maintenance task, because the change may have started a timer.
    fn backend_changed(&self, state: &mut PoolState, now: Instant) {
        if !state.is_batched() {
            self.publish_if_changed(state, now, false);
        }
        self.maintenance.wake();
    }

    /// Handles a backend becoming healthy or unhealthy, according to local checks or the peers'
    /// checks. Logs the change, and updates slow start, ejection and open sessions. `first` means
    /// that this is the backend's first health result.
    fn apply_transition(
        &self,
        entry: &mut BackendEntry,
        transition: Transition,
        local_result: Option<&str>,
        now: Instant,
    ) {
        let Transition { verdict, first } = transition;
        let reason = local_result.unwrap_or("reported by a majority of the nodes that check it");
        if verdict == Verdict::Down {
            entry.health.role = None;
        }
        if verdict == Verdict::Up && (!first || entry.health.added_at_runtime) {
            entry.health.begin_slow_start(now);
        }
        // The backend went down and came back, probably by restarting. The cause of its ejection is
        // gone, so the ejection ends early.
        if verdict == Verdict::Up && !first {
            entry.end_ejection(now);
            entry.make_probe_due(now);
        }
        let (rule, name) = (&self.plan.rule, &entry.backend.name);
        let (address, state) = (entry.address(), verdict.label());
        let label = entry.backend.label.as_deref();
        // A new backend coming up is not an event.
        if verdict == Verdict::Down || !first {
            let kind = match verdict {
                Verdict::Up => EventKind::BackendUp,
                Verdict::Down => EventKind::BackendDown,
            };
            let cause = if verdict == Verdict::Down { local_result } else { None };
            self.emit_failure(kind, entry, &format!("is {state}: {reason}"), cause);
        }
        match verdict {
            // The previous process or pool has already logged this state.
            _ if first && entry.health.was_healthy == Some(verdict == Verdict::Up) => {
                tracing::debug!(target: LOG_TARGET, %rule, %address, %name, label, reason, "backend is still {state}")
            }
            Verdict::Up => {
                tracing::info!(target: LOG_TARGET, %rule, %address, %name, label, reason, "backend is {state}")
            }
            Verdict::Down => {
                tracing::warn!(target: LOG_TARGET, %rule, %address, %name, label, reason, "backend is {state}");
            }
        }
        if verdict == Verdict::Down && self.plan.resets == ResetPolicy::WhenDown {
            self.cut_sessions(&entry.backend.counters, CutReason::Down, now);
        }
    }

    /// Publishes an event about a backend.
    pub(super) fn emit_event(&self, kind: EventKind, entry: &BackendEntry, description: &str) {
        self.emit_failure(kind, entry, description, None);
    }

    /// Like `emit_event`, with the `cause` that this node observed itself.
    pub(super) fn emit_failure(
        &self,
        kind: EventKind,
        entry: &BackendEntry,
        description: &str,
        cause: Option<&str>,
    ) {
        let (rule, address) = (&self.plan.rule, entry.address());
        let text = match &entry.backend.label {
            Some(label) => format!("backend {label} ({address}) of {rule} {description}"),
            None => format!("backend {address} of {rule} {description}"),
        };
        self.deps.events.tell_with_cause(kind, format_args!("{rule}/{address}"), text, cause);
    }

    /// Records that a backend has accepted a connection, which may end the wait of other clients.
    pub(super) fn record_reachable(&self, counters: &BackendCounters) {
        if counters.activity.record_reachable() {
            if counters.trouble.end_refusals() {
                // The next backend set returns the backend's tied clients to it.
                self.maintenance.wake();
            }
            self.waiting_room.announce_change();
        }
    }

    /// Resumes local health checks of a backend that only other nodes were checking, because a
    /// connect to it has failed.
    pub(super) fn take_over_checks(&self, counters: &BackendCounters, now: Instant) {
        let mut state = self.state.lock();
        let Some(entry) = state.find(&counters.address) else { return };
        counters.delegated.store(false, Ordering::Relaxed);
        if entry.health.tracker.connect_failed(&self.plan.check, now) {
            entry.check_now();
        }
    }

    /// Ends expired ejections, evaluates circuit breakers and publishes the resulting backend set.
    /// Returns the time at which to call this again, or `None` if no timer is pending.
    pub(super) fn tick(self: &Arc<Self>, now: Instant) -> Option<Instant> {
        let mut state = self.state.lock();
        self.merge_lookups(&mut state, now);
        state.exclusions = None;
        self.readmit_expired(&mut state, now);
        self.tick_circuits(&mut state, now);
        self.publish_if_changed(&mut state, now, false);
        let next_check = self.run_fast_checks(&mut state, now);
        let circuit_change = self.next_circuit_change(&state, now);
        [state.next_change(&self.plan, now), circuit_change, next_check].into_iter().flatten().min()
    }

    /// Applies the peers' health check results (votes) to each backend. They can change its health,
    /// trigger a local check, or let this node leave the checks to other nodes (`delegated`).
    /// Returns whether a backend's health has changed, which the next `tick` publishes.
    pub(super) fn apply_votes(&self, now: Instant) -> bool {
        if self.plan.check.kind.is_none() {
            return false;
        }
        // Call the vote source outside the lock, because its implementation is arbitrary.
        let sharing = if self.plan.has_standbys() {
            // Votes do not carry roles, and a failover needs the verdict of every node.
            CheckSharing::alone()
        } else {
            self.deps.peers.check_sharing()
        };
        let zones = if self.plan.has_standbys() { None } else { self.deps.peers.checker_zones() };
        // On another node, the same socket path is another server.
        let is_shared = |entry: &&BackendEntry| entry.backend.name.unix_path().is_none();
        let verdicts: Vec<_> = self
            .state
            .lock()
            .backends()
            .filter(is_shared)
            .map(|entry| Arc::clone(&entry.verdict))
            .collect();
        let mut has_changed = false;
        for verdict in verdicts {
            let votes = self.deps.peers.votes(verdict.key());
            let mut state = self.state.lock();
            let Some(entry) = state.find(&BackendSocket::Tcp(verdict.key().address)) else {
                continue;
            };
            let previous = entry.health.tracker.combined();
            entry.health.tracker.set_zones(verdict.id, zones.as_ref());
            let effect = entry.health.tracker.apply_votes(verdict.id, votes, &sharing, now);
            has_changed |=
                effect.transition.is_some() || entry.health.tracker.combined() != previous;
            let delegated = entry.health.tracker.delegated();
            entry.backend.counters.delegated.store(delegated, Ordering::Relaxed);
            if let Some(transition) = effect.transition {
                entry.verdict.invalidate();
                if transition.verdict == Verdict::Up {
                    entry.health.checks.adopt_positive();
                } else if entry.check_scope.fails_open(&self.plan.failover) {
                    // A vote does not show whether the backend is slow or has declared itself unfit.
                    entry.check_now();
                }
                self.apply_transition(entry, transition, None, now);
            }
            if effect.doubted {
                let (rule, address) = (&self.plan.rule, entry.address());
                tracing::info!(target: LOG_TARGET, %rule, %address, "most peers report the backend down; halving its weight and checking it now");
            }
            if effect.check_now {
                entry.check_now();
            }
        }
        has_changed
    }

    /// Recomputes which backends may receive traffic, and publishes a new backend set to the
    /// workers if that has changed. `backends_changed` means that the list itself changed, and
    /// forces an update.
    pub(super) fn publish_if_changed(
        &self,
        state: &mut PoolState,
        now: Instant,
        backends_changed: bool,
    ) {
        if state.closed {
            return;
        }
        state.exclusions = None;
        state.assign_standbys(&self.plan);
        if self.plan.active_standby {
            state.restrict_to_active(&self.plan);
            state.record_writer();
        }
        self.publish_set(state, now, backends_changed);
        if !self.plan.active_standby {
            self.reset_removed_replicas(state, now);
        }
        // Readiness never reverts. A backend that is added later is checked before use anyway.
        if !self.ready.initialized() && state.is_ready(&self.plan) {
            let _ = self.ready.set(());
        }
    }

    /// Builds a new backend set, publishes it to the workers, and wakes waiting clients. Does
    /// nothing if neither the list (`backends_changed`) nor any backend's availability has changed.
    fn publish_set(&self, state: &mut PoolState, now: Instant, backends_changed: bool) {
        let eligibility = state.eligibility(&self.plan, Affinity::Free, now);
        let tied_eligibility = state.tied_eligibility(&self.plan, &eligibility, now);
        let standings = state.standings(&self.plan, &eligibility, now);
        let drain_starts = state.drain_starts_by_index();
        let previous = self.publisher.current();
        if !backends_changed
            && drain_starts == previous.inputs().drain_starts
            && eligibility == state.eligibility
            && tied_eligibility == previous.inputs().tied_eligibility
            && standings == previous.inputs().standings
        {
            return;
        }
        let set = BackendSet::new(SetInputs {
            policy: self.plan.policy,
            hash_factor: self.plan.hash_factor,
            panic_threshold: self.plan.panic_threshold,
            backup_policy: self.plan.backup_policy,
            backends: state.map_backends(|entry| Arc::clone(&entry.backend)).into(),
            order_keys: state.order_keys(&self.plan),
            eligibility: eligibility.clone(),
            tied_eligibility,
            standings,
            drain_starts,
            unresolved: state.unresolved_names(),
            relies_on_unlisted: state.relies_on_unlisted(&eligibility),
            zone_demand: self.zone_demand.clone(),
        });
        if let Some(sampler) = &self.sampler {
            sampler.set_backend_count(eligibility.len());
        }
        state.eligibility = eligibility;
        set.mark_in_use(&previous);
        if set.is_panic_mode() != previous.is_panic_mode() {
            let rule = &self.plan.rule;
            match set.is_panic_mode() {
                true => {
                    tracing::warn!(target: LOG_TARGET, %rule, "panic mode: too few healthy backends, using all backends")
                }
                false => {
                    tracing::info!(target: LOG_TARGET, %rule, "panic mode ended: enough backends are healthy")
                }
            }
        }
        self.publisher.publish(set);
        // A backend that came up has slots for queued connections.
        self.queue.backend_set_changed();
        self.waiting_room.announce_change();
    }

    /// Stops the pool's background tasks, and releases their results. The last backend set
    /// remains available to connection attempts in flight.
    pub(super) fn close(&self) {
        self.maintenance.stop();
        // Waiting clients continue with the replacement pool.
        self.waiting_room.announce_change();
        let removed = {
            let mut state = self.state.lock();
            state.closed = true;
            self.publisher.current().mark_unused();
            (std::mem::take(&mut state.listed), std::mem::take(&mut state.lookup_tasks))
        };
        // Drop outside the lock: the last reference to a verdict entry removes it from the table.
        drop(removed);
    }
}
