//! Backend selection and passive health checks for UDP flows. Nothing here waits, queues or
//! queries another node.

use std::borrow::Cow;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use tidegate_base::common::{BackendSocket, ClientAddr, time};
use tidegate_base::health::Condition;
use tidegate_limits::Pacer;

use super::{SelectionParams, WaitContext};
use crate::upstream::backend::{Lease, PoolBackend};
use crate::upstream::backend_set::BackendSet;
use crate::upstream::error::DialError;
use crate::upstream::passive_health::delivery::{REFUSED_DELAY, UNREACHABLE_DELAY};
use crate::upstream::passive_health::session_health::CutReason;
use crate::upstream::pool::Pool;

/// Bounds the cost of a selection while many backends refuse flows.
const MAX_AVOIDED_BACKENDS: usize = 32;

/// A backend of a flow. Unlike a [`Lease`], it holds no connection slot.
#[derive(Clone, Debug)]
pub(crate) struct FlowBackend(Arc<PoolBackend>);

/// The backends of a pool at one point in time, by address.
pub(crate) struct FlowBackends {
    set: Arc<BackendSet>,
    /// The index of each backend, and whether flows may stay on it. Built on first use.
    by_address: OnceLock<HashMap<SocketAddr, (usize, bool)>>,
}

impl Pool {
    /// Selects a backend that is not in `tried`. With `needs_slot`, it also takes a connection slot,
    /// and skips the backends that are full.
    ///
    /// A host sends about one ICMP error per second, so most flows to a closed port would be lost
    /// without one. A backend that has just refused a flow is therefore selected only if no other
    /// backend is in service. That includes the backups.
    pub(crate) fn select_for_flow(
        &self,
        client: ClientAddr,
        tried: &[BackendSocket],
        needs_slot: bool,
        now: Instant,
    ) -> Result<(FlowBackend, Option<Lease>), DialError> {
        let params = SelectionParams { retryable: false, ..self.selection_params(client) };
        let mut selection =
            self.select(params, WaitContext::default()).map_err(|_| DialError::NoBackend)?;
        let accept = |backend: &Arc<PoolBackend>| {
            let lease = if needs_slot { Some(backend.try_acquire_share()?) } else { None };
            Some((FlowBackend(Arc::clone(backend)), lease))
        };
        let plan = self.plan();
        selection.with_order(|order, seed, _| {
            let (mut excluded, mut last_resort) = (Cow::Borrowed(tried), None);
            for _ in 0..MAX_AVOIDED_BACKENDS {
                let Some(selected) = order.first_accepted(plan.policy, seed, &excluded, accept)
                else {
                    break;
                };
                let (backend, _) = &selected;
                if !self.avoids(backend, now) {
                    return Ok(selected);
                }
                excluded.to_mut().push(backend.0.counters.address.clone());
                last_resort.get_or_insert(selected);
                // One error does not justify a backend that is ejected or down.
                if order.is_exhausted(&excluded) {
                    break;
                }
            }
            last_resort.ok_or_else(|| {
                if order.is_exhausted(tried) { DialError::NoBackend } else { DialError::Full }
            })
        })
    }

    /// Whether new flows avoid `backend`, because it has just refused a flow.
    pub(crate) fn avoids(&self, backend: &FlowBackend, now: Instant) -> bool {
        self.plan().failover.has_default_ejection && backend.is_refusing(now)
    }

    /// Whether a backend outside `excluded` is in service, and has not just refused a flow.
    pub(crate) fn has_working_backend(&self, excluded: &[BackendSocket], now: Instant) -> bool {
        let set = self.view().load();
        let is_working = |backend: &Arc<PoolBackend>| {
            !excluded.contains(&backend.counters.address)
                && !FlowBackend(Arc::clone(backend)).is_refusing(now)
        };
        !set.order().last_resort && set.order().backends().any(is_working)
    }

    /// Whether a flow may try another backend after `count` backends have refused it.
    pub(crate) fn allows_attempt_after(&self, count: usize) -> bool {
        let plan = self.plan();
        count < plan.failover.max_refusals(plan.connect_attempts) as usize
    }

    /// Counts a refused or undeliverable datagram as a failed connect, and returns that error.
    pub(crate) fn report_unreachable(&self, backend: &FlowBackend, error: io::Error) -> DialError {
        backend.0.counters.delivery.lock().record_error(error.kind(), time::now());
        let error = backend.connect_error(error);
        self.record_connect_failure(&backend.0.counters, &error);
        error
    }

    /// Reports that a datagram from `sent_at` got no response. A backend that has responded to any
    /// flow since then has not failed, and each client address counts once, so that invalid queries
    /// cannot eject a working backend. Returns whether it counts as a failed connect.
    pub(crate) fn report_silence(
        &self,
        backend: &FlowBackend,
        client: ClientAddr,
        sent_at: Instant,
    ) -> bool {
        let counters = &backend.0.counters;
        if counters.last_datagram_ms.load(Relaxed) > counters.age(sent_at).as_millis() as u64 {
            return false;
        }
        if counters.silent_closes.add(client.ip()).is_none() {
            counters.record_balancer_failure();
            return false;
        }
        self.report_unreachable(backend, io::ErrorKind::TimedOut.into());
        true
    }
}

impl FlowBackends {
    pub(crate) fn new(pool: &Pool) -> Self {
        FlowBackends { set: pool.view().load_full(), by_address: OnceLock::new() }
    }

