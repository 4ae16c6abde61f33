//! The listening sockets that a process has received from its predecessor in a binary upgrade.
//!
//! The sockets are reused rather than bound again, because closing a listener resets the connections
//! in its accept queue. The predecessor keeps using them until the upgrade is complete.
//!
//! An upgrade may also change an address, for example from `0.0.0.0:80` to `10.0.0.1:80`. The new
//! socket is bound early, so that an error can still cancel the upgrade. It stays inactive until the
//! handover, because the kernel would immediately send it the clients of 10.0.0.1.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;

use socket2::{Domain, SockRef, Socket, Type};

use super::groups::{SocketGroup, SocketGroups};
use super::{Registration, Transport};
use crate::options::{TcpOptions, bind_listener, set_freebind};
use tidegate_base::common::ListenAddr;

/// The accept queue length of a listener that takes no [`TcpOptions`].
const DEFAULT_BACKLOG: i32 = 1024;

/// The sockets of the predecessor, and those that replace them on the same port.
#[derive(Debug, Default)]
pub(super) struct InheritedSockets {
    /// In the order in which they were bound, which distinguishes several requests for port 0.
    pub(super) unclaimed: SocketGroups,
    /// New sockets whose address overlaps an unclaimed one. They receive nothing until they are
    /// activated, because the kernel would prefer them to a wildcard socket of the predecessor.
    inactive: Vec<(Transport, Socket)>,
}

impl InheritedSockets {
    pub(super) fn new(groups: Vec<SocketGroup>) -> Self {
        let mut unclaimed = SocketGroups::default();
        for group in groups {
            unclaimed.push(group);
        }
        InheritedSockets { unclaimed, inactive: Vec::new() }
    }

    pub(super) fn close_unclaimed(&mut self) {
        self.unclaimed = SocketGroups::default();
    }

    /// Lets the sockets from `bind_inactive` receive traffic. A TCP socket starts to listen, and a
    /// UDP socket, which was connected to itself, is disconnected.
    pub(super) fn activate(&mut self) -> io::Result<()> {
        self.inactive.drain(..).try_for_each(|(transport, socket)| match transport {
            Transport::Tcp => socket.listen(DEFAULT_BACKLOG),
            Transport::Udp => Ok(rustix::net::connect_unspec(&socket)?),
        })
    }

    /// Returns one socket for `address`, or `None` if the caller can bind it normally.
    pub(super) fn take_single(
        &mut self,
        transport: Transport,
        address: SocketAddr,
    ) -> io::Result<Option<OwnedFd>> {
        if let Some(mut sockets) = self.take(transport, address) {
            if sockets.len() > 1 {
                // The other sockets of the group would receive connections that nothing accepts.
                return Err(io::ErrorKind::AddrInUse.into());
            }
            return Ok(sockets.pop());
        }
        if self.allow_overlap(transport, address)? {
            self.bind_inactive(transport, address).map(Some)
        } else {
            Ok(None)
        }
    }

    /// Returns the inherited listeners for `address` unchanged, or `count` new ones if the address
    /// overlaps an inherited one. Returns `None` if the caller can bind it normally.
    pub(super) fn take_group(
        &mut self,
        address: SocketAddr,
        count: usize,
    ) -> io::Result<Option<Vec<TcpListener>>> {
        if let Some(sockets) = self.take(Transport::Tcp, address) {
            return Ok(Some(sockets.into_iter().map(TcpListener::from).collect()));
        }
        if !self.allow_overlap(Transport::Tcp, address)? {
            return Ok(None);
        }
        let bind = |_| self.bind_inactive(Transport::Tcp, address).map(TcpListener::from);
        (0..count).map(bind).collect::<io::Result<_>>().map(Some)
    }

    /// Binds a socket whose address overlaps an inherited socket. It takes no traffic from the
    /// previous process until `activate` is called.
    fn bind_inactive(&mut self, transport: Transport, address: SocketAddr) -> io::Result<OwnedFd> {
        let kind = match transport {
            Transport::Tcp => Type::STREAM,
            Transport::Udp => Type::DGRAM,
        };
        let socket = Socket::new(Domain::for_address(address), kind, None)?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_reuse_port(true)?;
        socket.set_nonblocking(true)?;
        if transport == Transport::Tcp {
            socket.set_reuse_address(true)?;
            set_freebind(&socket, address);
        }
        socket.bind(&address.into())?;
        // A UDP socket that is connected to itself receives no datagrams from others. A wildcard
        // socket needs no such measure, and connecting would change its local address.
        if transport == Transport::Udp && address.ip().is_unspecified() {
            return Ok(socket.into());
        }
        if transport == Transport::Udp {
            socket.connect(&address.into())?;
        }
        self.inactive.push((transport, socket.try_clone()?));
        Ok(socket.into())
    }

    /// Claims the first group that was configured with `address` or is bound to it. For example, a
    /// listener on port 0 that was given port 41000 keeps that port, whether the new configuration
    /// says 0 or 41000.
    pub(super) fn take(
        &mut self,
        transport: Transport,
        address: SocketAddr,
    ) -> Option<Vec<OwnedFd>> {
        let group = self.unclaimed.remove(address.port(), |description| {
            description.transport == transport
                && (description.requested == address || description.bound == address)
        })?;
        Some(group.sockets)
    }

