//! A model of conntrack and of the packet queue.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use tidegate_netfilter::parsers::{Queued, classify};
use tidegate_netfilter::{
    Batch, Capture, Content, Counters, CreateError, End, Ending, Event, FlowCopy, FlowKey,
    FlowState, Numbers, Packet, Protocol, Segment, Signal,
};

use crate::kernel::edge::{ConnectCheck, Disposal, Entry, Kernel, Operation};

const NODE: [u8; 4] = [10, 0, 0, 1];

#[derive(Default)]
pub(super) struct Model {
    pub(super) entries: BTreeMap<FlowKey, Entry>,
    /// The SYNs that went to the listener.
    pub(super) passed: Vec<FlowKey>,
    /// The clients that got a reset.
    pub(super) resets: Vec<FlowKey>,
    pub(super) loses_events: bool,
    pub(super) is_full: bool,
    /// Whether the backends accept the connections of the node itself.
    pub(super) accepts_node: bool,
    /// The events that arrive while the engine handles its next batch.
    pub(super) events_after_next_read: Vec<Event>,
    /// Whether the clients and the backends are unreachable.
    pub(super) is_dead: [bool; 2],
    /// Whether the firewalls of the clients and of the backends drop challenges.
    pub(super) drops_challenges: [bool; 2],
    /// Whether the next segments of the clients and of the backends are captured.
    pub(super) is_captured: [bool; 2],
    /// All signals that the node has sent.
    pub(super) signals: Vec<(End, Signal)>,
    /// The events that the next import causes.
    pub(super) events_during_import: Vec<Event>,
    segments: Vec<Segment>,
    queue: Vec<Packet>,
    copies: Vec<Packet>,
    events: Vec<Event>,
    buffered: Vec<(Packet, Disposal)>,
}

impl Model {
    /// The client sends a SYN, or a datagram of 10 bytes.
    pub(super) fn send_first(&mut self, key: FlowKey) {
        // A SYN replaces the entry of a closed connection.
        self.entries.retain(|other, entry| *other != key || entry.state != FlowState::Closed);
        match self.entries.get_mut(&key) {
            Some(entry) => {
                count(&mut entry.from_client, key, 10);
                if key.protocol == Protocol::Udp && entry.state == FlowState::Unanswered {
                    self.copies.push(packet(key));
                }
            }
            None => self.queue.push(packet(key)),
        }
    }

    /// The client sends a DNS query for which there is no entry.
    pub(super) fn send_query(&mut self, key: FlowKey) {
        self.queue.push(packet_with_payload(key, b"id\x01\0\0\x01\0\0\0\0\0\0\0\0\x02\0\x01"));
    }

    /// The node sends a queued packet again.
    fn resend(&mut self, key: FlowKey) {
        if let Some(entry) = self.entries.get_mut(&key) {
            count(&mut entry.from_client, key, 10);
        }
    }

    /// The backend sends its SYN-ACK, or a datagram of 10 bytes.
    pub(super) fn answer(&mut self, key: FlowKey) {
        let Some(entry) = self.entries.get_mut(&key) else { return };
        count(&mut entry.from_backend, key, 10);
        match key.protocol {
            Protocol::Tcp => self.change(key, &[FlowState::Unanswered], FlowState::Answered, None),
            Protocol::Udp => {
                self.change(key, &[FlowState::Unanswered], FlowState::Established, None)
            }
        }
    }

    /// The client completes the handshake.
    pub(super) fn acknowledge(&mut self, key: FlowKey) {
        self.change(key, &[FlowState::Answered], FlowState::Established, None);
    }

    /// Queues a packet that arrived before its flow's entry existed.
    pub(super) fn queue_late(&mut self, key: FlowKey) {
        self.queue.push(packet(key));
    }

    /// The backend's port is closed.
    pub(super) fn refuse(&mut self, key: FlowKey) {
        if key.protocol == Protocol::Udp {
            return self.emit(Event::Unreachable(key));
        }
        if self.entries.get(&key).is_some_and(|entry| entry.state == FlowState::Unanswered) {
            let entry = self.entries.remove(&key).unwrap();
            self.emit(Event::Refused(entry));
        }
    }

    pub(super) fn transfer(&mut self, key: FlowKey, up: u64, down: u64) {
        let entry = self.entries.get_mut(&key).unwrap();
        for (counters, bytes) in [(&mut entry.from_client, up), (&mut entry.from_backend, down)] {
            *counters =
                Counters { packets: counters.packets + 1, bytes: counters.bytes + 40 + bytes };
        }
    }

