//! Socket options and binding.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

/// The settings of the `tcp:` configuration section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpOptions {
    /// Whether to set `TCP_NODELAY` on client and backend sockets.
    pub nodelay: bool,
    /// TCP keepalive settings.
    pub keepalive: Keepalive,
    /// The length of each listener's accept queue.
    pub backlog: u32,
    /// Maximum number of connections being set up (accepted but not yet relayed), per listener and
    /// worker. Further connections wait in the kernel's accept queue.
    pub max_handshakes: u32,
}

/// TCP keepalive settings for client and backend sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// Idle time before the first probe. Zero disables keepalive.
    pub idle: Duration,
    /// Time between probes.
    pub interval: Duration,
    /// Number of unanswered probes after which the connection is dropped.
    pub count: u32,
}

impl Default for TcpOptions {
    fn default() -> Self {
        TcpOptions {
            nodelay: true,
            keepalive: Keepalive {
                idle: Duration::from_secs(60),
                interval: Duration::from_secs(10),
                count: 6,
            },
            backlog: 4096,
            max_handshakes: 1024,
        }
    }
}

impl TcpOptions {
    /// Sets the per-connection options on a listening socket. On Linux, accepted sockets inherit
    /// them, which saves system calls for each connection.
    pub(crate) fn apply(&self, socket: SockRef<'_>) -> io::Result<()> {
        self.apply_nodelay(&socket)?;
        self.keepalive.apply(&socket)
    }

    /// Replaces the options of a listener that another process has configured.
    #[cfg(feature = "node")]
    pub(super) fn reapply(&self, listener: &SockRef<'_>) -> io::Result<()> {
        listener.set_reuse_port(true)?;
        listener.set_tcp_nodelay(self.nodelay)?;
        if self.keepalive.idle.is_zero() {
            listener.set_keepalive(false)?;
        } else {
            self.keepalive.apply(listener)?;
        }
        // On a listening socket, listen(2) only changes the backlog.
        listener.listen(i32::try_from(self.backlog).unwrap_or(i32::MAX))
    }

    #[doc(hidden)]
    pub fn apply_nodelay(&self, socket: &SockRef<'_>) -> io::Result<()> {
        if self.nodelay { socket.set_tcp_nodelay(true) } else { Ok(()) }
    }
}

impl Keepalive {
    /// Enables keepalive on `socket`. This takes four system calls, so callers skip it for
    /// connections that may be short-lived.
    #[doc(hidden)]
    pub fn apply(&self, socket: &SockRef<'_>) -> io::Result<()> {
        if self.idle.is_zero() {
            return Ok(());
        }
        let Keepalive { idle, interval, count } = self.effective();
        socket.set_tcp_keepalive(
            &TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(count),
        )
    }

    /// Returns the values as passed to the kernel, which does not accept zero.
    pub(crate) fn effective(&self) -> Keepalive {
        let second = Duration::from_secs(1);
        Keepalive {
            idle: self.idle.max(second),
            interval: self.interval.max(second),
            count: self.count.max(1),
        }
    }
}

/// Binds a non-blocking listener with `SO_REUSEPORT`, so that each worker can have its own. `[::]`
/// also accepts IPv4, regardless of the system default. `IP_FREEBIND` allows binding an address
/// that the host does not have yet.
///
/// # Errors
/// The address is in use, or the process may not bind a port below 1024.
pub fn bind_listener(addr: SocketAddr, opts: &TcpOptions) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    opts.apply(SockRef::from(&socket))?;
    set_freebind(&socket, addr);
    socket.bind(&addr.into())?;
    socket.listen(i32::try_from(opts.backlog).unwrap_or(i32::MAX))?;
    Ok(socket.into())
}

/// Binds `count` listeners to one address, one per worker. With port 0, all get the same free port.
///
/// # Errors
/// The same as for [`bind_listener`]. Any existing listener on the address is also an error,
/// because `SO_REUSEPORT` would otherwise let two processes silently share the connections.
pub fn bind_listeners(
    addr: SocketAddr,
    count: usize,
    opts: &TcpOptions,
) -> io::Result<Vec<TcpListener>> {
    check_not_in_use(addr)?;
    let first = bind_listener(addr, opts)?;
    let bound = first.local_addr()?;
    let mut listeners = vec![first];
    for _ in 1..count {
        listeners.push(bind_listener(bound, opts)?);
    }
    Ok(listeners)
}

