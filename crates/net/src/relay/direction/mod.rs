//! One direction of a relay. It reads, writes, and buffers whatever the destination cannot accept
//! yet.
//!
//! ```text
//! Open ── EOF read ──▶ Ending ── data and EOF forwarded ──▶ Finished
//! ```

mod splicing;

use std::io;
use std::task::{Context, Poll, ready};

use tokio::io::Interest;
use tokio::task::coop::has_budget_remaining;

use super::batch::Batching;
use super::buffer::with_sized_buffer;
use super::pace::{Pacers, Throttle};
use super::splice::{self, Pipe};
use super::transport::RelayIo;
use crate::write_size::{DEFAULT_WRITE_SIZE, write_size};

/// Bytes to transfer before yielding to the thread's other connections.
pub const YIELD_BUDGET: usize = 512 * 1024;
/// Bytes after which a stream of unknown length may switch to bulk mode.
const BULK_THRESHOLD: u64 = 1024 * 1024;
/// Minimum remainder of a body for bulk mode. Below it, `splice` saves little.
const BULK_MIN_REMAINING: u64 = 64 * 1024;
/// Minimum read size for switching to bulk mode. Small messages are cheaper to copy.
const BULK_MIN_READ: usize = 32 * 1024;

/// The reason that a transfer failed.
#[derive(Debug)]
pub enum TransferError {
    /// Reading from the source failed.
    Read(io::Error),
    /// Writing to the destination failed.
    Write(io::Error),
    /// The source ended before the expected length. This does not apply to raw relays, where EOF is
    /// always valid.
    Truncated,
}

/// Whether a write error means that the peer reset the connection before closing it. The kernel
/// reports a reset only once, and later reads look like a clean EOF.
pub fn is_reset(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::NotConnected)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Open,
    Ending,
    Finished,
}

/// Data that the destination has not accepted yet.
enum PendingWrite {
    Bytes { bytes: Box<[u8]>, offset: usize },
    Piped(Pipe),
}

/// One direction of a relay.
pub struct Direction<'a> {
    stage: Stage,
    read_eof: bool,
    /// Whether a write to the source's socket reported a reset.
    source_reset: bool,
    /// Whether data is waiting for the destination to become writable.
    write_blocked: bool,
    /// Bulk mode: plain sockets are spliced, and other streams are copied in larger chunks.
    is_bulk: bool,
    /// Whether the last poll left the task's waker with the source, and waits for nothing else.
    awaits_input: bool,
    /// Whether `TCP_NODELAY` has yet to be set on the destination.
    lacks_nodelay: bool,
    bytes_transferred: u64,
    pending_write: Option<Box<PendingWrite>>,
    throttle: Option<Box<Throttle<'a>>>,
    batching: Option<Box<Batching>>,
}

impl<'a> Direction<'a> {
    /// Creates an open direction whose rate is limited by `pacers`.
    pub fn new(pacers: Pacers<'a>) -> Self {
        Direction {
            stage: Stage::Open,
            read_eof: false,
            source_reset: false,
            write_blocked: false,
            is_bulk: false,
            awaits_input: false,
            lacks_nodelay: false,
            bytes_transferred: 0,
            pending_write: None,
            throttle: Throttle::new(pacers).map(Box::new),
            batching: None,
        }
    }

    /// Applies `pacers` and charges them for the bytes transferred so far.
    pub fn set_pacers(&mut self, pacers: Pacers<'a>) {
        self.throttle = Throttle::new(pacers).map(Box::new);
        self.charge(usize::try_from(self.bytes_transferred).unwrap_or(usize::MAX));
    }

    /// Announces that `length` bytes will follow, so that a large transfer is spliced from the
    /// start.
    pub fn expect_length(&mut self, length: u64) {
        self.is_bulk = length >= BULK_MIN_REMAINING;
    }

    /// Sets `TCP_NODELAY` on the destination, a new connection, before the second write. Nagle's
    /// algorithm holds data back only while an earlier small segment is unacknowledged, so a
    /// connection with one write never needs that system call.
    pub(super) fn postpone_nodelay(&mut self) {
        self.lacks_nodelay = true;
    }

    /// Whether this direction has finished.
    pub(super) fn is_finished(&self) -> bool {
        self.stage == Stage::Finished
    }

    /// Whether EOF has been read from the source.
    pub(super) fn has_read_eof(&self) -> bool {
        self.read_eof
    }

    /// Records that the source was reset, so that a later EOF counts as truncation.
    pub(super) fn record_reset(&mut self) {
        self.source_reset = !self.read_eof;
    }

