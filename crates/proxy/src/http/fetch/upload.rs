//! Sends the request of one attempt.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tidegate_http::h1::chunked::ChunkedError;
use tidegate_http::message::body::Frame;
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_limits::Pacer;
use tokio::time::{Sleep, sleep};

use crate::http::error::{ProxyError, RequestReason};
use crate::http::stream::{BodyError, BodyWriter, OutgoingHead, Pump, RequestBody};

/// Maximum size of a request body that is buffered for a retry.
const MAX_REPLAY_BYTES: usize = 64 * 1024;
/// How often the client's socket is checked while its upload is blocked.
const RESET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of a request on one connection. It persists while the connection is parked.
#[derive(Default)]
pub(super) struct UploadState {
    pub(super) writer: BodyWriter,
    /// Bytes of the body's buffer that were sent.
    offset: usize,
    /// Bytes of content that were reported by [`Upload::take_progress`].
    reported_bytes: u64,
    pub(super) has_sent_head: bool,
    /// The backend reset the HTTP/1 connection before the first byte of a response.
    pub(super) was_reset: bool,
    pub(super) is_complete: bool,
    /// Everything that was sent is still buffered, so the request can be retried.
    pub(super) is_replayable: bool,
    /// Part of the body was read during this attempt.
    pub(super) has_streamed: bool,
}

/// Why the request body cannot be forwarded.
#[derive(Clone, Copy, Debug)]
pub(in crate::http) enum UploadError {
    /// The client disconnected, or sent less than it declared.
    ClientGone,
    Invalid(ProxyError),
}

impl UploadError {
    /// Classifies an error in reading a request body.
    pub(in crate::http) fn from_body_error(error: BodyError) -> Self {
        let malformed =
            |error: ChunkedError| ProxyError::client(400, RequestReason::Chunked(error));
        match error {
            BodyError::Malformed(error) => UploadError::Invalid(malformed(error)),
            BodyError::TooLarge => {
                UploadError::Invalid(ProxyError::client(413, RequestReason::BodyTooLarge))
            }
            BodyError::Read | BodyError::Write | BodyError::Filter => UploadError::ClientGone,
        }
    }
}

impl From<UploadError> for ProxyError {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::ClientGone => ProxyError::CLIENT_GONE,
            UploadError::Invalid(error) => error,
        }
    }
}

/// The request of the attempt in progress.
pub(in crate::http) struct Upload<'a> {
    pub(super) state: &'a mut UploadState,
    /// `None` once the body has ended or failed. Most requests never need one.
    pump: Option<Box<Pump<'a>>>,
    /// Sends a body that was read ahead and is too large for one write. It runs before `pump`.
    backlog: Option<Box<Pump<'a>>>,
    /// The body is still replayable, and waits for the window or the confirmation of an HTTP/2 backend.
    awaits_backend: bool,
    /// See [`Upload::poll_client_reset`].
    next_reset_check: Option<Pin<Box<Sleep>>>,
}

impl<'a> Upload<'a> {
    /// Starts or resumes an upload. `body` is `None` if nothing is left to send. `pacers` are
    /// those of the rule, the route and the backend.
    #[inline]
    pub(super) fn new(
        state: &'a mut UploadState,
        body: Option<&RequestBody>,
        pacers: [Option<&'a Pacer>; 3],
    ) -> Self {
        let is_pending = body.is_some_and(|body| !body.reader.has_ended());
        // The client's pacers have already counted a body that was read ahead.
        let [_, _, backend_pacer] = pacers;
        let max_first_write = if backend_pacer.is_some() { 0 } else { MAX_REPLAY_BYTES };
        let has_backlog = body.is_some_and(|body| {
            body.is_read_ahead() && body.buffered_len() > state.offset + max_first_write
        });
        (state.is_complete, state.has_streamed) = (!is_pending && !has_backlog, false);
        Upload {
            state,
            pump: is_pending.then(|| Box::new(Pump::new(pacers))),
            backlog: has_backlog.then(|| Box::new(Pump::new([None, None, backend_pacer]))),
            awaits_backend: false,
            next_reset_check: None,
        }
    }

    /// Whether the client has sent the whole request, so that its next bytes are another request.
    pub(in crate::http) fn is_complete(&self) -> bool {
        self.state.is_complete
    }

    /// Whether part of the body is still to be forwarded.
    pub(in crate::http) fn is_pending(&self) -> bool {
        self.pump.is_some() || self.backlog.is_some()
    }

    /// Whether the upload is waiting for the client rather than the backend.
    pub(super) fn awaits_client(&self) -> bool {
        !self.awaits_backend
            && self.backlog.is_none()
            && self.pump.as_ref().is_some_and(|pump| !pump.is_blocked())
    }

    /// Sends `head`, unless the attempt is resumed, and the buffered part of `body`.
    ///
    /// Write errors are ignored here and below. The backend may have responded before it closed,
    /// and reading reports either the response or the failure.
    pub(super) fn start(
        &mut self,
        cx: &mut Context<'_>,
        backend: &mut MessageStream,
        head: Option<OutgoingHead>,
        body: Option<&RequestBody>,
    ) {
        let UploadState { writer, offset, has_sent_head, .. } = self.state;
        let frame = match self.backlog {
            Some(_) => Some(Frame::default()),
            None => body.map(|body| body.replay(offset)),
        };
        *has_sent_head = true;
        let _ = match head {
            Some(head) => writer.start(cx, backend, head, frame),
            None => frame.map_or(Ok(()), |frame| writer.send(cx, backend, frame)),
        };
    }

    /// Forwards the bytes that the client has sent, and returns whether there was any progress. A
    /// replayable body is also buffered, until it exceeds [`MAX_REPLAY_BYTES`]. At that size, it
    /// pauses until an HTTP/2 backend has confirmed the request.
    ///
    /// # Errors
    /// The client disconnected, or the body is invalid.
    pub(in crate::http) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut MessageStream,
        backend: &mut MessageStream,
        body: &mut RequestBody,
    ) -> Result<bool, UploadError> {
        let is_active = self.poll_body(cx, Some(&mut *client), backend, body)?;
        let is_blocked = !self.is_complete() && !self.awaits_client();
        if is_blocked && !client.is_multiplexed() && self.poll_client_reset(cx, client).is_ready() {
            return Err(UploadError::ClientGone);
        }
        Ok(is_active)
    }

