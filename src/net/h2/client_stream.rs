//! The stream of a request to a backend.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use h2::ext::Protocol;
use http::header::{CONTENT_LENGTH, SEC_WEBSOCKET_KEY};
use http::response::Parts;
use http::uri::Scheme;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use tokio::time::timeout;

use crate::http::h2::response::may_have_body;
use crate::http::websocket;
use crate::net::client_watch::CancellableStream;
use crate::net::relay::message_stream::SharedStream;
use crate::net::relay::transport::RelayIo;

use super::recv_body::RecvBody;
use super::send_body::{BodyState, SendBody};
use super::stream_slots::StreamSlot;
use super::to_io_error;

/// How long to wait for the end of a stream whose body was read completely.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// One request to a backend, and its response.
#[derive(Debug)]
pub(crate) struct ClientStream {
    request: SendState,
    response: RecvState,
    /// A final head that was put back by [`ClientStream::put_back_head`].
    pending_head: Option<Box<ReceivedHead>>,
    is_head_request: bool,
    websocket_accept: Option<String>,
    /// Bytes of the response body that are still to be read, if its length is known.
    remaining: Option<u64>,
    /// The backend is known not to have processed the request.
    is_unprocessed: bool,
    /// Only this stream was refused, and the connection stays usable.
    is_overloaded: bool,
    slot: StreamSlot,
}

/// The head of an interim or final response.
#[derive(Debug)]
pub(crate) struct ReceivedHead {
    pub(crate) parts: Parts,
    /// Nothing follows this head.
    pub(crate) has_ended: bool,
    /// The `Sec-WebSocket-Accept` for the request's key, if it was sent as an extended CONNECT.
    pub(crate) websocket_accept: Option<String>,
}

#[derive(Debug)]
enum SendState {
    Head(SendRequest<Bytes>, Scheme),
    Body(SendBody),
    /// The head could not be sent.
    Failed,
}

#[derive(Debug)]
enum RecvState {
    Idle,
    Head(ResponseFuture),
    Body(RecvBody),
}

impl ClientStream {
    pub(super) fn new(sender: SendRequest<Bytes>, scheme: Scheme, slot: StreamSlot) -> Self {
        ClientStream {
            request: SendState::Head(sender, scheme),
            response: RecvState::Idle,
            pending_head: None,
            is_head_request: false,
            websocket_accept: None,
            remaining: None,
            is_unprocessed: false,
            is_overloaded: false,
            slot,
        }
    }

    /// Sends the head that `build` returns for the connection's scheme. If `offers_websocket`, it is
    /// sent as an extended CONNECT (RFC 8441).
    ///
    /// # Errors
    /// `build` returned `None`, or the connection accepts no more streams.
    pub(crate) fn send_request(
        &mut self,
        build: impl FnOnce(&Scheme) -> Option<Request<()>>,
        has_body: bool,
        offers_websocket: bool,
    ) -> io::Result<()> {
        let SendState::Head(mut sender, scheme) =
            std::mem::replace(&mut self.request, SendState::Failed)
        else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let mut head = build(&scheme).ok_or(io::ErrorKind::InvalidData)?;
        self.is_head_request = *head.method() == Method::HEAD;
        let is_tunnel = offers_websocket && sender.is_extended_connect_protocol_enabled();
        if is_tunnel {
            let key = head.headers_mut().remove(SEC_WEBSOCKET_KEY);
            self.websocket_accept =
                Some(websocket::accept(key.as_ref().map_or(&[], |key| key.as_bytes())));
            *head.method_mut() = Method::CONNECT;
            head.extensions_mut().insert(Protocol::from_static(websocket::PROTOCOL));
        }
        let state = BodyState::after_head(has_body, is_tunnel);
        let (response, body) =
            sender.send_request(head, state == BodyState::Ended).map_err(|error| {
                self.is_unprocessed = true;
                self.slot.close_connection();
                to_io_error(error)
            })?;
        self.response = RecvState::Head(response);
        self.request = SendState::Body(SendBody::for_request(body, state));
        Ok(())
    }

    /// Polls for the headers of the next interim (1xx) or final response. Ready with `None` if the
    /// request was never sent or the backend did not process it.
    ///
    /// # Errors
    /// The stream or its connection failed.
    pub(crate) fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Option<ReceivedHead>>> {
        let RecvState::Head(response) = &mut self.response else {
            return Poll::Ready(Ok(self.pending_head.take().map(|head| *head)));
        };
        if let Poll::Ready(Some(Ok(interim))) = response.poll_informational(cx) {
            let (parts, ()) = interim.into_parts();
            if parts.status == StatusCode::SWITCHING_PROTOCOLS {
                // HTTP/2 does not have this status (RFC 9113, section 8.6).
                return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
            }
            let head = ReceivedHead { parts, has_ended: true, websocket_accept: None };
            return Poll::Ready(Ok(Some(head)));
        }
        Poll::Ready(match ready!(Pin::new(response).poll(cx)) {
            Ok(response) => Ok(Some(self.start_body(response))),
            Err(error) if is_unprocessed(&error) => {
                (self.is_unprocessed, self.is_overloaded) = (true, error.is_reset());
                if self.is_overloaded {
                    self.slot.record_refusal();
                }
                Ok(None)
            }
            Err(error) => Err(to_io_error(error)),
        })
    }