    /// Counts a segment without payload.
    pub(super) fn count_segment(&mut self, key: FlowKey, sender: End) {
        if let Some(entry) = self.entries.get_mut(&key) {
            let is_client = sender == End::Client;
            count(if is_client { &mut entry.from_client } else { &mut entry.from_backend }, key, 0);
        }
    }

    pub(super) fn half_close(&mut self, key: FlowKey) {
        if key.protocol == Protocol::Tcp {
            self.change(key, &[FlowState::Established], FlowState::HalfClosed, None);
        }
    }

    pub(super) fn close(&mut self, key: FlowKey, ending: Ending) {
        let states = [FlowState::Established, FlowState::HalfClosed, FlowState::Answered];
        if key.protocol == Protocol::Tcp {
            self.change(
                key,
                &states[..2 + usize::from(ending.is_reset)],
                FlowState::Closed,
                Some(ending),
            );
        }
    }

    /// Another program deletes the entry.
    pub(super) fn delete(&mut self, key: FlowKey) {
        if let Some(entry) = self.entries.remove(&key) {
            self.emit(Event::Ended(entry));
        }
    }

    /// The number of entries that carry traffic.
    pub(super) fn open_count(&self, protocol: Protocol) -> usize {
        let is_open =
            |entry: &&Entry| entry.key.protocol == protocol && entry.state != FlowState::Closed;
        self.entries.values().filter(is_open).count()
    }

    fn change(
        &mut self,
        key: FlowKey,
        from: &[FlowState],
        state: FlowState,
        ending: Option<Ending>,
    ) {
        let Some(entry) = self.entries.get_mut(&key).filter(|entry| from.contains(&entry.state))
        else {
            return;
        };
        (entry.state, entry.ending) = (state, ending);
        let entry = *entry;
        match state {
            FlowState::Established => self.emit(Event::Established(entry)),
            FlowState::Closed => self.emit(Event::Ended(entry)),
            _ => {}
        }
    }

    fn emit(&mut self, event: Event) {
        if !self.loses_events {
            self.events.push(event);
        }
    }

    fn create(&mut self, copy: FlowCopy, state: FlowState) {
        let FlowCopy { key, backend, source, tag } = copy;
        let (from_client, from_backend) = Default::default();
        let (ending, expires_in) = (None, Duration::from_secs(10));
        let entry = Entry {
            key,
            backend,
            source,
            state,
            ending,
            from_client,
            from_backend,
            expires_in,
            tag,
        };
        self.entries.insert(key, entry);
    }
}

impl Kernel for Rc<RefCell<Model>> {
    fn receive(&mut self, batch: &mut Batch) -> io::Result<()> {
        let mut model = self.borrow_mut();
        batch.packets = std::mem::take(&mut model.queue);
        batch.copies = std::mem::take(&mut model.copies);
        batch.segments = std::mem::take(&mut model.segments);
        batch.events = std::mem::take(&mut model.events);
        model.events = std::mem::take(&mut model.events_after_next_read);
        Ok(())
    }

    fn dispose(&mut self, packet: &Packet, disposal: Disposal) {
        self.borrow_mut().buffered.push((packet.clone(), disposal));
    }

    fn flush(&mut self) -> io::Result<Vec<(FlowKey, CreateError)>> {
        let (mut model, mut failures) = (self.borrow_mut(), Vec::new());
        for (Packet { key, .. }, disposal) in std::mem::take(&mut model.buffered) {
            match disposal {
                Disposal::Admit(_) if model.is_full => failures.push((key, CreateError::TableFull)),
                Disposal::Admit(flow) => {
                    let source =
                        flow.source.map_or(key.client, |ip| (ip, key.client.port()).into());
                    model.create(
                        FlowCopy { key, backend: flow.backend, source, tag: flow.tag },
                        FlowState::Unanswered,
                    );
                    model.resend(key);
                }
                Disposal::Resend => model.resend(key),
                Disposal::Pass => model.passed.push(key),
                Disposal::Reject => model.resets.push(key),
            }
        }
        Ok(failures)
    }

    fn apply(
        &mut self,
        operation: Operation,
        keys: &[FlowKey],
        each: &mut dyn FnMut(Entry),
    ) -> io::Result<()> {
        let mut model = self.borrow_mut();
        for key in keys {
            let Some(entry) = model.entries.get(key) else { continue };
            each(*entry);
            if operation != Operation::Get {
                model.entries.remove(key);
            }
            if operation == Operation::Cut {
                model.resets.push(*key);
            }
        }
        Ok(())
    }

