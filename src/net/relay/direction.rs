//! One direction of a relay: read, pass on, and keep aside what the other side cannot take yet.
//!
//! ```text
//!   Open ── end read ──▶ Ending ── all passed on, end passed on ──▶ Over
//! ```

use std::io;
use std::task::{Context, Poll, ready};

use tokio::io::Interest;
use tokio::net::TcpStream;

use super::batch::Batching;
use super::buffer::with_shared_buffer;
use super::pace::{Pace, Pacers};
use super::splice::{self, PIPE_SIZE, Pipe};
use super::transport::RelayIo;

/// Bytes that a direction moves before it lets other connections of the thread have their turn.
pub(super) const TURN: usize = 512 * 1024;
/// A direction that has carried this much may move in bulk…
const BULK_AFTER: u64 = 1024 * 1024;
/// …when reads come at least this full; small messages are cheaper to copy than to splice.
const BULK_READ: usize = 32 * 1024;
/// A direction that has carried this much may wait for whole batches.
const BATCHES_AFTER: u64 = 16 * 1024 * 1024;
/// A splice that brings less than this ends the bulk.
const BULK_LEAST: usize = 8 * 1024;

/// Why bytes could not be carried on.
#[derive(Debug)]
pub(crate) enum TransferError {
    /// The side that they come from failed.
    Read(io::Error),
    /// The side that they go to failed.
    Write(io::Error),
    /// The source has ended before what it had to send. Not for a relay, where any end is right.
    Truncated,
}

/// Whether a write failed because its socket was reset before it had ended. The kernel tells that
/// once; reading the socket ends afterwards as if in order.
pub(super) fn is_reset(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::NotConnected)
}

/// Whether `bytes` that are to come are enough to move them in bulk.
fn is_bulk(bytes: u64) -> bool {
    bytes >= BULK_AFTER
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Open,
    Ending,
    Over,
}

/// What the other side could not take at once.
enum Stash {
    Bytes { bytes: Box<[u8]>, passed: usize },
    Piped(Pipe),
}

/// One direction of a relay.
pub(super) struct Direction<'a> {
    stage: Stage,
    ended: bool,
    /// Its source was reset, which a write to that socket has reported.
    reset: bool,
    /// Something waits for the other side to take it.
    stuck: bool,
    bulk: bool,
    moved: u64,
    stash: Option<Box<Stash>>,
    pace: Option<Box<Pace<'a>>>,
    batching: Option<Box<Batching>>,
}

impl<'a> Direction<'a> {
    pub(super) fn new(pacers: Pacers<'a>) -> Self {
        Direction {
            stage: Stage::Open,
            ended: false,
            reset: false,
            stuck: false,
            bulk: false,
            moved: 0,
            stash: None,
            pace: Pace::of(pacers).map(Box::new),
            batching: None,
        }
    }

    /// Holds it to the pace of `pacers`, with what has moved so far.
    pub(super) fn set_pacers(&mut self, pacers: Pacers<'a>) {
        self.pace = Pace::of(pacers).map(Box::new);
        self.charge(usize::try_from(self.moved).unwrap_or(usize::MAX));
    }

    /// Records that `length` bytes are to come, so that many go in bulk from the first one.
    pub(super) fn expect_length(&mut self, length: u64) {
        self.bulk = is_bulk(length);
    }

    /// Nothing more will move.
    pub(super) fn is_over(&self) -> bool {
        self.stage == Stage::Over
    }

    /// Its source has sent its end.
    pub(super) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Records that its source was reset: an end that is read from now on is none.
    pub(super) fn record_reset(&mut self) {
        self.reset = !self.ended;
    }

    /// Its source was reset before its end was read.
    pub(super) fn was_reset(&self) -> bool {
        self.reset
    }

    /// Something waits for the other side to take it; nothing is read meanwhile.
    pub(super) fn is_stuck(&self) -> bool {
        self.stuck
    }

    /// Bytes delivered.
    pub(super) fn moved(&self) -> u64 {
        self.moved
    }

