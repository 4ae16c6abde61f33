//! The receiving half of a stream: DATA frames, then optional trailers.

use std::io;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, Bytes};
use h2::RecvStream;
use http::HeaderMap;

use super::to_io_error;

/// A body that is being received.
#[derive(Debug)]
pub(super) struct RecvBody {
    stream: RecvStream,
    /// The unread part of the current DATA frame.
    unread: Bytes,
    trailers: Option<HeaderMap>,
    has_ended: bool,
}

impl RecvBody {
    pub(super) fn new(stream: RecvStream) -> Self {
        RecvBody { stream, unread: Bytes::new(), trailers: None, has_ended: false }
    }

    /// Whether the stream is known to have ended without data or trailers. Some clients end a
    /// request with an empty DATA frame, even a GET.
    pub(super) fn is_empty(&mut self, cx: &mut Context<'_>) -> bool {
        if self.unread.is_empty()
            && !self.stream.is_end_stream()
            && let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(cx)
        {
            self.unread = data;
        }
        self.unread.is_empty() && self.stream.is_end_stream()
    }

    pub(super) fn into_stream(self) -> RecvStream {
        self.stream
    }

    /// Whether the complete body was read.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn take_trailers(&mut self) -> Option<HeaderMap> {
        self.trailers.take()
    }

    /// Whether the `h2` crate reset the stream because the body does not match `content-length` or
    /// the trailers are malformed (RFC 9113, section 8.1.1). Discards any buffered data.
    pub(super) fn is_malformed(&mut self) -> bool {
        let cx = &mut Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(data)) = self.stream.poll_data(cx) {
            if let Err(error) = data {
                return error.is_library()
                    && error.is_reset()
                    && error.reason() == Some(h2::Reason::PROTOCOL_ERROR);
            }
        }
        false
    }

    /// Discards data until the peer stops sending, without reopening the window.
    pub(super) fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while let Some(Ok(_)) = ready!(self.stream.poll_data(cx)) {}
        Poll::Ready(())
    }

    /// Reads at most `max` bytes of data. Zero means that the body has ended.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max: usize,
    ) -> Poll<io::Result<usize>> {
        let (max, mut filled) = (max.min(buf.len()), 0);
        while !self.has_ended {
            if self.unread.is_empty() {
                match self.poll_frame(cx) {
                    // The next read reports the error again.
                    Poll::Pending | Poll::Ready(Err(_)) if filled > 0 => break,
                    polled => ready!(polled)?,
                }
            } else if filled == max {
                break;
            } else {
                let length = self.unread.len().min(max - filled);
                self.unread.copy_to_slice(&mut buf[filled..filled + length]);
                filled += length;
                // The window reopens when data is read, not when it arrives.
                self.stream.flow_control().release_capacity(length).map_err(to_io_error)?;
            }
        }
        Poll::Ready(Ok(filled))
    }

    /// Receives the next DATA frame into `unread`, or the trailers if the body has ended.
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match ready!(self.stream.poll_data(cx)) {
            Some(data) => self.unread = data.map_err(to_io_error)?,
            None => {
                self.trailers = ready!(self.stream.poll_trailers(cx)).map_err(to_io_error)?;
                self.has_ended = true;
            }
        }
        Poll::Ready(Ok(()))
    }
}
