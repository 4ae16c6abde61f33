//! What carries messages: a connection of their own, or a stream that shares one with others.

use std::any::Any;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::AsyncWrite as _;
use tokio::net::TcpStream;

use crate::net::client_watch::{ClientWatch, Departing, Received};
use crate::net::relay::transport::{MaybeTlsStream, RelayIo};
use crate::net::tcp_info::unacknowledged;

/// A stream for one request and its response. Reads and writes carry only their bodies.
pub(crate) trait SharedStream: RelayIo + Departing + Any + Send {
    /// Whether the peer has certainly done nothing about what it was sent.
    fn was_refused(&self) -> bool;

    /// Whether it was refused alone, on a connection that goes on: its peer has too much to do.
    fn was_turned_away(&self) -> bool {
        false
    }

    /// Whether a request on it may go over to a WebSocket.
    fn takes_websockets(&self) -> bool {
        false
    }
}

/// See the module.
#[derive(Debug)]
pub(super) enum Carrier {
    Own(MaybeTlsStream),
    Shared(Box<dyn SharedStream>),
}

impl Carrier {
    /// See [`MaybeTlsStream::is_quiet`]. A stream serves no second message.
    pub(super) fn is_quiet(&mut self, ask_kernel: bool) -> bool {
        match self {
            Carrier::Own(stream) => stream.is_quiet(ask_kernel),
            Carrier::Shared(_) => false,
        }
    }

    /// See [`MaybeTlsStream::has_spoken`]. On a stream of its own nobody answers unasked.
    pub(super) fn has_spoken(&mut self) -> bool {
        match self {
            Carrier::Own(stream) => stream.has_spoken(),
            Carrier::Shared(_) => false,
        }
    }

    /// Whether the peer, which has ended, had done so before any of the last `length` bytes came;
    /// `reset`: not in order.
    pub(super) fn was_unheard(&self, length: usize, reset: bool) -> bool {
        match self {
            Carrier::Own(stream) => {
                !reset && unacknowledged(stream.socket()).is_ok_and(|waiting| waiting >= length)
            }
            Carrier::Shared(stream) => stream.was_refused(),
        }
    }

    /// See [`SharedStream::was_turned_away`].
    pub(super) fn was_turned_away(&self) -> bool {
        matches!(self, Carrier::Shared(stream) if stream.was_turned_away())
    }

    /// Whether a request may go over to a WebSocket here, as far as that is known.
    pub(super) fn takes_websockets(&self) -> bool {
        match self {
            Carrier::Own(_) => true,
            Carrier::Shared(stream) => stream.takes_websockets(),
        }
    }

    /// The watch on a client that has sent its request.
    pub(super) fn watch(&self) -> ClientWatch<'_> {
        match self {
            Carrier::Own(stream) => ClientWatch::new(stream.socket(), Received::Request),
            Carrier::Shared(stream) => ClientWatch::shared(&**stream),
        }
    }

    /// Writes both without copying them together, where that costs no call more; `None`: it would.
    pub(super) fn poll_write_both(
        &mut self,
        cx: &mut Context<'_>,
        parts: [&[u8]; 2],
    ) -> Option<Poll<io::Result<usize>>> {
        match self {
            Carrier::Own(MaybeTlsStream::Bare(stream)) => {
                Some(Pin::new(stream).poll_write_vectored(cx, &parts.map(IoSlice::new)))
            }
            Carrier::Own(MaybeTlsStream::Sealed(_)) => None,
            Carrier::Shared(stream) => Some(match stream.poll_write(cx, parts[0]) {
                // An error of the second shows when it is written again.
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

impl RelayIo for Carrier {
    fn socket(&self) -> Option<&TcpStream> {
        match self {
            Carrier::Own(stream) => RelayIo::socket(stream),
            Carrier::Shared(stream) => stream.socket(),
        }
    }

    fn bare(&mut self) -> Option<&mut TcpStream> {
        match self {
            Carrier::Own(stream) => stream.bare(),
            Carrier::Shared(stream) => stream.bare(),
        }
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        most: usize,
    ) -> Poll<io::Result<usize>> {
        match self {
            Carrier::Own(stream) => RelayIo::poll_read(stream, cx, buf, most),
            Carrier::Shared(stream) => stream.poll_read(cx, buf, most),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Carrier::Own(stream) => RelayIo::poll_write(stream, cx, bytes),
            Carrier::Shared(stream) => stream.poll_write(cx, bytes),
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Carrier::Own(stream) => RelayIo::poll_flush(stream, cx),
            Carrier::Shared(stream) => stream.poll_flush(cx),
        }
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, whole: bool) -> Poll<io::Result<()>> {
        match self {
            Carrier::Own(stream) => stream.poll_end(cx, whole),
            Carrier::Shared(stream) => stream.poll_end(cx, whole),
        }
    }

    fn close_signals_end(&self) -> bool {
        match self {
            Carrier::Own(stream) => stream.close_signals_end(),
            Carrier::Shared(stream) => stream.close_signals_end(),
        }
    }

    fn was_whole(&self, reset: bool) -> bool {
        match self {
            Carrier::Own(stream) => stream.was_whole(reset),
            Carrier::Shared(stream) => stream.was_whole(reset),
        }
    }
}
