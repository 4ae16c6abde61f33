//! A minimal user of the crate, which a test drives step by step.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tidegate_test_support::wait::{TEST_TIMEOUT, block_until, poll_for};

use super::lab::{Connection, Family, Lab, NODE, PORT};
use crate::{
    Batch, Datapath, End, Event, Firewall, Flow, FlowCopy, FlowKey, Listener, NewFlow, Packet,
    Protocol, Segment, Signal,
};

pub(super) const TAG: u32 = 0xfeed_f00d;

pub(super) struct Node {
    pub(super) datapath: Datapath,
    pub(super) firewall: Firewall,
    pub(super) packets: VecDeque<Packet>,
    pub(super) copies: Vec<Packet>,
    pub(super) segments: Vec<Segment>,
    pub(super) events: Vec<Event>,
    pub(super) dropped: u64,
}

/// Wildcard listeners for both protocols and families, on a range that ends with `PORT`.
pub(super) fn listeners() -> Vec<Listener> {
    let mut listeners = Vec::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        for address in [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()] {
            listeners.push(Listener { protocol, address, ports: PORT - 10..=PORT });
        }
    }
    listeners
}

impl Node {
    /// Starts in the namespace of the current thread.
    pub(super) fn start() -> Node {
        let datapath = Datapath::open().unwrap();
        let mut firewall = Firewall::open(datapath.queue_number()).unwrap();
        firewall.set_listeners(&listeners()).unwrap();
        let (packets, copies, segments, events) = Default::default();
        Node { datapath, firewall, packets, copies, segments, events, dropped: 0 }
    }

    pub(super) fn receive(&mut self) {
        let mut batch = Batch { more: true, ..Batch::default() };
        while batch.more {
            self.datapath.receive(&mut batch).unwrap();
            self.packets.extend(batch.packets.drain(..));
            self.copies.append(&mut batch.copies);
            self.segments.append(&mut batch.segments);
            self.events.append(&mut batch.events);
            self.dropped += batch.dropped;
        }
    }

    #[track_caller]
    pub(super) fn next_packet(&mut self) -> Packet {
        let packet = poll_for(TEST_TIMEOUT, || {
            self.receive();
            self.packets.pop_front()
        });
        packet.expect("no packet was queued")
    }

    #[track_caller]
    pub(super) fn next_copy(&mut self) -> Packet {
        let copy = poll_for(TEST_TIMEOUT, || {
            self.receive();
            (!self.copies.is_empty()).then(|| self.copies.remove(0))
        });
        copy.expect("no datagram was copied")
    }

    /// Waits for an event for which `select` returns a value, and forgets the events up to it.
    #[track_caller]
    pub(super) fn wait_for<T>(&mut self, select: impl Fn(Event) -> Option<T>) -> T {
        let found = poll_for(TEST_TIMEOUT, || {
            self.receive();
            let index = self.events.iter().position(|event| select(*event).is_some())?;
            select(self.events.drain(..=index).next_back()?)
        });
        let Some(found) = found else { panic!("the event is not among {:#?}", self.events) };
        found
    }

    #[track_caller]
    pub(super) fn wait_established(&mut self, key: FlowKey) -> Flow {
        self.wait_for(|event| match event {
            Event::Established(flow) if flow.key == key => Some(flow),
            _ => None,
        })
    }

    #[track_caller]
    pub(super) fn wait_ended(&mut self, key: FlowKey) -> Flow {
        self.wait_for(|event| match event {
            Event::Ended(flow) if flow.key == key => Some(flow),
            _ => None,
        })
    }

    /// Sends the flow to `backend`, from the node's address unless `preserve_client_ip` is set.
    pub(super) fn admit(&mut self, packet: &Packet, backend: SocketAddr, preserve_client_ip: bool) {
        let family = if backend.is_ipv4() { Family::V4 } else { Family::V6 };
        let source = (!preserve_client_ip).then(|| family.ip(NODE));
        self.datapath.admit(NewFlow { key: packet.key, backend, source, tag: TAG }, packet);
        assert_eq!(self.datapath.flush().unwrap(), []);
    }

    #[track_caller]
    pub(super) fn connect(&mut self, lab: &Lab, family: Family) -> (FlowKey, Connection) {
        self.connect_as(lab, family, false)
    }

    #[track_caller]
    pub(super) fn connect_as(
        &mut self,
        lab: &Lab,
        family: Family,
        preserve_client_ip: bool,
    ) -> (FlowKey, Connection) {
        let listener = lab.backend.listen(family.backend());
        let client = lab.client.start_connect(family.listener());
        let syn = self.next_packet();
        self.admit(&syn, family.backend(), preserve_client_ip);
        (syn.key, Connection::accept(client, &listener))
    }

    pub(super) fn get(&mut self, key: FlowKey) -> Option<Flow> {
        let mut found = None;
        self.datapath.conntrack().get(&[key], |flow| found = Some(flow)).unwrap();
        found
    }

    /// Cuts a connection, and challenges both of its ends.
    pub(super) fn cut(&mut self, key: FlowKey) {
        let mut cut = Vec::new();
        self.datapath.conntrack().cut(&[key], |flow| cut.push(FlowCopy::from(&flow))).unwrap();
        let [flow] = cut[..] else { panic!("{cut:?}") };
        for end in End::BOTH {
            self.datapath.signal(&flow, end, Signal::Challenge);
        }
        // The captured responses reach the rule that rejects them only when they are read.
        block_until("the client responds", || {
            self.receive();
            self.segments.drain(..).any(|it| it.key == key && it.sender == End::Client)
        });
    }

    pub(super) fn dump(&mut self) -> Vec<Flow> {
        let mut flows = Vec::new();
        let mut dump = self.datapath.conntrack().dump().unwrap();
        while dump.next(|flow| flows.push(flow)).unwrap() {}
        flows
    }
}
