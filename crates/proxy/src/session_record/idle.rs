//! How an HTTP connection without a request in flight gives way when memory or descriptors are short.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use tidegate_base::common::memory::MemoryAccount;
use tidegate_base::common::time;

use super::SessionRecord;
use crate::outcome::{Outcome, Reason, Side};
use crate::worker::registry::{IdleState, Resource};

/// The approximate size of a connection's task, record and socket.
const CONNECTION_BYTES: usize = 1024;
/// The approximate size of a TLS session without buffered data.
const TLS_BYTES: usize = 4 * 1024;
/// The approximate size of a TLS handshake in progress.
const HANDSHAKE_BYTES: usize = 8 * 1024;

impl SessionRecord {
    /// Whether the connection must call [`SessionRecord::report_idle`] while it is idle.
    #[inline]
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.listener.worker.registry.is_tracking_idle()
    }

    /// Reports that no request is in flight. `state.bytes` is the memory of the protocol that is not
    /// charged to the connection's account. Returns the outcome if the connection must close now.
    #[cold]
    pub(crate) fn report_idle(&self, mut state: IdleState) -> Option<Outcome> {
        let worker = &self.listener.worker;
        let tls = if self.tls.is_some() { TLS_BYTES } else { 0 };
        state.bytes += CONNECTION_BYTES + tls + self.memory.get().map_or(0, MemoryAccount::used);
        // Callers derive the time from a timeout, which a reload may have shortened.
        state.since = state.since.min(time::now());
        let (counter, reason) = match worker.registry.report_idle(self.registry_index, state)? {
            Resource::Memory => (&worker.memory.closed_idle_connections, Reason::MemoryCut),
            Resource::Descriptors => (&worker.descriptors.closed_connections, Reason::CrowdedOut),
        };
        counter.fetch_add(1, Relaxed);
        let reason = if state.has_incomplete_head { reason } else { Reason::Ok };
        Some(Outcome::new(reason, Side::Proxy))
    }

    /// Whether the connection is closing because the node needs its descriptor.
    pub(crate) fn is_descriptor_needed(&self) -> bool {
        let registry = &self.listener.worker.registry;
        registry.is_tracking_idle()
            && registry.selected_for(self.registry_index) == Some(Resource::Descriptors)
    }

    /// Withdraws an earlier [`SessionRecord::report_idle`], if any.
    #[inline]
    pub(crate) fn report_busy(&self) {
        if self.is_under_pressure() {
            self.listener.worker.registry.report_busy(self.registry_index);
        }
    }

    /// Runs a TLS `handshake`. In an HTTP rule, it counts as an incomplete request head.
    pub(crate) async fn run_handshake<T>(
        &self,
        mut handshake: Pin<&mut impl Future<Output = Result<T, Outcome>>>,
    ) -> Result<T, Outcome> {
        let result = poll_fn(|cx| {
            let polled = handshake.as_mut().poll(cx);
            if polled.is_ready() || !self.is_under_pressure() || self.rule.http.is_none() {
                return polled;
            }
            let since = time::now() - self.age();
            let state = IdleState {
                since,
                has_incomplete_head: true,
                has_socket: true,
                bytes: HANDSHAKE_BYTES,
            };
            self.report_idle(state).map_or(Poll::Pending, |outcome| Poll::Ready(Err(outcome)))
        })
        .await;
        self.report_busy();
        result
    }
}