    /// Handles a change between a wildcard and a specific address on one port. Sets `SO_REUSEPORT` on
    /// the sockets that would conflict with `address`, and returns whether there are any.
    fn allow_overlap(&self, transport: Transport, address: SocketAddr) -> io::Result<bool> {
        let same_port = self.unclaimed.on_port(address.port());
        let conflicting = same_port.filter(|SocketGroup { description, .. }| {
            description.transport == transport
                && ListenAddr(description.bound).overlaps(ListenAddr(address))
        });
        let mut has_overlap = false;
        for socket in conflicting.flat_map(|group| &group.sockets) {
            SockRef::from(socket).set_reuse_port(true)?;
            has_overlap = true;
        }
        Ok(has_overlap)
    }
}

impl Registration {
    /// Applies `options` to an inherited `group`, and adds listeners until it has `count`. Call this
    /// only when the upgrade can no longer fail, because the kernel immediately assigns connections
    /// to the new listeners, and the predecessor shares the options.
    ///
    /// # Errors
    /// An option cannot be set or a socket cannot be bound. The group remains usable.
    pub fn reconfigure(
        &self,
        group: &mut Vec<TcpListener>,
        count: usize,
        options: &TcpOptions,
    ) -> io::Result<()> {
        group.iter().try_for_each(|listener| options.reapply(&SockRef::from(listener)))?;
        let mut groups = self.registry.sockets.lock();
        let registered = groups.get_mut(self.key).ok_or(io::ErrorKind::NotFound)?;
        while group.len() < count {
            let listener = bind_listener(self.key.address, options)?;
            registered.sockets.push(listener.try_clone()?.into());
            group.push(listener);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpStream};

    use super::super::SocketRegistry;
    use super::*;

    const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    fn successor(registry: &SocketRegistry) -> SocketRegistry {
        SocketRegistry::with_inherited(registry.export_groups().unwrap())
    }

    #[test]
    fn requests_for_port_zero_get_their_previous_ports_in_order() {
        let bind =
            |registry: &SocketRegistry| [(); 3].map(|()| registry.bind_tcp(ANY_PORT).unwrap());
        let old = SocketRegistry::default();
        let before = bind(&old);
        for ((old, _), (new, _)) in before.iter().zip(bind(&successor(&old))) {
            assert_eq!(old.local_addr().unwrap(), new.local_addr().unwrap());
        }
    }

    #[test]
    fn group_grows_but_never_shrinks_and_takes_new_options() {
        let (old, options) = (SocketRegistry::default(), TcpOptions::default());
        let (group, _registration) = old.bind_tcp_group(ANY_PORT, 2, &options).unwrap();
        let address = group[0].local_addr().unwrap();
        let options = TcpOptions { nodelay: false, ..options };
        for (workers, sockets) in [(1, 2), (3, 3)] {
            let new = successor(&old);
            let (mut group, registration) = new.bind_tcp_group(address, workers, &options).unwrap();
            assert_eq!(group.len(), 2, "the predecessor must still receive every connection");
            registration.reconfigure(&mut group, workers, &options).unwrap();
            assert_eq!(new.export_groups().unwrap()[0].sockets.len(), sockets);
            assert_eq!(group.len(), sockets);
            assert!(group.iter().all(|socket| !SockRef::from(socket).tcp_nodelay().unwrap()));
        }
    }

    #[test]
    fn wildcard_address_replaces_a_specific_one_on_the_same_port() {
        let old = SocketRegistry::default();
        let (tcp, udp) = (old.bind_tcp(ANY_PORT).unwrap(), old.bind_udp(ANY_PORT).unwrap());
        let wildcard = |bound: SocketAddr| SocketAddr::from((Ipv4Addr::UNSPECIFIED, bound.port()));
        let address = tcp.0.local_addr().unwrap();
        let new = successor(&old);
        let (listener, _registration) = new.bind_tcp(wildcard(address)).unwrap();
        let _gossip = new.bind_udp(wildcard(udp.0.local_addr().unwrap())).unwrap();
        drop((tcp, udp));
        new.close_unused_inherited();
        new.activate_replacements().unwrap();

        let client = TcpStream::connect(address).unwrap();
        listener.set_nonblocking(false).unwrap();
        assert_eq!(listener.accept().unwrap().1, client.local_addr().unwrap());
    }

    #[test]
    fn specific_address_receives_nothing_until_it_is_activated() {
        let (old, wildcard) =
            (SocketRegistry::default(), SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)));
        let ((old_tcp, _a), (old_udp, _b)) =
            (old.bind_tcp(wildcard).unwrap(), old.bind_udp(wildcard).unwrap());
        let specific = |bound: SocketAddr| SocketAddr::from((Ipv4Addr::LOCALHOST, bound.port()));
        let tcp_address = specific(old_tcp.local_addr().unwrap());
        let udp_address = specific(old_udp.local_addr().unwrap());
        let new = successor(&old);
        let (new_tcp, _c) = new.bind_tcp(tcp_address).unwrap();
        let (new_udp, _d) = new.bind_udp(udp_address).unwrap();

        let assert_receives = |tcp: &TcpListener, udp: &std::net::UdpSocket| {
            for socket in [SockRef::from(tcp), SockRef::from(udp)] {
                socket.set_nonblocking(false).unwrap();
                socket.set_read_timeout(Some(std::time::Duration::from_secs(10))).unwrap();
            }
            let _client = TcpStream::connect(tcp_address).unwrap();
            std::net::UdpSocket::bind(ANY_PORT).unwrap().send_to(b"x", udp_address).unwrap();
            tcp.accept().unwrap();
            udp.recv(&mut [0]).unwrap();
        };
        assert_receives(&old_tcp, &old_udp);
        new.activate_replacements().unwrap();
        assert_receives(&new_tcp, &new_udp);
    }
}
