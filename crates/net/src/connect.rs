//! Opening a connection to a backend.

use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::task::{Context, Poll, ready};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::TcpOptions;
use crate::descriptor_budget::record_opened;

/// Connects to `addr` and applies `opts.nodelay`. Keepalive is left to the relay, which enables it
/// on long-lived connections. The stream is registered with the current runtime. The caller must
/// apply a timeout; dropping the future cancels the attempt.
///
/// # Errors
/// The connection is refused, the address is unreachable, or no file descriptor or local port is
/// available.
pub async fn connect(addr: SocketAddr, opts: &TcpOptions) -> io::Result<TcpStream> {
    open(addr, opts.nodelay, HandshakeAck::Immediate).await
}

/// Like [`connect`], but sets no socket option.
///
/// # Errors
/// The same as for [`connect`].
pub fn connect_without_options(addr: SocketAddr) -> impl Future<Output = io::Result<TcpStream>> {
    open(addr, false, HandshakeAck::Immediate)
}

/// Like [`connect_without_options`], but the last ACK of the handshake travels with the first data or
/// the FIN, which saves a packet. The caller must write or close before it reads.
///
/// Later ACKs are delayed too, which can stall a backend that uses Nagle's algorithm for 40 ms. Client
/// traffic therefore does not use this function.
///
/// # Errors
/// The same as for [`connect`].
pub fn connect_with_delayed_ack(addr: SocketAddr) -> impl Future<Output = io::Result<TcpStream>> {
    open(addr, false, HandshakeAck::Delayed)
}

/// When the kernel acknowledges the backend's SYN.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HandshakeAck {
    Immediate,
    Delayed,
}

#[expect(clippy::manual_async_fn, reason = "an `async fn` would store its arguments twice")]
fn open(
    addr: SocketAddr,
    nodelay: bool,
    ack: HandshakeAck,
) -> impl Future<Output = io::Result<TcpStream>> {
    async move {
        let stream =
            start_connect(addr, nodelay, ack).map_err(|error| classify_error(error, addr))?;
        poll_fn(|cx| poll_connected(cx, &stream, addr)).await?;
        Ok(stream)
    }
}

/// Ready when the handshake with `addr` has succeeded or failed.
fn poll_connected(
    cx: &mut Context<'_>,
    stream: &TcpStream,
    addr: SocketAddr,
) -> Poll<io::Result<()>> {
    ready!(stream.poll_write_ready(cx))?;
    // epoll reports a failure in the same event, so a success needs no `SO_ERROR` query.
    let has_failed = stream.try_io(Interest::ERROR, || Ok(())).is_ok();
    if has_failed && let Some(error) = stream.take_error()? {
        return Poll::Ready(Err(classify_error(error, addr)));
    }
    Poll::Ready(Ok(()))
}

/// Sends the SYN. The stream becomes writable when the handshake succeeds or fails.
fn start_connect(addr: SocketAddr, nodelay: bool, ack: HandshakeAck) -> io::Result<TcpStream> {
    let socket =
        Socket::new(Domain::for_address(addr), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
    record_opened(&socket);
    if nodelay {
        socket.set_tcp_nodelay(true)?;
    }
    if ack == HandshakeAck::Delayed {
        // The connection also works on a kernel without this option.
        let _ = socket.set_tcp_quickack(false);
    }
    match socket.connect(&addr.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => TcpStream::from_std(socket.into()),
    }
}

/// Reports a missing source address as an unreachable network instead of as port exhaustion.
fn classify_error(error: io::Error, addr: SocketAddr) -> io::Error {
    if is_out_of_ports(&error) && !has_source_address_for(addr) {
        io::Error::from_raw_os_error(libc::ENETUNREACH)
    } else {
        error
    }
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

#[cfg(test)]
mod tests {
    use socket2::SockRef;
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn only_the_delayed_ack_variant_disables_quick_acks() {
        // A failed connection keeps the option, whereas an open one loses it when its ACK is due.
        let closed_port = TcpSocket::new_v4().unwrap();
        closed_port.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = closed_port.local_addr().unwrap();
        for (ack, is_quick) in [(HandshakeAck::Immediate, true), (HandshakeAck::Delayed, false)] {
            let stream = start_connect(address, true, ack).unwrap();
            assert_eq!(SockRef::from(&stream).tcp_quickack().unwrap(), is_quick);
        }
    }

    #[tokio::test]
    async fn connect_is_refused_until_the_port_listens() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let (address, options) = (socket.local_addr().unwrap(), TcpOptions::default());
        let error = connect(address, &options).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);

        let _listener = socket.listen(1).unwrap();
        let stream = connect(address, &options).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), address);
        assert!(stream.nodelay().unwrap());
    }
}
