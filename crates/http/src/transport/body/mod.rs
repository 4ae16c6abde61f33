//! Transfers one message body from one stream to another.
//!
//! A body ends before its connection does, and the bytes after it stay on the stream. Unmodified
//! bodies move as in a relay, with `splice` when they are large. A caller that has to inspect or
//! change the bytes uses [`BodyTransfer::poll_read`] instead.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use tidegate_net::relay::buffer::with_shared_buffer;
pub use tidegate_net::relay::direction::TransferError;
use tidegate_net::relay::direction::{Direction, YIELD_BUDGET};
use tidegate_net::relay::pace::Pacers;
use tidegate_net::relay::transport::RelayIo as _;
use tokio::task::yield_now;

use super::message_stream::MessageStream;

/// The transfer of one body.
pub struct BodyTransfer<'a> {
    direction: Direction<'a>,
    /// Bytes still to be read, or `None` if the body ends with its connection.
    remaining: Option<u64>,
    active: bool,
}

impl<'a> BodyTransfer<'a> {
    /// Creates a transfer that ends at EOF, unless [`BodyTransfer::set_length`] is called.
    pub fn until_close() -> Self {
        BodyTransfer { direction: Direction::new([None; 3]), remaining: None, active: false }
    }

    /// Ends the body after `length` more bytes.
    pub fn set_length(&mut self, length: u64) {
        self.remaining = Some(length);
        self.direction.expect_length(length);
    }

    /// Limits the transfer to the rate of the slowest of `pacers`.
    pub fn with_pacers(mut self, pacers: Pacers<'a>) -> Self {
        self.direction.set_pacers(pacers);
        self
    }

    /// Whether [`BodyTransfer::poll`] is waiting for the destination rather than the source.
    pub fn is_write_blocked(&self) -> bool {
        self.direction.is_write_blocked()
    }

    /// Bytes that [`BodyTransfer::poll`] has delivered.
    pub fn bytes_transferred(&self) -> u64 {
        self.direction.bytes_transferred()
    }

    /// Whether bytes were transferred, or delayed by a pacer, since the last call.
    pub fn take_active(&mut self) -> bool {
        std::mem::take(&mut self.active)
    }

    /// Copies the body. Ready when the body and all earlier output have been written to `to`.
    /// Neither stream is closed. It may be polled again after success, but not after an error.
    ///
    /// # Errors
    /// One side failed. Data that was received on `to` before it failed can still be read.
    pub fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut MessageStream,
        to: &mut MessageStream,
    ) -> Poll<Result<(), TransferError>> {
        let result = ready!(self.poll_copy(cx, from, to));
        // The next message may be shorter than a batch.
        if let Some(from) = from.socket() {
            self.direction.stop_batching(from);
        }
        if let Err(TransferError::Write(error)) = &result {
            to.record_write_error(error);
        }
        Poll::Ready(result)
    }

    /// Reads at most `max` bytes when the pacers allow it, and passes them to `consume`. No bytes
    /// means that the source has ended. `consume` returns how many bytes it used, and the rest
    /// stays on the stream. It must not read from any stream.
    ///
    /// # Errors
    /// The source failed.
    pub fn poll_read<T>(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut MessageStream,
        max: usize,
        consume: impl FnOnce(&mut Context<'_>, &mut MessageStream, &mut [u8]) -> (usize, T),
    ) -> Poll<io::Result<T>> {
        let allowed = ready!(self.poll_quota(cx)).min(max);
        with_shared_buffer(|buffer| {
            let read = ready!(from.poll_read(cx, buffer, allowed))?;
            let (consumed, result) = consume(cx, from, &mut buffer[..read]);
            if consumed < read {
                from.put_back(&buffer[consumed..read]);
            }
            self.charge(consumed);
            Poll::Ready(Ok(result))
        })
    }

    /// For a body that comes from memory: waits until the pacers allow more bytes, and returns their
    /// maximum number. Report the bytes that were sent to [`BodyTransfer::charge`].
    pub fn poll_quota(&mut self, cx: &mut Context<'_>) -> Poll<usize> {
        self.direction.poll_read_quota(cx, &mut self.active)
    }

    /// Counts `bytes` against the pacers.
    pub fn charge(&mut self, bytes: usize) {
        self.active = true;
        self.direction.charge(bytes);
    }

    /// Copies chunks from `from` to `to` until the body is complete and flushed. Yields to other
    /// tasks after every `YIELD_BUDGET` bytes.
    fn poll_copy(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut MessageStream,
        to: &mut MessageStream,
    ) -> Poll<Result<(), TransferError>> {
        let mut budget = YIELD_BUDGET;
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
            let read =
                ready!(self.direction.poll_transfer_chunk(cx, from, to, self.remaining, active))?;
            self.remaining = match self.remaining {
                remaining if read > 0 => remaining.map(|remaining| remaining - read as u64),
                // Over TLS a close can be forged, and a reset can look like a close.
                None if from.is_input_complete(false) => Some(0),
                _ => return Poll::Ready(Err(TransferError::Truncated)),
            };
            budget = budget.saturating_sub(read);
        }
    }
}

/// Lets tasks with ready sockets run first. A task that wakes itself directly is polled dozens of
/// times before the runtime checks any socket.
pub fn yield_to_reactor<T>(cx: &mut Context<'_>) -> Poll<T> {
    let _ = pin!(yield_now()).poll(cx);
    Poll::Pending
}

#[cfg(test)]
mod tests;
