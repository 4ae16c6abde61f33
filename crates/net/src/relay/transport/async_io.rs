//! Tokio's I/O traits for [`MaybeTlsStream`]. The relay does not use them, because they support
//! neither a shared buffer nor truncation detection. With TLS, one task must poll both directions,
//! because a read may also write.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{MaybeTlsStream, RelayIo, TlsStream};
use crate::relay::buffer::with_shared_buffer;
use crate::tls::MAX_RECORD_SIZE;

/// With TLS, EOF without close_notify is reported as `UnexpectedEof`.
impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            MaybeTlsStream::Bare(stream) => Pin::new(stream).poll_read(cx, buf),
            MaybeTlsStream::Sealed(tls) => tls.poll_fill(cx, buf),
        }
    }
}

/// With TLS, written data may be buffered until it is flushed.
impl AsyncWrite for MaybeTlsStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        RelayIo::poll_write(self.get_mut(), cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            MaybeTlsStream::Bare(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            tls => {
                let first = parts.iter().find(|part| !part.is_empty());
                Pin::new(tls).poll_write(cx, first.map_or(&[], |part| part))
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        matches!(self, MaybeTlsStream::Bare(_))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        RelayIo::poll_flush(self.get_mut(), cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        RelayIo::poll_end(self.get_mut(), cx, true)
    }
}

impl TlsStream {
    /// Fills `buf`, which may be smaller than a record. The session keeps the remainder.
    fn poll_fill(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let capacity = buf.remaining();
        if capacity == 0 {
            return Poll::Ready(Ok(()));
        }
        let TlsStream { stream, session } = self;
        let read = if capacity >= MAX_RECORD_SIZE {
            let read = ready!(session.poll_read(cx, stream, buf.initialize_unfilled(), capacity))?;
            buf.advance(read);
            read
        } else {
            ready!(with_shared_buffer(|buffer| {
                let read = ready!(session.poll_read(cx, stream, buffer, capacity))?;
                let copied = read.min(capacity);
                buf.put_slice(&buffer[..copied]);
                session.put_back(&buffer[copied..read]);
                Poll::Ready(io::Result::Ok(read))
            }))?
        };
        if read == 0 && !session.has_received_close_notify() {
            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Ready(Ok(()))
    }
}
