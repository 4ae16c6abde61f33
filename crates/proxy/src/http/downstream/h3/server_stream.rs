//! A request stream, as the request path uses it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use quinn_proto::StreamId;
use tidegate_http::grpc::{GrpcStatus, MessageBoundary};
use tidegate_http::h2::encode::{HeadBuilder, emit_trailers};
use tidegate_http::h3::frame::{self, ErrorCode, kind};
use tidegate_http::h3::qpack::SectionEncoder;
use tidegate_http::message::header_list::HeaderList;
use tidegate_http::transport::message_stream::{InboundStream, SharedStream};
use tidegate_net::{CancellableStream, RelayIo};

use super::connection::Connection;
use super::request_stream::RequestStream;

/// An accepted request. Its body is read from this stream, and the response is written to it.
pub(super) struct ServerStream {
    connection: Arc<Mutex<Connection>>,
    id: StreamId,
    sending: Sending,
    sent: u64,
    /// The total length of the response body, once it is known.
    length: Option<u64>,
    /// The encoded trailers, until the body is complete.
    trailers: Option<Vec<u8>>,
    /// Set for a gRPC call, unless its response declares a length and so cannot end early.
    grpc_messages: Option<MessageBoundary>,
}

/// The part of the response that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sending {
    Head,
    Body,
    Nothing,
}

impl ServerStream {
    pub(super) fn new(connection: Arc<Mutex<Connection>>, id: StreamId) -> Self {
        ServerStream {
            connection,
            id,
            sending: Sending::Head,
            sent: 0,
            length: None,
            trailers: None,
            grpc_messages: None,
        }
    }

    fn state(&self) -> MappedMutexGuard<'_, RequestStream> {
        MutexGuard::map(self.connection.lock(), |connection| connection.stream(self.id))
    }

    /// Like [`ServerStream::state`], but fails if the stream has ended early.
    fn open_state(&self) -> io::Result<MappedMutexGuard<'_, RequestStream>> {
        Some(self.state()).filter(|state| state.failure().is_none()).ok_or_else(reset_error)
    }

    /// Sends `data`, followed by the trailers and the end of the stream if the body is complete.
    fn send_data(&mut self, data: &[u8]) -> io::Result<()> {
        self.sent += data.len() as u64;
        let is_last = self.length == Some(self.sent);
        let frame = (!data.is_empty()).then(|| frame::encode(kind::DATA, data));
        let trailers = self.trailers.take_if(|_| is_last);
        self.open_state()?.send(frame.into_iter().chain(trailers), is_last);
        if let Some(messages) = &mut self.grpc_messages {
            messages.advance(data);
        }
        if is_last {
            self.sending = Sending::Nothing;
        }
        Ok(())
    }

    /// Resets the stream unless its response is complete. `code` applies if no response has started.
    fn reset(&mut self, code: ErrorCode) {
        match std::mem::replace(&mut self.sending, Sending::Nothing) {
            Sending::Head => self.state().fail(code),
            Sending::Body => self.state().truncate(),
            Sending::Nothing => {}
        }
    }
}

impl Drop for ServerStream {
    fn drop(&mut self) {
        self.connection.lock().release(self.id);
    }
}

impl fmt::Debug for ServerStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerStream").field("id", &self.id).finish_non_exhaustive()
    }
}

impl InboundStream for ServerStream {
    fn mark_as_grpc_call(&mut self) {
        self.grpc_messages = Some(MessageBoundary::default());
    }

    fn abort_call(&mut self, _: GrpcStatus, trailers: HeaderList) {
        // Trailers can end the call cleanly only if no gRPC message is partly sent.
        if self.grpc_messages.is_some_and(|messages| messages.is_between_messages()) {
            // An error means that the client has cancelled the call.
            let _ = self.end_body(self.sent, Some(trailers));
        }
    }

    fn refuse(&mut self) {
        self.reset(ErrorCode::RequestRejected);
    }

    fn abort(&mut self) {
        self.reset(ErrorCode::Internal);
    }