    /// Makes [`ClientStream::poll_response`] return the final `head` again.
    pub(crate) fn put_back_head(&mut self, head: ReceivedHead) {
        self.pending_head = Some(Box::new(head));
    }

    pub(super) fn take_trailers(&mut self) -> Option<HeaderMap> {
        let RecvState::Body(body) = &mut self.response else { return None };
        body.take_trailers()
    }

    pub(super) fn send_body(&mut self) -> Option<&mut SendBody> {
        let SendState::Body(body) = &mut self.request else { return None };
        Some(body)
    }

    /// Switches to receiving the body of the final `response`, and returns its head.
    fn start_body(&mut self, response: Response<RecvStream>) -> ReceivedHead {
        self.slot.record_frame();
        self.slot.record_response();
        let (parts, body) = response.into_parts();
        let has_ended = body.is_end_stream();
        self.remaining = match may_have_body(parts.status.as_u16(), self.is_head_request) {
            true => content_length(&parts.headers),
            false => Some(0),
        };
        self.response = RecvState::Body(RecvBody::new(body));
        ReceivedHead { parts, has_ended, websocket_accept: self.websocket_accept.take() }
    }
}

impl Drop for ClientStream {
    /// Many servers end a body of known length with a separate empty frame. Dropping the stream
    /// before it arrives would send a reset, and servers treat frequent resets as an attack.
    fn drop(&mut self) {
        let (Some(0), SendState::Body(request)) = (self.remaining, &self.request) else { return };
        if !request.has_ended() {
            return;
        }
        let RecvState::Body(body) = std::mem::replace(&mut self.response, RecvState::Idle) else {
            return;
        };
        let mut stream = body.into_stream();
        if !stream.is_end_stream()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let slot = self.slot.acquire_extra();
            runtime.spawn(async move {
                let _ = timeout(LINGER_TIMEOUT, stream.data()).await;
                drop(slot);
            });
        }
    }
}

fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Whether the peer guarantees that it did not process the stream: it sent REFUSED_STREAM, or a
/// GOAWAY with a lower stream ID (RFC 9113, section 8.7).
fn is_unprocessed(error: &h2::Error) -> bool {
    let is_refused = error.is_reset() && error.reason() == Some(h2::Reason::REFUSED_STREAM);
    error.is_remote() && (is_refused || error.is_go_away())
}

impl SharedStream for ClientStream {
    fn was_unprocessed(&self) -> bool {
        self.is_unprocessed
    }

    fn was_refused_for_overload(&self) -> bool {
        self.is_overloaded
    }

    fn supports_websocket(&self) -> bool {
        match &self.request {
            SendState::Head(sender, _) => sender.is_extended_connect_protocol_enabled(),
            _ => false,
        }
    }
}

impl CancellableStream for ClientStream {
    fn poll_cancelled(&self, _: &mut Context<'_>) -> Poll<()> {
        // Only client streams are monitored for disconnects.
        Poll::Pending
    }
}

impl RelayIo for ClientStream {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max: usize,
    ) -> Poll<io::Result<usize>> {
        let RecvState::Body(body) = &mut self.response else {
            return Poll::Ready(Err(io::ErrorKind::NotConnected.into()));
        };
        let read = ready!(body.poll_read(cx, buf, max))?;
        if read > 0 {
            self.slot.record_frame();
        }
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(read as u64));
        Poll::Ready(Ok(read))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.send_body() {
            Some(body) => body.poll_write(cx, bytes),
            None => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The connection's own task flushes.
        Poll::Ready(Ok(()))
    }

    fn poll_end(&mut self, _: &mut Context<'_>, is_complete: bool) -> Poll<io::Result<()>> {
        Poll::Ready(self.send_body().map_or(Ok(()), |body| body.close(is_complete)))
    }

    /// True unless the request body is still open.
    fn close_signals_end(&self) -> bool {
        !matches!(&self.request, SendState::Body(body) if !body.has_ended())
    }

    fn is_input_complete(&self, _: bool) -> bool {
        matches!(&self.response, RecvState::Body(body) if body.has_ended())
    }
}
