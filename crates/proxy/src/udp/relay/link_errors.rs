//! Handles the failures that a flow survives: routing errors, lost source addresses and silence.

use std::io;

use tidegate_net::datagram::{self, QueuedErrors};

use super::Relay;
use crate::stats::udp::DropReason;
use crate::udp::backends::pool_of;
use crate::udp::flow::{ConnectState, Flow};
use crate::udp::retries::RETRY_WINDOW;
use crate::udp::table::FlowId;

impl Relay {
    /// Whether a link stays open after `error`. Only a refusal proves that the backend's session is
    /// gone. Routing and firewall errors may be transient, so a link that may have a session stays
    /// until its backend is ejected.
    pub(super) fn survives(&self, id: FlowId, index: usize, error: &io::Error) -> bool {
        let link = &self.flows[id].links[index];
        error.kind() != io::ErrorKind::ConnectionRefused
            && (link.connect == ConnectState::Established
                || self.context.clock.since(link.opened_at) >= RETRY_WINDOW)
    }

    /// Clears the error queue of a link, and counts the datagrams that ICMP has reported as lost.
    pub(super) fn count_icmp_errors(&self, id: FlowId, index: usize) -> QueuedErrors {
        let errors = datagram::clear_errors(&self.flows[id].links[index].socket);
        self.context.count_drops(DropReason::TooLarge, errors.too_large);
        self.context.count_drops(DropReason::ConnectFailed, errors.unreachable);
        errors
    }

    /// Counts `count` failures toward the ejection of a link's backend.
    pub(super) fn report_routing_errors(
        &self,
        id: FlowId,
        index: usize,
        error: &io::Error,
        count: usize,
    ) {
        let Some(backend) = &self.flows[id].links[index].backend else { return };
        for _ in 0..count {
            self.context.report_unreachable(&self.flows[id].record, backend, error.kind().into());
        }
    }

    /// Reports that the backend of a link has missed a response. The link must be closed next.
    pub(super) fn report_silence(&mut self, id: FlowId, index: usize) {
        let Flow { record, links, .. } = &mut self.flows[id];
        let (link, rule) = (&mut links[index], self.context.rule_of(record).rule);
        let sent_at = self.context.clock.to_instant(link.sent_at);
        if let Some(backend) = &link.backend
            && self.context.affects_health(record, backend)
            && pool_of(rule, backend).report_silence(backend, record.client(), sent_at)
        {
            link.connect = ConnectState::Failed;
        }
    }

    /// Marks the links whose source address this host has lost.
    pub(super) fn mark_stale_sources(&mut self) {
        let stale = self.sockets.sources.take_stale(&self.context.clock);
        if stale.is_empty() {
            return;
        }
        let links = self.flows.iter_mut().flat_map(|flow| &mut flow.links);
        for link in links.filter(|link| !link.has_stale_source) {
            link.has_stale_source =
                link.socket.local_addr().is_ok_and(|local| stale.contains(&local.ip()));
        }
    }

    /// Moves a link to the source address that the kernel now selects. It keeps its backend.
    #[cold]
    pub(super) fn renew_source(&mut self, id: FlowId, index: usize) {
        let link = &mut self.flows[id].links[index];
        link.has_stale_source = false;
        self.retries.take(link.fd());
        self.sockets.renew_source(&mut link.socket, id, &self.context.clock);
    }
}
