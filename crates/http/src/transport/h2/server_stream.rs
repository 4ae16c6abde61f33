//! The stream of a client's request.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tidegate_net::client_watch::CancellableStream;
use tidegate_net::relay::transport::RelayIo;

use super::stream_io::{Sending, StreamIo, to_io_error};
use crate::grpc::{GrpcStatus, MessageBoundary};
use crate::h2::connection::{Connection, Server, StreamError};
use crate::h2::encode::HeadBuilder;
use crate::h2::frame::{ErrorCode, StreamId};
use crate::message::header_list::HeaderList;
use crate::transport::message_stream::{InboundStream, SharedStream};

/// A request whose head was received. Its body is read from this stream, and the response is
/// written to it.
#[derive(Debug)]
pub struct ServerStream {
    io: StreamIo<Server>,
    /// Set for a gRPC call, unless its response declares a length and so cannot end early.
    grpc_messages: Option<MessageBoundary>,
}

impl ServerStream {
    pub(super) fn new(connection: Arc<Mutex<Connection<Server>>>, id: StreamId) -> Self {
        ServerStream { io: StreamIo::new(connection, id), grpc_messages: None }
    }
}

impl Drop for ServerStream {
    fn drop(&mut self) {
        self.io.connection.lock().release(self.io.id);
    }
}

impl InboundStream for ServerStream {
    fn mark_as_grpc_call(&mut self) {
        self.grpc_messages = Some(MessageBoundary::default());
    }

    fn abort_call(&mut self, status: GrpcStatus, trailers: HeaderList) {
        let (Some(messages), Sending::Body) = (self.grpc_messages, self.io.sending) else { return };
        // Clients report trailers in the middle of a message as INTERNAL.
        if let Some(code) = status.reset_code()
            && !messages.is_between_messages()
        {
            return self.io.reset(code);
        }
        // An error means that the client has reset the stream.
        let _ = self.io.end_now(Some(trailers));
    }

    fn refuse(&mut self) {
        self.io.reset(ErrorCode::REFUSED_STREAM);
    }

    fn abort(&mut self) {
        let _ = self.io.close(false);
    }

    fn abandoned(&self) -> Pin<Box<dyn Future<Output = io::Error> + Send>> {
        let (connection, id) = (Arc::clone(&self.io.connection), self.io.id);
        Box::pin(poll_fn(move |cx| {
            let mut connection = connection.lock();
            ready!(connection.poll_failed(id, cx));
            Poll::Ready(to_io_error(
                connection.stream_failure(id).unwrap_or(StreamError::Cancelled),
            ))
        }))
    }

    fn is_malformed(&self) -> bool {
        self.io.connection.lock().stream_failure(self.io.id) == Some(StreamError::Malformed)
    }

    fn discard_body(&mut self, cx: &mut Context<'_>) -> Option<u64> {
        if self.io.is_input_complete {
            return None;
        }
        self.io.connection.lock().discard_input(self.io.id, cx)
    }
}

impl SharedStream for ServerStream {
    fn inbound(&mut self) -> Option<&mut dyn InboundStream> {
        Some(self)
    }

    fn send_head(&mut self, head: &HeadBuilder, has_body: bool) -> io::Result<()> {
        if self.io.sending != Sending::Head {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let is_tunnel = head.status() == 101;
        // After an interim response, the stream still expects the final head.
        if is_tunnel || head.status() >= 200 {
            self.io.sending = Sending::after_head(has_body, is_tunnel);
            self.grpc_messages.take_if(|_| head.fields().value_of("content-length").is_some());
        }
        let is_last = self.io.sending == Sending::Nothing;
        self.io.connection.lock().send_response(self.io.id, head, is_last).map_err(to_io_error)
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

    fn was_unprocessed(&self) -> bool {
        false
    }
}

impl CancellableStream for ServerStream {
    fn poll_cancelled(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.io.connection.lock().poll_failed(self.io.id, cx)
    }
}

impl RelayIo for ServerStream {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max: usize,
    ) -> Poll<io::Result<usize>> {
        self.io.poll_read(cx, buf, max)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(self.io.poll_write(cx, bytes))?;
        if let Some(messages) = &mut self.grpc_messages {
            messages.advance(&bytes[..written]);
        }
        Poll::Ready(Ok(written))
    }

    fn poll_flush(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The connection's task writes to the socket after it has run its streams.
        Poll::Ready(Ok(()))
    }

    fn poll_end(&mut self, _: &mut Context<'_>, is_complete: bool) -> Poll<io::Result<()>> {
        Poll::Ready(self.io.close(is_complete))
    }

    fn close_signals_end(&self) -> bool {
        self.io.sending == Sending::Nothing
    }

    fn is_input_complete(&self, _: bool) -> bool {
        self.io.is_input_complete
    }
}
