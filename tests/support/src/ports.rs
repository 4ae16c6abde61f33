//! Free ports for test configurations, which must name a port before it is bound.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

/// A port that is free on `ip` for TCP and UDP.
pub fn free_port(ip: IpAddr) -> u16 {
    free_port_on_all(&[ip])
}

/// A port that is free on all of `ips` for TCP and UDP, below the ephemeral range. Any outgoing
/// connection could take an ephemeral port before the test binds it, and keep it in TIME_WAIT for a
/// minute.
pub fn free_port_on_all(ips: &[IpAddr]) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    const FIRST_PORT: u16 = 12_000;
    const PORT_COUNT: u16 = 18_000;
    // Concurrent test runs start at different offsets.
    let offset = (std::process::id() % 180) as u16 * 100;
    let is_free =
        |address: SocketAddr| probe_tcp(address).is_ok() && UdpSocket::bind(address).is_ok();
    for _ in 0..PORT_COUNT {
        let step = NEXT.fetch_add(1, Ordering::Relaxed) % PORT_COUNT;
        let port = FIRST_PORT + (offset + step) % PORT_COUNT;
        if ips.iter().all(|ip| is_free(SocketAddr::new(*ip, port))) {
            return port;
        }
    }
    panic!("no free port on {ips:?}");
}

/// Binds `address` without listening. A child process that another test is starting inherits the
/// socket until it calls `exec`, and a listening socket would occupy the port for that long.
pub fn probe_tcp(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}
