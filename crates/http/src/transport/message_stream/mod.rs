//! A connection that carries a sequence of messages, as in HTTP/1.1.
//!
//! ```text
//!   socket ── read ──▶ thread-local buffer ── head, start of the body ──▶ another stream
//!                                └─ bytes of the next message ──▶ read_ahead
//! ```
//!
//! A read may return more than one message, and a write may accept less than one. The stream
//! stores the leftover bytes. Leftovers are rare, so an idle stream holds no buffer.

use std::cell::Cell;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use message_transport::MessageTransport;
use socket2::SockRef;
use tidegate_net::client_watch::{ClientEvent, ClientWatch};
use tidegate_net::relay::direction::is_reset;
use tidegate_net::relay::transport::{MaybeTlsStream, RelayIo};
use tidegate_net::tls::{MAX_RECORD_SIZE, Session};
use tokio::net::TcpStream;

mod delivery;
mod message_transport;
mod shared_stream;

pub use shared_stream::{
    InboundStream, OutboundStream, ReceivedHead, RequestRejection, SharedStream,
};

/// Maximum size of one read.
const READ_BUFFER_SIZE: usize = 64 * 1024;
/// Up to this size, copying the start of a body after its head is cheaper than a vectored write.
const MAX_COALESCED_BODY: usize = 4096;
/// Maximum pipelined data to read from a waiting client. One more TLS record may be read beyond it.
const MAX_READ_AHEAD: usize = 16 * 1024;
/// The size of a write while a multiplexed stream accepts less. Some read from the source is always
/// needed, because the end of a body passes without a flow control window.
const MIN_WRITE_LEN: usize = 16 * 1024;

thread_local! {
/// The buffer for reading a head. A nested read allocates its own.
static HEAD_BUFFER: Cell<Option<Box<[u8]>>> = const { Cell::new(None) };
}

/// Calls `f` with the thread's buffer. It holds no data between calls.
#[inline]
fn with_head_buffer<T>(f: impl FnOnce(&mut Box<[u8]>) -> T) -> T {
    // Unlike `take` and `set`, `try_with` is inlined. It fails only while the thread exits.
    let buffer = HEAD_BUFFER.try_with(Cell::take).ok().flatten();
    let mut buffer = buffer.unwrap_or_else(|| vec![0; READ_BUFFER_SIZE].into_boxed_slice());
    let result = f(&mut buffer);
    let _ = HEAD_BUFFER.try_with(|slot| slot.set(Some(buffer)));
    result
}

/// A connection and the bytes that are buffered between its messages.
#[derive(Debug)]
pub struct MessageStream {
    stream: MessageTransport,
    /// Bytes that were read but not consumed, such as the start of the next message.
    read_ahead: Vec<u8>,
    /// The parser has seen all of `read_ahead`, and it is not a complete head.
    needs_more_input: bool,
    /// Bytes that were accepted for sending but not written yet.
    unsent: Vec<u8>,
    /// A write reported a reset, so a later EOF is not a clean close.
    was_reset: bool,
    /// A write has failed, because of a reset or for another reason.
    write_failed: bool,
    /// See [`MessageStream::set_last_write`].
    is_last_write: bool,
}

impl From<MaybeTlsStream> for MessageStream {
    #[inline]
    fn from(stream: MaybeTlsStream) -> Self {
        MessageStream::new(stream, Vec::new())
    }
}

impl From<Box<dyn SharedStream>> for MessageStream {
    #[inline]
    fn from(stream: Box<dyn SharedStream>) -> Self {
        MessageStream::with_transport(MessageTransport::Multiplexed(stream), Vec::new())
    }
}

impl MessageStream {
    /// Creates a stream. `read_ahead` contains the bytes already read from `stream`.
    #[inline]
    pub fn new(stream: MaybeTlsStream, read_ahead: Vec<u8>) -> Self {
        MessageStream::with_transport(MessageTransport::Dedicated(stream), read_ahead)
    }

    #[inline]
    fn with_transport(stream: MessageTransport, read_ahead: Vec<u8>) -> Self {
        let unsent = Vec::new();
        MessageStream {
            stream,
            read_ahead,
            needs_more_input: false,
            unsent,
            was_reset: false,
            write_failed: false,
            is_last_write: false,
        }
    }

