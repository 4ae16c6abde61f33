//! The transport of an HTTP/2 client connection, shared by its streams and the `h2` crate.
//!
//! ```text
//!   streams ── bodies ──▶ h2 ── frames ──▶ LinkIo ──▶ outgoing ── Link::poll_flush ──▶ socket
//!   streams ◀── bodies ── h2 ◀── frames ── LinkIo ◀── FrameHeads, Allowance ─────────── socket
//! ```
//!
//! The `h2` crate writes one frame at a time. The frames of one turn (one poll of the connection)
//! are batched into a single write, and into full records with TLS.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::base::time;
use crate::http::h2::flood::{Allowance, Answer, FrameHeads, StreamRejection};
use crate::net::MaybeTlsStream;
use crate::net::relay::transport::RelayIo;
use crate::net::tls::Session;

/// Maximum bytes of frames buffered for the socket.
const MOST_OUTGOING: usize = 64 * 1024;
/// Maximum body bytes that all streams may queue per turn. Even with hundreds of streams, a slow
/// client has at most this much buffered, plus one write.
const MOST_HANDED_OVER: usize = 512 * 1024;
/// The minimum share of a stream per turn. It also determines how many streams are woken.
const LEAST_SHARE: usize = 16 * 1024;
const WOKEN: usize = MOST_HANDED_OVER / LEAST_SHARE;

thread_local! {
    /// A buffer lent to the active connection, so that idle connections hold none.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Client behavior that the connection task must react to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    /// The client exceeded its allowance of unproductive frames, so reading has stopped.
    pub(crate) flooded: bool,
    /// The client sends large bodies, and backends are consuming them.
    pub(crate) uploads: bool,
}

/// The bytes that a stream has queued in the current turn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Share {
    turn: u64,
    used: usize,
    /// The turn in which the stream last joined the wait queue.
    waits: Option<u64>,
}

/// A connection that its streams share.
#[derive(Clone, Debug)]
pub(crate) struct Link(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    stream: MaybeTlsStream,
    /// Bytes that were read before the `h2` handshake.
    ahead: Vec<u8>,
    outgoing: Vec<u8>,
    /// Whether the socket has accepted data since the last check.
    moved: bool,
    /// Frame header parsers for both directions.
    read: FrameHeads,
    written: FrameHeads,
    allowance: Allowance,
    seen: Seen,
    /// See [`Link::take_rejections`].
    rejections: Vec<(u32, StreamRejection)>,
    /// Incremented each time all queued body data has been flushed.
    turn: u64,
    streams: usize,
    /// Body bytes queued in the current turn.
    handed_over: usize,
    /// Streams waiting for the next turn, in FIFO order.
    waiting: VecDeque<Waker>,
    /// Set once nothing more will be written.
    closed: bool,
}

impl Link {
    /// `ahead` contains the bytes already read from `stream`, starting with the preface.
    pub(crate) fn new(stream: MaybeTlsStream, ahead: Vec<u8>) -> Link {
        Link(Arc::new(Mutex::new(State {
            stream,
            ahead,
            outgoing: Vec::new(),
            moved: false,
            read: FrameHeads::of_client(),
            written: FrameHeads::of_server(),
            allowance: Allowance::new(time::now()),
            seen: Seen::default(),
            rejections: Vec::new(),
            turn: 0,
            streams: 0,
            handed_over: 0,
            waiting: VecDeque::new(),
            closed: false,
        })))
    }

    /// The I/O handle for the `h2` crate.
    pub(crate) fn io(&self) -> LinkIo {
        LinkIo(self.clone())
    }

