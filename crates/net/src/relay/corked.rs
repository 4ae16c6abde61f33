//! Sends the last bytes of a relay in the same segment as the FIN.
//!
//! A server often closes right after its response, so the relay finds both waiting. Forwarding them
//! together saves a packet, its acknowledgment and a wakeup of the peer.

use std::io;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

use super::transport::RelayIo;

/// A socket that holds back a partial segment until its output ends or this is dropped. It must not
/// be kept across polls.
pub(super) struct Corked<'a> {
    socket: &'a mut TcpStream,
    is_holding: bool,
}

impl<'a> Corked<'a> {
    /// Corks `to` if it is a plain socket and the peer of `from` is known to have closed. This takes
    /// no system call.
    #[inline]
    pub(super) fn if_ending(from: &impl RelayIo, to: &'a mut impl RelayIo) -> Option<Self> {
        // No socket is registered for urgent data, so only a closed input satisfies this interest.
        from.socket()?.try_io(Interest::PRIORITY, || Ok(())).ok()?;
        Some(Corked { socket: to.plain_socket()?, is_holding: false })
    }
}

/// Writes `bytes`, and lets the kernel hold a partial segment until the next write or shutdown.
pub fn poll_write_more(
    socket: &mut TcpStream,
    cx: &mut Context<'_>,
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    let flags = libc::MSG_MORE | libc::MSG_NOSIGNAL;
    let written = SockRef::from(&*socket).send_with_flags(bytes, flags);
    match written {
        // The ordinary write registers the waker.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => socket.poll_write(cx, bytes),
        written => Poll::Ready(written),
    }
}

impl RelayIo for Corked<'_> {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self.socket)
    }

    fn plain_socket(&mut self) -> Option<&mut TcpStream> {
        Some(self.socket)
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max_len: usize,
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_read(cx, buf, max_len)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // A full socket may still accept a few bytes, which would count as progress of its peer.
        ready!(self.socket.poll_write_ready(cx))?;
        self.is_holding = true;
        poll_write_more(self.socket, cx, bytes)
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, complete: bool) -> Poll<io::Result<()>> {
        self.is_holding = false;
        self.socket.poll_end(cx, complete)
    }

    fn close_signals_end(&self) -> bool {
        !self.is_holding
    }

    fn is_input_complete(&self, reset: bool) -> bool {
        self.socket.is_input_complete(reset)
    }
}

impl Drop for Corked<'_> {
    fn drop(&mut self) {
        if self.is_holding {
            // This fails only for a Unix socket, which holds nothing back.
            let _ = SockRef::from(&*self.socket).set_tcp_cork(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::relay::test_streams::socket_pair;
    use crate::relay::{RelayOptions, relay};
    use crate::tcp_info::{has_untransmitted_data, tcp_info};

    async fn wait_for_fin(socket: &TcpStream) {
        assert!(socket.ready(Interest::PRIORITY).await.unwrap().is_read_closed());
    }

    #[tokio::test]
    async fn response_and_fin_are_relayed_in_one_segment() {
        let (mut client, mut downstream) = socket_pair().await;
        let (mut upstream, mut server) = socket_pair().await;
        server.write_all(b"response").await.unwrap();
        drop(server);
        wait_for_fin(&upstream).await;
        downstream.writable().await.unwrap();
        let segments_before = tcp_info(&client).unwrap().tcpi_segs_in;
        let receive = async move {
            let mut response = Vec::new();
            client.read_to_end(&mut response).await.unwrap();
            assert_eq!(response, b"response");
            assert_eq!(tcp_info(&client).unwrap().tcpi_segs_in - segments_before, 1);
        };
        tokio::join!(relay(&mut downstream, &mut upstream, RelayOptions::default(), &()), receive);
    }

    #[tokio::test]
    async fn nothing_is_held_for_an_open_source_or_after_drop() {
        let (_client, mut downstream) = socket_pair().await;
        let (upstream, mut server) = socket_pair().await;
        server.write_all(b"response").await.unwrap();
        upstream.readable().await.unwrap();
        assert!(Corked::if_ending(&upstream, &mut downstream).is_none());

        drop(server);
        wait_for_fin(&upstream).await;
        let mut corked = Corked::if_ending(&upstream, &mut downstream).unwrap();
        poll_fn(|cx| corked.poll_write(cx, b"response")).await.unwrap();
        drop(corked);
        assert!(!has_untransmitted_data(&downstream));
    }
}
