//! Relays datagrams from clients to backends, and retries the datagrams that a backend refuses.

use std::io;

use tidegate_base::common::BackendSocket;
use tidegate_net::datagram::{self, AddressPair, BATCH_SIZE, ReceiveBatch, Transmit};
use tidegate_net::proxy_header::write_datagram_header;

use super::Relay;
use crate::outcome::Outcome;
use crate::stats::udp::DropReason;
use crate::udp::backends::has_working_backend;
use crate::udp::flow::{ConnectState, Flow, Traffic, try_charge};
use crate::udp::retries::{ONE_WAY_RETRY_WINDOW, RETRY_WINDOW};
use crate::udp::table::FlowId;
use crate::upstream::DialError;

/// The history of the datagrams that are being forwarded.
#[derive(Default)]
struct Attempt {
    /// The backends that have failed.
    tried: Vec<BackendSocket>,
    last_error: Option<DialError>,
    /// The datagrams have been charged to the bandwidth limits and counted.
    is_retry: bool,
}

impl Relay {
    /// Relays a batch from the listener. The datagrams of each flow are sent together.
    pub(super) fn relay_requests(&mut self, batch: &ReceiveBatch) {
        let broadcasts = batch.count() - batch.addressed().count();
        if broadcasts > 0 {
            self.context.count_drops(DropReason::Broadcast, broadcasts);
        }
        if self.is_importing() {
            return self.spool_requests(batch);
        }
        let mut is_relayed = [false; BATCH_SIZE];
        for (first, (addresses, _)) in batch.addressed().enumerate() {
            if is_relayed[first] {
                continue;
            }
            let (mut payloads, mut count) = ([&[][..]; BATCH_SIZE], 0);
            for (index, (other, payload)) in batch.addressed().enumerate() {
                if other.peer.port() == addresses.peer.port() && other == addresses {
                    (payloads[count], is_relayed[index]) = (payload, true);
                    count += 1;
                }
            }
            self.relay_from(addresses, &payloads[..count]);
        }
    }

    /// Relays datagrams that have the same addresses.
    pub(super) fn relay_from(&mut self, addresses: &AddressPair, payloads: &[&[u8]]) {
        match self.find_or_admit(addresses, payloads.len()) {
            Ok(id) => {
                self.prune_links(id);
                let result = self.forward(id, payloads, &mut Attempt::default());
                self.close_if_failed(id, result);
            }
            Err(reason) => self.context.count_drops(reason, payloads.len()),
        }
    }

    /// Handles an ICMP error that a link has received.
    pub(super) fn handle_link_error(&mut self, id: FlowId, index: usize, error: io::Error) {
        if self.survives(id, index, &error) {
            let lost = self.count_icmp_errors(id, index).unreachable;
            return self.report_routing_errors(id, index, &error, lost.max(1));
        }
        let result = self.fail_link(id, index, error, &[], Vec::new());
        self.close_if_failed(id, result);
    }

    /// Sends the copies of the links that their backend has refused without an ICMP error to another
    /// backend. Hosts send errors for only a few datagrams of a burst.
    pub(super) fn retry_silent_refusals(&mut self) {
        let now = self.context.clock.instant;
        let refused = Vec::from_iter(self.retries.iter().filter_map(|(fd, retry)| {
            let id = self.sockets.owner(fd)?;
            let flow = &self.flows[id];
            let backend = flow.links[flow.link_index(fd)?].backend.as_ref()?;
            if !backend.has_silently_refused(retry.started_at, now)
                || !self.context.affects_health(&flow.record, backend)
            {
                return None;
            }
            let tried = [&retry.tried[..], &[BackendSocket::Tcp(backend.address())]].concat();
            // The refusal is not certain, so a flow stays unless another backend can take it.
            has_working_backend(self.rule_of(id).rule, &tried, now).then_some((id, fd))
        }));
        for (id, fd) in refused {
            // An earlier retry may have evicted the flow.
            if let Some(index) = self.flows.get(id).and_then(|flow| flow.link_index(fd)) {
                let result = self.replace_link(id, index, None, &[], Vec::new());
                self.close_if_failed(id, result);
            }
        }
    }

