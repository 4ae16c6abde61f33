//! A client's connection below the frames: what its streams, the library and the socket know of each
//! other.
//!
//! ```text
//!   streams ── bodies ──▶ h2 ── frames ──▶ LinkIo ──▶ outgoing ── Link::poll_flush ──▶ socket
//!   streams ◀── bodies ── h2 ◀── frames ── LinkIo ◀── FrameHeads, Allowance ─────────── socket
//! ```
//!
//! The library writes frame by frame. What it writes in one turn goes out together, by one call, and
//! under TLS in whole records.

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

/// Bytes of frames that wait for the socket.
const MOST_OUTGOING: usize = 64 * 1024;
/// Bytes of bodies that streams hand over in one turn: a client that reads slowly on hundreds of them
/// has no more waiting for it than this and what one of them adds at once.
const MOST_HANDED_OVER: usize = 512 * 1024;
/// However many streams there are, each may hand over so much in a turn, and so many are woken for it.
const LEAST_SHARE: usize = 16 * 1024;
const WOKEN: usize = MOST_HANDED_OVER / LEAST_SHARE;

thread_local! {
    /// Lent to the connection whose turn it is: at rest it holds none.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// What whoever serves the connection should know of its client.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    /// It has sent more than its share of frames that bring nothing. No more are read then.
    pub(crate) flooded: bool,
    /// It sends bodies that go on and on, and backends take them.
    pub(crate) uploads: bool,
}

/// What a stream has handed over in a turn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Share {
    turn: u64,
    used: usize,
    /// The turn behind which it waits already.
    waits: Option<u64>,
}

/// A connection that its streams share.
#[derive(Clone, Debug)]
pub(crate) struct Link(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    stream: MaybeTlsStream,
    /// Read before the library was there.
    ahead: Vec<u8>,
    outgoing: Vec<u8>,
    /// Whether the socket has taken anything since this was last asked.
    moved: bool,
    /// What was read and what was written so far.
    read: FrameHeads,
    written: FrameHeads,
    allowance: Allowance,
    seen: Seen,
    /// See [`Link::take_rejections`].
    rejections: Vec<(u32, StreamRejection)>,
    /// How often all that was handed over has been written.
    turn: u64,
    streams: usize,
    /// Of bodies, since then.
    handed_over: usize,
    /// Streams that wait for the next turn, in their order.
    waiting: VecDeque<Waker>,
    /// Nothing is written any more.
    closed: bool,
}

impl Link {
    /// `ahead`: what was read of `stream` already, from the preface on.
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

    /// What the library reads and writes.
    pub(crate) fn io(&self) -> LinkIo {
        LinkIo(self.clone())
    }

    /// Writes what the library has written since; to be called behind each of its turns.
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
            // Those that are woken may have ended.
            cx.waker().wake_by_ref();
        }
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }

    /// Whether anything waits for the socket.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.0.lock().outgoing.is_empty()
    }

    /// The connection is over: nobody waits for it any longer.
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

    /// What was seen of the client.
    pub(crate) fn seen(&self) -> Seen {
        self.0.lock().seen
    }

    /// The streams that were ended here, since this was last asked, in a way in which the library refuses
    /// requests that it hands to nobody; with the status and the reason that these have.
    pub(crate) fn take_rejections(&self) -> Vec<(u32, StreamRejection)> {
        std::mem::take(&mut self.0.lock().rejections)
    }

    /// Whether the client has taken anything since this was last asked.
    pub(crate) fn take_moved(&self) -> bool {
        std::mem::take(&mut self.0.lock().moved)
    }

    /// The connection, when nobody else has it any more.
    pub(crate) fn into_stream(self) -> Option<MaybeTlsStream> {
        Arc::into_inner(self.0).map(|state| state.into_inner().stream)
    }

    /// Notes that a backend takes a long body.
    pub(super) fn note_upload(&self) {
        self.0.lock().seen.uploads = true;
    }

    /// Counts a stream in, or out.
    pub(super) fn count_stream(&self, comes: bool) {
        let streams = &mut self.0.lock().streams;
        *streams = if comes { *streams + 1 } else { streams.saturating_sub(1) };
    }

    /// Ready when a stream that has had `share` may hand over more of a body: with how many bytes of it.
    pub(super) fn poll_turn(&self, cx: &mut Context<'_>, share: &mut Share) -> Poll<usize> {
        let state = self.0.lock();
        if share.turn != state.turn {
            *share = Share { turn: state.turn, used: 0, waits: None };
        }
        let most = (MOST_HANDED_OVER / state.streams.max(1)).max(LEAST_SHARE);
        if state.closed {
            // The library knows what is wrong.
            return Poll::Ready(usize::MAX);
        }
        if state.handed_over < MOST_HANDED_OVER && share.used < most {
            return Poll::Ready(most - share.used);
        }
        drop(state);
        self.wait(cx, share);
        Poll::Pending
    }

    /// Wakes the task when all that was handed over is written, as far as windows allow.
    pub(super) fn wait(&self, cx: &Context<'_>, share: &mut Share) {
        let mut state = self.0.lock();
        if state.closed {
            cx.waker().wake_by_ref();
        } else if share.waits.replace(state.turn) != Some(state.turn) {
            state.waiting.push_back(cx.waker().clone());
        }
    }

    /// Counts `length` bytes of a body that were handed over.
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

    /// Room for more frames.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.outgoing.len() >= MOST_OUTGOING {
            ready!(self.poll_flush(cx))?;
        }
        if self.outgoing.capacity() == 0 {
            self.outgoing = SPARE.take();
        }
        Poll::Ready(Ok(MOST_OUTGOING.saturating_sub(self.outgoing.len()).max(1)))
    }

    /// Counts the frames in what was read. `false`: these were too many.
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
        // Whoever serves the connection sees it behind this turn.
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

    /// [`Link::poll_flush`] does.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// The connection is closed by whoever serves it: the client may still be sending.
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

    /// However many streams a client has, and however slowly it reads.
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