    /// Flushes the buffered frames. Call this after each poll of the `h2` connection.
    ///
    /// # Errors
    /// The connection is broken.
    pub(crate) fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_flush(cx))?;
        if state.handed_over > 0 {
            (state.turn, state.handed_over) = (state.turn + 1, 0);
        }
        if state.waiting.is_empty() {
            return Poll::Ready(Ok(()));
        }
        let woken = state.waiting.len().min(WOKEN);
        let woken: Vec<_> = state.waiting.drain(..woken).collect();
        if !state.waiting.is_empty() {
            // Poll again, because the woken streams may have ended and would not trigger another
            // turn.
            cx.waker().wake_by_ref();
        }
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }

    /// Whether any frames are waiting to be written.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.0.lock().outgoing.is_empty()
    }

    /// Marks the connection as closed and wakes all waiting streams.
    pub(crate) fn close(&self) {
        let waiting = {
            let mut state = self.0.lock();
            state.closed = true;
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Calls `inspect` with the connection's TLS session, if it has one.
    pub(crate) fn with_tls_session<T>(&self, inspect: impl FnOnce(Option<&Session>) -> T) -> T {
        inspect(self.0.lock().stream.tls_session())
    }

    /// The client behavior observed so far.
    pub(crate) fn seen(&self) -> Seen {
        self.0.lock().seen
    }

    /// Takes the IDs of streams that ended as they do when the `h2` crate rejects a request itself,
    /// each with the reason that this would imply.
    pub(crate) fn take_rejections(&self) -> Vec<(u32, StreamRejection)> {
        std::mem::take(&mut self.0.lock().rejections)
    }

    /// Whether the socket has accepted data since the last call.
    pub(crate) fn take_moved(&self) -> bool {
        std::mem::take(&mut self.0.lock().moved)
    }

    /// Returns the underlying stream if this is the last reference.
    pub(crate) fn into_stream(self) -> Option<MaybeTlsStream> {
        Arc::into_inner(self.0).map(|state| state.into_inner().stream)
    }

    /// Records that a backend is consuming a large request body.
    pub(super) fn note_upload(&self) {
        self.0.lock().seen.uploads = true;
    }

    /// Increments the stream count if `comes`, and decrements it otherwise.
    pub(super) fn count_stream(&self, comes: bool) {
        let streams = &mut self.0.lock().streams;
        *streams = if comes { *streams + 1 } else { streams.saturating_sub(1) };
    }

    /// Ready with the number of body bytes that the stream owning `share` may queue in this turn.
    pub(super) fn poll_turn(&self, cx: &mut Context<'_>, share: &mut Share) -> Poll<usize> {
        let state = self.0.lock();
        if share.turn != state.turn {
            *share = Share { turn: state.turn, used: 0, waits: None };
        }
        let most = (MOST_HANDED_OVER / state.streams.max(1)).max(LEAST_SHARE);
        if state.closed {
            // Let the `h2` crate report the error.
            return Poll::Ready(usize::MAX);
        }
        if state.handed_over < MOST_HANDED_OVER && share.used < most {
            return Poll::Ready(most - share.used);
        }
        drop(state);
        self.wait(cx, share);
        Poll::Pending
    }

    /// Wakes the task once all queued data has been written, as far as flow control allows.
    pub(super) fn wait(&self, cx: &Context<'_>, share: &mut Share) {
        let mut state = self.0.lock();
        if state.closed {
            cx.waker().wake_by_ref();
        } else if share.waits.replace(state.turn) != Some(state.turn) {
            state.waiting.push_back(cx.waker().clone());
        }
    }

    /// Records that a stream queued `length` body bytes.
    pub(super) fn hand_over(&self, length: usize, share: &mut Share) {
        share.used += length;
        self.0.lock().handed_over += length;
    }
}

impl State {
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut written = 0;
        let done = loop {
            let rest = &self.outgoing[written..];
            if rest.is_empty() {
                break RelayIo::poll_flush(&mut self.stream, cx);
            }
            match RelayIo::poll_write(&mut self.stream, cx, rest) {
                Poll::Ready(Ok(0)) => break Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(taken)) => written += taken,
                Poll::Ready(Err(error)) => break Poll::Ready(Err(error)),
                Poll::Pending => break Poll::Pending,
            }
        };
        self.moved |= written > 0;
        if written < self.outgoing.len() {
            self.outgoing.drain(..written);
        } else if written > 0 {
            self.outgoing.clear();
            SPARE.set(std::mem::take(&mut self.outgoing));
        }
        done
    }

    /// Ready with the free space in the output buffer, flushing it if it is full.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.outgoing.len() >= MOST_OUTGOING {
            ready!(self.poll_flush(cx))?;
        }
        if self.outgoing.capacity() == 0 {
            self.outgoing = SPARE.take();
        }
        Poll::Ready(Ok(MOST_OUTGOING.saturating_sub(self.outgoing.len()).max(1)))
    }

    /// Charges the received frames to the allowance. Returns `false` if it is exceeded.
    fn count(&mut self, bytes: &[u8]) -> bool {
        let State { read, allowance, seen, .. } = self;
        read.read(bytes, |head| seen.flooded |= !allowance.spend(head.cost(), time::now));
        !self.seen.flooded
    }

    fn write(&mut self, bytes: &[u8]) {
        self.outgoing.extend_from_slice(bytes);
        let State { written, allowance, seen, rejections, .. } = self;
        written.read(bytes, |head| {
            match head.answer() {
                Answer::Earns(amount) => allowance.earn(amount),
                Answer::Costs(amount) => seen.flooded |= !allowance.spend(amount, time::now),
            }
            rejections.extend(head.rejection().map(|rejection| (head.stream, rejection)));
        });
    }
}

