//! The transport of an HTTP/2 client connection, shared by its streams and the `h2` crate.
//!
//! ```text
//! streams ─ bodies ─▶ h2 ─ frames ─▶ ClientTransportIo ─▶ outgoing ─ poll_flush ─▶ socket
//! streams ◀─ bodies ─ h2 ◀─ frames ─ ClientTransportIo ◀─ flood detection ──────── socket
//! ```
//!
//! The `h2` crate writes one frame at a time. The frames of one round (one poll of the connection)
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
use crate::http::h2::flood::{BudgetChange, FrameBudget, FrameHeaderReader, StreamRejection};
use crate::net::MaybeTlsStream;
use crate::net::relay::transport::RelayIo;
use crate::net::tls::Session;

/// Maximum bytes of frames buffered for the socket.
const MAX_OUTGOING_BYTES: usize = 64 * 1024;
/// Maximum body bytes that all streams may queue per round. Even with hundreds of streams, a slow
/// client has at most this much buffered, plus one write.
const MAX_QUEUED_PER_ROUND: usize = 512 * 1024;
/// The minimum quota of a stream per round. It also determines how many streams are woken.
const MIN_STREAM_QUOTA: usize = 16 * 1024;
const MAX_WAKEUPS_PER_ROUND: usize = MAX_QUEUED_PER_ROUND / MIN_STREAM_QUOTA;

thread_local! {
    /// A buffer lent to the active connection, so that idle connections hold none.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Client behavior that the connection task must react to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientBehavior {
    /// The client exceeded its allowance of unproductive frames, so reading has stopped.
    pub(crate) flooded: bool,
    /// The client sends large bodies, and backends are consuming them.
    pub(crate) has_large_upload: bool,
}

/// The bytes that a stream has queued in the current round.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StreamQuota {
    round: u64,
    used: usize,
    /// The round in which the stream last joined the wait queue.
    waiting_in_round: Option<u64>,
}

/// A handle to a client connection, shared by its streams.
#[derive(Clone, Debug)]
pub(crate) struct ClientTransport(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    stream: MaybeTlsStream,
    /// Bytes that were read before the `h2` handshake.
    read_ahead: Vec<u8>,
    outgoing: Vec<u8>,
    /// Whether the socket has accepted data since the last check.
    wrote_data: bool,
    /// Frame header parsers for both directions.
    inbound_frames: FrameHeaderReader,
    outbound_frames: FrameHeaderReader,
    allowance: FrameBudget,
    behavior: ClientBehavior,
    /// See [`ClientTransport::take_rejections`].
    rejections: Vec<(u32, StreamRejection)>,
    /// Incremented each time all queued body data has been flushed.
    round: u64,
    stream_count: usize,
    /// Body bytes queued in the current round.
    queued_bytes: usize,
    /// Streams waiting for the next round, in FIFO order.
    waiters: VecDeque<Waker>,
    /// Set once nothing more will be written.
    closed: bool,
}

impl ClientTransport {
    /// `read_ahead` contains the bytes already read from `stream`, starting with the preface.
    pub(crate) fn new(stream: MaybeTlsStream, read_ahead: Vec<u8>) -> ClientTransport {
        ClientTransport(Arc::new(Mutex::new(State {
            stream,
            read_ahead,
            outgoing: Vec::new(),
            wrote_data: false,
            inbound_frames: FrameHeaderReader::for_client(),
            outbound_frames: FrameHeaderReader::for_server(),
            allowance: FrameBudget::new(time::now()),
            behavior: ClientBehavior::default(),
            rejections: Vec::new(),
            round: 0,
            stream_count: 0,
            queued_bytes: 0,
            waiters: VecDeque::new(),
            closed: false,
        })))
    }

    /// The I/O handle for the `h2` crate.
    pub(crate) fn io(&self) -> ClientTransportIo {
        ClientTransportIo(self.clone())
    }

