//! A listening socket that reports the destination address of each datagram.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::task::{Context, Poll};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::receive::ReceiveBatch;
use super::send::{Transmit, send};
use super::send_guard::SendGuard;
use super::socket::set_option;

/// A bound socket that is registered with the current runtime.
#[derive(Debug)]
pub struct Listener {
    socket: AsyncFd<UdpSocket>,
    bound: SocketAddr,
    guard: SendGuard,
}

impl Listener {
    /// Takes over a bound socket.
    ///
    /// # Errors
    /// The socket cannot be configured or registered.
    pub fn new(socket: UdpSocket) -> io::Result<Self> {
        let mut bound = socket.local_addr()?;
        if bound.ip().to_canonical().is_unspecified() {
            set_option(&socket, (libc::IPPROTO_IP, libc::IP_PKTINFO), 1)?;
            if bound.is_ipv6() {
                set_option(&socket, (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO), 1)?;
            }
        }
        bound.set_ip(bound.ip().to_canonical());
        socket.set_nonblocking(true)?;
        // SAFETY: the socket owns its descriptor, and is never replaced.
        let socket = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
        Ok(Listener { socket, bound, guard: SendGuard::default() })
    }

    /// The socket, for sending.
    pub fn socket(&self) -> &UdpSocket {
        self.socket.get_ref()
    }

    /// Like [`send`], but with a [`SendGuard`], and cheaper for one datagram that needs no explicit
    /// source address.
    ///
    /// # Errors
    /// The first datagram was not sent.
    pub fn send(&mut self, datagrams: &[Transmit<'_>]) -> io::Result<usize> {
        let (socket, bytes) = (self.socket.get_ref(), datagrams.iter().map(Transmit::size).sum());
        if !self.guard.has_room(socket, datagrams.len(), bytes) {
            return self.guard.send_from_reserve(socket, datagrams);
        }
        match datagrams {
            [Transmit { prefix: [], payload, addresses: Some(pair) }]
                if pair.local == self.bound =>
            {
                self.socket().send_to(payload, pair.peer).map(|_| 1)
            }
            _ => send(self.socket(), datagrams),
        }
    }

    /// Replaces the content of `batch` with queued datagrams. Returns whether more may be queued.
    pub fn receive(&self, batch: &mut ReceiveBatch) -> bool {
        batch.clear();
        // An unconnected socket gets no ICMP errors, so an error means that there is nothing to read.
        batch.append(self.socket(), Some(self.bound)).is_ok() && batch.is_full()
    }

    /// Like [`Listener::receive`], but makes no system call unless the socket is readable. If it
    /// returns `false`, the next datagram wakes the task.
    pub fn receive_or_wait(&self, cx: &mut Context<'_>, batch: &mut ReceiveBatch) -> bool {
        batch.clear();
        let Poll::Ready(Ok(mut readiness)) = self.socket.poll_read_ready(cx) else { return false };
        if self.receive(batch) {
            return true;
        }
        readiness.clear_ready();
        self.socket.poll_read_ready(cx).is_ready()
    }
}
