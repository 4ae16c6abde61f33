//! The stream of a request to a backend.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tidegate_base::common::memory::MemoryAccount;
use tidegate_base::common::time;
use tidegate_net::client_watch::CancellableStream;
use tidegate_net::relay::transport::RelayIo;

use super::stream_io::{Sending, StreamIo, to_io_error};
use super::stream_slot::{ClientKey, StreamObserver, StreamSlot};
use crate::grpc::GrpcStatus;
use crate::h2::connection::{Client, OpenOptions, ResponseBlock, StreamError};
use crate::h2::encode::HeadBuilder;
use crate::h2::frame::ErrorCode;
use crate::h2::response::may_have_body;
use crate::headers::websocket;
use crate::message::header_list::HeaderList;
use crate::transport::message_stream::{
    OutboundStream, ReceivedHead, RequestRejection, SharedStream,
};

/// One request to a backend, and its response.
#[derive(Debug)]
pub struct ClientStream {
    io: StreamIo<Client>,
    slot: StreamSlot,
    account: Option<MemoryAccount>,
    /// A final head that was put back by [`OutboundStream::put_back_head`].
    pending_head: Option<Box<ReceivedHead>>,
    is_head_request: bool,
    websocket_accept: Option<String>,
    /// Bytes of the response body that are still to be read, if its length is known.
    remaining: Option<u64>,
    /// Why no final response arrived.
    failure: Option<StreamError>,
}

impl ClientStream {
    /// When the stream's connection was opened.
    pub fn opened_at(&self) -> Instant {
        self.slot.usage.opened_at
    }

    pub(super) fn new(io: StreamIo<Client>, slot: StreamSlot) -> Self {
        ClientStream {
            io,
            slot,
            account: None,
            pending_head: None,
            is_head_request: false,
            websocket_accept: None,
            remaining: None,
            failure: None,
        }
    }

    /// Makes the stream report to `observer`, as a stream of `client`.
    pub fn set_observer(&mut self, observer: Arc<dyn StreamObserver>, client: ClientKey) {
        self.slot.observer = Some((observer, client));
    }

    /// Converts a received header block. For a final response, this also records the response in
    /// the stream's slot, and notes how many body bytes to expect.
    fn receive_head(&mut self, ResponseBlock { head, has_ended }: ResponseBlock) -> ReceivedHead {
        let Some(status @ 200..) = head.status() else {
            return ReceivedHead { block: head, has_ended, websocket_accept: None };
        };
        self.slot.record_response();
        self.remaining = if may_have_body(status, self.is_head_request) {
            head.content_length()
        } else {
            Some(0)
        };
        ReceivedHead { block: head, has_ended, websocket_accept: self.websocket_accept.take() }
    }

    fn record_failure(&mut self, error: StreamError) -> StreamError {
        self.failure = Some(error);
        if self.was_refused_for_overload() {
            self.slot.record_refusal();
        }
        self.notify_observer(error);
        error
    }

    fn notify_observer(&self, error: StreamError) {
        match (error, &self.slot.observer) {
            (_, Some((observer, _))) if error.code() == Some(ErrorCode::HTTP_1_1_REQUIRED) => {
                observer.on_http1_required();
            }
            (StreamError::ConnectionClosed(None), Some((observer, _))) => {
                observer.on_connection_lost();
            }
            _ => {}
        }
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        let is_content_read = self.remaining == Some(0);
        if self.io.connection.lock().release(self.io.id, is_content_read, time::now) {
            self.slot.usage.cancellations.fetch_add(1, Relaxed);
        }
    }
}

impl OutboundStream for ClientStream {
    fn set_caller(&mut self, account: Option<&MemoryAccount>, is_grpc: bool) {
        self.account = account.cloned();
        if is_grpc {
            self.slot.usage.carries_grpc.store(true, Relaxed);
        }
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<ReceivedHead>>> {
        if let Some(head) = self.pending_head.take() {
            return Poll::Ready(Ok(Some(*head)));
        }
        let error = match self.failure {
            Some(error) => error,
            None => {
                let polled = self.io.connection.lock().poll_response(self.io.id, cx);
                match ready!(polled) {
                    Ok(response) => return Poll::Ready(Ok(Some(self.receive_head(response)))),
                    Err(error) => self.record_failure(error),
                }
            }
        };
        // `None` tells the caller that the backend did not process the request.
        Poll::Ready(if self.was_unprocessed() { Ok(None) } else { Err(to_io_error(error)) })
    }

    fn put_back_head(&mut self, head: ReceivedHead) {
        self.pending_head = Some(Box::new(head));
    }

    fn poll_confirmed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.io.connection.lock().poll_confirmed(self.io.id, cx)
    }

