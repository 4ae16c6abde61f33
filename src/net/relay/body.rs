//! Transfers one message body from one stream to another.
//!
//! A body ends before its connection does, and the bytes after it stay on the stream. Unmodified
//! bodies move as in a relay, with `splice` when they are large. A caller that has to inspect or
//! change the bytes uses [`BodyTransfer::poll_read`] instead.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use tokio::task::yield_now;

use super::buffer::with_shared_buffer;
pub(crate) use super::direction::TransferError;
use super::direction::{Direction, TURN};
use super::message_stream::MessageStream;
use super::pace::Pacers;
use super::transport::RelayIo as _;

/// The transfer of one body.
pub(crate) struct BodyTransfer<'a> {
    direction: Direction<'a>,
    /// Bytes still to be read, or `None` if the body ends with its connection.
    remaining: Option<u64>,
    active: bool,
}

impl<'a> BodyTransfer<'a> {
    /// A body that ends with its connection, unless [`BodyTransfer::set_length`] is called.
    pub(crate) fn until_close() -> Self {
        BodyTransfer { direction: Direction::new([None; 3]), remaining: None, active: false }
    }

    /// Ends the body after `length` more bytes.
    pub(crate) fn set_length(&mut self, length: u64) {
        self.remaining = Some(length);
        self.direction.expect_length(length);
    }

    /// Limits the transfer to the rate of the slowest of `pacers`.
    pub(crate) fn paced(mut self, pacers: Pacers<'a>) -> Self {
        self.direction.set_pacers(pacers);
        self
    }

    /// Whether [`BodyTransfer::poll`] is waiting for the destination rather than the source.
    pub(crate) fn is_stuck(&self) -> bool {
        self.direction.is_stuck()
    }

    /// Bytes that [`BodyTransfer::poll`] has delivered.
    pub(crate) fn moved(&self) -> u64 {
        self.direction.moved()
    }

    /// Whether bytes moved, or a pacer held them back, since the last call.
    pub(crate) fn take_active(&mut self) -> bool {
        std::mem::take(&mut self.active)
    }

    /// Copies the body. Ready when `to` has all of it and everything that was sent before it.
    /// Neither stream is closed. It may be polled again after success, but not after an error.
    ///
    /// # Errors
    /// One side failed. Whatever `to` had sent before it failed can still be read.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut MessageStream,
        to: &mut MessageStream,
    ) -> Poll<Result<(), TransferError>> {
        let done = ready!(self.poll_copy(cx, from, to));
        // The next message may be shorter than a batch.
        if let Some(from) = from.socket() {
            self.direction.end_batches(from);
        }
        if let Err(TransferError::Write(error)) = &done {
            to.record_error(error);
        }
        Poll::Ready(done)
    }

    /// Reads at most `max` bytes when the pacers allow it, and passes them to `consume`. No bytes
    /// means that the source has ended. `consume` returns how many bytes it used, and the rest
    /// stays on the stream. It must not read from any stream.
    ///
    /// # Errors
    /// The source failed.
    pub(crate) fn poll_read<T>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut MessageStream,
        max: usize,
        consume: impl FnOnce(&mut Context<'_>, &mut MessageStream, &mut [u8]) -> (usize, T),
    ) -> Poll<io::Result<T>> {
        let allowed = ready!(self.direction.poll_turn(cx, &mut self.active)).min(max);
        with_shared_buffer(|buffer| {
            let read = ready!(from.poll_read(cx, buffer, allowed))?;
            let (used, result) = consume(cx, from, &mut buffer[..read]);
            if used < read {
                from.put_back(&buffer[used..read]);
            }
            self.active = true;
            self.direction.charge(used);
            Poll::Ready(Ok(result))
        })
    }

    fn poll_copy(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut MessageStream,
        to: &mut MessageStream,
    ) -> Poll<Result<(), TransferError>> {
        let mut budget = TURN;
        loop {
            let flushed = self.direction.poll_flush(cx, to, &mut self.active);
            ready!(flushed).map_err(TransferError::Write)?;
            if self.remaining == Some(0) {
                return Poll::Ready(Ok(()));
            }
            if budget == 0 {
                return yield_to_reactor(cx);
            }
            let active = &mut self.active;
            let read = ready!(self.direction.poll_once(cx, from, to, self.remaining, active))?;
            self.remaining = match self.remaining {
                remaining if read > 0 => remaining.map(|remaining| remaining - read as u64),
                // Over TLS a close can be forged, and a reset can look like a close.
                None if from.was_whole(false) => Some(0),
                _ => return Poll::Ready(Err(TransferError::Truncated)),
            };
            budget = budget.saturating_sub(read);
        }
    }
}

/// Lets tasks with ready sockets run first. A task that wakes itself directly is polled dozens of
/// times before the runtime checks any socket.
pub(crate) fn yield_to_reactor<T>(cx: &mut Context<'_>) -> Poll<T> {
    let _ = pin!(yield_now()).poll(cx);
    Poll::Pending
}

#[cfg(test)]
mod tests;
