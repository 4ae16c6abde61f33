//! The stream of a client's request.

use std::io;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::RecvStream;
use h2::server::SendResponse;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Response};
use parking_lot::Mutex;

use crate::net::client_watch::Departing;
use crate::net::relay::message_stream::SharedStream;
use crate::net::relay::transport::RelayIo;

use super::link::{Link, Share};
use super::recv_body::RecvBody;
use super::send_body::{SendBody, State};
use super::to_io;

/// An upload beyond this size would go faster with a larger window.
const LARGE_UPLOAD: u64 = 2 * 1024 * 1024;

/// A request whose head was received. Its body is read from this stream, and the response is
/// written to it.
#[derive(Debug)]
pub(crate) struct ServerStream {
    request: RecvBody,
    /// Only one task locks this. Watching for a reset needs access through a shared reference.
    response: Mutex<Responding>,
    /// The response declares its length, so it cannot end early.
    has_length: bool,
    link: Link,
    share: Share,
    /// Bytes of the request body that were read.
    read: u64,
    /// The connection had a turn to send the queued data before a reset.
    has_drained: bool,
}

#[derive(Debug)]
enum Responding {
    Head(SendResponse<Bytes>),
    Body(SendBody),
    /// The head could not be sent.
    Failed,
}

impl ServerStream {
    pub(crate) fn new(request: RecvStream, response: SendResponse<Bytes>, link: Link) -> Self {
        link.count_stream(true);
        ServerStream {
            request: RecvBody::new(request),
            response: Mutex::new(Responding::Head(response)),
            has_length: false,
            link,
            share: Share::default(),
            read: 0,
            has_drained: false,
        }
    }

    /// Whether the request is known to have neither a body nor trailers.
    pub(crate) fn is_bodiless(&mut self, cx: &mut Context<'_>) -> bool {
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
        let Responding::Head(sender) = response else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        if head.status().is_informational() {
            return sender.send_informational(head).map_err(to_io);
        }
        self.has_length = head.headers().contains_key(CONTENT_LENGTH);
        let state = State::after_head(has_body, is_tunnel);
        let sent = sender.send_response(head, state == State::Ended);
        *response = Responding::Failed;
        *response = Responding::Body(SendBody::of_response(sent.map_err(to_io)?, state));
        Ok(())
    }

    /// Ends an unfinished response with `trailers`. Returns `false` if it can only be reset.
    pub(crate) fn abort_with(&mut self, trailers: HeaderMap) -> bool {
        !self.has_length && self.send_body().is_some_and(|body| body.abort_with(trailers))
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
            Responding::Body(body) => Some(body),
            Responding::Head(_) | Responding::Failed => None,
        }
    }
}

impl Drop for ServerStream {
    fn drop(&mut self) {
        self.link.count_stream(false);
    }
}

impl SharedStream for ServerStream {
    fn was_refused(&self) -> bool {
        false
    }
}

impl Departing for ServerStream {
    fn poll_departed(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut *self.response.lock() {
            Responding::Head(sender) => sender.poll_reset(cx).map(|_| ()),
            Responding::Body(body) => body.poll_reset(cx),
            Responding::Failed => Poll::Ready(()),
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
        let before = self.read;
        self.read += read as u64;
        if before < LARGE_UPLOAD && self.read >= LARGE_UPLOAD {
            self.link.note_upload();
        }
        Poll::Ready(Ok(read))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Responding::Body(body) = self.response.get_mut() else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        let allowed = ready!(self.link.poll_turn(cx, &mut self.share)).min(bytes.len());
        let written = ready!(body.poll_write(cx, &bytes[..allowed]))?;
        self.link.hand_over(written, &mut self.share);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The connection flushes after each of its turns.
        Poll::Ready(Ok(()))
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, is_complete: bool) -> Poll<io::Result<()>> {
        // A reset discards the frames that are still queued.
        if !is_complete && !std::mem::replace(&mut self.has_drained, true) {
            self.link.wait(cx, &mut self.share);
            return Poll::Pending;
        }
        Poll::Ready(match self.response.get_mut() {
            Responding::Body(body) => body.close(is_complete),
            Responding::Head(sender) => {
                sender.send_reset(h2::Reason::INTERNAL_ERROR);
                Ok(())
            }
            Responding::Failed => Ok(()),
        })
    }

    fn close_signals_end(&self) -> bool {
        matches!(&*self.response.lock(), Responding::Body(body) if body.has_ended())
    }

    fn was_whole(&self, _: bool) -> bool {
        self.request.has_ended()
    }
}
