//! The operations that the proxy needs from a stream of a multiplexed protocol, such as HTTP/2.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tidegate_base::common::memory::MemoryAccount;
use tidegate_net::client_watch::CancellableStream;
use tidegate_net::relay::transport::RelayIo;

use crate::grpc::GrpcStatus;
use crate::h2::encode::HeadBuilder;
use crate::h2::field_block::FieldBlock;
use crate::message::header_list::HeaderList;

/// A stream for one request and its response. Reads and writes carry only their bodies.
pub trait SharedStream: RelayIo + CancellableStream + Send {
    /// The stream's server operations, if a client opened it.
    fn inbound(&mut self) -> Option<&mut dyn InboundStream> {
        None
    }

    /// The stream's client operations, if it leads to a backend.
    fn outbound(&mut self) -> Option<&mut dyn OutboundStream> {
        None
    }

    /// Sends an interim or final response to a client, or the request to a backend. A WebSocket
    /// upgrade is sent as an extended CONNECT (RFC 8441) if the backend supports that.
    ///
    /// # Errors
    /// The stream was reset or cannot be opened, or its final head was already sent.
    fn send_head(&mut self, head: &HeadBuilder, has_body: bool) -> io::Result<()>;

    /// Ends the outgoing body once `length` bytes in total have been written. Calling this before
    /// the last write lets that write end the stream.
    ///
    /// # Errors
    /// The stream was reset.
    fn end_body(&mut self, length: u64, trailers: Option<HeaderList>) -> io::Result<()>;

    /// Takes the trailers that ended the incoming body.
    fn take_trailers(&mut self) -> Option<HeaderList>;

    /// The bytes that a write would accept now.
    fn write_capacity(&self) -> usize;

    /// Whether the peer is known not to have processed the request.
    fn was_unprocessed(&self) -> bool;

    /// Whether the peer refused only this stream and kept the connection, which indicates overload.
    fn was_refused_for_overload(&self) -> bool {
        false
    }

    /// Whether a request on this stream can be upgraded to a WebSocket.
    fn supports_websocket(&self) -> bool {
        false
    }
}

/// The stream of a client's request.
pub trait InboundStream: Send {
    /// Enables [`InboundStream::abort_call`]. Call this before the response starts.
    fn mark_as_grpc_call(&mut self);

    /// Ends an unfinished gRPC response so that the client reports `status`, which is also in
    /// `trailers`. Does nothing if the stream can only be reset as usual.
    fn abort_call(&mut self, status: GrpcStatus, trailers: HeaderList);

    /// Resets the stream so that the client knows that its request was not processed.
    fn refuse(&mut self);

    /// Resets the stream unless its response is complete.
    fn abort(&mut self);

    /// Resolves when the client resets the stream or disconnects. It does not borrow the stream, but
    /// must be polled by the stream's task.
    fn abandoned(&self) -> Pin<Box<dyn Future<Output = io::Error> + Send>>;

    /// Whether the stream was reset because the request body or its trailers are malformed.
    fn is_malformed(&self) -> bool;

    /// Drops the rest of the request body as it arrives. Returns the number of dropped bytes, or
    /// `None` once the client has stopped sending.
    fn discard_body(&mut self, cx: &mut Context<'_>) -> Option<u64>;
}

/// The stream of a request to a backend.
pub trait OutboundStream: Send {
    /// Names the account for the buffered response, and whether the request is a gRPC call.
    fn set_caller(&mut self, account: Option<&MemoryAccount>, is_grpc: bool);

    /// Polls for the headers of the next interim (1xx) or final response. Ready with `None` if the
    /// backend did not process the request.
    ///
    /// # Errors
    /// The stream or its connection failed.
    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<ReceivedHead>>>;

    /// Makes [`OutboundStream::poll_response`] return the final `head` again.
    fn put_back_head(&mut self, head: ReceivedHead);

    /// Ready when the backend has accepted the request, so that no GOAWAY can exclude it.
    fn poll_confirmed(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Whether this is the first stream of its connection.
    fn is_first(&self) -> bool;

    /// Whether a GOAWAY has excluded the request, so that the backend has not processed it.
    fn was_excluded(&self) -> bool;

    /// The gRPC status for the backend's error code, if it has reset the stream.
    fn reset_status(&self) -> Option<GrpcStatus>;

    /// Keeps the response's window as small as for a nearby backend, to save memory.
    fn limit_window(&mut self);

    /// The backend's objection, if that is why no response arrived.
    fn rejection(&self) -> Option<RequestRejection>;
}

/// The head of an interim or final response.
#[derive(Debug)]
pub struct ReceivedHead {
    /// The decoded status and headers.
    pub block: FieldBlock,
    /// Nothing follows this head.
    pub has_ended: bool,
    /// The `Sec-WebSocket-Accept` for the request's key, if it was sent as an extended CONNECT.
    pub websocket_accept: Option<String>,
}

/// A backend's objection to a request. Unlike other failures, it says nothing about the backend's
/// health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestRejection {
    /// The request must be sent over HTTP/1.1 instead.
    Http1Required,
    /// The request is invalid or too large for the backend. HTTP/1.1 would have returned a 4xx.
    Invalid,
}