    fn is_first(&self) -> bool {
        self.io.id <= 1
    }

    fn was_excluded(&self) -> bool {
        self.failure == Some(StreamError::Unprocessed(ErrorCode::NO_ERROR))
    }

    fn reset_status(&self) -> Option<GrpcStatus> {
        match self.io.connection.lock().stream_failure(self.io.id)? {
            StreamError::Reset(code) => Some(GrpcStatus::from_reset(code)),
            _ => None,
        }
    }

    fn limit_window(&mut self) {
        self.io.connection.lock().limit_window(self.io.id);
    }

    fn rejection(&self) -> Option<RequestRejection> {
        use StreamError::{ConnectionClosed, Reset, Unprocessed};
        match self.failure? {
            Reset(ErrorCode::HTTP_1_1_REQUIRED) | Unprocessed(ErrorCode::HTTP_1_1_REQUIRED) => {
                Some(RequestRejection::Http1Required)
            }
            Reset(code) | ConnectionClosed(Some(code)) => matches!(
                code,
                ErrorCode::PROTOCOL_ERROR
                    | ErrorCode::FRAME_SIZE_ERROR
                    | ErrorCode::COMPRESSION_ERROR
                    | ErrorCode::ENHANCE_YOUR_CALM
                    | ErrorCode::HTTP_1_1_REQUIRED
            )
            .then_some(RequestRejection::Invalid),
            _ => None,
        }
    }
}

impl SharedStream for ClientStream {
    fn outbound(&mut self) -> Option<&mut dyn OutboundStream> {
        Some(self)
    }

    fn send_head(&mut self, head: &HeadBuilder, has_body: bool) -> io::Result<()> {
        // The reservation allows exactly one request.
        if !self.slot.take_reservation() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let mut connection = self.io.connection.lock();
        let is_tunnel = connection.supports_extended_connect() && head.offers_websocket();
        if is_tunnel {
            let key = head.fields().value_of("sec-websocket-key");
            self.websocket_accept = Some(websocket::accept(key.unwrap_or_default()));
        }
        self.is_head_request = head.is_head_request();
        self.io.sending = Sending::after_head(has_body, is_tunnel);
        let options = OpenOptions {
            scheme: self.slot.usage.scheme,
            is_tunnel,
            is_last: self.io.sending == Sending::Nothing,
            account: &self.account.take().unwrap_or_default(),
        };
        let opened = connection.open(head, options);
        self.failure = opened.err();
        self.io.id = opened.map_err(to_io_error)?;
        Ok(())
    }

    fn end_body(&mut self, length: u64, trailers: Option<HeaderList>) -> io::Result<()> {
        self.io.end_at_length(length, trailers)
    }

    fn take_trailers(&mut self) -> Option<HeaderList> {
        self.io.take_trailers()
    }

    fn write_capacity(&self) -> usize {
        self.io.write_capacity()
    }

    /// True after REFUSED_STREAM, or a GOAWAY with a lower stream ID (RFC 9113, section 8.7).
    fn was_unprocessed(&self) -> bool {
        matches!(self.failure, Some(StreamError::Unprocessed(_))) || self.was_refused_for_overload()
    }

    fn was_refused_for_overload(&self) -> bool {
        self.failure == Some(StreamError::Reset(ErrorCode::REFUSED_STREAM))
    }

    fn supports_websocket(&self) -> bool {
        self.io.connection.lock().supports_extended_connect()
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
        let read = ready!(self.io.poll_read(cx, buf, max)).inspect_err(|_| {
            let error = self.io.connection.lock().stream_failure(self.io.id);
            if let Some(error) = error {
                self.notify_observer(error);
            }
        })?;
        self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(read as u64));
        Poll::Ready(Ok(read))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.io.poll_write(cx, bytes)
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The connection's own task writes to the socket.
        Poll::Ready(Ok(()))
    }

    fn poll_end(&mut self, _: &mut Context<'_>, is_complete: bool) -> Poll<io::Result<()>> {
        Poll::Ready(self.io.close(is_complete))
    }

    /// True unless the request body is still open.
    fn close_signals_end(&self) -> bool {
        matches!(self.io.sending, Sending::Head | Sending::Nothing)
    }

    fn is_input_complete(&self, _: bool) -> bool {
        self.io.is_input_complete
    }
}