    fn set_timeout(&mut self, keys: &[FlowKey], timeout: Duration) -> io::Result<()> {
        for key in keys {
            self.borrow_mut().entries.entry(*key).and_modify(|entry| entry.expires_in = timeout);
        }
        Ok(())
    }

    fn restore(
        &mut self,
        flows: &[FlowCopy],
        _: Duration,
    ) -> io::Result<Vec<(FlowKey, CreateError)>> {
        flows.iter().for_each(|copy| self.borrow_mut().create(*copy, FlowState::Established));
        let model = &mut *self.borrow_mut();
        model.events.append(&mut model.events_during_import);
        Ok(Vec::new())
    }

    fn capture(&mut self, captures: &[Capture]) -> io::Result<HashSet<FlowKey>> {
        if let Some(capture) = captures.last() {
            self.borrow_mut().is_captured = capture.ends;
        }
        let has_entry =
            |it: &&Capture| it.is_cut || self.borrow().entries.contains_key(&it.flow.key);
        Ok(captures.iter().filter(has_entry).map(|capture| capture.flow.key).collect())
    }

    fn signal(&mut self, &FlowCopy { key, .. }: &FlowCopy, receiver: End, signal: Signal) {
        let (model, index) = (&mut *self.borrow_mut(), receiver as usize);
        model.signals.push((receiver, signal));
        let responds = match signal {
            Signal::Challenge => !model.drops_challenges[index],
            Signal::Keepalive(numbers) | Signal::KeepaliveWithData(numbers) => {
                model.count_segment(key, receiver.other());
                numbers == numbers_of(receiver)
            }
            Signal::Reset(_) => false,
        };
        if responds && !model.is_dead[index] {
            model.count_segment(key, receiver);
            model.is_captured[index] = false;
            let content = Content::Numbers(numbers_of(receiver));
            model.segments.push(Segment { key, sender: receiver, content });
        }
    }

    fn dump(&mut self, each: &mut dyn FnMut(Entry)) -> io::Result<()> {
        self.borrow().entries.values().copied().for_each(each);
        Ok(())
    }

    fn source_for(&self, _: SocketAddr) -> io::Result<IpAddr> {
        Ok(NODE.into())
    }

    fn start_connect(&self, _: SocketAddr) -> ConnectCheck {
        let is_accepted = self.borrow().accepts_node;
        Box::new(move || is_accepted)
    }

    fn local_ips(&self) -> io::Result<Vec<IpAddr>> {
        Ok(vec![NODE.into()])
    }
}

/// The numbers of this end of every connection.
pub(super) fn numbers_of(end: End) -> Numbers {
    let client = Numbers { sequence: 7, acknowledgment: 900, ..Numbers::default() };
    if end == End::Client { client } else { client.mirrored() }
}

/// Counts a packet. Only a datagram has the `payload`.
fn count(counters: &mut Counters, key: FlowKey, payload: u64) {
    counters.packets += 1;
    counters.bytes += if key.protocol == Protocol::Tcp { 40 } else { 28 + payload };
}

/// An IPv4 SYN without options, or a datagram.
fn packet(key: FlowKey) -> Packet {
    packet_with_payload(key, &[7; 10])
}

/// Only a datagram has the `payload`.
fn packet_with_payload(key: FlowKey, payload: &[u8]) -> Packet {
    let (SocketAddr::V4(client), SocketAddr::V4(listener)) = (key.client, key.listener) else {
        panic!("the model has only IPv4");
    };
    let datagram = [&[0, 8 + payload.len() as u8, 0, 0], payload].concat();
    let (protocol, rest): (u8, &[u8]) = match key.protocol {
        Protocol::Tcp => (6, &[0, 0, 0, 1, 0, 0, 0, 0, 0x50, 2, 0xff, 0xff, 0, 0, 0, 0]),
        Protocol::Udp => (17, &datagram),
    };
    let mut bytes = vec![0x45, 0, 0, 24 + rest.len() as u8, 0, 0, 0, 0, 64, protocol, 0, 0];
    bytes.extend([client.ip().octets(), listener.ip().octets()].concat());
    bytes.extend([client.port().to_be_bytes(), listener.port().to_be_bytes()].concat());
    bytes.extend(rest);
    let Queued::First(packet) = classify(&bytes) else { panic!("invalid packet") };
    packet
}
