//! Sockets toward backends, and the number of them that a process may open.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::{fs, io};

use libc::c_int;
use socket2::{Domain, Socket, Type};

use super::check;
use crate::descriptor_budget::record_opened;
use crate::descriptors::descriptor_limit;

/// The size of the kernel's default range of ephemeral ports.
const DEFAULT_PORT_COUNT: u64 = 28_232;

/// The descriptors of port ranges. Like the descriptor limit, the number applies to the process.
static RANGE_DESCRIPTORS: AtomicU64 = AtomicU64::new(0);

/// Opens a non-blocking socket that can be connected to `peer`.
///
/// # Errors
/// No descriptor is free, or the host does not support the address family.
pub fn open(peer: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(peer), Type::DGRAM.nonblocking(), None)?.into();
    enable_errors(&socket, peer)?;
    record_opened(&socket);
    Ok(socket)
}

/// Makes a socket report all ICMP errors, including "host unreachable". After an error, the socket
/// stays ready until [`super::clear_errors`] is called.
///
/// # Errors
/// The kernel rejects the option.
pub fn enable_errors(socket: &impl AsRawFd, peer: SocketAddr) -> io::Result<()> {
    if peer.is_ipv6() {
        set_option(socket, (libc::IPPROTO_IPV6, libc::IPV6_RECVERR), 1)?;
    }
    set_option(socket, (libc::IPPROTO_IP, libc::IP_RECVERR), 1)
}

/// The source address that the kernel currently selects for `peer`. Nothing is sent.
///
/// # Errors
/// There is no route, or no descriptor or port is free.
pub fn source_for(peer: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::from(Socket::new(Domain::for_address(peer), Type::DGRAM, None)?);
    socket.connect(peer)?;
    Ok(socket.local_addr()?.ip())
}

/// Whether a datagram from `socket` has not left this host, for example during neighbor discovery.
pub fn has_unsent(socket: &impl AsRawFd) -> bool {
    unsent_bytes(socket) > 0
}

/// The occupied part of the send buffer.
pub(super) fn unsent_bytes(socket: &impl AsRawFd) -> usize {
    let mut bytes: c_int = 0;
    // SAFETY: `TIOCOUTQ` writes one `c_int`, and `bytes` outlives the call.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result == 0 { bytes as usize } else { 0 }
}

/// Releases the peer and the port of a socket from [`open`]. The next connect assigns a new random
/// port. Datagrams that are already queued stay queued.
///
/// # Errors
/// The kernel rejects the call.
pub fn disconnect(socket: &UdpSocket) -> io::Result<()> {
    let address = libc::sockaddr { sa_family: libc::AF_UNSPEC as _, sa_data: [0; 14] };
    let len = size_of_val(&address) as libc::socklen_t;
    // SAFETY: `address` is live and `len` bytes long.
    check(unsafe { libc::connect(socket.as_raw_fd(), &raw const address, len) }).map(drop)
}

/// Maximum number of sockets for UDP flows. It leaves half of the unreserved descriptors to TCP, and
/// 1/8 of the host's ephemeral ports to DNS lookups, health checks and other programs.
pub fn socket_limit() -> u32 {
    let descriptors = descriptor_limit().map_or(1024, |limit| limit.rlim_cur);
    let ports = ephemeral_port_count().unwrap_or(DEFAULT_PORT_COUNT);
    max_sockets(descriptors, RANGE_DESCRIPTORS.load(Relaxed), ports)
}

/// Sets the number of descriptors that [`socket_limit`] reserves for the listeners of port ranges.
pub fn set_range_descriptors(count: u64) {
    RANGE_DESCRIPTORS.store(count, Relaxed);
}

fn max_sockets(descriptors: u64, reserved: u64, ports: u64) -> u32 {
    (descriptors.saturating_sub(reserved) / 2).min(ports - ports / 8) as u32
}

pub(super) fn set_option(
    socket: &impl AsRawFd,
    (level, name): (c_int, c_int),
    value: c_int,
) -> io::Result<()> {
    let (fd, len) = (socket.as_raw_fd(), size_of::<c_int>() as libc::socklen_t);
    // SAFETY: `value` is live and `len` bytes long.
    check(unsafe { libc::setsockopt(fd, level, name, (&raw const value).cast(), len) }).map(drop)
}

fn ephemeral_port_count() -> Option<u64> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut bounds = range.split_whitespace().map(str::parse::<u16>);
    let (first, last) = (bounds.next()?.ok()?, bounds.next()?.ok()?);
    Some(u64::from(last.checked_sub(first)?) + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flows_get_half_of_the_descriptors_that_port_ranges_leave() {
        assert_eq!(max_sockets(50_000, 0, 64_000), 25_000);
        assert_eq!(max_sockets(50_000, 40_000, 64_000), 5_000);
        assert_eq!(max_sockets(50_000, 40_000, 800), 700);
    }
}
