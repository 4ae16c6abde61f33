//! A connection on which messages follow one another, as those of HTTP/1.1 do.
//!
//! ```text
//!   socket ── read ──▶ buffer of the thread ── head, beginning of the body ──▶ another stream
//!                                └─ what belongs to the next message ──▶ ahead
//! ```
//!
//! A read may bring more than one message, and a socket may take less than one. What is left over
//! is kept with the stream, which is rare: at rest it holds no buffer.

use std::any::Any;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use tokio::net::TcpStream;

use crate::net::client_watch::{ClientSign, ClientWatch};
use crate::net::tls::{Session, WHOLE_RECORD};

use super::direction::is_reset;
use super::transport::{MaybeTlsStream, RelayIo};
use carrier::Carrier;

mod carrier;

pub(crate) use carrier::SharedStream;

/// What one read may bring.
const BUFFER: usize = 64 * 1024;
/// The beginning of a body up to this is cheaper to copy behind its head than to write apart.
const MOST_JOINED: usize = 4096;
/// Of a client that sends more requests while it waits, so much is read, and one record more.
const MOST_AHEAD: usize = 16 * 1024;

thread_local! {
    /// Lent to whoever reads a head. One that reads another head meanwhile gets a new one.
    static BUFFERS: Cell<Option<Box<HeadBuffers>>> = const { Cell::new(None) };
}

struct HeadBuffers {
    read: Box<[u8]>,
    outgoing: Vec<u8>,
}

impl HeadBuffers {
    /// Lends `f` the buffers of the thread; nothing stays in them.
    fn lend<T>(f: impl FnOnce(&mut HeadBuffers) -> T) -> T {
        let mut buffers = BUFFERS.take().unwrap_or_else(|| {
            let read = vec![0; BUFFER].into_boxed_slice();
            Box::new(HeadBuffers { read, outgoing: Vec::with_capacity(4096) })
        });
        let done = f(&mut buffers);
        buffers.outgoing.clear();
        buffers.outgoing.shrink_to(2 * BUFFER);
        BUFFERS.set(Some(buffers));
        done
    }
}

/// A connection and what is left over between two of its messages.
#[derive(Debug)]
pub(crate) struct MessageStream {
    stream: Carrier,
    /// Read and not used yet: the beginning of the next message.
    ahead: Vec<u8>,
    /// All of `ahead` was shown, and is less than a head.
    partial: bool,
    /// Taken, and not written yet.
    unsent: Vec<u8>,
    /// It was reset, which a write has reported: an end that is read from now on is none.
    reset: bool,
    /// A write has failed, for this or another reason.
    broken: bool,
}

impl From<MaybeTlsStream> for MessageStream {
    fn from(stream: MaybeTlsStream) -> Self {
        MessageStream::new(stream, Vec::new())
    }
}

impl From<Box<dyn SharedStream>> for MessageStream {
    fn from(stream: Box<dyn SharedStream>) -> Self {
        MessageStream::over(Carrier::Shared(stream), Vec::new())
    }
}

impl MessageStream {
    /// `ahead`: what was read of `stream` already.
    pub(crate) fn new(stream: MaybeTlsStream, ahead: Vec<u8>) -> Self {
        MessageStream::over(Carrier::Own(stream), ahead)
    }

    fn over(stream: Carrier, ahead: Vec<u8>) -> Self {
        let unsent = Vec::new();
        MessageStream { stream, ahead, partial: false, unsent, reset: false, broken: false }
    }

    /// Its connection and what was read ahead of it, where it is this one's alone: for another
    /// message only if [`MessageStream::is_quiet`].
    pub(crate) fn into_connection(self) -> Option<(MaybeTlsStream, Vec<u8>)> {
        match self.stream {
            Carrier::Own(stream) => Some((stream, self.ahead)),
            Carrier::Shared(_) => None,
        }
    }

    /// Has its connection reset when it is closed, where it has one of its own: the peer is not to
    /// take what it has got for the whole.
    pub(crate) fn reset_on_close(&self) {
        if let Some(socket) = self.stream.socket() {
            super::reset_on_close(socket);
        }
    }

