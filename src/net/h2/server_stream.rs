//! The stream of a client's request.

use std::io;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Response};
use parking_lot::Mutex;

use crate::net::client_watch::CancellableStream;
use crate::net::relay::message_stream::SharedStream;
use crate::net::relay::transport::RelayIo;

use super::client_transport::{ClientTransport, StreamQuota};
use super::recv_body::RecvBody;
use super::send_body::{BodyState, SendBody};
use super::to_io_error;

/// An upload beyond this size would go faster with a larger window.
const LARGE_UPLOAD_THRESHOLD: u64 = 2 * 1024 * 1024;

/// A request whose head was received. Its body is read from this stream, and the response is
/// written to it.
#[derive(Debug)]
pub(crate) struct ServerStream {
    request: RecvBody,
    /// Only one task locks this. Watching for a reset needs access through a shared reference.
    response: Mutex<ResponseState>,
    /// The response declares its length, so it cannot end early.
    has_content_length: bool,
    transport: ClientTransport,
    quota: StreamQuota,
    /// Bytes of the request body that were read.
    bytes_read: u64,
    /// The connection was given one round to send the queued data before a reset.
    has_drained: bool,
}

#[derive(Debug)]
enum ResponseState {
    Head(SendResponse<Bytes>),
    Body(SendBody),
    /// The head could not be sent.
    Failed,
}

impl ServerStream {
    pub(crate) fn new(
        request: RecvStream,
        response: SendResponse<Bytes>,
        transport: ClientTransport,
    ) -> Self {
        transport.update_stream_count(true);
        ServerStream {
            request: RecvBody::new(request),
            response: Mutex::new(ResponseState::Head(response)),
            has_content_length: false,
            transport,
            quota: StreamQuota::default(),
            bytes_read: 0,
            has_drained: false,
        }
    }

    /// Whether the request is known to have neither a body nor trailers.
    pub(crate) fn has_no_body(&mut self, cx: &mut Context<'_>) -> bool {
        self.request.is_empty(cx)
    }

    /// Sends the head of an interim or final response.
    ///
    /// # Errors
    /// The stream was reset, or a final response was already sent.
    pub(crate) fn send_response(
        &mut self,
        head: Response<()>,
        has_body: bool,
        is_tunnel: bool,
    ) -> io::Result<()> {
        let response = self.response.get_mut();
        let ResponseState::Head(sender) = response else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        if head.status().is_informational() {
            return sender.send_informational(head).map_err(to_io_error);
        }
        self.has_content_length = head.headers().contains_key(CONTENT_LENGTH);
        let state = BodyState::after_head(has_body, is_tunnel);
        let sent = sender.send_response(head, state == BodyState::Ended);
        *response = ResponseState::Failed;
        *response = ResponseState::Body(SendBody::for_response(sent.map_err(to_io_error)?, state));
        Ok(())
    }

    /// Ends an unfinished response with `trailers`. Returns `false` if it can only be reset.
    pub(crate) fn abort_with_trailers(&mut self, trailers: HeaderMap) -> bool {
        !self.has_content_length
            && self.send_body().is_some_and(|body| body.abort_with_trailers(trailers))
    }

    /// Whether the stream was reset because the request body or its trailers are malformed.
    pub(crate) fn is_malformed(&mut self) -> bool {
        self.request.is_malformed()
    }

    /// Discards the request body until the client stops sending, without reopening the window.
    pub(crate) fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.request.poll_discard(cx)
    }

    pub(super) fn take_trailers(&mut self) -> Option<HeaderMap> {
        self.request.take_trailers()
    }

    pub(super) fn send_body(&mut self) -> Option<&mut SendBody> {
        match self.response.get_mut() {
            ResponseState::Body(body) => Some(body),
            ResponseState::Head(_) | ResponseState::Failed => None,
        }
    }
}

impl Drop for ServerStream {
    fn drop(&mut self) {
        self.transport.update_stream_count(false);
    }
}

impl SharedStream for ServerStream {
    fn was_unprocessed(&self) -> bool {
        false
    }
}

impl CancellableStream for ServerStream {
    fn poll_cancelled(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut *self.response.lock() {
            ResponseState::Head(sender) => sender.poll_reset(cx).map(|_| ()),
            ResponseState::Body(body) => body.poll_reset(cx),
            ResponseState::Failed => Poll::Ready(()),
        }
    }
}

impl RelayIo for ServerStream {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max: usize,
    ) -> Poll<io::Result<usize>> {
        let read = ready!(self.request.poll_read(cx, buf, max))?;
        let previous_total = self.bytes_read;
        self.bytes_read += read as u64;
        if previous_total < LARGE_UPLOAD_THRESHOLD && self.bytes_read >= LARGE_UPLOAD_THRESHOLD {
            self.transport.record_large_upload();
        }
        Poll::Ready(Ok(read))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let ResponseState::Body(body) = self.response.get_mut() else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        let allowed = ready!(self.transport.poll_quota(cx, &mut self.quota)).min(bytes.len());
        let written = ready!(body.poll_write(cx, &bytes[..allowed]))?;
        self.transport.record_queued(written, &mut self.quota);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The connection task flushes after each round.
        Poll::Ready(Ok(()))
    }

    /// Ends the response, or resets the stream if the response is incomplete. Before a reset, the
    /// connection gets one chance to flush the queued data.
    fn poll_end(&mut self, cx: &mut Context<'_>, is_complete: bool) -> Poll<io::Result<()>> {
        // A reset discards the frames that are still queued.
        if !is_complete && !std::mem::replace(&mut self.has_drained, true) {
            self.transport.wait_for_next_round(cx, &mut self.quota);
            return Poll::Pending;
        }
        Poll::Ready(match self.response.get_mut() {
            ResponseState::Body(body) => body.close(is_complete),
            ResponseState::Head(sender) => {
                sender.send_reset(h2::Reason::INTERNAL_ERROR);
                Ok(())
            }
            ResponseState::Failed => Ok(()),
        })
    }

    fn close_signals_end(&self) -> bool {
        matches!(&*self.response.lock(), ResponseState::Body(body) if body.has_ended())
    }

    fn is_input_complete(&self, _: bool) -> bool {
        self.request.has_ended()
    }
}
