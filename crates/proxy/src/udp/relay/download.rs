//! Relays datagrams from backends to clients. The responses of several flows share one batch.

use std::io;
use std::os::fd::RawFd;

use tidegate_net::datagram::{BATCH_SIZE, ReceiveBatch, Transmit};

use super::Relay;
use crate::outcome::{Outcome, Reason, Side};
use crate::stats::udp::DropReason;
use crate::udp::flow::{Flow, Traffic, try_charge};
use crate::udp::table::FlowId;

/// The number of reads between attempts to promote a socket. It keeps the cost of promotion and
/// demotion small for a flow that is mostly idle.
const READS_PER_PROMOTION: u8 = 250;

/// The destination of a datagram in the batch. Its flow must stay open until the batch is sent.
#[derive(Clone, Copy, Default)]
struct Response {
    flow: FlowId,
    is_dropped: bool,
}

impl Relay {
    /// Reads each ready backend socket once. Returns whether any may have more to read.
    pub(super) fn relay_responses(&mut self, batch: &mut ReceiveBatch) -> bool {
        let (mut responses, mut has_more) = ([Response::default(); BATCH_SIZE], false);
        batch.clear();
        while let Some(fd) = self.sockets.poller.next_ready() {
            let Some((id, index)) = self.find_link(fd) else { continue };
            match self.read_link(id, index, batch, &mut responses) {
                Ok(()) if !batch.is_full() => continue,
                Ok(()) => self.send_responses(batch, &mut responses),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // A send has reported the error, but its queue entry keeps the socket ready.
                    if self.count_icmp_errors(id, index).total == 0 {
                        continue;
                    }
                }
                // The path MTU has shrunk. The kernel fragments later datagrams.
                Err(error) if DropReason::from(&error) == DropReason::TooLarge => {
                    self.count_icmp_errors(id, index);
                }
                Err(error) => {
                    self.send_responses(batch, &mut responses);
                    // The kernel reports an error ahead of the responses that arrived before it.
                    while self.sockets.owner(fd).is_some()
                        && self.read_link(id, index, batch, &mut responses).is_ok()
                    {
                        let is_drained = !batch.is_full();
                        self.send_responses(batch, &mut responses);
                        if is_drained {
                            break;
                        }
                    }
                    if self.sockets.owner(fd).is_some() {
                        self.handle_link_error(id, index, error);
                    }
                }
            }
            self.sockets.poller.mark_unread(fd);
            has_more = true;
        }
        self.send_responses(batch, &mut responses);
        has_more
    }

    /// Returns the flow that owns the ready backend socket `fd`, and the socket's index in that
    /// flow. A socket without a flow is closed, because its input belongs to an earlier flow.
    fn find_link(&mut self, fd: RawFd) -> Option<(FlowId, usize)> {
        match self.sockets.owner(fd) {
            Some(id) if self.revalidate(id) => Some((id, self.flows[id].link_index(fd)?)),
            _ => {
                self.sockets.close_spare(fd);
                None
            }
        }
    }

    /// Reads the datagrams of the flow's backend socket at `index` into `batch`, and reports the
    /// backend as responsive. `responses` receives each datagram's flow, and whether a bandwidth
    /// limit drops it.
    fn read_link(
        &mut self,
        id: FlowId,
        index: usize,
        batch: &mut ReceiveBatch,
        responses: &mut [Response],
    ) -> io::Result<()> {
        let awaits_last_response = matches!(self.flows[id].links.as_slice(), [link] if link.pending == 1)
            && self.rule_of(id).expected_responses() > 0;
        let (flow, now, first) = (&mut self.flows[id], self.context.clock.instant, batch.count());
        let link = &mut flow.links[index];
        if awaits_last_response {
            // The flow ends with this batch, and a socket with unread datagrams is never reused.
            batch.receive_one(&link.socket)?;
        } else {
            batch.receive(&link.socket)?;
        }
        link.reads += 1;
        if link.reads == READS_PER_PROMOTION {
            link.reads = 0;
            self.sockets.promote(&link.socket);
        }
        link.pending = link.pending.saturating_sub((batch.count() - first) as u32);
        link.is_waiting = false;
        link.establish();
        self.retries.take(link.fd());
        if let Some(backend) = &link.backend {
            backend.report_response(now);
        }
        let pacers = flow.download_pacers(index);
        for (position, response) in responses[..batch.count()].iter_mut().enumerate().skip(first) {
            let is_dropped = !try_charge(pacers, batch.payload(position).len(), now);
            if is_dropped {
                self.context.count_drops(DropReason::BandwidthLimit, 1);
            }
            *response = Response { flow: id, is_dropped };
        }
        self.touch(id);
        Ok(())
    }

    /// Sends and clears `batch`, and ends the flows that have all their responses.
    fn send_responses(&mut self, batch: &mut ReceiveBatch, responses: &mut [Response]) {
        let responses = &mut responses[..batch.count()];
        if responses.is_empty() {
            return;
        }
        self.transmit(batch, responses);
        let mut traffic = Traffic::default();
        for (position, response) in responses.iter().enumerate() {
            if !response.is_dropped {
                self.flows[response.flow].record.down.add(batch.payload(position));
                traffic.add(batch.payload(position));
            }
        }
        self.context.count_download(traffic);
        batch.clear();
        for response in responses {
            let is_complete = |flow: &Flow| {
                self.context.rule_of(&flow.record).expected_responses() > 0
                    && flow.links.iter().all(|link| link.pending == 0)
            };
            if self.flows.get(response.flow).is_some_and(is_complete) {
                self.close(response.flow, Outcome::new(Reason::Ok, Side::Upstream));
            }
        }
    }

    /// Sends the responses that are not dropped, and marks the failed ones as dropped.
    fn transmit(&mut self, batch: &ReceiveBatch, responses: &mut [Response]) {
        let mut datagrams = [Transmit::default(); BATCH_SIZE];
        let (mut positions, mut count) = ([0; BATCH_SIZE], 0);
        for (position, response) in responses.iter().enumerate() {
            if !response.is_dropped {
                datagrams[count].addresses = Some(&self.flows[response.flow].record.addresses);
                datagrams[count].payload = batch.payload(position);
                positions[count] = position;
                count += 1;
            }
        }
        let mut next = 0;
        while next < count {
            match self.listener.send(&datagrams[next..count]) {
                Ok(sent) => next += sent,
                Err(error) => {
                    self.context.count_drops(DropReason::from(&error), 1);
                    responses[positions[next]].is_dropped = true;
                    next += 1;
                }
            }
        }
    }
}
