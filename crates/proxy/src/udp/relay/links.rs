//! Selects the backend for a datagram, and opens and closes the links to backends.

use std::io;

use tidegate_base::common::BackendSocket;
use tidegate_net::is_resource_exhaustion;

use super::Relay;
use crate::outcome::{Outcome, Reason, Side};
use crate::udp::backends;
use crate::udp::flow::{ConnectState, Link};
use crate::udp::quarantine::{DUPLICATE_PERIOD, LATE_RESPONSE_PERIOD};
use crate::udp::reporting::warn_of_failure;
use crate::udp::table::FlowId;
use crate::upstream::{DialError, FlowBackend};

impl Relay {
    /// Returns the index of the link for a flow's next datagram. Backends in `tried` are skipped, and
    /// backends that this host cannot reach are added to it.
    pub(super) fn select_link(
        &mut self,
        id: FlowId,
        tried: &mut Vec<BackendSocket>,
    ) -> Result<usize, DialError> {
        let flow = &self.flows[id];
        let current = flow.links.iter().position(|link| link.lease.is_some());
        if let Some(index) = current.filter(|index| flow.links[*index].is_usable) {
            return Ok(index);
        }
        // A backend that is down is better than none, because its health check may be wrong.
        self.select_new_link(id, tried).or_else(|error| current.ok_or(error))
    }

    /// Closes the links whose backend has been silent for the idle timeout, and the links that the
    /// flow has left and that have all their responses.
    pub(super) fn prune_links(&mut self, id: FlowId) {
        for index in (0..self.flows[id].links.len()).rev() {
            let (context, link) = (&self.context, &self.flows[id].links[index]);
            let is_overdue = || context.clock.since(link.sent_at) >= context.idle_timeout();
            let rule = self.rule_of(id);
            let is_in_use = link.lease.is_some() || link.is_usable && !rule.balances_flows();
            let may_get_response =
                link.pending > 0 || link.is_waiting && rule.plan.responses.is_none();
            if link.is_silent() && is_overdue() {
                // The flow stays open, so its own outcome would not show the failure.
                let outcome = Outcome::new(Reason::ConnectTimeout, Side::Upstream);
                context.stats().record_request_failure(outcome.reason);
                warn_of_failure(
                    context,
                    &self.flows[id].record,
                    link.backend.as_ref(),
                    outcome,
                    None,
                );
                self.report_silence(id, index);
            } else if is_in_use || may_get_response && !is_overdue() {
                continue;
            }
            let link = self.flows[id].links.swap_remove(index);
            self.release_link(link);
        }
    }

    /// Gives up a flow's backend socket, and keeps it for reuse if possible. Its source port is
    /// quarantined, so that a late response does not reach another client.
    pub(super) fn release_link(&mut self, mut link: Link) {
        if link.connect == ConnectState::Pending {
            link.assume_established(self.context.clock.instant);
        }
        self.retries.take(link.fd());
        // After more than one exchange, the backend may have a session that sends at any time.
        let is_open_ended = self.context.plan.responses.is_none()
            && (link.is_waiting || link.sent_at > link.opened_at);
        let period =
            if link.pending > 0 || is_open_ended { LATE_RESPONSE_PERIOD } else { DUPLICATE_PERIOD };
        self.sockets.quarantine(link.fd(), period, &self.context.clock);
        match &link.backend {
            Some(backend) => {
                self.sockets.recycle(link.socket, backend.address(), &self.context.clock)
            }
            None => self.sockets.forget(&link.socket),
        }
    }

    /// Establishes the links that expect no response and were not refused within the retry window.
    pub(super) fn expire_retries(&mut self) {
        let now = self.context.clock.instant;
        self.retries.expire(now, |fd| {
            let Some(id) = self.sockets.owner(fd) else { return };
            let links = self.flows[id].links.iter_mut();
            links.filter(|link| link.fd() == fd).for_each(|link| link.assume_established(now));
        });
    }

    /// Selects a backend that is not in `tried`, and returns the index of the flow's socket to it.
    /// An unreachable backend is added to `tried`, and the next backend is selected.
    fn select_new_link(
        &mut self,
        id: FlowId,
        tried: &mut Vec<BackendSocket>,
    ) -> Result<usize, DialError> {
        let (client, needs_slot) =
            (self.flows[id].record.client(), self.rule_of(id).balances_flows());
        let (now, mut last_error) = (self.context.clock.instant, None);
        while self.rule_of(id).rule.pool.allows_attempt_after(tried.len()) {
            let mut selected =
                backends::select(self.rule_of(id).rule, client, tried, needs_slot, now);
            let is_new = self.flows[id].record.attempts == 0;
            if is_new && matches!(selected, Err(DialError::Full)) && self.evict_for_slot(Some(id)) {
                selected = backends::select(self.rule_of(id).rule, client, tried, needs_slot, now);
            }
            let (backend, lease) = selected.map_err(|error| last_error.take().unwrap_or(error))?;
            match self.link_to(id, &backend, tried) {
                Ok(index) => {
                    let links = &mut self.flows[id].links;
                    // A flow holds a connection slot only at the backend that it currently uses.
                    links.iter_mut().for_each(|link| link.lease = None);
                    links[index].lease = lease;
                    return Ok(index);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // TCP reports port exhaustion with this code.
                    return Err(
                        backend.connect_error(io::Error::from_raw_os_error(libc::EADDRNOTAVAIL))
                    );
                }
                Err(error) if is_local_shortage(&error) => return Err(backend.connect_error(error)),
                Err(error) => {
                    // Without its code, a missing source address does not pass for port exhaustion.
                    let error = io::Error::other(error);
                    last_error = Some(self.context.report_unreachable(
                        &self.flows[id].record,
                        &backend,
                        error,
                    ));
                    tried.push(BackendSocket::Tcp(backend.address()));
                }
            }
        }
        Err(last_error.unwrap_or(DialError::NoBackend))
    }

    /// Finds or opens a flow's link to `backend`.
    fn link_to(
        &mut self,
        id: FlowId,
        backend: &FlowBackend,
        tried: &[BackendSocket],
    ) -> io::Result<usize> {
        let (flow, address) = (&mut self.flows[id], backend.address());
        flow.record.last_backend = Some(backend.clone());
        let is_match =
            |link: &Link| link.backend.as_ref().map(FlowBackend::address) == Some(address);
        if let Some(index) = flow.links.iter().position(is_match) {
            return Ok(index);
        }
        flow.record.attempts = flow.record.attempts.saturating_add(1);
        let address = self.context.destination(&flow.record, backend);
        if address == flow.record.addresses.local {
            return Err(io::Error::other("forwarding loop: the backend is this listener"));
        }
        let evictable = self.evictable(Some(id));
        let mut socket = self.sockets.connect(address, id, &self.context.clock);
        // If sockets have run out, another table is asked to evict a flow before this one does.
        if socket.as_ref().is_err_and(is_local_shortage) && self.sockets.share.try_borrow(evictable)
        {
            socket = self.sockets.connect(address, id, &self.context.clock);
        }
        if socket.as_ref().is_err_and(is_local_shortage) && self.evict(Some(id)) {
            socket = self.sockets.connect(address, id, &self.context.clock);
        }
        let socket = socket?;
        let link = Link::new(socket, Some(backend.clone()), self.context.clock.now);
        self.retries.start(link.fd(), tried, self.context.clock.instant);
        let links = &mut self.flows[id].links;
        links.push(link);
        Ok(links.len() - 1)
    }
}

/// Whether this host is out of ports, descriptors, memory or epoll watches.
fn is_local_shortage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::StorageFull)
        || is_resource_exhaustion(error)
}
