//! The handle through which the node's memory monitor acts on the workers.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tidegate_base::common::metrics::Sink;
use tidegate_http::cache::Store;

use super::pressure::{MemoryPressure, WorkerMemory};
use crate::worker::context::WorkerContext;
use crate::worker::registry::{IdleMemory, Resource};

/// Controls the memory use of all workers. No method waits for a worker's event loop.
#[derive(Debug)]
pub struct MemoryControl(pub(crate) Vec<Arc<WorkerContext>>);

/// An open connection that holds memory.
#[derive(Clone, Copy, Debug)]
pub struct MemoryHolder {
    worker: usize,
    slot: u32,
    with_sockets: bool,
    /// The estimated number of bytes that closing the connection would free.
    pub bytes: usize,
}

impl MemoryControl {
    /// Reports the node's limit to the workers, which size the budgets of mirrors and spans by it.
    pub fn set_limit(&self, limit: Option<u64>) {
        self.0.iter().for_each(|worker| worker.memory.set_limit(limit));
        self.update_span_budget();
    }

    /// Tells the workers which steps apply.
    pub fn set_pressure(&self, pressure: MemoryPressure) {
        let is_under_pressure = pressure > MemoryPressure::Normal;
        for worker in &self.0 {
            let was_under_pressure = worker.memory.is_under_pressure();
            worker.memory.set_pressure(pressure);
            if is_under_pressure != was_under_pressure {
                worker.registry.track_idle(Resource::Memory, is_under_pressure);
                if is_under_pressure {
                    worker.registry.wake_all();
                }
            }
        }
        self.update_span_budget();
    }

    /// The memory of the HTTP connections without a request in flight. It is known only under pressure.
    pub fn idle_memory(&self) -> IdleMemory {
        let mut total = IdleMemory::default();
        for idle in self.0.iter().map(|worker| worker.registry.idle_memory()) {
            total.open += idle.open;
            total.closing += idle.closing;
        }
        total
    }

    /// Closes HTTP connections that have had no request in flight since `cutoff`, to free about `bytes`.
    /// Each worker closes its oldest connections, in proportion to its idle memory. Returns the bytes
    /// that the selected connections hold.
    pub fn close_idle(&self, bytes: u64, cutoff: Instant) -> u64 {
        let share = bytes as f64 / self.idle_memory().open.max(1) as f64;
        let mut selected_bytes = 0;
        for worker in &self.0 {
            let bytes = (worker.registry.idle_memory().open as f64 * share) as u64;
            selected_bytes += worker.registry.close_idle(bytes, cutoff);
        }
        selected_bytes
    }

    /// Evicts about `bytes` of cached responses, in proportion to the sizes of the caches, and keeps
    /// the caches from growing. Returns the size of the evicted responses.
    pub fn shrink_caches(&self, bytes: u64) -> u64 {
        let stores = self.cache_stores();
        let total: u64 = stores.iter().map(|store| store.stored_bytes()).sum();
        let share = bytes as f64 / total.max(1) as f64;
        let shrink =
            |store: &Arc<Store>| store.shrink((store.stored_bytes() as f64 * share).ceil() as u64);
        stores.iter().map(shrink).sum()
    }

    /// Lets the caches that were shrunk grow by `bytes` together. Returns whether any of them is still
    /// limited to less than its usual size.
    pub fn regrow_caches(&self, bytes: u64) -> bool {
        let (stores, mut is_limited) = (self.cache_stores(), false);
        for store in &stores {
            is_limited |= store.regrow(bytes / stores.len() as u64);
        }
        is_limited
    }

    /// The connections that hold at least `min_bytes` and are not closing yet. `with_sockets`
    /// includes the kernel's buffers. This takes one system call per open connection.
    pub fn holders(&self, min_bytes: usize, with_sockets: bool) -> Vec<MemoryHolder> {
        let mut holders = Vec::new();
        for (worker, context) in self.0.iter().enumerate() {
            context.registry.for_each_memory(|slot, memory| {
                let bytes = memory.estimate(with_sockets);
                if bytes >= min_bytes {
                    holders.push(MemoryHolder { worker, slot, with_sockets, bytes });
                }
            });
        }
        holders
    }

    /// Closes a connection with the outcome `memory_cut`, unless it has ended or has released most
    /// of its memory in the meantime.
    pub fn close(&self, holder: &MemoryHolder) {
        let worker = &self.0[holder.worker];
        let is_closing = worker.registry.close_for_memory(holder.slot, |memory| {
            Some(memory.estimate(holder.with_sockets)).filter(|bytes| *bytes >= holder.bytes / 2)
        });
        worker.memory.closed_connections.fetch_add(is_closing.into(), Relaxed);
    }

    /// The bytes held by connections that are marked for closing and are still open.
    pub fn closing_bytes(&self) -> usize {
        self.0.iter().map(|worker| worker.registry.closing_bytes()).sum()
    }

    /// Reports the uncompressed responses, closed connections and rejected requests.
    pub(crate) fn collect(&self, out: &mut dyn Sink) {
        let sum = |counter: fn(&WorkerMemory) -> &AtomicU64| {
            self.0.iter().map(|worker| counter(&worker.memory).load(Relaxed)).sum::<u64>()
        };
        let help = "Responses sent uncompressed to save memory, by the limit that was reached: \
                    node or connection.";
        for (limit, count) in [
            ("node", sum(|memory| &memory.uncompressed_for_node)),
            ("connection", sum(|memory| &memory.uncompressed_for_connection)),
        ] {
            let labels = &[("limit", limit)];
            out.counter("tidegate_memory_uncompressed_responses_total", help, labels, count);
        }
        let help = "Connections closed because they held the most memory near the memory limit.";
        let closed = sum(|memory| &memory.closed_connections);
        out.counter("tidegate_memory_closed_connections_total", help, &[], closed);
        let help = "HTTP connections without a request in flight closed near the memory limit.";
        let closed = sum(|memory| &memory.closed_idle_connections);
        out.counter("tidegate_memory_closed_idle_connections_total", help, &[], closed);
        let help = "HTTP requests and TCP connections rejected at the memory limit.";
        let rejected = sum(|memory| &memory.rejected);
        out.counter("tidegate_memory_rejected_requests_total", help, &[], rejected);
    }

    /// All workers share the caches.
    fn cache_stores(&self) -> Vec<Arc<Store>> {
        let Some(worker) = self.0.first() else { return Vec::new() };
        let snapshot = worker.snapshot.load();
        snapshot
            .rules
            .iter()
            .filter_map(|rule| rule.http.as_ref()?.cache_store())
            .cloned()
            .collect()
    }

    /// All workers have the same limit and pressure, and share one span budget.
    fn update_span_budget(&self) {
        let Some(worker) = self.0.first() else { return };
        if let Some(tracer) = &worker.snapshot.load().tracer {
            tracer.budget.update(worker.memory.limit(), worker.memory.is_under_pressure());
        }
    }
}
