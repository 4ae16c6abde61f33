//! Moves bytes between a socket and the state machine of its connection.

use std::io;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use parking_lot::Mutex;
use tidegate_net::MaybeTlsStream;
use tidegate_net::relay::buffer::with_shared_buffer;
use tidegate_net::relay::transport::RelayIo;

use crate::h2::connection::{Connection, Role};
use crate::transport::body::yield_to_reactor;

/// Reads per poll, before the connection's streams and the thread's other connections run.
const MAX_READS: usize = 4;

/// The socket of an HTTP/2 connection.
#[derive(Debug)]
pub(super) struct Transport {
    pub(super) socket: MaybeTlsStream,
    /// Bytes have arrived since this flag was last cleared.
    pub(super) has_received: bool,
    /// The peer has made room in a full socket since this flag was last cleared. Other writes only
    /// reach the kernel's buffer, and prove nothing about the peer.
    pub(super) has_drained: bool,
    /// The last write did not complete.
    pub(super) is_blocked: bool,
}

impl Transport {
    pub(super) fn new(socket: MaybeTlsStream) -> Self {
        Transport { socket, has_received: false, has_drained: false, is_blocked: false }
    }

    /// Passes the available input to `connection`. Ready at the end of the input.
    ///
    /// # Errors
    /// The socket has failed.
    pub(super) fn poll_receive<R: Role>(
        &mut self,
        cx: &mut Context<'_>,
        connection: &Mutex<Connection<R>>,
        now: Instant,
    ) -> Poll<io::Result<()>> {
        with_shared_buffer(|buffer| {
            for _ in 0..MAX_READS {
                let length = ready!(self.socket.poll_read(cx, buffer, usize::MAX))?;
                if length == 0 {
                    return Poll::Ready(Ok(()));
                }
                self.has_received = true;
                connection.lock().receive(&buffer[..length], now);
            }
            // Yield after `MAX_READS` reads, so that a busy peer cannot starve other tasks.
            yield_to_reactor(cx)
        })
    }

    /// Writes the output of `connection`, and gives the freed capacity to its waiting streams. Ready
    /// when all output is written.
    ///
    /// # Errors
    /// The socket has failed.
    pub(super) fn poll_send<R: Role>(
        &mut self,
        cx: &mut Context<'_>,
        connection: &mut Connection<R>,
    ) -> Poll<io::Result<()>> {
        let mut written = 0;
        let polled = self.poll_write_all(cx, connection.output(), &mut written);
        // Progress on a socket that was full shows that the peer is reading.
        self.has_drained |= self.is_blocked && (written > 0 || polled.is_ready());
        self.is_blocked = polled.is_pending();
        connection.consume_output(written);
        if connection.wake_writers() {
            // Schedule another poll for after the woken streams have run.
            let _ = yield_to_reactor::<()>(cx);
        }
        polled
    }

    fn poll_write_all(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
        written: &mut usize,
    ) -> Poll<io::Result<()>> {
        while *written < bytes.len() {
            match ready!(self.socket.poll_write(cx, &bytes[*written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                length => *written += length,
            }
        }
        self.socket.poll_flush(cx)
    }
}