    /// Returns the connection and its read-ahead bytes, or `None` for a multiplexed stream. The
    /// connection can carry another message only if [`MessageStream::is_reusable`] was true.
    #[inline]
    pub fn into_connection(self) -> Option<(MaybeTlsStream, Vec<u8>)> {
        match self.stream {
            MessageTransport::Dedicated(stream) => Some((stream, self.read_ahead)),
            MessageTransport::Multiplexed(_) => None,
        }
    }

    /// Makes the connection send a reset when it is closed, so that the peer does not mistake
    /// truncated data for a complete message. Does nothing for a multiplexed stream.
    pub fn reset_on_close(&self) {
        if let Some(socket) = self.stream.socket() {
            tidegate_net::relay::reset_on_close(socket);
        }
    }

    /// The local address of the socket, or `None` for a multiplexed stream.
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.stream.socket()?.local_addr().ok()
    }

    /// The TLS session, or `None` for plain TCP or a multiplexed stream.
    pub fn tls_session(&self) -> Option<&Session> {
        match &self.stream {
            MessageTransport::Dedicated(stream) => stream.tls_session(),
            MessageTransport::Multiplexed(_) => None,
        }
    }

    /// Whether the stream shares its connection with other concurrent streams.
    pub fn is_multiplexed(&self) -> bool {
        matches!(self.stream, MessageTransport::Multiplexed(_))
    }

    /// Whether a request on this stream can be upgraded to a WebSocket, as far as is known.
    pub fn supports_websocket(&self) -> bool {
        self.stream.supports_websocket()
    }

    /// Returns a disconnect watcher for a client that has sent its request.
    pub fn watch(&self) -> ClientWatch<'_> {
        self.stream.watch()
    }

    /// Monitors a client that has sent its request and has been waiting since `started`. Ready
    /// with `true` if it disconnected, or `false` if a disconnect can no longer be detected.
    /// Pipelined data is read ahead, because it would hide a reset that follows it.
    pub fn poll_disconnected(&mut self, cx: &mut Context<'_>, started: Instant) -> Poll<bool> {
        loop {
            match ready!(self.watch().poll_event(cx, started)) {
                ClientEvent::Disconnected => return Poll::Ready(true),
                ClientEvent::SentData if self.read_ahead.len() < MAX_READ_AHEAD => {
                    match ready!(self.poll_read_ahead(cx)) {
                        Ok(0) => return Poll::Ready(false),
                        Ok(_) => {}
                        Err(_) => return Poll::Ready(true),
                    }
                }
                ClientEvent::SentData | ClientEvent::HalfClosed => return Poll::Ready(false),
            }
        }
    }

    /// Appends more input from the connection to `read_ahead`. Returns the byte count, or 0 at EOF.
    #[cold]
    fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        with_head_buffer(|read| {
            let bytes_read =
                ready!(self.stream.poll_read(cx, &mut read[..MAX_RECORD_SIZE], usize::MAX))?;
            self.read_ahead.extend_from_slice(&read[..bytes_read]);
            self.needs_more_input = false;
            Poll::Ready(Ok(bytes_read))
        })
    }

    /// The multiplexed stream, or `None` for a dedicated connection.
    #[inline]
    pub fn multiplexed(&mut self) -> Option<&mut dyn SharedStream> {
        let MessageTransport::Multiplexed(stream) = &mut self.stream else { return None };
        Some(&mut **stream)
    }

    /// The multiplexed stream, if a client opened it.
    #[inline]
    pub fn inbound(&mut self) -> Option<&mut dyn InboundStream> {
        self.multiplexed()?.inbound()
    }

    /// The multiplexed stream, if it leads to a backend.
    #[inline]
    pub fn outbound(&mut self) -> Option<&mut dyn OutboundStream> {
        self.multiplexed()?.outbound()
    }

    /// How much to read from a source for this stream, so that little stays buffered if it is paused.
    pub fn preferred_write_len(&self) -> usize {
        match &self.stream {
            MessageTransport::Dedicated(_) => usize::MAX,
            MessageTransport::Multiplexed(stream) => stream.write_capacity().max(MIN_WRITE_LEN),
        }
    }

    /// The number of bytes that were accepted for sending but not written yet.
    pub fn unsent_len(&self) -> usize {
        self.unsent.len()
    }

    /// Whether the EOF that was read is a clean close, rather than a reset or a truncation.
    pub fn has_ended_cleanly(&self) -> bool {
        RelayIo::is_input_complete(self, false)
    }

    /// Whether bytes of the next message are already buffered.
    pub fn has_read_ahead(&self) -> bool {
        !self.read_ahead.is_empty()
    }

    /// The bytes that were read but not consumed.
    pub fn read_ahead(&self) -> &[u8] {
        &self.read_ahead
    }

    /// Whether a write has failed, so that nothing more can be sent.
    pub fn has_write_failed(&self) -> bool {
        self.write_failed
    }

    /// Whether the connection can carry another request: all output is written, and the peer has
    /// neither closed nor sent unsolicited data. See [`MaybeTlsStream::is_reusable`].
    #[inline]
    pub fn is_reusable(&mut self, query_kernel: bool) -> bool {
        self.read_ahead.is_empty()
            && self.unsent.is_empty()
            && !self.was_reset
            && self.stream.is_reusable(query_kernel)
    }

    /// Whether all output is known to have been written to the socket. Does not attempt a write.
    #[inline]
    pub fn is_flushed(&self) -> bool {
        let transport_flushed = match &self.stream {
            MessageTransport::Dedicated(stream) => stream.is_flushed(),
            MessageTransport::Multiplexed(_) => false,
        };
        transport_flushed && self.unsent.is_empty()
    }

    /// Whether the peer has sent unread data. See [`MaybeTlsStream::has_unread_data`].
    pub fn has_unread_data(&mut self) -> bool {
        self.has_read_ahead() || self.stream.has_unread_data()
    }

    /// Whether closing the socket now is a clean close for the peer: all output is written, and
    /// there is no unread input, which would turn the close into a reset.
    pub fn can_close_cleanly(&mut self) -> bool {
        self.close_signals_end() && self.is_reusable(false)
    }

    /// Calls `parse` with the input so far. There is room for a head of about 46 KiB.
    /// `parse` returns the number of bytes that it consumed, and the rest is kept.
    /// If it consumes nothing, the next call waits for more input and passes all of it again.
    ///
    /// Ready with `None` at EOF. [`MessageStream::has_read_ahead`] then reports whether the peer
    /// closed in the middle of a message.
    ///
    /// `parse` may read and write other streams. Pending output on this stream is flushed while
    /// waiting for input.
    ///
    /// # Errors
    /// The connection failed, or the head does not fit into the buffer (`InvalidData`).
    pub fn poll_head<T>(
        &mut self,
        cx: &mut Context<'_>,
        parse: impl FnOnce(&mut Context<'_>, &mut [u8]) -> (usize, T),
    ) -> Poll<io::Result<Option<T>>> {
        // A write error is recorded, and the input received before it is still valid.
        let _ = self.poll_flush(cx);
        with_head_buffer(|read| {
            let mut length = self.read_ahead.len();
            if length == 0 || self.needs_more_input {
                if read.len().saturating_sub(length) < MAX_RECORD_SIZE {
                    let error = io::Error::new(io::ErrorKind::InvalidData, "a head without an end");
                    return Poll::Ready(Err(error));
                }
                match ready!(self.stream.poll_read(cx, &mut read[length..], usize::MAX))? {
                    0 => return Poll::Ready(Ok(None)),
                    bytes_read => length += bytes_read,
                }
            } else if length > read.len() {
                // Only bytes passed to `MessageStream::new` can exceed the read buffer.
                *read = vec![0; length + READ_BUFFER_SIZE].into_boxed_slice();
            }
            if self.has_read_ahead() {
                read[..self.read_ahead.len()].copy_from_slice(&self.read_ahead);
            }
            let (consumed, parsed) = parse(cx, &mut read[..length]);
            let rest = &read[consumed.min(length)..length];
            if rest.is_empty() {
                self.read_ahead = Vec::new();
            } else {
                self.read_ahead.clear();
                self.read_ahead.extend_from_slice(rest);
            }
            self.needs_more_input = consumed == 0;
            Poll::Ready(Ok(Some(parsed)))
        })
    }

    /// Makes the next [`MessageStream::poll_head`] parse the buffered bytes without reading more.
    pub fn reparse_buffered(&mut self) {
        self.needs_more_input = false;
    }

    /// Whether the peer closed the connection before it received any of the last `length` bytes.
    /// Call this right after reading EOF, because the peer's FIN acknowledges all data that it has
    /// read. With TLS, a few bytes of a record may have arrived, but they cannot be decrypted.
    pub fn closed_before_receiving(&self, length: usize) -> bool {
        let sent = length.saturating_sub(self.unsent.len());
        self.stream.closed_before_receiving(sent, self.was_reset)
    }

    /// Whether a write has found the connection reset. A later read then reports only its end.
    pub fn was_reset(&self) -> bool {
        self.was_reset
    }

    /// Whether the peer refused only this stream, without processing it. See
    /// [`SharedStream::was_refused_for_overload`].
    pub fn was_refused_for_overload(&self) -> bool {
        self.stream.was_refused_for_overload()
    }

    /// Sends `bytes`, and buffers whatever the socket does not accept immediately. The next poll of
    /// this stream writes the rest, through a [`super::body::BodyTransfer`] or
    /// [`MessageStream::poll_flush`].
    ///
    /// # Errors
    /// The connection is broken.
    pub fn send(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> io::Result<()> {
        let mut rest = bytes;
        // If older bytes are still buffered, the new ones must queue behind them.
        while self.unsent.is_empty() && !rest.is_empty() {
            let polled = match self.is_last_write {
                true => self.stream.poll_write_last(cx, rest),
                false => self.stream.poll_write(cx, rest),
            };
            match polled {
                Poll::Pending => break,
                Poll::Ready(written) => rest = &rest[self.check_write_result(written)?..],
            }
        }
        self.unsent.extend_from_slice(rest);
        Ok(())
    }

    /// Declares whether the next send is the last one on this connection. With plain TCP, the kernel
    /// then holds its last segment back and sends it with the FIN, which saves a packet and its
    /// acknowledgment. Call [`MessageStream::finish_last_write`] before the task next waits, or
    /// the kernel delays that segment.
    #[inline]
    pub fn set_last_write(&mut self, is_last: bool) {
        self.is_last_write = is_last && self.stream.plain_socket().is_some();
    }

    /// Sends the segment that [`MessageStream::set_last_write`] held back, if any, with the FIN.
    /// Closing the socket is not enough: with unread input, that would discard the segment.
    #[inline]
    pub fn finish_last_write(&mut self) {
        if std::mem::take(&mut self.is_last_write)
            && self.unsent.is_empty()
            && let Some(socket) = self.stream.socket()
        {
            // This fails only if the connection has already closed.
            let _ = SockRef::from(socket).shutdown(Shutdown::Write);
        }
    }

    /// Sends `head` followed by `body`, in one system call if possible. `head` may be modified.
    ///
    /// # Errors
    /// The same as for [`MessageStream::send`].
    pub fn send_with_body(
        &mut self,
        cx: &mut Context<'_>,
        head: &mut Vec<u8>,
        body: &[u8],
    ) -> io::Result<()> {
        // A small body is copied behind the head. A large one uses a vectored write instead.
        let use_vectored = body.len() > MAX_COALESCED_BODY && self.unsent.is_empty();
        let vectored =
            use_vectored.then(|| self.stream.poll_write_head_and_body(cx, [head, body])).flatten();
        let written = match vectored {
            None => {
                head.extend_from_slice(body);
                return self.send(cx, head);
            }
            Some(Poll::Pending) => 0,
            Some(Poll::Ready(written)) => self.check_write_result(written)?,
        };
        let head_written = written.min(head.len());
        self.unsent.extend_from_slice(&head[head_written..]);
        self.unsent.extend_from_slice(&body[written - head_written..]);
        Ok(())
    }

    /// Ready when all pending output has been written to the socket.
    ///
    /// # Errors
    /// The connection is broken.
    #[inline]
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.stream {
            MessageTransport::Dedicated(MaybeTlsStream::Bare(_)) if self.unsent.is_empty() => {
                Poll::Ready(Ok(()))
            }
            _ => self.poll_flush_buffers(cx),
        }
    }

    /// Writes the buffered output, frees its buffer, and flushes the transport.
    fn poll_flush_buffers(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut sent = 0;
        while sent < self.unsent.len() {
            match self.stream.poll_write(cx, &self.unsent[sent..]) {
                Poll::Ready(written) => sent += self.check_write_result(written)?,
                Poll::Pending => {
                    self.unsent.drain(..sent);
                    return Poll::Pending;
                }
            }
        }
        if sent > 0 {
            self.unsent = Vec::new();
        }
        let flushed = ready!(self.stream.poll_flush(cx));
        // A successful flush is passed as 1 byte, because a write of 0 bytes counts as a failure.
        Poll::Ready(self.check_write_result(flushed.map(|()| 1)).map(|_| ()))
    }

    /// Signals EOF if closing the socket would not. With TLS, a close without close_notify looks
    /// like truncation. This does not wait, because a peer that is not reading would miss it
    /// anyway.
    pub fn try_signal_eof(&mut self, cx: &mut Context<'_>) {
        if !self.stream.close_signals_end() {
            let _ = RelayIo::poll_end(self, cx, true);
        }
    }

    /// Flushes and shuts down the write direction. `complete` is false if the data was truncated.
    ///
    /// # Errors
    /// The connection is broken.
    pub fn poll_end(&mut self, cx: &mut Context<'_>, complete: bool) -> Poll<io::Result<()>> {
        RelayIo::poll_end(self, cx, complete)
    }

    /// Puts `bytes` back so that the next read returns them again.
    pub(super) fn put_back(&mut self, bytes: &[u8]) {
        self.read_ahead.splice(..0, bytes.iter().copied());
        self.needs_more_input = false;
    }

    /// Records a write error, because the kernel reports a reset only once.
    #[cold]
    pub(super) fn record_write_error(&mut self, error: &io::Error) {
        self.was_reset |= is_reset(error);
        self.write_failed = true;
    }

    /// Returns the number of bytes written, or records the error. Zero bytes count as an error.
    #[inline]
    fn check_write_result(&mut self, written: io::Result<usize>) -> io::Result<usize> {
        let written = match written {
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            written => written,
        };
        written.inspect_err(|error| self.record_write_error(error))
    }
}

