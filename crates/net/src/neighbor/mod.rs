//! Announces and probes addresses on the local link, with ARP (RFC 5227) or IPv6 Neighbor Discovery
//! (RFC 4861).

use std::io::{self, Read as _};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::time::Duration;

use socket2::{Domain, SockAddr, SockAddrStorage, Socket, Type};

use self::packet::{Arp, Mac, Packet};
use tidegate_base::common::time;

pub mod echo;
pub mod packet;

/// Maximum number of packets read in one call, so that a flood cannot block the caller.
const MAX_BATCH_SIZE: usize = 1024;

/// A packet socket that receives the ARP packets of all interfaces. A node has only one, because
/// each packet socket delays the exit of its process, and thus a failover.
pub struct Announcer(Socket);

impl Announcer {
    /// Opens the socket.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_RAW`, or a sandbox forbids `AF_PACKET`.
    pub fn open() -> io::Result<Announcer> {
        let socket = open_packet_socket()?;
        socket.set_nonblocking(true)?;
        socket.bind(&link_address(0, packet::ETHER_TYPE_ARP, [0; 6]))?;
        Ok(Announcer(socket))
    }

    /// Notifies all neighbors on `interface` that `address` is at `mac`.
    ///
    /// # Errors
    /// The interface is down, or its queue is full.
    pub fn announce(&self, interface: u32, mac: Mac, address: IpAddr) -> io::Result<()> {
        send(&self.0, interface, &packet::announcement(mac, address))
    }

    /// Sends `packet` on `interface`.
    ///
    /// # Errors
    /// As [`Announcer::announce`].
    pub fn send(&self, interface: u32, packet: &Packet) -> io::Result<()> {
        send(&self.0, interface, packet)
    }

    /// Returns the ARP packets that have arrived, each with the index of its interface, without blocking.
    pub fn receive(&mut self) -> Vec<(u32, Arp)> {
        let mut buffer = [MaybeUninit::new(0_u8); 128];
        let read = |_| {
            let (length, source) = self.0.recv_from(&mut buffer).ok()?;
            // SAFETY: every byte was initialized when the buffer was created.
            let bytes = buffer.map(|byte| unsafe { byte.assume_init() });
            let mut source = source.as_storage();
            // SAFETY: a packet socket reports a `sockaddr_ll`, and the rest of the storage is zeroed.
            let interface = unsafe { source.view_as::<libc::sockaddr_ll>() }.sll_ifindex as u32;
            Some(Arp::decode(&bytes[..length]).map(|packet| (interface, packet)))
        };
        (0..MAX_BATCH_SIZE).map_while(read).flatten().collect()
    }
}

/// Returns the hardware addresses of the other hosts on `interface` that claim `address` within
/// `wait`. The probe changes no neighbor cache.
///
/// # Errors
/// As [`Announcer::open`] and [`Announcer::announce`].
pub fn probe(interface: u32, mac: Mac, address: IpAddr, wait: Duration) -> io::Result<Vec<Mac>> {
    let (mut socket, probe) = (open_packet_socket()?, packet::probe(mac, address));
    socket.bind(&link_address(interface, probe.ether_type, mac))?;
    socket.set_read_timeout(Some(wait / 4))?;
    send(&socket, interface, &probe)?;
    let (deadline, mut owners, mut buffer) = (time::now() + wait, Vec::new(), [0; 256]);
    while time::now() < deadline {
        let Ok(length) = socket.read(&mut buffer) else { continue };
        let owner = packet::owner(&buffer[..length], address);
        owners.extend(owner.filter(|owner| *owner != mac && !owners.contains(owner)));
    }
    Ok(owners)
}

/// Opens a socket that receives nothing until it is bound to a protocol.
fn open_packet_socket() -> io::Result<Socket> {
    Socket::new(Domain::PACKET, Type::DGRAM, None)
}

fn send(socket: &Socket, interface: u32, packet: &Packet) -> io::Result<()> {
    let destination = link_address(interface, packet.ether_type, packet.destination);
    socket.send_to(&packet.payload, &destination).map(drop)
}

fn link_address(interface: u32, ether_type: u16, mac: Mac) -> SockAddr {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: `sockaddr_ll` is a socket address type, and all zeros is a valid value of it.
    let address = unsafe { storage.view_as::<libc::sockaddr_ll>() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = ether_type.to_be();
    address.sll_ifindex = interface as i32;
    address.sll_halen = mac.len() as u8;
    address.sll_addr[..mac.len()].copy_from_slice(&mac);
    // SAFETY: the storage contains an initialized `sockaddr_ll`, and the length is its size.
    unsafe { SockAddr::new(storage, size_of::<libc::sockaddr_ll>() as libc::socklen_t) }
}
