//! Binds and tracks all listening sockets of a node: rules, admin API, health endpoint and cluster.
//!
//! The caller serves the socket, and the registry keeps a duplicate descriptor, so that all sockets
//! can be handed to another process from one place. A socket therefore closes only after both the
//! socket and its [`Registration`] are dropped.
//!
//! After a binary upgrade, binding an address returns the previous process's sockets for it.

mod groups;
mod inherited;
mod udp_group;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::groups::SocketGroups;
pub use self::groups::{SocketDescription, SocketGroup};
use self::inherited::InheritedSockets;
pub use self::udp_group::{UDP_BUFFER_SIZE, UdpGroup};
use super::options::{TcpOptions, bind_listener, bind_listeners, bind_udp};

/// The listening sockets of one node. Clones share the same registry.
#[derive(Clone, Debug, Default)]
pub struct SocketRegistry {
    sockets: Arc<Mutex<SocketGroups>>,
    inherited: Arc<Mutex<InheritedSockets>>,
}

/// Identifies a listening socket, or a `SO_REUSEPORT` group of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SocketKey {
    /// The transport protocol.
    pub transport: Transport,
    /// The bound address. A request for port 0 is registered under the assigned port.
    pub address: SocketAddr,
}

/// The transport protocol of a listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transport {
    /// A TCP listener.
    Tcp,
    /// A UDP socket.
    Udp,
}

/// Keeps a socket in the registry, and therefore open, until it is dropped.
#[derive(Debug)]
#[must_use = "dropping a registration removes the socket from the registry"]
pub struct Registration {
    registry: SocketRegistry,
    key: SocketKey,
}

impl Registration {
    /// The transport and the bound address.
    pub fn key(&self) -> SocketKey {
        self.key
    }
}

impl SocketRegistry {
    /// Binds a non-blocking TCP listener with the system's default options. The address must be
    /// assigned to this host.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn bind_tcp(&self, address: SocketAddr) -> io::Result<(TcpListener, Registration)> {
        let inherited = self.inherited.lock().take_single(Transport::Tcp, address)?;
        let listener = inherited.map_or_else(|| TcpListener::bind(address), |fd| Ok(fd.into()))?;
        listener.set_nonblocking(true)?;
        let bound = listener.local_addr()?;
        let registration = self.register(Transport::Tcp, (address, bound), &[&listener])?;
        Ok((listener, registration))
    }

    /// Binds a non-blocking TCP listener with the default [`TcpOptions`]. The address does not have
    /// to be assigned to this host yet (`IP_FREEBIND`).
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn bind_tcp_freebind(
        &self,
        address: SocketAddr,
    ) -> io::Result<(TcpListener, Registration)> {
        let (mut group, registration) = self.bind_tcp_group(address, 1, &TcpOptions::default())?;
        Ok((group.pop().ok_or(io::ErrorKind::NotFound)?, registration))
    }

    /// Binds a `SO_REUSEPORT` group of `count` non-blocking TCP listeners, with `IP_FREEBIND`. An
    /// inherited group keeps its size and options until [`Registration::reconfigure`].
    ///
    /// # Errors
    /// The address cannot be bound, or another socket already listens on it.
    pub fn bind_tcp_group(
        &self,
        address: SocketAddr,
        count: usize,
        options: &TcpOptions,
    ) -> io::Result<(Vec<TcpListener>, Registration)> {
        let inherited = self.inherited.lock().take_group(address, count)?;
        let group = inherited.map_or_else(|| bind_listeners(address, count, options), Ok)?;
        self.register_group(address, group)
    }

    /// Like [`SocketRegistry::bind_tcp_group`], but allows an overlap with another group. A reload
    /// needs this to replace a wildcard listener with a specific address on the same port, or the
    /// reverse.
    ///
    /// # Errors
    /// The address cannot be bound, or exactly this address is already registered.
    pub fn bind_overlapping_tcp_group(
        &self,
        address: SocketAddr,
        count: usize,
        options: &TcpOptions,
    ) -> io::Result<(Vec<TcpListener>, Registration)> {
        let group = (0..count).map(|_| bind_listener(address, options));
        self.register_group(address, group.collect::<io::Result<_>>()?)
    }

    /// Binds a non-blocking UDP socket.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn bind_udp(&self, address: SocketAddr) -> io::Result<(UdpSocket, Registration)> {
        let inherited = self.inherited.lock().take_single(Transport::Udp, address)?;
        let socket = inherited.map_or_else(|| bind_udp(address), |fd| Ok(fd.into()))?;
        let bound = socket.local_addr()?;
        let registration = self.register(Transport::Udp, (address, bound), &[&socket])?;
        Ok((socket, registration))
    }

    /// Creates a registry that reuses the sockets of a previous process.
    pub fn with_inherited(groups: Vec<SocketGroup>) -> Self {
        let inherited = Arc::new(Mutex::new(InheritedSockets::new(groups)));
        SocketRegistry { sockets: Arc::default(), inherited }
    }

    /// Closes the inherited sockets whose addresses have not been bound.
    pub fn close_unused_inherited(&self) {
        self.inherited.lock().close_unclaimed();
    }

    /// Lets the sockets that replace an inherited one on the same port receive traffic. Until then,
    /// they must not be registered with a runtime.
    ///
    /// # Errors
    /// A socket cannot listen.
    pub fn activate_replacements(&self) -> io::Result<()> {
        self.inherited.lock().activate()
    }

    /// Like [`SocketRegistry::export`], in the form that [`SocketRegistry::with_inherited`] takes.
    ///
    /// # Errors
    /// The process has run out of file descriptors.
    pub fn export_groups(&self) -> io::Result<Vec<SocketGroup>> {
        let copy = |group: &SocketGroup| {
            Ok(SocketGroup { description: group.description, sockets: duplicate(&group.sockets)? })
        };
        self.sockets.lock().oldest_first().map(copy).collect()
    }

    /// Duplicates the descriptors of all registered sockets. The sockets keep their addresses and
    /// queues for as long as the duplicates are open. The duplicates are close-on-exec.
    ///
    /// # Errors
    /// The process has run out of file descriptors.
    pub fn export(&self) -> io::Result<BTreeMap<SocketKey, Vec<OwnedFd>>> {
        let groups = self.export_groups()?.into_iter();
        Ok(groups.map(|group| (group.description.key(), group.sockets)).collect())
    }

    fn register_group(
        &self,
        requested: SocketAddr,
        group: Vec<TcpListener>,
    ) -> io::Result<(Vec<TcpListener>, Registration)> {
        let bound = group.first().ok_or(io::ErrorKind::InvalidInput)?.local_addr()?;
        let registration = self.register(Transport::Tcp, (requested, bound), &group)?;
        Ok((group, registration))
    }

    fn register(
        &self,
        transport: Transport,
        (requested, bound): (SocketAddr, SocketAddr),
        sockets: &[impl AsFd],
    ) -> io::Result<Registration> {
        let description = SocketDescription { transport, requested, bound };
        let (key, mut groups) = (description.key(), self.sockets.lock());
        if groups.on_port(bound.port()).any(|group| group.description.key() == key) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        groups.push(SocketGroup { description, sockets: duplicate(sockets)? });
        Ok(Registration { registry: self.clone(), key })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let key = self.key;
        self.registry.sockets.lock().remove(key.address.port(), |group| group.key() == key);
    }
}