impl RelayIo for MessageStream {
    fn socket(&self) -> Option<&TcpStream> {
        self.stream.socket()
    }

    fn plain_socket(&mut self) -> Option<&mut TcpStream> {
        if self.read_ahead.is_empty() && self.unsent.is_empty() {
            self.stream.plain_socket()
        } else {
            None
        }
    }

    fn preferred_write_len(&self) -> usize {
        MessageStream::preferred_write_len(self)
    }

    /// Reads at most `max_len` bytes, and buffers any excess from a TLS record.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        max_len: usize,
    ) -> Poll<io::Result<usize>> {
        let max_len = max_len.min(buf.len());
        if self.read_ahead.is_empty() {
            let read = ready!(self.stream.poll_read(cx, buf, max_len))?;
            let consumed = read.min(max_len);
            self.read_ahead = buf[consumed..read].to_vec();
            return Poll::Ready(Ok(consumed));
        }
        let consumed = max_len.min(self.read_ahead.len());
        buf[..consumed].copy_from_slice(&self.read_ahead[..consumed]);
        if consumed == self.read_ahead.len() {
            self.read_ahead = Vec::new();
        } else {
            self.read_ahead.drain(..consumed);
        }
        self.needs_more_input = false;
        Poll::Ready(Ok(consumed))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !self.unsent.is_empty() {
            ready!(MessageStream::poll_flush(self, cx))?;
        }
        let written = ready!(self.stream.poll_write(cx, bytes));
        Poll::Ready(self.check_write_result(written))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        MessageStream::poll_flush(self, cx)
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, complete: bool) -> Poll<io::Result<()>> {
        ready!(MessageStream::poll_flush(self, cx))?;
        self.stream.poll_end(cx, complete)
    }

    fn close_signals_end(&self) -> bool {
        self.unsent.is_empty() && self.stream.close_signals_end()
    }

    fn is_input_complete(&self, reset: bool) -> bool {
        self.stream.is_input_complete(reset || self.was_reset)
    }
}

#[cfg(test)]
mod tests;
