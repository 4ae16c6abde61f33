//! The sockets with which a process admits flows and follows them.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};

use crate::conntrack::{Conntrack, EventFilter, Events};
use crate::error::{CreateError, Error};
use crate::flow::{Event, FlowCopy, FlowKey, NewFlow, Protocol};
use crate::packet::{Packet, Queued};
use crate::queue::Queue;
use crate::raw::{MIN_IPV6_MTU, RawSender, ipv6_path_mtu};
use crate::segment::{End, Segment, Signal};

/// The result of [`Datapath::receive`].
///
/// Handle the events before the packets. An event of an earlier flow with the same key then cannot
/// be mistaken for an event of the flow that a packet starts.
#[derive(Debug, Default)]
pub struct Batch {
    /// The changes of flows.
    pub events: Vec<Event>,
    /// The first packets of flows. The kernel has dropped the originals.
    pub packets: Vec<Packet>,
    /// Further datagrams of new UDP flows, which the kernel has forwarded. A flow supplies copies of
    /// up to 64 datagrams and 64 KiB, until its backend responds or [`Conntrack::get`] reads it.
    pub copies: Vec<Packet>,
    /// The segments that [`Conntrack::capture`] has requested.
    pub segments: Vec<Segment>,
    /// Whether more packets or events may be waiting.
    pub more: bool,
    /// The number of packets that the kernel dropped because the queue was full.
    pub dropped: u64,
}

/// Receives the first packets of flows and conntrack's events, and carries out the decisions.
pub struct Datapath {
    queue: Queue,
    events: Events,
    conntrack: Conntrack,
    raw: RawSender,
    /// The entries that the next flush creates.
    new_flows: Vec<NewFlow>,
    /// The packets that the next flush sends, as ranges of `outgoing_bytes`.
    outgoing: Vec<Outgoing>,
    outgoing_bytes: Vec<u8>,
}

struct Outgoing {
    key: FlowKey,
    is_for_client: bool,
    range: std::ops::Range<usize>,
}

impl Datapath {
    /// Binds a free queue and subscribes to events. No traffic is affected.
    ///
    /// # Errors
    /// A capability or a kernel feature is missing.
    pub fn open() -> Result<Datapath, Error> {
        let conntrack = Conntrack::open()?;
        Ok(Datapath {
            events: Events::open(conntrack.port_id())?,
            queue: Queue::open()?,
            raw: RawSender::open()?,
            conntrack,
            new_flows: Vec::new(),
            outgoing: Vec::new(),
            outgoing_bytes: Vec::new(),
        })
    }

    /// Returns the argument for [`Firewall::open`](crate::Firewall::open).
    pub fn queue_number(&self) -> u16 {
        self.queue.number()
    }

