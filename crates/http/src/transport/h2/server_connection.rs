//! An HTTP/2 connection from a client.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use tidegate_base::common::memory::MemoryAccount;
use tidegate_net::MaybeTlsStream;

use super::server_stream::ServerStream;
use super::socket_io::Transport;
use crate::h2::connection::{AcceptedRequest, Connection, Server, ServerLimits};

/// A client's socket and the state of its connection. The task that polls it must also run its
/// streams, and call [`ServerConnection::poll_send`] after them.
#[derive(Debug)]
pub struct ServerConnection {
    transport: Transport,
    state: Arc<Mutex<Connection<Server>>>,
}

impl ServerConnection {
    /// Starts HTTP/2 on `socket`. `read_ahead` contains the bytes that were already read from it.
    pub fn new(
        socket: MaybeTlsStream,
        read_ahead: &[u8],
        limits: ServerLimits,
        account: &MemoryAccount,
        now: Instant,
    ) -> Self {
        let mut state = Connection::server(limits, account, now);
        state.receive(read_ahead, now);
        ServerConnection { transport: Transport::new(socket), state: Arc::new(Mutex::new(state)) }
    }

    /// The protocol state. No stream may be used or dropped while the guard exists.
    pub fn state(&self) -> MutexGuard<'_, Connection<Server>> {
        self.state.lock()
    }

    /// The connection's socket.
    pub fn socket(&self) -> &MaybeTlsStream {
        &self.transport.socket
    }

    /// Drops the protocol state and returns the socket.
    pub fn into_socket(self) -> MaybeTlsStream {
        self.transport.socket
    }

    /// Processes the available input. Ready when the client has closed the connection.
    ///
    /// # Errors
    /// The socket has failed.
    pub fn poll_receive(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<io::Result<()>> {
        self.transport.poll_receive(cx, &self.state, now)
    }

    /// Takes the next request with its stream, unless the client must wait.
    pub fn accept(&self, now: Instant) -> Option<(AcceptedRequest, Box<ServerStream>)> {
        let request = self.state.lock().accept(now)?;
        let stream = Box::new(ServerStream::new(Arc::clone(&self.state), request.stream));
        Some((request, stream))
    }

    /// Writes all frames that the streams have produced, with one system call if possible.
    ///
    /// # Errors
    /// The socket has failed.
    pub fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.poll_send(cx, &mut self.state.lock())
    }

    /// Whether the client has made room in its full socket since the last call.
    pub fn take_write_progress(&mut self) -> bool {
        std::mem::take(&mut self.transport.has_drained)
    }
}