    /// Writes the buffered frames to the socket, then starts the next write round by waking streams
    /// that wait for a new quota. Call this after each poll of the `h2` connection.
    ///
    /// # Errors
    /// The connection is broken.
    pub(crate) fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_flush(cx))?;
        if state.queued_bytes > 0 {
            (state.round, state.queued_bytes) = (state.round + 1, 0);
        }
        if state.waiters.is_empty() {
            return Poll::Ready(Ok(()));
        }
        let wake_count = state.waiters.len().min(MAX_WAKEUPS_PER_ROUND);
        let wakers: Vec<_> = state.waiters.drain(..wake_count).collect();
        if !state.waiters.is_empty() {
            // Poll again, because the woken streams may have ended and would not trigger another
            // round.
            cx.waker().wake_by_ref();
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }

    /// Whether any frames are waiting to be written.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.0.lock().outgoing.is_empty()
    }

    /// Marks the connection as closed and wakes all waiting streams.
    pub(crate) fn close(&self) {
        let waiters = {
            let mut state = self.0.lock();
            state.closed = true;
            std::mem::take(&mut state.waiters)
        };
        waiters.into_iter().for_each(Waker::wake);
    }

    /// Calls `inspect` with the connection's TLS session, if it has one.
    pub(crate) fn with_tls_session<T>(&self, inspect: impl FnOnce(Option<&Session>) -> T) -> T {
        inspect(self.0.lock().stream.tls_session())
    }

    /// The client behavior observed so far.
    pub(crate) fn behavior(&self) -> ClientBehavior {
        self.0.lock().behavior
    }

    /// Takes the IDs of streams that the `h2` crate appears to have rejected itself, each with
    /// the reason inferred from the frame that it sent.
    pub(crate) fn take_rejections(&self) -> Vec<(u32, StreamRejection)> {
        std::mem::take(&mut self.0.lock().rejections)
    }

    /// Whether the socket has accepted data since the last call.
    pub(crate) fn take_write_activity(&self) -> bool {
        std::mem::take(&mut self.0.lock().wrote_data)
    }

    /// Returns the underlying stream if this is the last reference.
    pub(crate) fn into_stream(self) -> Option<MaybeTlsStream> {
        Arc::into_inner(self.0).map(|state| state.into_inner().stream)
    }

    /// Records that a backend is consuming a large request body.
    pub(super) fn record_large_upload(&self) {
        self.0.lock().behavior.has_large_upload = true;
    }

    /// Increments the stream count if `opened`, and decrements it otherwise.
    pub(super) fn update_stream_count(&self, opened: bool) {
        let stream_count = &mut self.0.lock().stream_count;
        *stream_count = if opened { *stream_count + 1 } else { stream_count.saturating_sub(1) };
    }

    /// Ready with the number of body bytes that a stream may still queue before the next flush (in
    /// this round). `quota` tracks that stream's usage. The streams share each round's budget
    /// equally.
    pub(super) fn poll_quota(&self, cx: &mut Context<'_>, quota: &mut StreamQuota) -> Poll<usize> {
        let state = self.0.lock();
        if quota.round != state.round {
            *quota = StreamQuota { round: state.round, used: 0, waiting_in_round: None };
        }
        let max_bytes = (MAX_QUEUED_PER_ROUND / state.stream_count.max(1)).max(MIN_STREAM_QUOTA);
        if state.closed {
            // Let the `h2` crate report the error.
            return Poll::Ready(usize::MAX);
        }
        if state.queued_bytes < MAX_QUEUED_PER_ROUND && quota.used < max_bytes {
            return Poll::Ready(max_bytes - quota.used);
        }
        drop(state);
        self.wait_for_next_round(cx, quota);
        Poll::Pending
    }

    /// Registers the task for a wakeup after the next flush of the connection, at most once per
    /// flush. If the connection is closed, the task is woken immediately.
    pub(super) fn wait_for_next_round(&self, cx: &Context<'_>, quota: &mut StreamQuota) {
        let mut state = self.0.lock();
        if state.closed {
            cx.waker().wake_by_ref();
        } else if quota.waiting_in_round.replace(state.round) != Some(state.round) {
            state.waiters.push_back(cx.waker().clone());
        }
    }

    /// Records that a stream queued `length` body bytes.
    pub(super) fn record_queued(&self, length: usize, quota: &mut StreamQuota) {
        quota.used += length;
        self.0.lock().queued_bytes += length;
    }
}

impl State {
    /// Writes `outgoing` to the socket. Once emptied, the buffer is returned to the thread for
    /// reuse.
    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut written = 0;
        let result = loop {
            let rest = &self.outgoing[written..];
            if rest.is_empty() {
                break RelayIo::poll_flush(&mut self.stream, cx);
            }
            match RelayIo::poll_write(&mut self.stream, cx, rest) {
                Poll::Ready(Ok(0)) => break Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(len)) => written += len,
                Poll::Ready(Err(error)) => break Poll::Ready(Err(error)),
                Poll::Pending => break Poll::Pending,
            }
        };
        self.wrote_data |= written > 0;
        if written < self.outgoing.len() {
            self.outgoing.drain(..written);
        } else if written > 0 {
            self.outgoing.clear();
            SPARE_BUFFER.set(std::mem::take(&mut self.outgoing));
        }
        result
    }

    /// Ready with the free space in the output buffer, flushing it if it is full.
    fn poll_free_space(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.outgoing.len() >= MAX_OUTGOING_BYTES {
            ready!(self.poll_flush(cx))?;
        }
        if self.outgoing.capacity() == 0 {
            self.outgoing = SPARE_BUFFER.take();
        }
        Poll::Ready(Ok(MAX_OUTGOING_BYTES.saturating_sub(self.outgoing.len()).max(1)))
    }

    /// Charges the frames in `bytes` to the budget that protects against frame floods. Returns
    /// `false` if the client has exceeded that budget.
    fn charge_received_frames(&mut self, bytes: &[u8]) -> bool {
        let State { inbound_frames, allowance, behavior, .. } = self;
        inbound_frames
            .read(bytes, |head| behavior.flooded |= !allowance.try_spend(head.cost(), time::now));
        !self.behavior.flooded
    }

    /// Buffers outgoing bytes and inspects their frame headers, to adjust the client's flood
    /// protection budget and to record the streams that the `h2` crate has rejected.
    fn buffer_output(&mut self, bytes: &[u8]) {
        self.outgoing.extend_from_slice(bytes);
        let State { outbound_frames, allowance, behavior, rejections, .. } = self;
        outbound_frames.read(bytes, |head| {
            match head.budget_change() {
                BudgetChange::Credit(amount) => allowance.credit(amount),
                BudgetChange::Debit(amount) => {
                    behavior.flooded |= !allowance.try_spend(amount, time::now)
                }
            }
            rejections.extend(head.rejection().map(|rejection| (head.stream, rejection)));
        });
    }
}