    pub(crate) fn is_current(&self, pool: &Pool) -> bool {
        Arc::ptr_eq(&self.set, &pool.view().load())
    }

    /// The backend at `address`, and whether flows may stay on it. They stay on a drained backend,
    /// and leave a backend that is down or ejected unless the pool still selects it.
    pub(crate) fn find(&self, address: SocketAddr) -> Option<(FlowBackend, bool)> {
        let inputs = self.set.inputs();
        let by_address = self.by_address.get_or_init(|| {
            let key = |backend: &PoolBackend| backend.counters.address.tcp_or_unspecified();
            let mut by_address = HashMap::new();
            for (index, backend) in inputs.backends.iter().enumerate() {
                let is_usable = inputs.eligibility[index].condition != Condition::Out;
                by_address.insert(key(backend), (index, is_usable));
            }
            for backend in self.set.order().backends() {
                by_address.entry(key(backend)).and_modify(|(_, is_usable)| *is_usable = true);
            }
            by_address
        });
        let (index, is_usable) = *by_address.get(&address)?;
        Some((FlowBackend(Arc::clone(&inputs.backends[index])), is_usable))
    }
}

impl FlowBackend {
    /// The backend at which `lease` holds a slot.
    #[cfg(feature = "node")]
    pub(crate) fn of_lease(lease: &Lease) -> Self {
        FlowBackend(Arc::clone(lease.backend()))
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.0.counters.address.tcp_or_unspecified()
    }

    /// The upstream that lists the backend.
    pub(crate) fn upstream(&self) -> Option<&Arc<str>> {
        self.0.upstream.as_ref()
    }

    /// The backend's `name` in the configuration.
    pub(crate) fn name(&self) -> Option<Arc<str>> {
        self.0.label.clone()
    }

    /// Takes a connection slot for a flow that already uses the backend, even beyond its limit.
    pub(crate) fn force_lease(&self) -> Lease {
        self.0.force_slot()
    }

    /// Whether the pool can still select this backend.
    pub(crate) fn is_in_use(&self) -> bool {
        self.0.is_in_use()
    }

    pub(crate) fn upload(&self) -> Option<&Pacer> {
        self.0.upload.as_deref()
    }

    pub(crate) fn download(&self) -> Option<&Pacer> {
        self.0.download.as_deref()
    }

    /// Whether the backend was drained with `--cut` after `since`.
    pub(crate) fn is_cut(&self, since: Instant) -> bool {
        self.0.counters.last_cut.reason_since(|| since) == Some(CutReason::Drained)
    }

    pub(crate) fn connect_error(&self, error: io::Error) -> DialError {
        let address = self.0.counters.address.clone();
        DialError::Connect { address, error, attempts: 1, took_us: 0 }
    }

    /// Whether other datagrams were rejected so recently that silence does not imply delivery.
    pub(crate) fn has_recent_icmp_error(&self, now: Instant) -> bool {
        self.0.counters.recent_icmp_error(now, UNREACHABLE_DELAY).is_some()
    }

    /// Records that the backend has refused a datagram from `sent_at`.
    pub(crate) fn record_refusal(&self, sent_at: Instant, now: Instant) {
        self.0.counters.delivery.lock().record_refusal(sent_at, now);
    }

    /// Whether the backend has probably refused a datagram from `sent_at` without an ICMP error. It
    /// refused other datagrams at that time, and has not responded since.
    pub(crate) fn has_silently_refused(&self, sent_at: Instant, now: Instant) -> bool {
        self.has_recent_icmp_error(now) && self.0.counters.delivery.lock().was_refusing(sent_at)
    }

    /// Whether an ICMP error has arrived after `since`, and no response has followed it.
    #[cfg(feature = "node")]
    pub(crate) fn has_icmp_error_since(&self, since: Instant) -> bool {
        self.0.counters.recent_icmp_error(since, std::time::Duration::ZERO).is_some()
    }

    /// Whether an ICMP error is so recent that the backend's host may suppress the next error. Costs
    /// one read unless the backend has failed.
    fn is_refusing(&self, now: Instant) -> bool {
        let counters = &self.0.counters;
        counters.consecutive_failures.load(Relaxed) > 0
            && counters.recent_icmp_error(now, REFUSED_DELAY).is_some()
    }

    pub(crate) fn record_connect(&self) {
        self.0.counters.record_connect();
    }

    /// Reports a datagram that needs no response. Costs one read unless the backend has failed.
    pub(crate) fn report_one_way_send(&self, now: Instant) {
        let counters = &self.0.counters;
        if counters.consecutive_failures.load(Relaxed) > 0
            && counters.delivery.lock().record_send(now)
        {
            counters.record_success();
            counters.load.failures.succeeded(|| counters.age(now));
        }
    }

    /// Reports a datagram from the backend, which ends its failure streak.
    pub(crate) fn report_response(&self, now: Instant) {
        let counters = &self.0.counters;
        let age = counters.age(now);
        // Reading first lets the workers share the cache line for the rest of the millisecond.
        if counters.last_datagram_ms.load(Relaxed) < age.as_millis() as u64 {
            counters.last_datagram_ms.store(age.as_millis() as u64, Relaxed);
        }
        counters.silent_closes.clear();
        counters.record_success();
        counters.load.failures.succeeded(|| age);
    }
}
