//! The transport of an HTTP/2 backend connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::net::MaybeTlsStream;

/// A connection that records I/O activity.
#[derive(Debug)]
pub(super) struct BackendIo {
    stream: MaybeTlsStream,
    activity_flag: Arc<AtomicBool>,
}

impl BackendIo {
    /// Returns the connection and the flag that it sets on activity.
    pub(super) fn new(stream: MaybeTlsStream) -> (BackendIo, Arc<AtomicBool>) {
        let activity_flag = Arc::default();
        (BackendIo { stream, activity_flag: Arc::clone(&activity_flag) }, activity_flag)
    }

    /// Passes `result` through, and sets the activity flag if the read or write succeeded.
    fn record_activity<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if matches!(result, Poll::Ready(Ok(_))) && !self.activity_flag.load(Relaxed) {
            self.activity_flag.store(true, Relaxed);
        }
        result
    }
}

impl AsyncRead for BackendIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = AsyncRead::poll_read(Pin::new(&mut self.stream), cx, buf);
        self.record_activity(read)
    }
}

impl AsyncWrite for BackendIo {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = AsyncWrite::poll_write(Pin::new(&mut self.stream), cx, bytes);
        self.record_activity(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.record_activity(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.stream), cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