    /// Moves what can be moved now. `last`: the other direction is over in order, so that closing
    /// signals the end and no call is spent on it. Sets `active` when anything moved.
    pub(super) fn poll<F: RelayIo, T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut F,
        to: &mut T,
        last: bool,
        active: &mut bool,
    ) -> Poll<Result<(), TransferError>> {
        let polled = self.poll_moving(cx, from, to, last, active);
        if polled.is_ready() {
            self.stage = Stage::Over;
            self.stash = None;
        }
        polled
    }

    fn poll_moving<F: RelayIo, T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut F,
        to: &mut T,
        last: bool,
        active: &mut bool,
    ) -> Poll<Result<(), TransferError>> {
        let mut turn = TURN;
        loop {
            ready!(self.poll_flush(cx, to, active)).map_err(TransferError::Write)?;
            match self.stage {
                Stage::Open => {}
                Stage::Ending if last && to.close_signals_end() => return Poll::Ready(Ok(())),
                Stage::Ending => {
                    return Poll::Ready(match ready!(to.poll_end(cx, from.was_whole(false))) {
                        Err(error) if is_reset(&error) => Err(TransferError::Write(error)),
                        // A side that cannot be sent an end is gone, and the other direction will
                        // report it.
                        _ => Ok(()),
                    });
                }
                Stage::Over => return Poll::Ready(Ok(())),
            }
            if turn == 0 {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let read = ready!(self.poll_once(cx, from, to, None, active))?;
            turn = turn.saturating_sub(read);
            if read == 0 && self.reset && !from.was_whole(true) {
                return Poll::Ready(Err(TransferError::Read(
                    io::ErrorKind::ConnectionReset.into(),
                )));
            }
            if read == 0 {
                self.ended = true;
                self.stage = Stage::Ending;
            }
        }
    }

    /// Ready when the other side has all that was read.
    pub(super) fn poll_flush<T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut T,
        active: &mut bool,
    ) -> Poll<io::Result<()>> {
        self.stuck = true;
        if self.stash.is_some() {
            ready!(self.poll_stash(cx, to, active))?;
        }
        ready!(to.poll_flush(cx))?;
        self.stuck = false;
        Poll::Ready(Ok(()))
    }

    /// Moves what one read brings, after [`Self::poll_flush`]; at most `left` bytes, where it is
    /// known how many are to come. Zero: the source has ended.
    pub(super) fn poll_once<F: RelayIo, T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut F,
        to: &mut T,
        left: Option<u64>,
        active: &mut bool,
    ) -> Poll<Result<usize, TransferError>> {
        let most = ready!(self.poll_turn(cx, active));
        let most = left.map_or(most, |left| usize::try_from(left).map_or(most, |n| n.min(most)));
        let read = match (from.bare(), to.bare()) {
            (Some(from), Some(to)) if self.bulk => {
                ready!(self.poll_splice(cx, from, to, most, left))?
            }
            _ => ready!(self.poll_copy(cx, from, to, most, left))?,
        };
        *active = true;
        self.charge(read);
        Poll::Ready(Ok(read))
    }

    /// Ready, with the most bytes to read, when the pacers allow a read.
    pub(super) fn poll_turn(&mut self, cx: &mut Context<'_>, active: &mut bool) -> Poll<usize> {
        match &mut self.pace {
            None => Poll::Ready(usize::MAX),
            Some(pace) => pace.poll_turn(cx, active),
        }
    }

    /// Charges the pacers for `read` bytes.
    pub(super) fn charge(&mut self, read: usize) {
        if read > 0
            && let Some(pace) = &mut self.pace
        {
            pace.charge(read);
        }
    }

    /// Reads into the thread's buffer and writes from it. Zero: the source has ended.
    fn poll_copy<F: RelayIo, T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut F,
        to: &mut T,
        most: usize,
        left: Option<u64>,
    ) -> Poll<Result<usize, TransferError>> {
        with_shared_buffer(|shared| {
            let read = ready!(from.poll_read(cx, shared, most)).map_err(TransferError::Read)?;
            if read == 0 {
                return Poll::Ready(Ok(0));
            }
            self.pass_on(cx, to, &shared[..read]).map_err(TransferError::Write)?;
            let much = self.moved >= BULK_AFTER || left.is_some_and(is_bulk);
            self.bulk = much && read >= BULK_READ;
            Poll::Ready(Ok(read))
        })
    }

    /// Writes `bytes`, and keeps aside what the other side does not take at once. Nothing must be
    /// kept from before.
    pub(super) fn pass_on<T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut T,
        bytes: &[u8],
    ) -> io::Result<()> {
        let taken = match to.poll_write(cx, bytes) {
            Poll::Ready(taken) => taken?,
            Poll::Pending => 0,
        };
        self.moved += taken as u64;
        if taken < bytes.len() {
            let bytes = bytes[taken..].into();
            self.stash = Some(Box::new(Stash::Bytes { bytes, passed: 0 }));
        }
        Ok(())
    }

    /// Moves bytes through a pipe of the thread, or as [`Self::poll_copy`] when there is none. The
    /// pipe goes back as soon as it is empty, so only a slow reader holds one.
    fn poll_splice(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut TcpStream,
        to: &mut TcpStream,
        most: usize,
        left: Option<u64>,
    ) -> Poll<Result<usize, TransferError>> {
        loop {
            match from.poll_read_ready(cx) {
                Poll::Ready(ready) => ready.map_err(TransferError::Read)?,
                Poll::Pending => {
                    if let Some(batching) = &mut self.batching {
                        batching.poll_timeout(cx, from, self.moved);
                    }
                    return Poll::Pending;
                }
            }
            let Some(mut pipe) = splice::take() else {
                self.end_batches(from);
                return self.poll_copy(cx, from, to, most, left);
            };
            let filled = from.try_io(Interest::READABLE, || pipe.fill(from, most.min(PIPE_SIZE)));
            let read = match filled {
                Ok(0) => {
                    splice::give_back(pipe);
                    return Poll::Ready(Ok(0));
                }
                Ok(read) => read,
                Err(error) => {
                    splice::give_back(pipe);
                    if error.kind() == io::ErrorKind::WouldBlock {
                        self.expect_batch(from, left);
                        continue;
                    }
                    if splice::is_refused(&error) {
                        self.end_batches(from);
                        return self.poll_copy(cx, from, to, most, left);
                    }
                    return Poll::Ready(Err(TransferError::Read(error)));
                }
            };
            if read < BULK_LEAST {
                self.bulk = false;
                self.end_batches(from);
            }
            match to.try_io(Interest::WRITABLE, || pipe.empty(to)) {
                Ok(taken) => self.moved += taken as u64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(TransferError::Write(error))),
            }
            if pipe.held() == 0 {
                splice::give_back(pipe);
            } else {
                self.stash = Some(Box::new(Stash::Piped(pipe)));
            }
            return Poll::Ready(Ok(read));
        }
    }

    /// The source of a bulk is empty for now. A paced one is not to be batched: it comes in quanta.
    fn expect_batch(&mut self, from: &TcpStream, left: Option<u64>) {
        if left.is_some_and(|left| !is_bulk(left)) {
            // A whole batch may not come any more.
            self.end_batches(from);
        } else if self.moved >= BATCHES_AFTER && self.pace.is_none() {
            let batching = self.batching.get_or_insert_with(|| Box::new(Batching::new()));
            batching.expect(from, self.moved);
        }
    }

    /// Copying follows, which is woken by any byte.
    pub(super) fn end_batches(&mut self, from: &TcpStream) {
        if let Some(batching) = &mut self.batching {
            batching.stop(from, self.moved);
        }
    }

    /// Passes on what was kept aside; ready when nothing is left.
    fn poll_stash<T: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut T,
        active: &mut bool,
    ) -> Poll<io::Result<()>> {
        while let Some(stash) = &mut self.stash {
            let (taken, left) = match &mut **stash {
                Stash::Bytes { bytes, passed } => {
                    let taken = ready!(to.poll_write(cx, &bytes[*passed..]))?;
                    if taken == 0 {
                        return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                    }
                    *passed += taken;
                    (taken, bytes.len() - *passed)
                }
                Stash::Piped(pipe) => {
                    // Nothing but a socket was piped to.
                    let Some(to) = to.socket() else {
                        return Poll::Ready(Err(io::ErrorKind::Unsupported.into()));
                    };
                    ready!(to.poll_write_ready(cx))?;
                    match to.try_io(Interest::WRITABLE, || pipe.empty(to)) {
                        Ok(taken) => (taken, pipe.held()),
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                        Err(error) => return Poll::Ready(Err(error)),
                    }
                }
            };
            self.moved += taken as u64;
            *active = true;
            if left == 0
                && let Some(done) = self.stash.take()
                && let Stash::Piped(pipe) = *done
            {
                splice::give_back(pipe);
            }
        }
        Poll::Ready(Ok(()))
    }
}
