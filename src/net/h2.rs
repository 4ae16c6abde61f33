//! HTTP/2 connections and their streams.
//!
//! A [`ServerStream`] carries a client's request, and a [`ClientStream`] a request to a backend.
//! Heads and trailers pass through their methods as the types of the `http` crate. Reading and
//! writing a stream moves only the payload of DATA frames, so bodies and tunnels use the same relay
//! code as sockets. A stream buffers no more than its flow control windows allow.

mod backend_io;
mod client_stream;
mod client_transport;
mod liveness;
mod recv_body;
mod send_body;
mod server_stream;
mod shared_connection;
mod stream_slots;

pub(crate) use client_stream::ClientStream;
pub(crate) use client_transport::{ClientTransport, ClientTransportIo};
pub(crate) use server_stream::ServerStream;
pub(crate) use shared_connection::SharedConnection;
pub(crate) use stream_slots::CapacityObserver;

use std::io;

use http::HeaderMap;

use super::MessageStream;

/// Takes the trailers that ended the body received on `stream`.
pub(crate) fn take_trailers(stream: &mut MessageStream) -> Option<HeaderMap> {
    if let Some(server) = stream.downcast_mut::<ServerStream>() {
        return server.take_trailers();
    }
    stream.downcast_mut::<ClientStream>()?.take_trailers()
}

/// Ends the body sent on `stream` once `length` bytes in total have been written. Calling this
/// before the last write lets that DATA frame end the stream.
///
/// # Errors
/// The stream was reset.
pub(crate) fn end_body(
    stream: &mut MessageStream,
    length: u64,
    trailers: Option<HeaderMap>,
) -> io::Result<()> {
    let body = match stream.downcast_mut::<ServerStream>() {
        Some(server) => server.send_body(),
        None => stream.downcast_mut::<ClientStream>().and_then(ClientStream::send_body),
    };
    body.ok_or(io::ErrorKind::BrokenPipe)?.end_at_length(length, trailers)
}

/// Converts an HTTP/2 error to the I/O error that a socket would report.
fn to_io_error(error: h2::Error) -> io::Error {
    match error.is_reset() || error.is_go_away() {
        true => io::Error::new(io::ErrorKind::ConnectionReset, error),
        false => error.into_io().unwrap_or_else(|| io::ErrorKind::ConnectionAborted.into()),
    }
}
