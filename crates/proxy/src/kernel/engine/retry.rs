//! Sends the first datagrams of a UDP flow to another backend if their backend refuses them.

use std::io;
use std::sync::Arc;

use tidegate_netfilter::Packet;

use super::Engine;
use crate::kernel::edge::Operation;
use crate::stats::udp::DropReason;
use crate::udp::retries::ONE_WAY_RETRY_WINDOW;
use crate::udp::table::FlowId;
use crate::upstream::{DialError, FlowBackend};

impl Engine {
    /// Copies a further datagram of a new flow, and returns whether it did.
    pub(super) fn keep_copy(&mut self, id: FlowId, packet: &Packet) -> bool {
        if !self.refused.contains_key(&id) {
            let backend = self.flows[id].lease.as_ref().map(FlowBackend::of_lease);
            self.retries.confirm(id, ONE_WAY_RETRY_WINDOW, backend.as_ref(), self.now);
        }
        self.retries.keep(id, packet.size(), || packet.clone())
    }

    /// Leaves a backend that ICMP has reported as unreachable.
    pub(super) fn handle_unreachable(&mut self, id: FlowId) {
        let flow = &self.flows[id];
        if let Some(lease) = flow.health_lease() {
            let sent_at = self.retries.first_sent_at(id).unwrap_or(self.now);
            FlowBackend::of_lease(lease).record_refusal(sent_at, self.now);
        }
        let error = self.report_unreachable(id, io::Error::from_raw_os_error(libc::ECONNREFUSED));
        if self.retries.get_mut(id).is_some() {
            self.schedule_retry(id, error);
        } else {
            self.count_drop(&self.flows[id].rule, DropReason::ConnectFailed);
            self.leave_backends(&[id]);
        }
    }

    /// Retries the flows that their backend has refused without an ICMP error, and discards the old
    /// copies. Hosts send errors for only a few datagrams of a burst.
    pub(super) fn maintain_retries(&mut self) {
        let refused = Vec::from_iter(self.retries.iter().filter_map(|(id, retry)| {
            let lease = self.flows[id].health_lease()?;
            FlowBackend::of_lease(lease)
                .has_silently_refused(retry.started_at, self.now)
                .then(|| (id, [&retry.tried[..], &[lease.address()]].concat()))
        }));
        for (id, tried) in refused {
            let (rule, client) = (Arc::clone(&self.flows[id].rule), self.flows[id].key.client.ip());
            let excluded = [self.backends_of(&rule).unreachable_for(client), &tried].concat();
            // The refusal is not certain, so a flow stays unless another backend can take it.
            if rule.pool.allows_attempt_after(tried.len())
                && rule.pool.has_working_backend(&excluded, self.now)
            {
                self.schedule_retry(id, None);
            }
        }
        self.retries.expire(self.now, |_| {});
    }

    /// Sends the kept datagrams of a refused flow to its next backend.
    pub(super) fn retry_udp(&mut self, id: FlowId) {
        let Some(error) = self.refused.remove(&id) else { return };
        let Some(retry) = self.retries.take(id) else { return };
        self.route(id, &retry.datagrams, retry.tried, error);
    }

    /// Deletes the entry of a flow with copies. The flow tries the next backend in the next turn,
    /// which first reads the remaining errors and datagrams of this entry.
    fn schedule_retry(&mut self, id: FlowId, error: Option<DialError>) {
        let Some(retry) = self.retries.get_mut(id) else { return };
        let flow = &mut self.flows[id];
        retry.tried.extend(flow.lease.take().map(|lease| lease.address()));
        // The datagrams must not expire before the next turn.
        retry.started_at = self.now;
        // The datagrams count with their next entry.
        self.edge.apply(Operation::Remove, &[flow.key()]);
        flow.has_entry = false;
        self.withdraw_copy(id);
        self.refused.insert(id, error);
    }
}
