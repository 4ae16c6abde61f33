//! The transport of a message stream: a dedicated connection or a multiplexed stream.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tidegate_net::client_watch::{ClientWatch, ReceivedData};
use tidegate_net::relay::corked::poll_write_more;
use tidegate_net::relay::transport::{MaybeTlsStream, RelayIo};
use tidegate_net::tcp_info::unacknowledged_bytes;
use tokio::io::AsyncWrite as _;
use tokio::net::TcpStream;

use super::shared_stream::SharedStream;

/// A dedicated connection, or one stream of a multiplexed connection.
#[derive(Debug)]
pub(super) enum MessageTransport {
    Dedicated(MaybeTlsStream),
    Multiplexed(Box<dyn SharedStream>),
}

impl MessageTransport {
    /// See [`MaybeTlsStream::is_reusable`]. A multiplexed stream carries only one exchange.
    #[inline]
    pub(super) fn is_reusable(&mut self, query_kernel: bool) -> bool {
        match self {
            MessageTransport::Dedicated(stream) => stream.is_reusable(query_kernel),
            MessageTransport::Multiplexed(_) => false,
        }
    }

    /// See [`MaybeTlsStream::has_unread_data`]. A multiplexed stream gets no unsolicited data.
    pub(super) fn has_unread_data(&mut self) -> bool {
        match self {
            MessageTransport::Dedicated(stream) => stream.has_unread_data(),
            MessageTransport::Multiplexed(_) => false,
        }
    }

    /// Whether the peer closed before it received any of the last `length` bytes. After a `reset`,
    /// this is unknown for a dedicated connection, so the result is `false`.
    pub(super) fn closed_before_receiving(&self, length: usize, reset: bool) -> bool {
        match self {
            MessageTransport::Dedicated(stream) => {
                !reset
                    && unacknowledged_bytes(stream.socket()).is_ok_and(|unacked| unacked >= length)
            }
            MessageTransport::Multiplexed(stream) => stream.was_unprocessed(),
        }
    }

    /// See [`SharedStream::was_refused_for_overload`].
    pub(super) fn was_refused_for_overload(&self) -> bool {
        matches!(self, MessageTransport::Multiplexed(stream) if stream.was_refused_for_overload())
    }

    /// Whether a request on this transport can be upgraded to a WebSocket, as far as is known.
    pub(super) fn supports_websocket(&self) -> bool {
        match self {
            MessageTransport::Dedicated(_) => true,
            MessageTransport::Multiplexed(stream) => stream.supports_websocket(),
        }
    }

    /// Returns a disconnect watcher for a client that has sent its request.
    #[inline]
    pub(super) fn watch(&self) -> ClientWatch<'_> {
        match self {
            MessageTransport::Dedicated(stream) => {
                ClientWatch::new(stream.socket(), ReceivedData::Request)
            }
            MessageTransport::Multiplexed(stream) => ClientWatch::multiplexed(&**stream),
        }
    }

    /// Like [`RelayIo::poll_write`], but a plain socket holds a partial segment back until the next
    /// write or shutdown.
    pub(super) fn poll_write_last(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Some(socket) = self.plain_socket() else { return self.poll_write(cx, bytes) };
        poll_write_more(socket, cx, bytes)
    }

    /// Writes `parts` (headers, then body) without concatenating them. Returns `None` for TLS,
    /// where separate writes would take an extra system call, so the caller must concatenate them.
    pub(super) fn poll_write_head_and_body(
        &mut self,
        cx: &mut Context<'_>,
        parts: [&[u8]; 2],
    ) -> Option<Poll<io::Result<usize>>> {
        match self {
            MessageTransport::Dedicated(MaybeTlsStream::Bare(stream)) => {
                Some(Pin::new(stream).poll_write_vectored(cx, &parts.map(IoSlice::new)))
            }
            MessageTransport::Dedicated(MaybeTlsStream::Sealed(_)) => None,
            MessageTransport::Multiplexed(stream) => Some(match stream.poll_write(cx, parts[0]) {
                // An error in writing the second part is reported when that write is retried.
                Poll::Ready(Ok(first)) if first == parts[0].len() => {
                    match stream.poll_write(cx, parts[1]) {
                        Poll::Ready(Ok(second)) => Poll::Ready(Ok(first + second)),
                        _ => Poll::Ready(Ok(first)),
                    }
                }
                written => written,
            }),
        }
    }
}

impl RelayIo for MessageTransport {
    fn socket(&self) -> Option<&TcpStream> {
        match self {
            MessageTransport::Dedicated(stream) => RelayIo::socket(stream),
            MessageTransport::Multiplexed(stream) => stream.socket(),
        }
    }

    fn plain_socket(&mut self) -> Option<&mut TcpStream> {
        match self {
            MessageTransport::Dedicated(stream) => stream.plain_socket(),
            MessageTransport::Multiplexed(stream) => stream.plain_socket(),
        }
    }

    #[inline]
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max_len: usize,
    ) -> Poll<io::Result<usize>> {
        match self {
            MessageTransport::Dedicated(stream) => RelayIo::poll_read(stream, cx, buf, max_len),
            MessageTransport::Multiplexed(stream) => stream.poll_read(cx, buf, max_len),
        }
    }

    #[inline]
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            MessageTransport::Dedicated(stream) => RelayIo::poll_write(stream, cx, bytes),
            MessageTransport::Multiplexed(stream) => stream.poll_write(cx, bytes),
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            MessageTransport::Dedicated(stream) => RelayIo::poll_flush(stream, cx),
            MessageTransport::Multiplexed(stream) => stream.poll_flush(cx),
        }
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, complete: bool) -> Poll<io::Result<()>> {
        match self {
            MessageTransport::Dedicated(stream) => stream.poll_end(cx, complete),
            MessageTransport::Multiplexed(stream) => stream.poll_end(cx, complete),
        }
    }

    fn close_signals_end(&self) -> bool {
        match self {
            MessageTransport::Dedicated(stream) => stream.close_signals_end(),
            MessageTransport::Multiplexed(stream) => stream.close_signals_end(),
        }
    }

    fn is_input_complete(&self, reset: bool) -> bool {
        match self {
            MessageTransport::Dedicated(stream) => stream.is_input_complete(reset),
            MessageTransport::Multiplexed(stream) => stream.is_input_complete(reset),
        }
    }
}