/// The `AsyncRead` and `AsyncWrite` handle that [`ClientTransport::io`] returns.
#[derive(Debug)]
pub(crate) struct ClientTransportIo(ClientTransport);

impl AsyncRead for ClientTransportIo {
    /// Returns the read-ahead bytes first, then reads the socket. Stays pending forever once the
    /// client has exceeded its frame budget.
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.0.0.lock();
        if state.behavior.flooded {
            return Poll::Pending;
        }
        let filled_before = buf.filled().len();
        if state.read_ahead.is_empty() {
            ready!(Pin::new(&mut state.stream).poll_read(cx, buf))?;
        } else {
            let len = state.read_ahead.len().min(buf.remaining());
            buf.put_slice(&state.read_ahead[..len]);
            state.read_ahead.drain(..len);
            if state.read_ahead.is_empty() {
                state.read_ahead = Vec::new();
            }
        }
        if state.charge_received_frames(&buf.filled()[filled_before..]) {
            return Poll::Ready(Ok(()));
        }
        // The connection task detects the flood after this round.
        buf.set_filled(filled_before);
        Poll::Pending
    }
}

impl AsyncWrite for ClientTransportIo {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.0.lock();
        let len = ready!(state.poll_free_space(cx))?.min(bytes.len());
        state.buffer_output(&bytes[..len]);
        Poll::Ready(Ok(len))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.0.0.lock();
        let free_space = ready!(state.poll_free_space(cx))?;
        let mut len = 0;
        for part in parts {
            let length = part.len().min(free_space - len);
            state.buffer_output(&part[..length]);
            len += length;
        }
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing, because [`ClientTransport::poll_flush`] flushes at the end of the round.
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

    async fn connected_transport() -> (TcpStream, ClientTransport) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        (client, ClientTransport::new(accepted.into(), b"ahead".to_vec()))
    }

    #[tokio::test]
    async fn writes_are_batched_until_the_transport_is_flushed() {
        let (mut client, transport) = connected_transport().await;
        let mut io = transport.io();
        let mut read_ahead = [0; 5];
        io.read_exact(&mut read_ahead).await.unwrap();
        assert_eq!(&read_ahead, b"ahead");
        io.write_all(b"one ").await.unwrap();
        io.flush().await.unwrap();
        io.write_all(b"two").await.unwrap();
        assert_eq!(client.try_read(&mut [0; 8]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        poll_fn(|cx| transport.poll_flush(cx)).await.unwrap();
        let mut received = [0; 8];
        assert_eq!(
            (client.read(&mut received).await.unwrap(), &received[..7]),
            (7, &b"one two"[..])
        );
        assert!(transport.take_write_activity() && !transport.take_write_activity());
        drop(io);
        assert!(transport.into_stream().is_some());
    }

    /// Buffering is bounded for any number of streams and any read speed.
    #[tokio::test]
    async fn streams_wait_while_the_socket_is_full() {
        let (mut client, transport) = connected_transport().await;
        let mut io = transport.io();
        let fill_socket = async {
            loop {
                io.write_all(&[0; 64 * 1024]).await.unwrap();
                poll_fn(|cx| transport.poll_flush(cx)).await.unwrap();
            }
        };
        assert!(tokio::time::timeout(Duration::from_millis(50), fill_socket).await.is_err());
        let mut quota = StreamQuota::default();
        assert_eq!(poll_fn(|cx| transport.poll_quota(cx, &mut quota)).await, MAX_QUEUED_PER_ROUND);
        transport.record_queued(MAX_QUEUED_PER_ROUND, &mut quota);
        let mut other_quota = StreamQuota::default();
        let mut quota_wait = Box::pin(poll_fn(|cx| transport.poll_quota(cx, &mut other_quota)));
        assert!(poll_fn(|cx| Poll::Ready(quota_wait.as_mut().poll(cx).is_pending())).await);
        let reading = async {
            let mut bytes = vec![0; 1 << 20];
            while client.read(&mut bytes).await.unwrap() > 0 {}
        };
        tokio::select! {
            () = reading => panic!("unexpected EOF"),
            () = async {
                poll_fn(|cx| transport.poll_flush(cx)).await.unwrap();
                quota_wait.await;
            } => {}
        }
    }
}
