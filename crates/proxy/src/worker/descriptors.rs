//! The workers' side of the file descriptor budget.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use tidegate_base::common::metrics::Sink;

use super::context::WorkerContext;
use super::registry::{IdleSockets, Resource};

/// Lets the node's monitor close the idle connections of all workers. No method waits for a worker.
#[derive(Debug)]
pub struct DescriptorControl(pub(crate) Vec<Arc<WorkerContext>>);

impl DescriptorControl {
    /// Starts or stops tracking idle client connections.
    pub fn track_idle(&self, is_enabled: bool) {
        for worker in &self.0 {
            worker.registry.track_idle(Resource::Descriptors, is_enabled);
            if is_enabled {
                worker.registry.wake_all();
            }
        }
    }

    /// The idle client connections. They are known only while they are tracked.
    pub fn idle_sockets(&self) -> IdleSockets {
        let mut total = IdleSockets::default();
        for idle in self.0.iter().map(|worker| worker.registry.idle_sockets()) {
            total.open += idle.open;
            total.closing += idle.closing;
        }
        total
    }

    /// Closes up to `count` HTTP connections that have had no request in flight since `cutoff`. Each
    /// worker closes its oldest connections, in proportion to their number. Returns how many will close.
    pub fn close_idle_clients(&self, count: u32, cutoff: Instant) -> u32 {
        let share = f64::from(count) / f64::from(self.idle_sockets().open.max(1));
        let mut selected = 0;
        for registry in self.0.iter().map(|worker| &worker.registry) {
            let portion = (f64::from(registry.idle_sockets().open) * share).ceil() as u32;
            selected += registry.close_idle_sockets(portion.min(count - selected), cutoff);
        }
        selected
    }

    /// Closes the pooled backend connections that have been idle since `cutoff`.
    pub fn close_idle_backends(&self, cutoff: Instant) {
        for worker in &self.0 {
            worker.descriptors.backend_cutoff.send_replace(Some(cutoff));
        }
    }

    pub(crate) fn collect(&self, out: &mut dyn Sink) {
        let counts =
            self.0.iter().map(|worker| worker.descriptors.closed_connections.load(Relaxed));
        let help = "HTTP connections without a request in flight closed to free file descriptors.";
        out.counter("tidegate_descriptor_closed_idle_connections_total", help, &[], counts.sum());
    }
}

/// Serves [`DescriptorControl::close_idle_backends`] on the worker's thread.
pub(crate) async fn close_backends_on_request(worker: Arc<WorkerContext>) {
    let mut requests = worker.descriptors.backend_cutoff.subscribe();
    while requests.changed().await.is_ok() {
        let cutoff = *requests.borrow_and_update();
        if let Some(cutoff) = cutoff {
            worker.http.lock().connections.close_idle(cutoff);
        }
    }
}