/// Fails if another socket listens on `addr`, by briefly binding without `SO_REUSEPORT`.
fn check_not_in_use(addr: SocketAddr) -> io::Result<()> {
    if addr.port() == 0 {
        return Ok(());
    }
    let probe = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    if addr.is_ipv6() {
        // Test only this family, because `0.0.0.0` and `[::]` may both be configured.
        probe.set_only_v6(true)?;
    }
    probe.set_reuse_address(true)?;
    set_freebind(&probe, addr);
    probe.bind(&addr.into())
}

/// Allows binding to an address that the host may acquire later, such as a VRRP virtual IP.
pub(super) fn set_freebind(socket: &Socket, addr: SocketAddr) {
    // Kernels before 4.15 lack this option for IPv6. `bind` then reports the missing address.
    let _ = match addr {
        SocketAddr::V4(_) => socket.set_freebind_v4(true),
        SocketAddr::V6(_) => socket.set_freebind_v6(true),
    };
}

/// Whether the IP address of `addr` is a wildcard or is currently assigned to this host.
#[cfg(feature = "node")]
pub fn has_address(addr: SocketAddr) -> bool {
    let bound = UdpSocket::bind(SocketAddr::new(addr.ip(), 0));
    !bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// Binds a non-blocking UDP socket.
///
/// # Errors
/// The address is in use or is not assigned to this host.
pub fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn any_port() -> SocketAddr {
        "127.0.0.1:0".parse().unwrap()
    }

    #[test]
    fn all_workers_get_the_same_free_port() {
        let listeners = bind_listeners(any_port(), 3, &TcpOptions::default()).unwrap();
        let ports: Vec<_> = listeners.iter().map(|l| l.local_addr().unwrap().port()).collect();
        assert_eq!(ports.len(), 3);
        assert!(ports[0] != 0 && ports.iter().all(|port| *port == ports[0]), "{ports:?}");
    }

    #[test]
    fn address_in_use_is_rejected() {
        let first = bind_listeners(any_port(), 2, &TcpOptions::default()).unwrap();
        let used_address = first[0].local_addr().unwrap();
        let error = bind_listeners(used_address, 2, &TcpOptions::default()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(first);
        bind_listeners(used_address, 2, &TcpOptions::default()).unwrap();
    }

    #[cfg(feature = "node")]
    #[test]
    fn unassigned_address_can_be_bound() {
        // These addresses are reserved for documentation, so no host has them.
        for unassigned in ["192.0.2.1:0", "[2001:db8::1]:0"] {
            let unassigned: SocketAddr = unassigned.parse().unwrap();
            if unassigned.is_ipv6() && UdpSocket::bind("[::1]:0").is_err() {
                continue;
            }
            assert!(!has_address(unassigned), "{unassigned}");
            let listeners = bind_listeners(unassigned, 2, &TcpOptions::default()).unwrap();
            let bound = listeners[0].local_addr().unwrap();
            assert_eq!(bound.ip(), unassigned.ip());
            assert_eq!(listeners[1].local_addr().unwrap(), bound);
            // A second bind must still fail.
            let error = bind_listeners(bound, 1, &TcpOptions::default()).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        }
        assert!(has_address(any_port()) && has_address("0.0.0.0:80".parse().unwrap()));
    }

    #[test]
    fn accepted_connections_inherit_the_options() {
        let opts = TcpOptions {
            keepalive: Keepalive {
                idle: Duration::from_secs(7),
                interval: Duration::from_secs(3),
                count: 2,
            },
            ..TcpOptions::default()
        };
        let listener = bind_listener(any_port(), &opts).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let accepted = SockRef::from(&accepted);
        assert!(accepted.tcp_nodelay().unwrap() && accepted.keepalive().unwrap());
        assert_eq!(accepted.tcp_keepalive_time().unwrap(), Duration::from_secs(7));
        assert_eq!(accepted.tcp_keepalive_interval().unwrap(), Duration::from_secs(3));
        assert_eq!(accepted.tcp_keepalive_retries().unwrap(), 2);
    }
}
