//! Flows, listeners and events.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The conntrack label of every flow that tidegate creates. The host's firewall can match it.
pub const FLOW_LABEL: u8 = 127;
/// The label of a flow whose packets the kernel rejects with resets.
pub(crate) const CUT_LABEL: u8 = 126;
/// The label of a flow whose backend has sent a reset, which conntrack does not record.
pub(crate) const BACKEND_RESET_LABEL: u8 = 125;
/// The labels of a flow whose client or backend has sent a FIN. Conntrack's state is not enough,
/// because it takes a retransmitted FIN for the FIN of the other side.
pub(crate) const CLIENT_FIN_LABEL: u8 = 124;
pub(crate) const BACKEND_FIN_LABEL: u8 = 123;
/// The label of a connection whose segments the node has requested.
pub(crate) const CAPTURE_LABEL: u8 = 122;
/// The labels of a connection whose client or backend has supplied its segment, or need not do so.
pub(crate) const CAPTURED_LABELS: [u8; 2] = [121, 120];
/// The label of a new UDP flow, whose datagrams pass the queue so that the node can copy them.
pub(crate) const COPY_LABEL: u8 = 119;

/// A transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl Protocol {
    pub(crate) fn number(self) -> u8 {
        match self {
            Protocol::Tcp => libc::IPPROTO_TCP as u8,
            Protocol::Udp => libc::IPPROTO_UDP as u8,
        }
    }

    pub(crate) fn from_number(number: u8) -> Option<Protocol> {
        [Protocol::Tcp, Protocol::Udp].into_iter().find(|protocol| protocol.number() == number)
    }
}

/// The local ports whose new flows are queued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The transport protocol.
    pub protocol: Protocol,
    /// An unspecified address stands for all local addresses of its family.
    pub address: IpAddr,
    /// The destination ports.
    pub ports: RangeInclusive<u16>,
}

/// Identifies a flow by the addresses in the client's packets. They are never IPv4-mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FlowKey {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The source address.
    pub client: SocketAddr,
    /// The destination address.
    pub listener: SocketAddr,
}

/// The traffic of one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The number of packets. Segments that an offload has merged count as one.
    pub packets: u64,
    /// The size of these packets, including their IP and transport headers.
    pub bytes: u64,
}

/// The progress of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowState {
    /// The backend has not responded.
    Unanswered,
    /// The backend has sent its SYN-ACK, and the client has not acknowledged it.
    Answered,
    /// The TCP handshake is complete, or the backend of a UDP flow has replied.
    Established,
    /// One side has sent a FIN.
    HalfClosed,
    /// Both sides have sent a FIN, one side has sent a reset, or the flow was cut.
    Closed,
}

/// How a TCP connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Whether the backend sent the reset or, without a reset, the first FIN.
    pub by_backend: bool,
    /// Whether the connection ended with a reset.
    pub is_reset: bool,
}

/// A conntrack entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The addresses that the client uses.
    pub key: FlowKey,
    /// The backend's address.
    pub backend: SocketAddr,
    /// The source address that the backend sees.
    pub source: SocketAddr,
    /// The progress of the flow.
    pub state: FlowState,
    /// `None` unless FINs or a reset closed the flow.
    pub ending: Option<Ending>,
    /// Zero in [`Event::Established`].
    pub from_client: Counters,
    /// Zero in [`Event::Established`].
    pub from_backend: Counters,
    /// The time after which the kernel removes the entry if no packet arrives.
    pub expires_in: Duration,
    /// The caller's value from [`NewFlow::tag`]. It may be zero in events.
    pub tag: u32,
}

/// An admitted flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewFlow {
    /// The addresses that the client uses.
    pub key: FlowKey,
    /// The backend's address, in the client's address family.
    pub backend: SocketAddr,
    /// The source address toward the backend, or `None` to preserve the client's address.
    pub source: Option<IpAddr>,
    /// Any value, which is stored with the entry.
    pub tag: u32,
}

/// The data with which another host can continue an established flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowCopy {
    /// The addresses that the client uses.
    pub key: FlowKey,
    /// The backend's address.
    pub backend: SocketAddr,
    /// The source address that the backend sees.
    pub source: SocketAddr,
    /// Any value, which is stored with the entry.
    pub tag: u32,
}

impl From<&Flow> for FlowCopy {
    fn from(flow: &Flow) -> FlowCopy {
        FlowCopy { key: flow.key, backend: flow.backend, source: flow.source, tag: flow.tag }
    }
}

/// A change of a flow. Events can repeat, and can concern the NAT flows of other programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The flow has completed its TCP handshake, or has received its first UDP reply.
    Established(Flow),
    /// The backend has reset the SYN. The entry is gone, and the client has not seen the reset.
    Refused(Flow),
    /// An ICMP error says that the backend is unreachable. The entry remains, and the client has
    /// not seen the error.
    Unreachable(FlowKey),
    /// The flow was closed, has expired, or was deleted by another program. Its counters are final.
    Ended(Flow),
    /// The kernel has dropped events, so only its table shows the current state.
    Lost,
}
