//! ICMP echo requests (RFC 792, RFC 4443), which pass through the host's firewall, unlike ARP.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, Socket, Type};

use super::MAX_BATCH_SIZE;

/// Type, code, checksum, identifier and sequence number.
const REQUEST_V4: [u8; 8] = [8, 0, 0x83, 0x98, b't', b'g', 0, 0];
/// The kernel computes the checksum for IPv6.
const REQUEST_V6: [u8; 8] = [128, 0, 0, 0, b't', b'g', 0, 0];
const REPLY_V4: u8 = 0;
const REPLY_V6: u8 = 129;

/// A raw ICMP socket on one interface. `UdpSocket` only supplies the datagram system calls.
pub struct EchoSocket(UdpSocket);

impl EchoSocket {
    /// Opens a non-blocking socket that sends from `source` on `interface`.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_RAW`, or the address or the interface is not usable.
    pub fn open(interface: &str, source: IpAddr) -> io::Result<EchoSocket> {
        let source = SocketAddr::new(source, 0);
        let protocol = if source.is_ipv4() { Protocol::ICMPV4 } else { Protocol::ICMPV6 };
        let socket = Socket::new(Domain::for_address(source), Type::RAW, Some(protocol))?;
        socket.set_nonblocking(true)?;
        socket.bind_device(Some(interface.as_bytes()))?;
        socket.bind(&source.into())?;
        if source.is_ipv6() {
            socket.set_multicast_loop_v6(false)?;
        }
        Ok(EchoSocket(socket.into()))
    }

    /// Sends an echo request.
    ///
    /// # Errors
    /// `PermissionDenied` means that the host's firewall dropped the request.
    pub fn send(&self, target: IpAddr) -> io::Result<()> {
        let request = if target.is_ipv4() { REQUEST_V4 } else { REQUEST_V6 };
        self.0.send_to(&request, (target, 0)).map(drop)
    }

    /// Returns the senders of the replies that have arrived.
    pub fn receive(&self) -> Vec<IpAddr> {
        let mut buffer = [0; 128];
        let mut senders = Vec::new();
        for _ in 0..MAX_BATCH_SIZE {
            let Ok((length, from)) = self.0.recv_from(&mut buffer) else { break };
            if is_reply(&buffer[..length], from.ip()) {
                senders.push(from.ip());
            }
        }
        senders
    }
}

/// Whether `packet` is a reply to [`EchoSocket::send`]. Only IPv4 packets include their IP header.
pub fn is_reply(packet: &[u8], from: IpAddr) -> bool {
    let (start, kind) = match (from, packet.first()) {
        (IpAddr::V4(_), Some(first)) => (4 * usize::from(first & 0xf), REPLY_V4),
        _ => (0, REPLY_V6),
    };
    packet.get(start) == Some(&kind) && packet.get(start + 4..) == Some(&REQUEST_V4[4..])
}
