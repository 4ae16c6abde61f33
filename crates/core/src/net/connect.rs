//! Opening a connection to a backend.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use super::TcpOptions;

/// Connects to `addr` and applies `opts.nodelay`. Keepalive is left to the relay, which enables it
/// on long-lived connections. The stream is registered with the current runtime. The caller must
/// apply a timeout; dropping the future cancels the attempt.
///
/// # Errors
/// The connection is refused, the address is unreachable, or no file descriptor or local port is
/// available.
pub async fn connect(addr: SocketAddr, opts: &TcpOptions) -> io::Result<TcpStream> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    opts.apply_nodelay(&SockRef::from(&socket))?;
    let connected = socket.connect(addr).await;
    connected.map_err(|error| match is_out_of_ports(&error) && !has_source_address_for(addr) {
        true => io::Error::from_raw_os_error(libc::ENETUNREACH),
        false => error,
    })
}

/// Whether [`connect`] failed because no ephemeral port was available. This is not a backend
/// failure. Ports are allocated per address pair, so other backends may still be reachable.
pub fn is_out_of_ports(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EADDRNOTAVAIL)
}

/// Whether this host has a source address for reaching `addr`. The kernel reports a missing source
/// address, as on a host without IPv6, with the same error as port exhaustion. Connecting a UDP
/// socket sends nothing and uses no TCP port.
fn has_source_address_for(addr: SocketAddr) -> bool {
    let wildcard: SocketAddr = match addr {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let no_source_codes =
        [libc::EADDRNOTAVAIL, libc::ENETUNREACH, libc::EHOSTUNREACH, libc::EAFNOSUPPORT];
    match UdpSocket::bind(wildcard).and_then(|socket| socket.connect(addr)) {
        Ok(()) => true,
        Err(error) => error.raw_os_error().is_none_or(|code| !no_source_codes.contains(&code)),
    }
}

/// Whether connecting failed because the process or host ran out of file descriptors, buffers or
/// memory. This is not a backend failure.
pub fn is_resource_exhaustion(error: &io::Error) -> bool {
    let exhaustion_codes = [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM];
    error.raw_os_error().is_some_and(|code| exhaustion_codes.contains(&code))
}