    /// Whether the source was reset before EOF.
    pub(super) fn was_reset(&self) -> bool {
        self.source_reset
    }

    /// Whether reading is paused because the destination is not writable.
    pub fn is_write_blocked(&self) -> bool {
        self.write_blocked
    }

    /// Returns the number of bytes written to the destination.
    pub fn bytes_transferred(&self) -> u64 {
        self.bytes_transferred
    }

    /// Whether polling again with the same waker would have no effect, because the direction has
    /// finished or its plain socket has received nothing. This takes no system call and no lock.
    #[inline]
    pub(super) fn is_idle(&self, from: &mut impl RelayIo) -> bool {
        if !self.awaits_input {
            return self.is_finished();
        }
        from.plain_socket().is_some_and(|from| from.try_io(Interest::READABLE, || Ok(())).is_err())
    }

    /// Transfers as much as possible, and sets `active` if there was progress. `is_last` means that
    /// the other direction finished cleanly, so closing the socket signals EOF and the `shutdown`
    /// call can be skipped.
    pub(super) fn poll<F: RelayIo, T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut F,
        to: &mut T,
        is_last: bool,
        active: &mut bool,
    ) -> Poll<Result<(), TransferError>> {
        self.awaits_input = false;
        let polled = self.poll_transfer(cx, from, to, is_last, active);
        if polled.is_ready() {
            self.stage = Stage::Finished;
            self.pending_write = None;
        }
        polled
    }

    /// Copies from `from` to `to` until EOF, then forwards the EOF. Sets `active` on progress.
    /// `is_last` means that the other direction is done, so that closing the socket can signal EOF.
    fn poll_transfer<F: RelayIo, T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut F,
        to: &mut T,
        is_last: bool,
        active: &mut bool,
    ) -> Poll<Result<(), TransferError>> {
        let mut budget = YIELD_BUDGET;
        loop {
            ready!(self.poll_flush(cx, to, active)).map_err(TransferError::Write)?;
            match self.stage {
                Stage::Open => {}
                Stage::Ending if is_last && to.close_signals_end() => return Poll::Ready(Ok(())),
                Stage::Ending => {
                    return Poll::Ready(
                        match ready!(to.poll_end(cx, from.is_input_complete(false))) {
                            Err(error) if is_reset(&error) => Err(TransferError::Write(error)),
                            // The destination has disconnected, which the other direction will report.
                            _ => Ok(()),
                        },
                    );
                }
                Stage::Finished => return Poll::Ready(Ok(())),
            }
            // Yield, so that a fast transfer does not starve the thread's other connections.
            if budget == 0 {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let Poll::Ready(read) = self.poll_transfer_chunk(cx, from, to, None, active) else {
                // Pacing and batching have timers. A read that has used up the task's cooperative
                // budget yields without storing the waker.
                self.awaits_input =
                    self.throttle.is_none() && !self.is_bulk && has_budget_remaining();
                return Poll::Pending;
            };
            let read = read?;
            budget = budget.saturating_sub(read);
            // The kernel reports a reset only once, and later reads look like a clean EOF.
            if read == 0 && self.source_reset && !from.is_input_complete(true) {
                return Poll::Ready(Err(TransferError::Read(
                    io::ErrorKind::ConnectionReset.into(),
                )));
            }
            if read == 0 {
                self.read_eof = true;
                self.stage = Stage::Ending;
            }
        }
    }

    /// Writes all buffered data to the destination.
    pub fn poll_flush<T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut T,
        active: &mut bool,
    ) -> Poll<io::Result<()>> {
        // The flag stays set if either of the following steps returns early.
        self.write_blocked = true;
        if self.pending_write.is_some() {
            ready!(self.poll_pending_write(cx, to, active))?;
        }
        ready!(to.poll_flush(cx))?;
        self.write_blocked = false;
        Poll::Ready(Ok(()))
    }

    /// Transfers the result of one read. Call [`Self::poll_flush`] first. `remaining` is the number of
    /// bytes remaining, if known. Returns 0 at EOF.
    pub fn poll_transfer_chunk<F: RelayIo, T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut F,
        to: &mut T,
        remaining: Option<u64>,
        active: &mut bool,
    ) -> Poll<Result<usize, TransferError>> {
        let max_len = ready!(self.poll_read_quota(cx, active));
        let max_len = remaining.map_or(max_len, |remaining| {
            usize::try_from(remaining).map_or(max_len, |n| n.min(max_len))
        });
        let read = match (from.plain_socket(), to.plain_socket()) {
            (Some(from), Some(to)) if self.is_bulk => {
                ready!(self.poll_splice(cx, from, to, max_len, remaining))?
            }
            _ => ready!(self.poll_copy(cx, from, to, max_len, remaining))?,
        };
        *active = true;
        self.charge(read);
        Poll::Ready(Ok(read))
    }

    /// Waits until the pacers allow a read, and returns its maximum size.
    pub fn poll_read_quota(&mut self, cx: &mut Context<'_>, active: &mut bool) -> Poll<usize> {
        match &mut self.throttle {
            None => Poll::Ready(usize::MAX),
            Some(throttle) => throttle.poll_read_quota(cx, active),
        }
    }

    /// Counts `read` bytes against the bandwidth limits, if there are any.
    pub fn charge(&mut self, read: usize) {
        if read > 0
            && let Some(throttle) = &mut self.throttle
        {
            throttle.charge(read);
        }
    }

    /// Copies through the thread's buffer. Returns 0 at EOF.
    fn poll_copy<F: RelayIo, T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut F,
        to: &mut T,
        max_len: usize,
        remaining: Option<u64>,
    ) -> Poll<Result<usize, TransferError>> {
        let max_len = max_len.min(to.preferred_write_len());
        let buffer_size = match self.is_bulk.then(|| to.socket()).flatten() {
            // A TLS source needs room for a full record, however small `max_len` is.
            Some(socket) => write_size(socket, max_len).max(DEFAULT_WRITE_SIZE),
            None => DEFAULT_WRITE_SIZE,
        };
        with_sized_buffer(buffer_size, |buffer| {
            let read = ready!(from.poll_read(cx, buffer, max_len)).map_err(TransferError::Read)?;
            if read == 0 {
                return Poll::Ready(Ok(0));
            }
            self.write_or_buffer(cx, to, &buffer[..read]).map_err(TransferError::Write)?;
            let is_large = match remaining {
                Some(remaining) => remaining >= read as u64 + BULK_MIN_REMAINING,
                None => self.bytes_transferred >= BULK_THRESHOLD,
            };
            self.is_bulk = is_large && read >= BULK_MIN_READ;
            Poll::Ready(Ok(read))
        })
    }

    /// Writes `bytes` and buffers whatever the destination does not accept. There must be no
    /// pending write.
    pub(super) fn write_or_buffer<T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut T,
        bytes: &[u8],
    ) -> io::Result<()> {
        if self.lacks_nodelay && self.bytes_transferred > 0 {
            self.set_nodelay(to);
        }
        let written = match to.poll_write(cx, bytes) {
            Poll::Ready(written) => written?,
            Poll::Pending => 0,
        };
        self.bytes_transferred += written as u64;
        if written < bytes.len() {
            if self.lacks_nodelay {
                self.set_nodelay(to);
            }
            let bytes = bytes[written..].into();
            self.pending_write = Some(Box::new(PendingWrite::Bytes { bytes, offset: 0 }));
        }
        Ok(())
    }

    fn set_nodelay(&mut self, to: &impl RelayIo) {
        self.lacks_nodelay = false;
        if let Some(socket) = to.socket() {
            // This fails only for a Unix socket, which holds nothing back.
            let _ = socket.set_nodelay(true);
        }
    }

    /// Writes the pending data. Ready when none is left.
    fn poll_pending_write<T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut T,
        active: &mut bool,
    ) -> Poll<io::Result<()>> {
        while let Some(pending_write) = &mut self.pending_write {
            let (written, remaining) = match &mut **pending_write {
                PendingWrite::Bytes { bytes, offset } => {
                    let written = ready!(to.poll_write(cx, &bytes[*offset..]))?;
                    if written == 0 {
                        return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                    }
                    *offset += written;
                    (written, bytes.len() - *offset)
                }
                PendingWrite::Piped(pipe) => {
                    // Pipes are only used with socket destinations.
                    let Some(to) = to.socket() else {
                        return Poll::Ready(Err(io::ErrorKind::Unsupported.into()));
                    };
                    ready!(to.poll_write_ready(cx))?;
                    match to.try_io(Interest::WRITABLE, || pipe.drain_to(to)) {
                        Ok(written) => (written, pipe.buffered()),
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                        Err(error) => return Poll::Ready(Err(error)),
                    }
                }
            };
            self.bytes_transferred += written as u64;
            *active = true;
            if remaining == 0
                && let Some(flushed) = self.pending_write.take()
                && let PendingWrite::Piped(pipe) = *flushed
            {
                splice::release(pipe);
            }
        }
        Poll::Ready(Ok(()))
    }
}