    /// Ends the flow if `result` is an error and the flow has no backend socket left.
    fn close_if_failed(&mut self, id: FlowId, result: Result<(), DialError>) {
        if let Err(error) = result
            && self.flows[id].links.is_empty()
        {
            self.close_with_error(id, Outcome::from(&error), Some(&error));
        }
    }

    /// Sends each of `payloads` or counts it as dropped. Fails if any of them reached no backend.
    fn forward(
        &mut self,
        id: FlowId,
        payloads: &[&[u8]],
        attempt: &mut Attempt,
    ) -> Result<(), DialError> {
        let mut result = Ok(());
        let chunk_size = if self.rule_of(id).balances_flows() { BATCH_SIZE } else { 1 };
        for (number, chunk) in payloads.chunks(chunk_size).enumerate() {
            match self.select_link(id, &mut attempt.tried) {
                Ok(index) => result = result.and(self.send_on_link(id, index, chunk, attempt)),
                Err(error) => {
                    let error = attempt.last_error.take().unwrap_or(error);
                    let remaining = payloads.len() - number * chunk_size;
                    self.context.count_drops(Outcome::from(&error).reason.into(), remaining);
                    return Err(error);
                }
            }
        }
        result
    }

    /// Sends up to one batch of datagrams on the flow's backend socket at `index`. Datagrams over a
    /// bandwidth limit are dropped. If the backend refuses them, they are sent to another backend.
    fn send_on_link(
        &mut self,
        id: FlowId,
        index: usize,
        payloads: &[&[u8]],
        attempt: &Attempt,
    ) -> Result<(), DialError> {
        if self.flows[id].links[index].has_stale_source {
            self.renew_source(id, index);
        }
        let (context, flow) = (&self.context, &self.flows[id]);
        let AddressPair { peer, local } = flow.record.addresses;
        let send_proxy = self.rule_of(id).rule.plan.pool.send_proxy;
        let header = send_proxy.map(|_| write_datagram_header(peer, local));
        let (prefix, pacers) = (header.as_deref().unwrap_or_default(), flow.upload_pacers(index));
        let mut datagrams = [Transmit::default(); BATCH_SIZE];
        let mut count = 0;
        for payload in payloads {
            if attempt.is_retry || try_charge(pacers, payload.len(), context.clock.instant) {
                datagrams[count] = Transmit { prefix, payload, addresses: None };
                count += 1;
            } else {
                context.count_drops(DropReason::BandwidthLimit, 1);
            }
        }
        let mut unsent = &datagrams[..count];
        let mut has_routing_error = false;
        while !unsent.is_empty() {
            match datagram::send(&self.flows[id].links[index].socket, unsent) {
                Ok(sent) => {
                    self.count_requests(id, &unsent[..sent], attempt);
                    self.await_responses(id, index, &unsent[..sent]);
                    (unsent, has_routing_error) = (&unsent[sent..], false);
                }
                // An oversized datagram or a full buffer affects only this datagram.
                Err(error) if DropReason::from(&error) != DropReason::SendFailed => {
                    self.context.count_drops(DropReason::from(&error), 1);
                    unsent = &unsent[1..];
                }
                Err(error) if !self.survives(id, index, &error) => {
                    self.count_requests(id, unsent, attempt);
                    return self.fail_link(id, index, error, unsent, attempt.tried.clone());
                }
                Err(error) if has_routing_error => {
                    self.context.count_drops(DropReason::ConnectFailed, unsent.len());
                    self.report_routing_errors(id, index, &error, 1);
                    break;
                }
                // The cause may be an earlier datagram or a lost source address, so the send is
                // repeated once.
                Err(error) => {
                    has_routing_error = true;
                    match self.count_icmp_errors(id, index).unreachable {
                        0 => self.renew_source(id, index),
                        lost => self.report_routing_errors(id, index, &error, lost),
                    }
                }
            }
        }
        Ok(())
    }

