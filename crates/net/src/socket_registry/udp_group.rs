//! The `SO_REUSEPORT` groups that UDP rules listen on.
//!
//! The kernel selects a socket by a hash of the addresses and the size of the group. A group therefore
//! never changes its size, because that would separate most clients from their flows.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;

use socket2::{Domain, SockRef, Socket, Type};

use super::{Registration, SocketGroup, SocketRegistry, Transport};
use crate::options::set_freebind;

/// The send and receive buffer size that each socket requests. The kernel caps it at `wmem_max` and
/// `rmem_max`.
pub const UDP_BUFFER_SIZE: usize = 4 << 20;

/// The non-blocking sockets of one listen address.
#[derive(Debug)]
pub struct UdpGroup {
    /// In the same order in every process that inherits them.
    pub sockets: Vec<UdpSocket>,
    /// Keeps the sockets in the registry.
    pub registration: Registration,
    is_active: bool,
}

impl UdpGroup {
    /// Lets a group that replaces a wildcard group receive datagrams. Other groups already do.
    ///
    /// # Errors
    /// A socket cannot be disconnected.
    pub fn activate(&mut self) -> io::Result<()> {
        if !std::mem::replace(&mut self.is_active, true) {
            self.sockets.iter().try_for_each(rustix::net::connect_unspec)?;
        }
        Ok(())
    }
}

impl SocketRegistry {
    /// Binds `count` UDP sockets with `IP_FREEBIND`, or returns the inherited group. The address may
    /// overlap a group of this node, which keeps its traffic until [`UdpGroup::activate`].
    ///
    /// # Errors
    /// The address cannot be bound, or another process uses it.
    pub fn bind_udp_group(&self, address: SocketAddr, count: usize) -> io::Result<UdpGroup> {
        let inherited = self.inherited.lock().take(Transport::Udp, address);
        let has_overlap = inherited.is_none() && self.overlaps_udp(address);
        // Connecting a wildcard socket would change its local address.
        let is_active = !has_overlap || address.ip().is_unspecified();
        let sockets: Vec<UdpSocket> = match inherited {
            Some(sockets) => {
                sockets.iter().try_for_each(|socket| configure(&SockRef::from(socket), address))?;
                sockets.into_iter().map(UdpSocket::from).collect()
            }
            None => {
                let bound = if has_overlap { address } else { probe(address)? };
                (0..count).map(|_| bind_member(bound, is_active)).collect::<io::Result<_>>()?
            }
        };
        let bound = sockets.first().ok_or(io::ErrorKind::InvalidInput)?.local_addr()?;
        let registration = self.register(Transport::Udp, (address, bound), &sockets)?;
        Ok(UdpGroup { sockets, registration, is_active })
    }

    /// Whether the previous process has passed on UDP sockets for `address` that are still unused.
    pub fn has_inherited_udp(&self, address: SocketAddr) -> bool {
        self.inherited.lock().unclaimed.on_port(address.port()).any(
            |SocketGroup { description, .. }| {
                description.transport == Transport::Udp && description.bound == address
            },
        )
    }

    /// Checks that no other process uses `address`. An address that overlaps a socket of this node
    /// passes, because a trial bind would take datagrams from that socket.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn check_udp_bindable(&self, address: SocketAddr) -> io::Result<()> {
        if self.overlaps_udp(address) { Ok(()) } else { probe(address).map(drop) }
    }

    fn overlaps_udp(&self, address: SocketAddr) -> bool {
        let overlaps = |SocketGroup { description, .. }: &SocketGroup| {
            description.transport == Transport::Udp
                && (covers(description.bound, address) || covers(address, description.bound))
        };
        let is_registered = self.sockets.lock().on_port(address.port()).any(overlaps);
        is_registered || self.inherited.lock().unclaimed.on_port(address.port()).any(overlaps)
    }
}

/// Whether a socket that is bound to `wide` receives the datagrams for `narrow`.
fn covers(wide: SocketAddr, narrow: SocketAddr) -> bool {
    let is_wildcard = wide.ip().is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4());
    wide.port() == narrow.port() && (is_wildcard || wide.ip() == narrow.ip())
}

/// Briefly binds `address` without `SO_REUSEPORT`, which would let two processes silently share the
/// datagrams. Returns the address with its actual port.
fn probe(address: SocketAddr) -> io::Result<SocketAddr> {
    let socket = new_socket(address)?;
    socket.bind(&address.into())?;
    // A child process between fork and exec can keep the probe open, and must not block the group.
    socket.set_reuse_port(true)?;
    UdpSocket::from(socket).local_addr()
}

fn bind_member(address: SocketAddr, is_active: bool) -> io::Result<UdpSocket> {
    let socket = new_socket(address)?;
    configure(&socket, address)?;
    socket.bind(&address.into())?;
    if !is_active {
        // A socket that is connected to itself receives nothing from others. Connecting fails if the
        // host does not have the address, in which case there is no traffic to protect.
        let _ = socket.connect(&address.into());
    }
    Ok(socket.into())
}

fn new_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    set_freebind(&socket, address);
    Ok(socket)
}

fn configure(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.set_recv_buffer_size(UDP_BUFFER_SIZE)?;
    socket.set_send_buffer_size(UDP_BUFFER_SIZE)?;
    // The kernel records the local address on arrival, which may be before a worker has the socket.
    let (level, name) = match address {
        SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_PKTINFO),
        SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
    };
    let (on, size): (libc::c_int, _) = (1, size_of::<libc::c_int>() as libc::socklen_t);
    // SAFETY: `on` is a live integer of `size` bytes, and the call only reads it.
    match unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const on).cast(), size) }
    {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use super::*;

    fn bind(registry: &SocketRegistry, ip: Ipv4Addr, count: usize) -> (UdpGroup, SocketAddr) {
        let group = registry.bind_udp_group((ip, 0).into(), count).unwrap();
        let port = group.sockets[0].local_addr().unwrap().port();
        (group, (Ipv4Addr::LOCALHOST, port).into())
    }

    #[test]
    fn port_of_another_node_is_in_use_despite_reuseport() {
        let (_group, address) = bind(&SocketRegistry::default(), Ipv4Addr::UNSPECIFIED, 2);
        let other = SocketRegistry::default();
        assert_eq!(other.bind_udp_group(address, 2).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(other.check_udp_bindable(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn inherited_group_keeps_its_size() {
        let old = SocketRegistry::default();
        let (_group, address) = bind(&old, Ipv4Addr::LOCALHOST, 2);
        for workers in [1, 4] {
            let new = SocketRegistry::with_inherited(old.export_groups().unwrap());
            assert_eq!(new.bind_udp_group(address, workers).unwrap().sockets.len(), 2);
        }
    }

    #[test]
    fn wildcard_group_keeps_its_traffic_until_the_replacement_is_activated() {
        let registry = SocketRegistry::default();
        let (wildcard, address) = bind(&registry, Ipv4Addr::UNSPECIFIED, 1);
        let assert_receives = |group: &UdpGroup| {
            UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"x", address).unwrap();
            group.sockets[0].set_nonblocking(false).unwrap();
            group.sockets[0].set_read_timeout(Some(Duration::from_secs(30))).unwrap();
            group.sockets[0].recv(&mut [0]).unwrap();
        };
        let mut specific = registry.bind_udp_group(address, 1).unwrap();
        assert_receives(&wildcard);
        specific.activate().unwrap();
        assert_receives(&specific);
    }
}
