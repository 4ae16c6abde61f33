//! The sending half of a stream: DATA frames, then optional trailers.

use std::io;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::{Reason, SendStream};
use http::HeaderMap;

use super::to_io_error;

/// Bytes of a request body that are queued before the stream is open.
const MAX_INITIAL_WRITE: usize = 16 * 1024;

/// A body that is being sent.
#[derive(Debug)]
pub(super) struct SendBody {
    stream: SendStream<Bytes>,
    state: BodyState,
    sent: u64,
    /// The total length of the body, once it is known.
    length: Option<u64>,
    trailers: Option<HeaderMap>,
    /// The `h2` crate opens a request's stream on its next poll, and reports no capacity before.
    is_opening: bool,
}

/// The kind of data that the stream carries after its head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BodyState {
    /// A body, which [`SendBody::end_at_length`] ends.
    Body,
    /// A tunnel, which [`SendBody::close`] ends.
    Tunnel,
    Ended,
}

impl BodyState {
    /// The state of a stream right after its headers were sent.
    pub(super) fn after_head(has_body: bool, is_tunnel: bool) -> BodyState {
        match (is_tunnel, has_body) {
            (true, _) => BodyState::Tunnel,
            (false, true) => BodyState::Body,
            (false, false) => BodyState::Ended,
        }
    }
}

impl SendBody {
    /// The body of a response whose head was sent.
    pub(super) fn for_response(stream: SendStream<Bytes>, state: BodyState) -> Self {
        SendBody { stream, state, sent: 0, length: None, trailers: None, is_opening: false }
    }

    /// The body of a request. The first bytes are sent together with the head.
    pub(super) fn for_request(stream: SendStream<Bytes>, state: BodyState) -> Self {
        SendBody { is_opening: true, ..SendBody::for_response(stream, state) }
    }

    /// Whether the stream was ended or reset from this side.
    pub(super) fn has_ended(&self) -> bool {
        self.state == BodyState::Ended
    }

    /// Sends as much of `data` as the peer's window allows.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.has_ended() {
            return Poll::Ready(Ok(data.len()));
        }
        let capacity = match std::mem::take(&mut self.is_opening) {
            true => MAX_INITIAL_WRITE,
            false => ready!(self.poll_capacity(cx, data.len()))?,
        };
        let data = &data[..capacity.min(data.len())];
        Poll::Ready(self.send(Bytes::copy_from_slice(data)).map(|()| data.len()))
    }

    /// Ends the stream, with `trailers` if any, once `length` body bytes in total have been sent.
    /// If they already have, the stream ends now, which needs no flow control window.
    pub(super) fn end_at_length(
        &mut self,
        length: u64,
        trailers: Option<HeaderMap>,
    ) -> io::Result<()> {
        (self.length, self.trailers) = (Some(length), trailers);
        if self.sent == length && !self.has_ended() { self.send(Bytes::new()) } else { Ok(()) }
    }

    /// Ends an unfinished body with `trailers` instead of a reset. Returns whether that succeeded.
    pub(super) fn abort_with_trailers(&mut self, trailers: HeaderMap) -> bool {
        self.state == BodyState::Body && self.end_at_length(self.sent, Some(trailers)).is_ok()
    }

    /// Ends a tunnel, normally if `is_complete`. An unfinished body is reset.
    pub(super) fn close(&mut self, is_complete: bool) -> io::Result<()> {
        match std::mem::replace(&mut self.state, BodyState::Ended) {
            BodyState::Ended => {}
            BodyState::Tunnel if is_complete => {
                self.stream.send_data(Bytes::new(), true).map_err(to_io_error)?;
            }
            // This corresponds to a TCP reset (RFC 8441, section 5).
            BodyState::Tunnel => self.stream.send_reset(Reason::CANCEL),
            BodyState::Body => self.stream.send_reset(Reason::INTERNAL_ERROR),
        }
        Ok(())
    }

    /// Ready when the peer has reset the stream.
    pub(super) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_reset(cx).map(|_| ())
    }

    /// Sends `data`, and ends the stream, with any trailers, once the total length is reached.
    fn send(&mut self, data: Bytes) -> io::Result<()> {
        self.sent += data.len() as u64;
        if self.length != Some(self.sent) {
            return self.stream.send_data(data, false).map_err(to_io_error);
        }
        self.state = BodyState::Ended;
        let Some(trailers) = self.trailers.take() else {
            return self.stream.send_data(data, true).map_err(to_io_error);
        };
        if !data.is_empty() {
            self.stream.send_data(data, false).map_err(to_io_error)?;
        }
        self.stream.send_trailers(trailers).map_err(to_io_error)
    }

    /// Ready with the number of bytes that may be sent, which is at least one.
    fn poll_capacity(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<io::Result<usize>> {
        self.stream.reserve_capacity(wanted);
        loop {
            let capacity = self.stream.capacity();
            if capacity > 0 {
                return Poll::Ready(Ok(capacity));
            }
            match ready!(self.stream.poll_capacity(cx)) {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Err(to_io_error(error))),
                None => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            }
        }
    }
}
