//! The streams that a relay reads and writes: plain TCP or TLS.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::tls::Session;
use crate::{ClientWatch, ReceivedData};

mod async_io;
mod idle_check;

/// One side of a relay.
pub trait RelayIo {
    /// Returns the underlying socket, unless it is shared with other streams.
    fn socket(&self) -> Option<&TcpStream> {
        None
    }

    /// Returns the socket if it carries the data unmodified, which allows `splice`.
    fn plain_socket(&mut self) -> Option<&mut TcpStream> {
        None
    }

    /// The most that should be read for one write to this side. The excess would stay buffered.
    fn preferred_write_len(&self) -> usize {
        usize::MAX
    }

    /// Reads up to about `max_len` bytes. Returns 0 at EOF.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max_len: usize,
    ) -> Poll<io::Result<usize>>;

    /// Accepts bytes for writing, and returns how many were accepted.
    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>>;

    /// Writes all accepted bytes to the socket.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Shuts down the write direction. `complete` is false if the data was truncated.
    fn poll_end(&mut self, cx: &mut Context<'_>, complete: bool) -> Poll<io::Result<()>>;

    /// Whether closing the socket has the same effect for the peer as [`RelayIo::poll_end`].
    fn close_signals_end(&self) -> bool;

    /// Whether the data read up to EOF is known to be complete. `reset` indicates that the socket
    /// was reset.
    fn is_input_complete(&self, reset: bool) -> bool;
}

impl RelayIo for TcpStream {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self)
    }

    fn plain_socket(&mut self) -> Option<&mut TcpStream> {
        Some(self)
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max_len: usize,
    ) -> Poll<io::Result<usize>> {
        let max_len = max_len.min(buf.len());
        let mut buf = ReadBuf::new(&mut buf[..max_len]);
        // With `poll_read`, unlike `try_read`, Tokio infers from a short read that the socket is
        // drained, which saves a system call.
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

    fn is_input_complete(&self, reset: bool) -> bool {
        !reset
    }
}

/// A TCP connection, with or without TLS.
#[derive(Debug)]
pub enum MaybeTlsStream {
    /// Plain TCP.
    Bare(TcpStream),
    /// TLS over TCP.
    Sealed(Box<TlsStream>),
}

/// A socket with its TLS session.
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
    /// Combines `stream` with the TLS `session` that was established on it.
    pub fn sealed(stream: TcpStream, session: Box<Session>) -> MaybeTlsStream {
        MaybeTlsStream::Sealed(Box::new(TlsStream { stream, session }))
    }

    /// Combines `stream` with an optional TLS session.
    #[doc(hidden)]
    pub fn with_optional_tls(stream: TcpStream, session: Option<Box<Session>>) -> MaybeTlsStream {
        match session {
            None => MaybeTlsStream::Bare(stream),
            Some(session) => MaybeTlsStream::sealed(stream, session),
        }
    }

    /// The TLS session, if the connection has one.
    #[doc(hidden)]
    pub fn tls_session(&self) -> Option<&Session> {
        match self {
            MaybeTlsStream::Bare(_) => None,
            MaybeTlsStream::Sealed(tls) => Some(&tls.session),
        }
    }

    /// Returns the underlying socket.
    pub fn socket(&self) -> &TcpStream {
        match self {
            MaybeTlsStream::Bare(stream) => stream,
            MaybeTlsStream::Sealed(tls) => &tls.stream,
        }
    }

    /// Watches for a client disconnect while the client waits for a backend.
    #[doc(hidden)]
    pub fn watch(&self) -> ClientWatch<'_> {
        match self {
            MaybeTlsStream::Bare(stream) => ClientWatch::new(stream, ReceivedData::Nothing),
            MaybeTlsStream::Sealed(tls) => {
                ClientWatch::new(&tls.stream, tls.session.received_data())
            }
        }
    }

    /// Whether all accepted bytes have been written to the socket.
    #[inline]
    #[doc(hidden)]
    pub fn is_flushed(&self) -> bool {
        match self {
            MaybeTlsStream::Bare(_) => true,
            MaybeTlsStream::Sealed(tls) => tls.session.is_flushed(),
        }
    }

    /// Shuts down the write direction. With TLS, sends close_notify first.
    ///
    /// # Errors
    /// The connection has failed.
    pub async fn end(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| self.poll_end(cx, true)).await
    }

    /// Returns the underlying socket and discards any TLS session.
    pub fn into_socket(self) -> TcpStream {
        match self {
            MaybeTlsStream::Bare(stream) => stream,
            MaybeTlsStream::Sealed(tls) => tls.stream,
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

    fn plain_socket(&mut self) -> Option<&mut TcpStream> {
        match self {
            MaybeTlsStream::Bare(stream) => Some(stream),
            MaybeTlsStream::Sealed(_) => None,
        }
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max_len: usize,
    ) -> Poll<io::Result<usize>> {
        match self {
            MaybeTlsStream::Bare(stream) => RelayIo::poll_read(stream, cx, buf, max_len),
            MaybeTlsStream::Sealed(tls) => tls.session.poll_read(cx, &mut tls.stream, buf, max_len),
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            MaybeTlsStream::Bare(stream) => RelayIo::poll_write(stream, cx, bytes),
            MaybeTlsStream::Sealed(tls) => tls.session.poll_write(cx, &mut tls.stream, bytes),
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            MaybeTlsStream::Bare(_) => Poll::Ready(Ok(())),
            MaybeTlsStream::Sealed(tls) => tls.session.poll_flush(cx, &mut tls.stream),
        }
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, complete: bool) -> Poll<io::Result<()>> {
        match self {
            MaybeTlsStream::Bare(stream) => RelayIo::poll_end(stream, cx, complete),
            MaybeTlsStream::Sealed(tls) => {
                if complete {
                    std::task::ready!(tls.session.poll_close_notify(cx, &mut tls.stream))?;
                }
                Pin::new(&mut tls.stream).poll_shutdown(cx)
            }
        }
    }

    fn close_signals_end(&self) -> bool {
        match self {
            MaybeTlsStream::Bare(_) => true,
            MaybeTlsStream::Sealed(tls) => tls.session.has_sent_close_notify(),
        }
    }

    fn is_input_complete(&self, reset: bool) -> bool {
        match self {
            MaybeTlsStream::Bare(_) => !reset,
            MaybeTlsStream::Sealed(tls) => tls.session.has_received_close_notify(),
        }
    }
}

#[cfg(test)]
mod tests;