    /// Returns a descriptor that is readable while packets are waiting.
    pub fn packet_fd(&self) -> BorrowedFd<'_> {
        self.queue.as_fd()
    }

    /// Returns a descriptor that is readable while events are waiting.
    pub fn event_fd(&self) -> BorrowedFd<'_> {
        self.events.as_fd()
    }

    /// Returns a handle that selects the events.
    ///
    /// # Errors
    /// The process has no descriptor left.
    pub fn event_filter(&self) -> io::Result<EventFilter> {
        self.events.filter(self.conntrack.port_id())
    }

    /// Returns a handle whose changes cause no events.
    pub fn conntrack(&mut self) -> &mut Conntrack {
        &mut self.conntrack
    }

    /// Replaces the content of `batch` with up to 64 packets, and the events that preceded them.
    ///
    /// # Errors
    /// A socket failed.
    pub fn receive(&mut self, batch: &mut Batch) -> io::Result<()> {
        batch.events.clear();
        batch.packets.clear();
        batch.copies.clear();
        batch.segments.clear();
        let mut captured = Vec::new();
        let received = self.queue.receive(&mut batch.copies, |queued| match queued {
            Queued::First(packet) => batch.packets.push(packet),
            Queued::Unreachable(key) => batch.events.push(Event::Unreachable(key)),
            Queued::Segment(addresses, content) => captured.push((addresses, content)),
            Queued::Unsupported => {}
        })?;
        batch.dropped = received.dropped;
        let open = self.conntrack.attribute(&captured, &mut batch.segments);
        // The packets must leave the queue even if the lookup has failed.
        self.queue
            .send_verdicts(|addresses| open.as_ref().is_ok_and(|it| it.contains(addresses)))?;
        open?;
        let more_events = self.events.receive(&mut self.conntrack, &mut batch.events)?;
        batch.more = received.more || more_events;
        Ok(())
    }

    /// At the next flush, creates the flow's entry and sends `packet` to the backend. The entry
    /// replaces any entry with the same key, such as that of a failed attempt.
    pub fn admit(&mut self, flow: NewFlow, packet: &Packet) {
        self.new_flows.push(flow);
        self.resend(packet);
    }

    /// At the next flush, forwards a packet that was queued before its flow's entry existed.
    pub fn resend(&mut self, packet: &Packet) {
        self.push(packet.key, false, packet.bytes());
    }

    /// At the next flush, sends `packet` to the ordinary listener. Its flow must have no entry.
    pub fn deliver(&mut self, packet: &Packet) {
        // Without NAT, the packet returns over the loopback interface, which the queue rule skips.
        self.resend(packet);
    }

    /// At the next flush, responds to a SYN with a reset. Its flow must have no entry. A UDP
    /// datagram gets no response.
    pub fn reject(&mut self, packet: &Packet) {
        if packet.key.protocol == Protocol::Tcp
            && let Some(reset) = packet.reset()
        {
            self.push(packet.key, true, &reset);
        }
    }

    /// Carries out the decisions, and returns the admitted flows that have no entry.
    ///
    /// # Errors
    /// A socket failed. The pending packets are dropped.
    pub fn flush(&mut self) -> io::Result<Vec<(FlowKey, CreateError)>> {
        let result = self.conntrack.create(&self.new_flows);
        if let Ok(failures) = &result {
            for Outgoing { key, is_for_client, range } in &self.outgoing {
                // Without its entry, the packet would reach the ordinary listener.
                if failures.binary_search_by_key(key, |(failed, _)| *failed).is_err() {
                    let destination = if *is_for_client { key.client } else { key.listener };
                    let packet = &self.outgoing_bytes[range.clone()];
                    if needs_fragments(&mut self.conntrack, *key, packet.len()) {
                        self.raw.send_fragments(packet, destination.ip());
                    } else {
                        self.raw.send(packet, destination.ip());
                    }
                }
            }
        }
        self.new_flows.clear();
        self.outgoing.clear();
        self.outgoing_bytes.clear();
        result
    }

    /// Sends `signal` to one end of a connection that has an entry. NAT translates the segment like
    /// a packet of the other end.
    pub fn signal(&mut self, flow: &FlowCopy, receiver: End, signal: Signal) {
        let (from, to) = match receiver {
            End::Client => (flow.backend, flow.source),
            End::Backend => (flow.key.client, flow.key.listener),
        };
        if let Some(packet) = signal.build(from, to, receiver) {
            self.raw.send(&packet, to.ip());
        }
    }

    fn push(&mut self, key: FlowKey, is_for_client: bool, bytes: &[u8]) {
        let start = self.outgoing_bytes.len();
        self.outgoing_bytes.extend_from_slice(bytes);
        self.outgoing.push(Outgoing { key, is_for_client, range: start..start + bytes.len() });
    }
}

/// Whether a packet of `size` bytes must be sent in fragments. The kernel splits only IPv4 packets
/// from a raw socket. For an IPv6 packet, it would send an error to the client instead.
fn needs_fragments(conntrack: &mut Conntrack, key: FlowKey, size: usize) -> bool {
    if key.client.is_ipv4() || size <= MIN_IPV6_MTU {
        return false;
    }
    // A packet that exceeds the client's path has arrived in fragments, and may also exceed a link
    // toward the backend that this host does not know.
    size > ipv6_path_mtu(key.client)
        || conntrack.backend_of(key).ok().flatten().is_some_and(|peer| size > ipv6_path_mtu(peer))
}