fn duplicate(sockets: &[impl AsFd]) -> io::Result<Vec<OwnedFd>> {
    sockets.iter().map(|socket| socket.as_fd().try_clone_to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, TcpStream};

    use super::*;

    const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    /// The transport, address and number of sockets of each entry.
    fn entries(registry: &SocketRegistry) -> Vec<(Transport, SocketAddr, usize)> {
        let exported = registry.export().unwrap();
        exported.iter().map(|(key, group)| (key.transport, key.address, group.len())).collect()
    }

    #[test]
    fn sockets_are_listed_until_their_registration_is_dropped() {
        let registry = SocketRegistry::default();
        let (group, tcp) = registry.bind_tcp_group(ANY_PORT, 3, &TcpOptions::default()).unwrap();
        let (socket, udp) = registry.bind_udp(ANY_PORT).unwrap();
        let tcp_entry = (Transport::Tcp, group[0].local_addr().unwrap(), 3);
        let udp_entry = (Transport::Udp, socket.local_addr().unwrap(), 1);
        assert_eq!(entries(&registry), [tcp_entry, udp_entry]);
        drop(tcp);
        assert_eq!(entries(&registry), [udp_entry]);
        drop(udp);
        assert_eq!(entries(&registry), []);
    }

    #[test]
    fn binding_a_registered_address_fails_and_keeps_the_entry() {
        let (registry, options) = (SocketRegistry::default(), TcpOptions::default());
        let (listener, _registration) = registry.bind_tcp_freebind(ANY_PORT).unwrap();
        let address = listener.local_addr().unwrap();
        for error in [
            registry.bind_tcp(address).unwrap_err(),
            registry.bind_tcp_group(address, 2, &options).unwrap_err(),
            registry.bind_overlapping_tcp_group(address, 2, &options).unwrap_err(),
        ] {
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        }
        assert_eq!(entries(&registry), [(Transport::Tcp, address, 1)]);
    }

    #[test]
    fn exported_listener_keeps_its_accept_queue() {
        let registry = SocketRegistry::default();
        let (listener, registration) = registry.bind_tcp(ANY_PORT).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (_, mut group) = registry.export().unwrap().pop_first().unwrap();
        drop((listener, registration));

        let inherited = TcpListener::from(group.remove(0));
        inherited.set_nonblocking(false).unwrap();
        assert_eq!(inherited.accept().unwrap().1, client.local_addr().unwrap());
    }
}