    fn count_requests(&mut self, id: FlowId, datagrams: &[Transmit<'_>], attempt: &Attempt) {
        // Retried datagrams were counted on their first attempt.
        if attempt.is_retry {
            return;
        }
        let (record, mut traffic) = (&mut self.flows[id].record, Traffic::default());
        for datagram in datagrams {
            record.up.add(datagram.payload);
            traffic.add(datagram.payload);
        }
        self.context.count_upload(traffic);
    }

    /// Records that a link has `sent` datagrams, which may get responses or be refused.
    fn await_responses(&mut self, id: FlowId, index: usize, sent: &[Transmit<'_>]) {
        let (clock, responses) = (&self.context.clock, self.rule_of(id).expected_responses());
        let link = &mut self.flows[id].links[index];
        if !link.is_waiting || responses > 0 && link.pending == 0 {
            (link.is_waiting, link.sent_at) = (true, clock.now);
        }
        link.pending = link.pending.saturating_add(responses.saturating_mul(sent.len() as u32));
        if responses == 0
            && let Some(backend) = &link.backend
        {
            backend.report_one_way_send(clock.instant);
        }
        // Copies of a new socket's first datagrams allow a retry if the backend refuses them.
        let window = if responses > 0 { RETRY_WINDOW } else { ONE_WAY_RETRY_WINDOW };
        if self.retries.confirm(link.fd(), window, link.backend.as_ref(), clock.instant) {
            for Transmit { payload, .. } in sent {
                self.retries.keep(link.fd(), payload.len(), || Box::from(*payload));
            }
        } else if responses == 0 && clock.since(link.opened_at) >= RETRY_WINDOW {
            link.assume_established(clock.instant);
        }
    }

    /// Counts `error` against the backend of a link, and replaces the link.
    fn fail_link(
        &mut self,
        id: FlowId,
        index: usize,
        error: io::Error,
        unsent: &[Transmit<'_>],
        tried: Vec<BackendSocket>,
    ) -> Result<(), DialError> {
        let (context, Flow { links, record, .. }) = (&self.context, &self.flows[id]);
        let (link, mut last_error) = (&links[index], None);
        if let Some(backend) = &link.backend {
            if context.affects_health(record, backend) {
                let now = context.clock.instant;
                backend.record_refusal(self.retries.first_sent_at(link.fd()).unwrap_or(now), now);
            }
            last_error = Some(context.report_unreachable(record, backend, error));
        }
        self.replace_link(id, index, last_error, unsent, tried)
    }

    /// Closes a link. The copies of its first datagrams and `unsent` go to a backend that has not been
    /// `tried`.
    fn replace_link(
        &mut self,
        id: FlowId,
        index: usize,
        last_error: Option<DialError>,
        unsent: &[Transmit<'_>],
        mut tried: Vec<BackendSocket>,
    ) -> Result<(), DialError> {
        let Flow { links, record, .. } = &mut self.flows[id];
        let mut link = links.swap_remove(index);
        link.connect = ConnectState::Failed;
        let retry = self.retries.take(link.fd());
        let (datagrams, earlier) =
            retry.map(|retry| (retry.datagrams, retry.tried)).unwrap_or_default();
        // An error with no copy refers to an earlier datagram, unless the link has sent none.
        if datagrams.is_empty() && (link.is_waiting || record.down.datagrams > 0) {
            self.context.count_drops(DropReason::ConnectFailed, 1);
        }
        tried.retain(|address| !earlier.contains(address));
        tried.extend(earlier);
        tried.extend(link.backend.iter().map(|backend| BackendSocket::Tcp(backend.address())));
        self.release_link(link);
        let copies = datagrams.iter().map(|copy| &**copy);
        let payloads = Vec::from_iter(copies.chain(unsent.iter().map(|datagram| datagram.payload)));
        if payloads.is_empty() {
            // The client's next datagram starts a new flow.
            return last_error.map_or(Ok(()), Err);
        }
        self.touch(id);
        self.forward(id, &payloads, &mut Attempt { tried, last_error, is_retry: true })
    }
}
