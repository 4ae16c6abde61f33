//! Frees the entry of a finished DNS exchange. Resolvers use a new port for each query, so their
//! entries would otherwise fill the host's table.
//!
//! The flow keeps its backend and its limits until `idle_timeout`, and its next query gets a new entry.

use std::time::Duration;

use tidegate_netfilter::FlowKey;

use super::Engine;
use super::upkeep::MAX_POLLED_FLOWS;
use crate::kernel::edge::Entry;
use crate::udp::table::FlowId;

/// The time from a flow's first response to its poll. It allows for a second query on the same port.
const POLL_DELAY: Duration = Duration::from_millis(100);
/// The timeout of the entry after the last response. A deletion could lose the response to a query
/// that has just passed, whereas such a query restores the kernel's timeout.
const LINGER: Duration = Duration::from_secs(2);

impl Engine {
    /// Schedules the first poll of a DNS flow that has received a response. The regular poll can be
    /// 10 s away.
    pub(super) fn watch_dns_exchange(&mut self, id: FlowId) {
        if self.flows[id].is_dns {
            self.dns_polls.insert((self.now + POLL_DELAY, id));
        }
    }

    /// Polls the DNS flows that are due. Polling a flow that has taken over their ID is harmless.
    pub(super) fn poll_dns_flows(&mut self) {
        let later = self.dns_polls.split_off(&(self.now, FlowId::MAX));
        let due = std::mem::replace(&mut self.dns_polls, later);
        let mut ids = Vec::from_iter(due.into_iter().map(|(_, id)| id));
        ids.sort_unstable();
        ids.dedup();
        for chunk in ids.chunks(MAX_POLLED_FLOWS) {
            self.poll_flows(chunk);
        }
    }

    /// Whether the freshly polled `entry` of a flow should expire soon.
    pub(super) fn is_spent_dns_entry(&self, id: FlowId, entry: &Entry) -> bool {
        self.flows.get(id).is_some_and(|flow| {
            // A client that keeps using its port keeps its entry.
            let is_busy =
                flow.active_at.get() >= self.now && self.now >= flow.selected_at.get() + LINGER;
            flow.has_finished_dns_exchange() && entry.expires_in > LINGER && !is_busy
        })
    }

    /// Makes the entries of these flows expire soon.
    pub(super) fn shorten_dns_entries(&mut self, flows: &[(FlowId, FlowKey)]) {
        if flows.is_empty() {
            return;
        }
        let keys = Vec::from_iter(flows.iter().map(|(_, key)| *key));
        let result = self.edge.kernel.set_timeout(&keys, LINGER);
        self.edge.check("cannot shorten the timeout of flows", result);
        // An expired entry occupies the table until a lookup or the kernel's slow scan finds it.
        let expired_at = self.now + LINGER + POLL_DELAY;
        self.dns_polls.extend(flows.iter().map(|(id, _)| (expired_at, *id)));
    }
}
