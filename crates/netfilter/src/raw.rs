//! Sends complete IP packets through the output hook, where conntrack and NAT apply to them.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::sockopt;
use socket2::{Domain, Socket, Type};

use crate::error::Error;
use crate::packet::ipv6_fragments;
use crate::socket::raise_buffer_limits;

/// Every IPv6 path carries packets of this size.
pub(crate) const MIN_IPV6_MTU: usize = 1280;

/// Raw sockets that send packets with any source address, and receive nothing.
pub(crate) struct RawSender {
    v4: Socket,
    /// `None` if the kernel has no IPv6.
    v6: Option<Socket>,
    fragment_id: u32,
}

impl RawSender {
    pub(crate) fn open() -> Result<RawSender, Error> {
        let describe = |source: io::Error| match source.kind() {
            io::ErrorKind::PermissionDenied => Error::MissingCapability("CAP_NET_RAW"),
            _ => Error::Io { action: "open a raw socket", source },
        };
        let v6 = match open_socket(Domain::IPV6) {
            Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => None,
            result => Some(result.map_err(describe)?),
        };
        Ok(RawSender { v4: open_socket(Domain::IPV4).map_err(describe)?, v6, fragment_id: 0 })
    }

    /// Sends `packet`, whose header names `destination`. A failure, such as a missing route or a
    /// firewall's verdict, counts as packet loss.
    pub(crate) fn send(&self, packet: &[u8], destination: IpAddr) {
        let socket = if destination.is_ipv4() { Some(&self.v4) } else { self.v6.as_ref() };
        if let Some(socket) = socket {
            let _ = socket.send_to(packet, &SocketAddr::new(destination, 0).into());
        }
    }

    /// Sends an IPv6 packet in fragments that fit every path.
    pub(crate) fn send_fragments(&mut self, packet: &[u8], destination: IpAddr) {
        let Some(fragments) = ipv6_fragments(packet, self.fragment_id) else {
            return self.send(packet, destination);
        };
        self.fragment_id = self.fragment_id.wrapping_add(1);
        for fragment in fragments {
            self.send(&fragment, destination);
        }
    }
}

/// Returns the MTU of the IPv6 path to `peer`, as far as this host knows it.
pub(crate) fn ipv6_path_mtu(peer: SocketAddr) -> usize {
    let query = || -> io::Result<u32> {
        let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
        socket.connect(&peer.into())?;
        Ok(sockopt::ipv6_mtu(&socket)?)
    };
    query().map_or(MIN_IPV6_MTU, |mtu| mtu as usize)
}

fn open_socket(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(libc::IPPROTO_RAW.into()))?;
    // Packets that wait for the link address of a dead backend count against the send buffer. With
    // the default size, one such backend would block the packets for all others.
    raise_buffer_limits(&socket)?;
    Ok(socket)
}