    /// Where it came to, where it has a socket of its own.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        self.stream.socket()?.local_addr().ok()
    }

    /// The TLS session of a connection that is not shared.
    pub(crate) fn tls_session(&self) -> Option<&Session> {
        match &self.stream {
            Carrier::Own(stream) => stream.tls_session(),
            Carrier::Shared(_) => None,
        }
    }

    /// Whether other messages go over its connection at the same time.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self.stream, Carrier::Shared(_))
    }

    /// Whether a request may go over to a WebSocket here, as far as that is known.
    pub(crate) fn takes_websockets(&self) -> bool {
        self.stream.takes_websockets()
    }

    /// The watch on a client that has sent its request.
    pub(crate) fn watch(&self) -> ClientWatch<'_> {
        self.stream.watch()
    }

    /// Asks what has become of a client that has sent its request and waits since `began`. `true`: it has
    /// gone. `false`: there is nothing more to learn. What it sends meanwhile is read ahead, for it would
    /// hide a reset behind it.
    pub(crate) fn poll_gone(&mut self, cx: &mut Context<'_>, began: Instant) -> Poll<bool> {
        loop {
            match ready!(self.watch().poll_sign(cx, began)) {
                ClientSign::Gone => return Poll::Ready(true),
                ClientSign::Speaks if self.ahead.len() < MOST_AHEAD => {
                    match ready!(self.poll_read_ahead(cx)) {
                        Ok(0) => return Poll::Ready(false),
                        Ok(_) => {}
                        Err(_) => return Poll::Ready(true),
                    }
                }
                ClientSign::Speaks | ClientSign::Ended => return Poll::Ready(false),
            }
        }
    }

    fn poll_read_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        HeadBuffers::lend(|HeadBuffers { read, .. }| {
            let came = ready!(self.stream.poll_read(cx, &mut read[..WHOLE_RECORD], usize::MAX))?;
            self.ahead.extend_from_slice(&read[..came]);
            self.partial = false;
            Poll::Ready(Ok(came))
        })
    }

    /// The stream of a shared connection, if it has type `T`.
    pub(crate) fn downcast_mut<T: SharedStream>(&mut self) -> Option<&mut T> {
        let Carrier::Shared(stream) = &mut self.stream else { return None };
        (&mut **stream as &mut dyn Any).downcast_mut()
    }

    /// Bytes that were sent but not yet written.
    pub(crate) fn unsent_len(&self) -> usize {
        self.unsent.len()
    }

    /// Whether the end that was read is an orderly one, rather than a reset or a truncation.
    pub(crate) fn has_ended_cleanly(&self) -> bool {
        RelayIo::was_whole(self, false)
    }

    /// Whether bytes of the next message are here already.
    pub(crate) fn has_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// What was read and not used yet.
    pub(crate) fn ahead(&self) -> &[u8] {
        &self.ahead
    }

    /// Whether a write has failed: the peer takes nothing more.
    pub(crate) fn is_broken(&self) -> bool {
        self.broken
    }

    /// Whether the next message may be sent to a peer that is to speak only when asked: all is
    /// sent, and it has neither ended nor said anything. See [`MaybeTlsStream::is_quiet`].
    pub(crate) fn is_quiet(&mut self, ask_kernel: bool) -> bool {
        self.ahead.is_empty()
            && self.unsent.is_empty()
            && !self.reset
            && self.stream.is_quiet(ask_kernel)
    }

    /// Whether the socket has everything that was sent, as far as that is known without a try.
    pub(crate) fn has_sent_all(&self) -> bool {
        let all = match &self.stream {
            Carrier::Own(stream) => stream.has_sent_all(),
            Carrier::Shared(_) => false,
        };
        all && self.unsent.is_empty()
    }

    /// Whether the peer has said something that was not read, see [`MaybeTlsStream::has_spoken`].
    pub(crate) fn has_spoken(&mut self) -> bool {
        self.has_ahead() || self.stream.has_spoken()
    }

    /// Whether closing the socket now is an orderly end to the peer: it has all that was sent, and
    /// nothing of it lies unread, which would turn the close into a reset.
    pub(crate) fn may_close(&mut self) -> bool {
        self.close_signals_end() && self.is_quiet(false)
    }

    /// Shows `take` what has come, at the latest 46 KiB of a head, with an empty buffer for what is
    /// to be sent; it returns how many bytes it is done with, and the rest is kept. None: it needs
    /// more, and is shown all of it again when more has come. `None`: the peer has ended, and
    /// [`MessageStream::has_ahead`] whether that was within a message.
    ///
    /// `take` may read and write other streams. What was sent before on this one and is not written
    /// yet, is written meanwhile.
    ///
    /// # Errors
    /// The connection is broken, or `take` wants more than there is room for (`InvalidData`).
    pub(crate) fn poll_head<T>(
        &mut self,
        cx: &mut Context<'_>,
        take: impl FnOnce(&mut Context<'_>, &mut [u8], &mut Vec<u8>) -> (usize, T),
    ) -> Poll<io::Result<Option<T>>> {
        // An error is recorded, and what came before it is still good.
        let _ = self.poll_flush(cx);
        HeadBuffers::lend(|HeadBuffers { read, outgoing }| {
            let mut length = self.ahead.len();
            if length == 0 || self.partial {
                if read.len().saturating_sub(length) < WHOLE_RECORD {
                    let error = io::Error::new(io::ErrorKind::InvalidData, "a head without an end");
                    return Poll::Ready(Err(error));
                }
                match ready!(self.stream.poll_read(cx, &mut read[length..], usize::MAX))? {
                    0 => return Poll::Ready(Ok(None)),
                    came => length += came,
                }
            } else if length > read.len() {
                // Given by the caller, for no read brings so much.
                *read = vec![0; length + BUFFER].into_boxed_slice();
            }
            read[..self.ahead.len()].copy_from_slice(&self.ahead);
            let (used, taken) = take(cx, &mut read[..length], outgoing);
            let rest = &read[used.min(length)..length];
            if rest.is_empty() {
                self.ahead = Vec::new();
            } else {
                self.ahead.clear();
                self.ahead.extend_from_slice(rest);
            }
            self.partial = used == 0;
            Poll::Ready(Ok(Some(taken)))
        })
    }

    /// Has what was shown last, and was left, shown again at once.
    pub(crate) fn show_again(&mut self) {
        self.partial = false;
    }

    /// Whether the peer, whose end was just read, had closed the connection before any of the last
    /// `length` bytes came: what a program has read is acknowledged with its end at the latest.
    /// Behind TLS a few bytes of a record may have come, of which nobody can read anything.
    pub(crate) fn was_unheard(&self, length: usize) -> bool {
        let sent = length.saturating_sub(self.unsent.len());
        self.stream.was_unheard(sent, self.reset)
    }

    /// Whether the peer, which has looked at nothing, takes others meanwhile; see
    /// [`SharedStream::was_turned_away`].
    pub(crate) fn was_turned_away(&self) -> bool {
        self.stream.was_turned_away()
    }

    /// Sends `bytes`: what the socket does not take at once is kept, and written by whatever polls
    /// this stream next, a [`super::body::BodyTransfer`] towards it or [`MessageStream::poll_flush`].
    ///
    /// # Errors
    /// The connection is broken.
    pub(crate) fn send(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> io::Result<()> {
        let mut rest = bytes;
        while self.unsent.is_empty() && !rest.is_empty() {
            match self.stream.poll_write(cx, rest) {
                Poll::Pending => break,
                Poll::Ready(taken) => rest = &rest[self.record(taken)?..],
            }
        }
        self.unsent.extend_from_slice(rest);
        Ok(())
    }

    /// Sends `head` and behind it `body`, by one call where that can be; `head` may be changed.
    ///
    /// # Errors
    /// As [`MessageStream::send`].
    pub(crate) fn send_with_body(
        &mut self,
        cx: &mut Context<'_>,
        head: &mut Vec<u8>,
        body: &[u8],
    ) -> io::Result<()> {
        let large = body.len() > MOST_JOINED && self.unsent.is_empty();
        let both = large.then(|| self.stream.poll_write_both(cx, [head, body])).flatten();
        let taken = match both {
            None => {
                head.extend_from_slice(body);
                return self.send(cx, head);
            }
            Some(Poll::Pending) => 0,
            Some(Poll::Ready(taken)) => self.record(taken)?,
        };
        let of_head = taken.min(head.len());
        self.unsent.extend_from_slice(&head[of_head..]);
        self.unsent.extend_from_slice(&body[taken - of_head..]);
        Ok(())
    }

    /// Ready when the socket has everything that was sent.
    ///
    /// # Errors
    /// The connection is broken.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut sent = 0;
        while sent < self.unsent.len() {
            match self.stream.poll_write(cx, &self.unsent[sent..]) {
                Poll::Ready(taken) => sent += self.record(taken)?,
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
        Poll::Ready(self.record(flushed.map(|()| 1)).map(|_| ()))
    }

    /// Has the end of the connection told where closing the socket would not tell it: behind TLS a
    /// mere close is taken for a cut. Waits for nothing, as a peer that takes no bytes would not learn
    /// of it anyway.
    pub(crate) fn announce_end(&mut self, cx: &mut Context<'_>) {
        if !self.stream.close_signals_end() {
            let _ = RelayIo::poll_end(self, cx, true);
        }
    }

    /// Tells the peer that nothing more is sent, and whether that is `whole`; ready when it was.
    ///
    /// # Errors
    /// The connection is broken.
    pub(crate) fn poll_end(&mut self, cx: &mut Context<'_>, whole: bool) -> Poll<io::Result<()>> {
        RelayIo::poll_end(self, cx, whole)
    }

    /// Has `bytes`, which were just read, read again.
    pub(super) fn put_back(&mut self, bytes: &[u8]) {
        self.ahead.splice(..0, bytes.iter().copied());
        self.partial = false;
    }

    /// Records an error of writing: the kernel reports a reset once.
    pub(super) fn record_error(&mut self, error: &io::Error) {
        self.reset |= is_reset(error);
        self.broken = true;
    }

    /// The bytes that a write took.
    fn record(&mut self, taken: io::Result<usize>) -> io::Result<usize> {
        let taken = match taken {
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            taken => taken,
        };
        taken.inspect_err(|error| self.record_error(error))
    }
}

impl RelayIo for MessageStream {
    fn socket(&self) -> Option<&TcpStream> {
        self.stream.socket()
    }

    fn bare(&mut self) -> Option<&mut TcpStream> {
        if self.ahead.is_empty() && self.unsent.is_empty() { self.stream.bare() } else { None }
    }

    /// Never more than `most`.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut [u8],
        most: usize,
    ) -> Poll<io::Result<usize>> {
        let most = most.min(buf.len());
        if self.ahead.is_empty() {
            let read = ready!(self.stream.poll_read(cx, buf, most))?;
            let used = read.min(most);
            self.ahead = buf[used..read].to_vec();
            return Poll::Ready(Ok(used));
        }
        let used = most.min(self.ahead.len());
        buf[..used].copy_from_slice(&self.ahead[..used]);
        if used == self.ahead.len() {
            self.ahead = Vec::new();
        } else {
            self.ahead.drain(..used);
        }
        self.partial = false;
        Poll::Ready(Ok(used))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if !self.unsent.is_empty() {
            ready!(MessageStream::poll_flush(self, cx))?;
        }
        let taken = ready!(self.stream.poll_write(cx, bytes));
        Poll::Ready(self.record(taken))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        MessageStream::poll_flush(self, cx)
    }

    fn poll_end(&mut self, cx: &mut Context<'_>, whole: bool) -> Poll<io::Result<()>> {
        ready!(MessageStream::poll_flush(self, cx))?;
        self.stream.poll_end(cx, whole)
    }

    fn close_signals_end(&self) -> bool {
        self.unsent.is_empty() && self.stream.close_signals_end()
    }

    fn was_whole(&self, reset: bool) -> bool {
        self.stream.was_whole(reset || self.reset)
    }
}

#[cfg(test)]
mod tests;
