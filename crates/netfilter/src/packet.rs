//! Parses queued packets, and builds resets and IPv6 fragments.

use std::net::{IpAddr, SocketAddr};

use etherparse::{
    IpFragOffset, IpNumber, Ipv6FragmentHeader, Ipv6Header, LaxIpSlice, TcpHeader,
    TcpOptionElement, TcpSlice, UdpSlice,
};

use crate::dns;
use crate::flow::{FlowKey, Protocol};
use crate::segment::{Content, build_segment};

const ICMP_HEADER_LENGTH: usize = 8;
/// The payload of a fragment that fits IPv6's minimum MTU of 1,280 bytes.
const FRAGMENT_PAYLOAD: usize = 1232;

/// A TCP SYN, or one of the first datagrams of a UDP flow. Its checksum is complete, and it is neither
/// a fragment nor a batch of segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The packet's addresses.
    pub key: FlowKey,
    bytes: Box<[u8]>,
    payload_length: usize,
    sequence: u32,
    has_timestamps: bool,
}

impl Packet {
    /// Returns the size with all headers.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the data after the transport header.
    pub fn payload(&self) -> &[u8] {
        &self.bytes[self.bytes.len() - self.payload_length..]
    }

    /// Returns the initial sequence number of a SYN, which its retransmissions share.
    pub fn sequence(&self) -> u32 {
        self.sequence
    }

    /// Whether a SYN offers TCP timestamps, which add 12 bytes to each later header.
    pub fn has_timestamps(&self) -> bool {
        self.has_timestamps
    }

    /// Whether the packet is a UDP datagram with a DNS query.
    pub fn is_dns_query(&self) -> bool {
        self.key.protocol == Protocol::Udp && dns::is_query(self.payload())
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Builds the reset with which a closed port responds to this SYN.
    pub(crate) fn reset(&self) -> Option<Vec<u8>> {
        let FlowKey { client, listener, .. } = self.key;
        let mut header = TcpHeader::new(listener.port(), client.port(), 0, 0);
        header.rst = true;
        header.ack = true;
        header.acknowledgment_number = self.sequence.wrapping_add(1);
        build_segment(listener.ip(), client.ip(), header, &[])
    }
}

/// The meaning of a queued packet.
#[derive(Debug, PartialEq, Eq)]
pub enum Queued {
    /// The first packet of a flow.
    First(Packet),
    /// An ICMP error on its way to the client of this flow.
    Unreachable(FlowKey),
    /// A later segment of a connection. The key has its source and its destination.
    Segment(FlowKey, Content),
    /// A packet that cannot be forwarded, and continues to the ordinary listener.
    Unsupported,
}

/// Parses a queued IP packet.
pub fn classify(bytes: &[u8]) -> Queued {
    parse(bytes).unwrap_or(Queued::Unsupported)
}

/// Whether a TCP packet only acknowledges, so that its loss delays no data and no close.
pub(crate) fn is_bare_ack(bytes: &[u8]) -> bool {
    let Ok((ip, _)) = LaxIpSlice::from_slice(bytes) else { return false };
    let Ok(tcp) = TcpSlice::from_slice(ip.payload().payload) else { return false };
    tcp.ack() && !(tcp.syn() || tcp.fin() || tcp.rst()) && tcp.payload().is_empty()
}

/// Splits a large IPv6 packet, because the kernel fragments an IPv6 packet from a raw socket only
/// if conntrack has reassembled it. Returns `None` for a packet that cannot be split.
pub(crate) fn ipv6_fragments(packet: &[u8], identification: u32) -> Option<Vec<Vec<u8>>> {
    let (mut header, payload) = Ipv6Header::from_slice(packet).ok()?;
    let next_header = header.next_header;
    // Hop-by-hop options would have to precede the fragment header.
    if next_header == IpNumber::IPV6_HEADER_HOP_BY_HOP {
        return None;
    }
    header.next_header = IpNumber::IPV6_FRAGMENTATION_HEADER;
    let mut fragments = Vec::new();
    for (index, part) in payload.chunks(FRAGMENT_PAYLOAD).enumerate() {
        let start = index * FRAGMENT_PAYLOAD;
        let offset = IpFragOffset::try_new((start / 8) as u16).ok()?;
        let has_more = start + part.len() < payload.len();
        let fragment = Ipv6FragmentHeader::new(next_header, offset, has_more, identification);
        header.set_payload_length(Ipv6FragmentHeader::LEN + part.len()).ok()?;
        fragments.push([&header.to_bytes()[..], &fragment.to_bytes(), part].concat());
    }
    Some(fragments)
}

fn parse(bytes: &[u8]) -> Option<Queued> {
    let (ip, _) = LaxIpSlice::from_slice(bytes).ok()?;
    let transport = ip.payload();
    if matches!(transport.ip_number, IpNumber::ICMP | IpNumber::IPV6_ICMP) {
        let (quoted, _) =
            LaxIpSlice::from_slice(transport.payload.get(ICMP_HEADER_LENGTH..)?).ok()?;
        return key_of(&quoted).map(Queued::Unreachable);
    }
    let key = key_of(&ip)?;
    let is_link_local = |ip| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let is_routable = !is_link_local(key.client.ip()) && !is_link_local(key.listener.ip());
    if transport.incomplete || transport.fragmented || !is_routable {
        return None;
    }
    let (payload_length, sequence, has_timestamps) = match key.protocol {
        Protocol::Tcp => {
            let tcp = TcpSlice::from_slice(transport.payload).ok()?;
            if let Some(content) = Content::of(&tcp) {
                return Some(Queued::Segment(key, content));
            }
            let mut options = tcp.options_iterator().map_while(Result::ok);
            let has_timestamps = options.any(|o| matches!(o, TcpOptionElement::Timestamp(..)));
            (tcp.payload().len(), tcp.sequence_number(), has_timestamps)
        }
        Protocol::Udp => (UdpSlice::from_slice(transport.payload).ok()?.payload().len(), 0, false),
    };
    let bytes = bytes.into();
    Some(Queued::First(Packet { key, bytes, payload_length, sequence, has_timestamps }))
}

/// Reads only the ports, because an ICMP error may quote as little as 8 bytes of a TCP header.
fn key_of(ip: &LaxIpSlice<'_>) -> Option<FlowKey> {
    let [a, b, c, d] = *ip.payload().payload.first_chunk()?;
    Some(FlowKey {
        protocol: Protocol::from_number(ip.payload().ip_number.0)?,
        client: SocketAddr::new(ip.source_addr(), u16::from_be_bytes([a, b])),
        listener: SocketAddr::new(ip.destination_addr(), u16::from_be_bytes([c, d])),
    })
}
