//! The bulk mode of a direction between plain sockets: `splice` and batched wakeups.

use std::io;
use std::task::{Context, Poll};

use tokio::io::Interest;
use tokio::net::TcpStream;

use super::{Direction, PendingWrite, TransferError};
use crate::relay::batch::Batching;
use crate::relay::splice::{self, PIPE_SIZE};

/// Bytes that a direction must transfer before it batches wakeups.
const BATCHING_THRESHOLD: u64 = 16 * 1024 * 1024;
/// Minimum remainder of a body for batching wakeups.
const BATCHING_MIN_REMAINING: u64 = 1024 * 1024;
/// A splice smaller than this switches back to copying.
const MIN_SPLICE_LEN: usize = 8 * 1024;

impl Direction<'_> {
    /// Transfers bytes through one of the thread's pipes, or falls back to [`Self::poll_copy`] if
    /// none is available. The pipe is returned as soon as it is empty, so only slow readers hold
    /// one.
    pub(super) fn poll_splice(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut TcpStream,
        to: &mut TcpStream,
        max_len: usize,
        remaining: Option<u64>,
    ) -> Poll<Result<usize, TransferError>> {
        loop {
            match from.poll_read_ready(cx) {
                Poll::Ready(ready) => ready.map_err(TransferError::Read)?,
                Poll::Pending => {
                    if let Some(batching) = &mut self.batching {
                        batching.poll_timeout(cx, from, self.bytes_transferred);
                    }
                    return Poll::Pending;
                }
            }
            let Some(mut pipe) = splice::acquire() else {
                self.stop_batching(from);
                return self.poll_copy(cx, from, to, max_len, remaining);
            };
            let filled =
                from.try_io(Interest::READABLE, || pipe.fill_from(from, max_len.min(PIPE_SIZE)));
            let read = match filled {
                Ok(0) => {
                    splice::release(pipe);
                    return Poll::Ready(Ok(0));
                }
                Ok(read) => read,
                Err(error) => {
                    splice::release(pipe);
                    if error.kind() == io::ErrorKind::WouldBlock {
                        self.maybe_start_batch(from, remaining);
                        continue;
                    }
                    if splice::requires_copy(&error) {
                        self.stop_batching(from);
                        return self.poll_copy(cx, from, to, max_len, remaining);
                    }
                    return Poll::Ready(Err(TransferError::Read(error)));
                }
            };
            // Small messages are cheaper to copy than to splice.
            if read < MIN_SPLICE_LEN {
                self.is_bulk = false;
                self.stop_batching(from);
            }
            match to.try_io(Interest::WRITABLE, || pipe.drain_to(to)) {
                Ok(written) => self.bytes_transferred += written as u64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Poll::Ready(Err(TransferError::Write(error))),
            }
            if pipe.buffered() == 0 {
                splice::release(pipe);
            } else {
                self.pending_write = Some(Box::new(PendingWrite::Piped(pipe)));
            }
            return Poll::Ready(Ok(read));
        }
    }

    /// Called when the source has no more data. On a long transfer, raises `SO_RCVLOWAT` so that
    /// the task wakes for large batches only. Bandwidth-limited transfers read too little at a time
    /// for this.
    fn maybe_start_batch(&mut self, from: &TcpStream, remaining: Option<u64>) {
        if remaining.is_some_and(|remaining| remaining < BATCHING_MIN_REMAINING) {
            // The remaining data may not fill a batch.
            self.stop_batching(from);
        } else if self.bytes_transferred >= BATCHING_THRESHOLD && self.throttle.is_none() {
            let batching = self.batching.get_or_insert_with(|| Box::new(Batching::new()));
            batching.start_batch(from, self.bytes_transferred);
        }
    }

    /// Stops batching, so that any amount of data wakes the task.
    pub fn stop_batching(&mut self, from: &TcpStream) {
        if let Some(batching) = &mut self.batching {
            batching.stop(from, self.bytes_transferred);
        }
    }
}