/// See [`Link::io`].
#[derive(Debug)]
pub(crate) struct LinkIo(Link);

impl AsyncRead for LinkIo {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.0.0.lock();
        if state.seen.flooded {
            return Poll::Pending;
        }
        let before = buf.filled().len();
        if state.ahead.is_empty() {
            ready!(Pin::new(&mut state.stream).poll_read(cx, buf))?;
        } else {
            let taken = state.ahead.len().min(buf.remaining());
            buf.put_slice(&state.ahead[..taken]);
            state.ahead.drain(..taken);
            if state.ahead.is_empty() {
                state.ahead = Vec::new();
            }
        }
        if state.count(&buf.filled()[before..]) {
            return Poll::Ready(Ok(()));
        }
        // The connection task detects the flood after this turn.
        buf.set_filled(before);
        Poll::Pending
    }
}

impl AsyncWrite for LinkIo {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.0.lock();
        let taken = ready!(state.poll_room(cx))?.min(bytes.len());
        state.write(&bytes[..taken]);
        Poll::Ready(Ok(taken))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.0.lock();
        let room = ready!(state.poll_room(cx))?;
        let mut taken = 0;
        for part in parts {
            let length = part.len().min(room - taken);
            state.write(&part[..length]);
            taken += length;
        }
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing, because [`Link::poll_flush`] flushes at the end of the turn.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Does nothing. The connection task closes the socket, because the client may still be
    /// sending.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    async fn link() -> (TcpStream, Link) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        (client, Link::new(accepted.into(), b"ahead".to_vec()))
    }

    #[tokio::test]
    async fn what_is_written_in_one_turn_goes_out_with_its_end() {
        let (mut client, link) = link().await;
        let mut io = link.io();
        let mut ahead = [0; 5];
        io.read_exact(&mut ahead).await.unwrap();
        assert_eq!(&ahead, b"ahead");
        io.write_all(b"one ").await.unwrap();
        io.flush().await.unwrap();
        io.write_all(b"two").await.unwrap();
        assert_eq!(client.try_read(&mut [0; 8]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        poll_fn(|cx| link.poll_flush(cx)).await.unwrap();
        let mut both = [0; 8];
        assert_eq!((client.read(&mut both).await.unwrap(), &both[..7]), (7, &b"one two"[..]));
        assert!(link.take_moved() && !link.take_moved());
        drop(io);
        assert!(link.into_stream().is_some());
    }

    /// Buffering is bounded for any number of streams and any read speed.
    #[tokio::test]
    async fn streams_wait_while_the_socket_takes_nothing() {
        let (mut client, link) = link().await;
        let mut io = link.io();
        let stuck = async {
            loop {
                io.write_all(&[0; 64 * 1024]).await.unwrap();
                poll_fn(|cx| link.poll_flush(cx)).await.unwrap();
            }
        };
        assert!(tokio::time::timeout(Duration::from_millis(50), stuck).await.is_err());
        let mut share = Share::default();
        assert_eq!(poll_fn(|cx| link.poll_turn(cx, &mut share)).await, MOST_HANDED_OVER);
        link.hand_over(MOST_HANDED_OVER, &mut share);
        let mut other = Share::default();
        let mut turn = Box::pin(poll_fn(|cx| link.poll_turn(cx, &mut other)));
        assert!(poll_fn(|cx| Poll::Ready(turn.as_mut().poll(cx).is_pending())).await);
        let reading = async {
            let mut bytes = vec![0; 1 << 20];
            while client.read(&mut bytes).await.unwrap() > 0 {}
        };
        tokio::select! {
            () = reading => panic!("an end"),
            () = async {
                poll_fn(|cx| link.poll_flush(cx)).await.unwrap();
                turn.await;
            } => {}
        }
    }
}