    /// Ready when an HTTP/1 client has reset its connection. Unread data keeps the socket readable, so
    /// a reset causes no wakeup, and the kernel has to be queried.
    fn poll_client_reset(&mut self, cx: &mut Context<'_>, client: &MessageStream) -> Poll<()> {
        let timer =
            self.next_reset_check.get_or_insert_with(|| Box::pin(sleep(RESET_CHECK_INTERVAL)));
        loop {
            ready!(timer.as_mut().poll(cx));
            if client.is_socket_closed() {
                return Poll::Ready(());
            }
            timer.set(sleep(RESET_CHECK_INTERVAL));
        }
    }

    /// Sends the backlog, and then the rest of the body. A complete body needs no `client`.
    pub(in crate::http) fn poll_body(
        &mut self,
        cx: &mut Context<'_>,
        client: Option<&mut MessageStream>,
        backend: &mut MessageStream,
        body: &mut RequestBody,
    ) -> Result<bool, UploadError> {
        let Some(backlog) = &mut self.backlog else {
            return self.poll_client(cx, client, backend, body);
        };
        let UploadState { writer, offset, has_streamed, is_complete, .. } = &mut *self.state;
        *has_streamed = true;
        let Poll::Ready(result) = backlog.poll_replay(cx, (body, offset), (backend, writer)) else {
            return Ok(backlog.take_active());
        };
        self.backlog = None;
        match result {
            // The buffer is intact, so another attempt can still send the body.
            Err(_) => self.pump = None,
            Ok(()) if self.pump.is_none() => {
                *is_complete = true;
                // The response has started, and may take hours.
                if !self.state.is_replayable {
                    body.release_buffer();
                }
            }
            Ok(()) => _ = self.poll_client(cx, client, backend, body)?,
        }
        Ok(true)
    }

    /// Forwards request body bytes from the client to the backend, and returns whether any were
    /// transferred. Up to `MAX_REPLAY_BYTES` are also buffered, so that the request can be retried.
    fn poll_client(
        &mut self,
        cx: &mut Context<'_>,
        client: Option<&mut MessageStream>,
        backend: &mut MessageStream,
        body: &mut RequestBody,
    ) -> Result<bool, UploadError> {
        let (Some(pump), Some(client), state) = (&mut self.pump, client, &mut *self.state) else {
            // The end of the body may still wait for the backend's flow control window.
            let unsent = backend.unsent_len();
            if unsent > 0 {
                let _ = backend.poll_flush(cx);
            }
            return Ok(backend.unsent_len() < unsent);
        };
        let mut polled = Poll::Pending;
        self.awaits_backend = false;
        while state.is_replayable {
            // Data that the backend does not accept would be buffered twice.
            if backend.is_multiplexed() && backend.poll_flush(cx).is_pending() {
                self.awaits_backend = true;
                break;
            }
            let limit = MAX_REPLAY_BYTES
                .min(body.buffered_len().saturating_add(backend.preferred_write_len()));
            polled = pump.poll_buffer(cx, client, body, limit);
            let _ = state.writer.send(cx, backend, body.replay(&mut state.offset));
            if polled.is_ready() || !body.is_full(limit) {
                break;
            }
            if limit == MAX_REPLAY_BYTES {
                // Until it is confirmed, a GOAWAY could exclude the request, which is then resent.
                let stream = backend.outbound();
                self.awaits_backend =
                    stream.is_some_and(|stream| stream.poll_confirmed(cx).is_pending());
                state.is_replayable = self.awaits_backend;
                break;
            }
        }
        if !state.is_replayable {
            body.release_buffer();
            polled = pump.poll(cx, (client, &mut body.reader), (backend, &mut state.writer));
        }
        let Poll::Ready(result) = polled else {
            let is_active = pump.take_active();
            state.has_streamed |= is_active;
            return Ok(is_active);
        };
        self.pump = None;
        (state.is_complete, state.has_streamed) = (result.is_ok(), true);
        state.is_replayable &= result.is_ok();
        match result {
            // After a write error, reading from the backend yields its response or the failure.
            Ok(()) | Err(BodyError::Write) => Ok(true),
            Err(error) => Err(UploadError::from_body_error(error)),
        }
    }

    /// Bytes of content that were sent since the last call.
    pub(in crate::http) fn take_progress(&mut self, body: &RequestBody) -> u64 {
        let length = body.reader.length();
        length - std::mem::replace(&mut self.state.reported_bytes, length)
    }
}
