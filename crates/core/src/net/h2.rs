//! HTTP/2 connections on sockets, and their streams. The protocol itself is in
//! [`crate::http::h2::connection`].
//!
//! A [`ServerStream`] carries a client's request, and a [`ClientStream`] a request to a backend.
//! Heads and trailers pass through their methods. Reading and writing a stream moves only the
//! payload of DATA frames, so bodies and tunnels use the same relay code as sockets.

mod client_driver;
mod client_stream;
mod liveness;
mod server_connection;
mod server_stream;
mod shared_connection;
mod stream_io;
mod stream_slot;
mod transport;

pub use client_stream::{ClientStream, RequestRejection};
pub use server_connection::ServerConnection;
pub use server_stream::ServerStream;
pub use shared_connection::SharedConnection;
pub use stream_slot::{ClientKey, StreamObserver};

use std::io;

use crate::http::header_list::HeaderList;

use super::MessageStream;

/// Takes the trailers that ended the body received on `stream`.
pub fn take_trailers(stream: &mut MessageStream) -> Option<HeaderList> {
    if let Some(server) = stream.downcast_mut::<ServerStream>() {
        return server.io.take_trailers();
    }
    stream.downcast_mut::<ClientStream>()?.io.take_trailers()
}

/// Ends the body sent on `stream` once `length` bytes in total have been written. Calling this
/// before the last write lets that DATA frame end the stream.
///
/// # Errors
/// The stream was reset.
pub fn end_body(
    stream: &mut MessageStream,
    length: u64,
    trailers: Option<HeaderList>,
) -> io::Result<()> {
    if let Some(server) = stream.downcast_mut::<ServerStream>() {
        return server.io.end_at_length(length, trailers);
    }
    let client = stream.downcast_mut::<ClientStream>().ok_or(io::ErrorKind::InvalidInput)?;
    client.io.end_at_length(length, trailers)
}
