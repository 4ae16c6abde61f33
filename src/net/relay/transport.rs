//! What a relay reads from and writes to: a socket as it is, or one with TLS on it.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::net::tls::Session;
use crate::net::{ClientWatch, Received};

mod async_io;
mod quiet;

/// One side of a relay.
pub(crate) trait RelayIo {
    /// The socket below, where it is this one's alone.
    fn socket(&self) -> Option<&TcpStream> {
        None
    }

    /// The socket, if bytes go over it as they are: then the kernel may move them.
    fn bare(&mut self) -> Option<&mut TcpStream> {
        None
    }

    /// Reads at most about `most` bytes. Zero: the other end has ended.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        most: usize,
    ) -> Poll<io::Result<usize>>;

    /// Takes bytes to write.
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>>;

    /// Ready when the socket has everything that was taken.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Tells the other end that nothing more is written; `whole`: and that nothing was cut off
    /// before.
    fn poll_end(&mut self, cx: &mut Context<'_>, whole: bool) -> Poll<io::Result<()>>;

    /// Whether closing the socket tells the other end as much as [`RelayIo::poll_end`].
    fn close_signals_end(&self) -> bool;

    /// Whether what was read to its end is known to be whole; `reset`: although the socket was
    /// reset.
    fn was_whole(&self, reset: bool) -> bool;
}

impl RelayIo for TcpStream {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self)
    }

    fn bare(&mut self) -> Option<&mut TcpStream> {
        Some(self)
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        most: usize,
    ) -> Poll<io::Result<usize>> {
        let most = most.min(buf.len());
        let mut buf = ReadBuf::new(&mut buf[..most]);
        // poll_read, not try_read: from a short read tokio knows that the socket is empty, and
        // spares the call that would find out.
        let read = Pin::new(self).poll_read(cx, &mut buf);
        read.map_ok(|()| buf.filled().len())
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(self).poll_write(cx, bytes)
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, _: bool) -> Poll<io::Result<()>> {
        Pin::new(self).poll_shutdown(cx)
    }

    fn close_signals_end(&self) -> bool {
        true
    }

    fn was_whole(&self, reset: bool) -> bool {
        !reset
    }
}

/// A connection, with or without TLS.
#[derive(Debug)]
pub enum MaybeTlsStream {
    /// Bytes go as they are.
    Bare(TcpStream),
    /// Bytes go encrypted.
    Sealed(Box<TlsStream>),
}

/// A socket and the TLS session on it.
pub struct TlsStream {
    stream: TcpStream,
    session: Box<Session>,
}

impl std::fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsStream").field("stream", &self.stream).finish_non_exhaustive()
    }
}

impl MaybeTlsStream {
    /// `session` over `stream`.
    pub fn sealed(stream: TcpStream, session: Box<Session>) -> MaybeTlsStream {
        MaybeTlsStream::Sealed(Box::new(TlsStream { stream, session }))
    }

    /// `stream`, with the session on it if there is one.
    pub(crate) fn over(stream: TcpStream, session: Option<Box<Session>>) -> MaybeTlsStream {
        match session {
            None => MaybeTlsStream::Bare(stream),
            Some(session) => MaybeTlsStream::sealed(stream, session),
        }
    }

    /// The TLS session, if the connection has one.
    pub(crate) fn tls_session(&self) -> Option<&Session> {
        match self {
            MaybeTlsStream::Bare(_) => None,
            MaybeTlsStream::Sealed(sealed) => Some(&sealed.session),
        }
    }

    /// The socket below.
    pub fn socket(&self) -> &TcpStream {
        match self {
            MaybeTlsStream::Bare(stream) => stream,
            MaybeTlsStream::Sealed(sealed) => &sealed.stream,
        }
    }

    /// The watch on a client while it waits for a backend.
    pub(crate) fn watch(&self) -> ClientWatch<'_> {
        match self {
            MaybeTlsStream::Bare(stream) => ClientWatch::new(stream, Received::Nothing),
            MaybeTlsStream::Sealed(sealed) => {
                ClientWatch::new(&sealed.stream, sealed.session.received())
            }
        }
    }

    /// Whether the socket has all that was taken.
    pub(crate) fn has_sent_all(&self) -> bool {
        match self {
            MaybeTlsStream::Bare(_) => true,
            MaybeTlsStream::Sealed(sealed) => sealed.session.has_sent_all(),
        }
    }

    /// Tells the other end that nothing more is written, and ends the writing half.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn end(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| self.poll_end(cx, true)).await
    }

    /// The socket below, whatever becomes of the session.
    pub fn into_socket(self) -> TcpStream {
        match self {
            MaybeTlsStream::Bare(stream) => stream,
            MaybeTlsStream::Sealed(sealed) => sealed.stream,
        }
    }
}

impl From<TcpStream> for MaybeTlsStream {
    fn from(stream: TcpStream) -> Self {
        MaybeTlsStream::Bare(stream)
    }
}

impl RelayIo for MaybeTlsStream {
    fn socket(&self) -> Option<&TcpStream> {
        Some(MaybeTlsStream::socket(self))
    }

    fn bare(&mut self) -> Option<&mut TcpStream> {
        match self {
            MaybeTlsStream::Bare(stream) => Some(stream),
            MaybeTlsStream::Sealed(_) => None,
        }
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        most: usize,
    ) -> Poll<io::Result<usize>> {
        match self {
            MaybeTlsStream::Bare(stream) => RelayIo::poll_read(stream, cx, buf, most),
            MaybeTlsStream::Sealed(sealed) => {
                sealed.session.poll_read(cx, &mut sealed.stream, buf, most)
            }
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            MaybeTlsStream::Bare(stream) => RelayIo::poll_write(stream, cx, bytes),
            MaybeTlsStream::Sealed(sealed) => {
                sealed.session.poll_write(cx, &mut sealed.stream, bytes)
            }
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            MaybeTlsStream::Bare(_) => Poll::Ready(Ok(())),
            MaybeTlsStream::Sealed(sealed) => sealed.session.poll_flush(cx, &mut sealed.stream),
        }
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, whole: bool) -> Poll<io::Result<()>> {
        match self {
            MaybeTlsStream::Bare(stream) => RelayIo::poll_end(stream, cx, whole),
            MaybeTlsStream::Sealed(sealed) => {
                if whole {
                    std::task::ready!(sealed.session.poll_end(cx, &mut sealed.stream))?;
                }
                Pin::new(&mut sealed.stream).poll_shutdown(cx)
            }
        }
    }

    fn close_signals_end(&self) -> bool {
        match self {
            MaybeTlsStream::Bare(_) => true,
            MaybeTlsStream::Sealed(sealed) => sealed.session.has_sent_end(),
        }
    }

    fn was_whole(&self, reset: bool) -> bool {
        match self {
            MaybeTlsStream::Bare(_) => !reset,
            MaybeTlsStream::Sealed(sealed) => sealed.session.peer_ended(),
        }
    }
}

#[cfg(test)]
mod tests;