    fn abandoned(&self) -> Pin<Box<dyn Future<Output = io::Error> + Send>> {
        let (connection, id) = (Arc::clone(&self.connection), self.id);
        Box::pin(poll_fn(move |cx| connection.lock().poll_failed(id, cx).map(|()| reset_error())))
    }

    fn is_malformed(&self) -> bool {
        self.state().failure() == Some(ErrorCode::Message)
    }

    fn discard_body(&mut self, cx: &mut Context<'_>) -> Option<u64> {
        self.state().discard_input(cx)
    }
}

impl SharedStream for ServerStream {
    fn inbound(&mut self) -> Option<&mut dyn InboundStream> {
        Some(self)
    }

    fn send_head(&mut self, head: &HeadBuilder, has_body: bool) -> io::Result<()> {
        // HTTP/3 has no 101 response, and no head can follow the final head.
        if self.sending != Sending::Head || head.status() == 101 {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        // Optional interim responses must not accumulate for a client that does not read.
        if (102..200).contains(&head.status()) && !self.state().is_flushed() {
            return Ok(());
        }
        let (mut encoder, is_final) = (SectionEncoder::default(), head.status() >= 200);
        head.emit_response(|name, value| encoder.field(name, value));
        if is_final && has_body {
            self.open_state()?.start_response(encoder.into_frame());
        } else {
            self.open_state()?.send([encoder.into_frame()], is_final);
        }
        if is_final {
            self.sending = if has_body { Sending::Body } else { Sending::Nothing };
            self.grpc_messages.take_if(|_| head.fields().value_of("content-length").is_some());
            self.connection.lock().record_response(self.id);
        }
        Ok(())
    }

    fn end_body(&mut self, length: u64, trailers: Option<HeaderList>) -> io::Result<()> {
        self.length = Some(length);
        self.trailers = trailers.map(|trailers| {
            let mut encoder = SectionEncoder::default();
            emit_trailers(&trailers, |name, value| encoder.field(name, value));
            encoder.into_frame()
        });
        // If body bytes are still to come, `send_data` ends the stream after the last of them.
        if self.sending == Sending::Body && length == self.sent {
            self.send_data(&[])
        } else {
            Ok(())
        }
    }

    fn take_trailers(&mut self) -> Option<HeaderList> {
        self.state().parser.take_trailers()
    }

    fn write_capacity(&self) -> usize {
        let mut connection = self.connection.lock();
        if connection.stream(self.id).is_flushed() { connection.max_data_len() } else { 0 }
    }

    fn was_unprocessed(&self) -> bool {
        false
    }
}

impl CancellableStream for ServerStream {
    fn poll_cancelled(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.connection.lock().poll_failed(self.id, cx)
    }
}

impl RelayIo for ServerStream {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max: usize,
    ) -> Poll<io::Result<usize>> {
        let max = max.min(buf.len());
        self.connection.lock().read(self.id);
        self.open_state()?.poll_read(cx, &mut buf[..max]).map(Ok)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.sending {
            Sending::Head => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            Sending::Nothing => return Poll::Ready(Ok(bytes.len())),
            Sending::Body => ready!(self.poll_flush(cx))?,
        }
        let length = bytes.len().min(self.connection.lock().max_data_len());
        Poll::Ready(self.send_data(&bytes[..length]).map(|()| length))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state();
        if state.has_lost_output {
            return Poll::Ready(Err(reset_error()));
        }
        let is_flushed = state.is_flushed();
        state.ready_if(cx, is_flushed).map(Ok)
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, _: bool) -> Poll<io::Result<()>> {
        // This resets an incomplete response, and has no effect on a complete response.
        self.abort();
        self.poll_flush(cx)
    }

    fn close_signals_end(&self) -> bool {
        self.sending == Sending::Nothing && self.state().is_flushed()
    }

    fn is_input_complete(&self, _: bool) -> bool {
        self.state().parser.has_ended()
    }
}

fn reset_error() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}
