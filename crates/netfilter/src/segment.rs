//! The segments that the node sends into a TCP connection, and the segments that it captures from
//! one. Conntrack does not reveal sequence numbers, so the node learns them from the ends.

use std::net::{IpAddr, SocketAddr};

use etherparse::{PacketBuilder, TcpHeader, TcpOptionElement, TcpSlice};

use crate::flow::{FlowCopy, FlowKey};

const HOP_LIMIT: u8 = 64;
/// Receivers ignore the window of these segments, but a zero would shorten a firewall's timeout.
const MIN_WINDOW: u16 = 1;
/// Conntrack sees a new handshake if a SYN-ACK acknowledges the last SYN. That number is 1 after a
/// challenge to the backend, and 0 in an imported entry.
pub(crate) const CHALLENGE_ACKNOWLEDGMENT: u32 = 2;

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The end that opened the connection.
    Client,
    /// The end that accepted the connection.
    Backend,
}

/// The header fields that one end of a connection sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Numbers {
    /// The next sequence number that the end sends.
    pub sequence: u32,
    /// The next sequence number that the end expects.
    pub acknowledgment: u32,
    /// The end's unscaled receive window.
    pub window: u16,
    /// The end's own timestamp, and the timestamp that it echoes.
    pub timestamps: Option<(u32, u32)>,
}

/// A segment that the node sends to one end, in the name of the other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// Makes the end reveal its numbers in a challenge ACK (RFC 5961, section 4.2). The backend gets
    /// a SYN, and the client a SYN-ACK. Conntrack passes these two without checking their numbers.
    Challenge,
    /// An ordinary keepalive probe for the end that has these numbers.
    Keepalive(Numbers),
    /// A keepalive probe with one byte that the end has already received (RFC 1122, section 4.2.3.6).
    /// Linux responds to only one empty probe or challenge in 500 ms, and this probe leaves that
    /// response to the other end's own probes. The end itself must have sent the acknowledgment
    /// number, or the byte could enter its stream.
    KeepaliveWithData(Numbers),
    /// A reset for the end that has these numbers.
    Reset(Numbers),
}

/// Requests a copy of the next segment of a connection's ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capture {
    /// The connection.
    pub flow: FlowCopy,
    /// Whether each end's segment is wanted, indexed by [`End`].
    pub ends: [bool; 2],
    /// Whether the kernel must reject all segments with resets. A missing entry is then created.
    pub is_cut: bool,
}

/// A segment that was requested with a [`Capture`]. The original continues on its way, unless it is
/// an ACK without data in an open connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment {
    /// The connection.
    pub key: FlowKey,
    /// The end that sent the segment.
    pub sender: End,
    /// The segment's meaning.
    pub content: Content,
}

/// The meaning of a captured segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// The sender has the connection, with these numbers.
    Numbers(Numbers),
    /// The sender took a [`Signal::Challenge`] for a new connection, so it lacks the old one.
    SynAck,
    /// A reset, from the end or from a firewall.
    Reset,
}

impl End {
    /// Both ends, in the order of their indexes.
    pub const BOTH: [End; 2] = [End::Client, End::Backend];

    /// Returns the opposite end.
    #[must_use]
    pub fn other(self) -> End {
        match self {
            End::Client => End::Backend,
            End::Backend => End::Client,
        }
    }
}

impl Numbers {
    /// Returns the numbers of the opposite end. They are exact if no segment is in flight.
    #[must_use]
    pub fn mirrored(self) -> Numbers {
        Numbers {
            sequence: self.acknowledgment,
            acknowledgment: self.sequence,
            window: self.window,
            timestamps: self.timestamps.map(|(value, echo)| (echo, value)),
        }
    }
}

impl Signal {
    /// Builds the packet, with the addresses that the other end uses.
    pub(crate) fn build(self, from: SocketAddr, to: SocketAddr, receiver: End) -> Option<Vec<u8>> {
        let mut header = TcpHeader::new(from.port(), to.port(), 0, MIN_WINDOW);
        let data: &[u8] = if matches!(self, Signal::KeepaliveWithData(_)) { &[0] } else { &[] };
        match self {
            Signal::Challenge if receiver == End::Backend => header.syn = true,
            Signal::Challenge => {
                (header.syn, header.ack) = (true, true);
                header.acknowledgment_number = CHALLENGE_ACKNOWLEDGMENT;
            }
            Signal::Keepalive(numbers) | Signal::KeepaliveWithData(numbers) => {
                header.ack = true;
                // The segment ends before the window, so that it restarts no keepalive timer.
                header.sequence_number = numbers.acknowledgment.wrapping_sub(1 + data.len() as u32);
                header.acknowledgment_number = numbers.sequence;
                header.window_size = numbers.window.max(MIN_WINDOW);
                if let Some((value, echo)) = numbers.timestamps {
                    header.set_options(&[TcpOptionElement::Timestamp(echo, value)]).ok()?;
                }
            }
            Signal::Reset(numbers) => {
                (header.rst, header.sequence_number) = (true, numbers.acknowledgment);
            }
        }
        build_segment(from.ip(), to.ip(), header, data)
    }
}

impl Content {
    /// Returns `None` for the SYN that starts a connection.
    pub(crate) fn of(tcp: &TcpSlice<'_>) -> Option<Content> {
        if tcp.rst() {
            return Some(Content::Reset);
        }
        if tcp.syn() {
            return tcp.ack().then_some(Content::SynAck);
        }
        let mut options = tcp.options_iterator().map_while(Result::ok);
        Some(Content::Numbers(Numbers {
            sequence: tcp.sequence_number(),
            acknowledgment: tcp.acknowledgment_number(),
            window: tcp.window_size(),
            timestamps: options.find_map(|option| match option {
                TcpOptionElement::Timestamp(value, echo) => Some((value, echo)),
                _ => None,
            }),
        }))
    }
}

pub(crate) fn build_segment(
    from: IpAddr,
    to: IpAddr,
    header: TcpHeader,
    data: &[u8],
) -> Option<Vec<u8>> {
    let builder = match (from, to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            PacketBuilder::ipv4(from.octets(), to.octets(), HOP_LIMIT)
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            PacketBuilder::ipv6(from.octets(), to.octets(), HOP_LIMIT)
        }
        _ => return None,
    };
    let mut bytes = Vec::new();
    builder.tcp_header(header).write_to_vec(&mut bytes, data).ok()?;
    Some(bytes)
}
