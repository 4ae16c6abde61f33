//! Moves the rest of a body from its reader to its writer, with backpressure and pacing.

use std::task::{Context, Poll, ready};

use tidegate_http::message::body::Frame;
use tidegate_http::transport::body::{BodyTransfer, TransferError, yield_to_reactor};
use tidegate_http::transport::message_stream::MessageStream;
use tidegate_limits::Pacer;

use super::backlog::Backlog;
use super::reader::{BodyError, BodyReader};
use super::request_body::RequestBody;
use super::writer::BodyWriter;

/// Bytes to transfer before yielding to the thread's other connections.
pub(in crate::http) const YIELD_BUDGET_BYTES: usize = 512 * 1024;
/// How many times more it costs to filter a byte than to forward it.
pub(in crate::http) const FILTER_COST: usize = 8;

/// Maximum size of a write from a request buffer. The stream copies what its socket does not accept.
const MAX_REPLAY_WRITE: usize = 64 * 1024;

/// The transfer of one body between two streams.
pub(in crate::http) struct Pump<'a> {
    transfer: BodyTransfer<'a>,
    /// The transfer copies the bytes itself, without frames.
    is_copying: bool,
    is_flushing: bool,
    has_flushed_bytes: bool,
}

impl<'a> Pump<'a> {
    /// A pump that is limited to the rate of the slowest of `pacers`.
    pub(in crate::http) fn new(pacers: [Option<&'a Pacer>; 3]) -> Self {
        let transfer = BodyTransfer::until_close().with_pacers(pacers);
        Pump { transfer, is_copying: false, is_flushing: false, has_flushed_bytes: false }
    }

    /// Whether the pump is waiting for the destination rather than the source.
    pub(in crate::http) fn is_blocked(&self) -> bool {
        self.is_flushing || self.transfer.is_write_blocked()
    }

    /// Returns and clears the activity flag: whether any bytes were transferred, or delayed by a
    /// bandwidth limit, since the last call.
    pub(in crate::http) fn take_active(&mut self) -> bool {
        self.transfer.take_active() | std::mem::take(&mut self.has_flushed_bytes)
    }

    /// Transfers as much as possible. Ready when `destination` has the complete body.
    ///
    /// # Errors
    /// One side failed, or the body is invalid. It must not be polled again then.
    pub(in crate::http) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        (source, reader): (&mut MessageStream, &mut BodyReader),
        (destination, writer): (&mut MessageStream, &mut BodyWriter),
    ) -> Poll<Result<(), BodyError>> {
        let is_metered = reader.meter().is_some();
        if reader.is_plain() && writer.is_plain() && !is_metered && reader.observer.is_none() {
            return self.poll_copy(cx, source, reader, destination);
        }
        // Filtering and metering take CPU time, so such bytes use up the budget faster.
        let cost = if writer.filtered_length().is_some() || is_metered { FILTER_COST } else { 1 };
        let mut budget = YIELD_BUDGET_BYTES;
        loop {
            ready!(self.poll_flush(cx, destination))?;
            if reader.has_ended() {
                return Poll::Ready(Ok(()));
            }
            if budget == 0 {
                return yield_to_reactor(cx);
            }
            let max = destination.preferred_write_len();
            let polled = reader.poll_frame(cx, &mut self.transfer, source, max, |cx, frame| {
                writer.send(cx, destination, frame).map(|()| frame.data.len())
            });
            let Poll::Ready(sent) = polled else {
                writer.flush_filter(cx, destination)?;
                ready!(self.poll_flush(cx, destination))?;
                return Poll::Pending;
            };
            budget = budget.saturating_sub(sent??.max(1) * cost);
        }
    }

    /// Reads into the buffer of `body` until that holds `limit` bytes. Ready at the end of the body.
    ///
    /// # Errors
    /// The source failed, or the body is invalid.
    pub(in crate::http) fn poll_buffer(
        &mut self,
        cx: &mut Context<'_>,
        source: &mut MessageStream,
        body: &mut RequestBody,
        limit: usize,
    ) -> Poll<Result<(), BodyError>> {
        while !body.reader.has_ended() {
            if body.is_full(limit) {
                return Poll::Pending;
            }
            let RequestBody { reader, buffer, .. } = body;
            let max = limit.saturating_sub(buffer.len()).max(1);
            ready!(reader.poll_frame(cx, &mut self.transfer, source, max, |_, frame| {
                buffer.extend_from_slice(frame.data);
            }))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends the buffer of `body` from `offset`, as fast as `destination` accepts it. Ready when
    /// `destination` has all of it.
    ///
    /// # Errors
    /// The destination failed.
    pub(in crate::http) fn poll_replay(
        &mut self,
        cx: &mut Context<'_>,
        (body, offset): (&RequestBody, &mut usize),
        (destination, writer): (&mut MessageStream, &mut BodyWriter),
    ) -> Poll<Result<(), BodyError>> {
        let yield_at = *offset + YIELD_BUDGET_BYTES;
        loop {
            ready!(self.poll_flush(cx, destination))?;
            if *offset >= body.buffered_len() {
                return Poll::Ready(Ok(()));
            }
            if *offset >= yield_at {
                return yield_to_reactor(cx);
            }
            let max = ready!(self.transfer.poll_quota(cx)).min(destination.preferred_write_len());
            let frame = body.replay_part(offset, max.clamp(1, MAX_REPLAY_WRITE));
            self.transfer.charge(frame.data.len());
            writer.send(cx, destination, frame)?;
        }
    }

    /// Reads at most `max` bytes into `backlog`, and returns their number.
    ///
    /// # Errors
    /// The source failed, or the body is invalid.
    pub(in crate::http) fn poll_read_ahead(
        &mut self,
        cx: &mut Context<'_>,
        (source, reader): (&mut MessageStream, &mut BodyReader),
        backlog: &mut Backlog,
        max: usize,
    ) -> Poll<Result<usize, BodyError>> {
        reader.poll_frame(cx, &mut self.transfer, source, max, |_, frame| {
            backlog.push(frame.data);
            frame.data.len()
        })
    }

    /// Sends `backlog`, and the end of the body if `reader` has reached it. Ready when `destination`
    /// has all of it. The sent bytes are deducted from `budget`, and the task yields at 0.
    ///
    /// # Errors
    /// The destination or the filter failed.
    pub(in crate::http) fn poll_backlog(
        &mut self,
        cx: &mut Context<'_>,
        (backlog, reader): (&mut Backlog, &BodyReader),
        (destination, writer): (&mut MessageStream, &mut BodyWriter),
        budget: &mut usize,
    ) -> Poll<Result<(), BodyError>> {
        let cost = if writer.filtered_length().is_some() { FILTER_COST } else { 1 };
        while !backlog.is_empty() {
            ready!(self.poll_flush(cx, destination))?;
            if *budget == 0 {
                return yield_to_reactor(cx);
            }
            let max = ready!(self.transfer.poll_quota(cx)).min(destination.preferred_write_len());
            let data = backlog.front(max.max(1));
            let length = data.len();
            let frame = if length == backlog.len() {
                reader.frame(data)
            } else {
                Frame { data, ..Frame::default() }
            };
            writer.send(cx, destination, frame)?;
            backlog.advance(length);
            self.transfer.charge(length);
            *budget = budget.saturating_sub(length * cost);
        }
        ready!(self.poll_flush(cx, destination))?;
        if reader.has_ended() {
            // The end can arrive without data. The writer ignores a repeated end.
            writer.send(cx, destination, reader.frame(&[]))?;
        }
        self.poll_flush(cx, destination)
    }

    /// Copies an unfiltered, unchunked HTTP/1 body directly from `source` to `destination`, and
    /// updates the byte count of `reader`.
    fn poll_copy(
        &mut self,
        cx: &mut Context<'_>,
        source: &mut MessageStream,
        reader: &mut BodyReader,
        destination: &mut MessageStream,
    ) -> Poll<Result<(), BodyError>> {
        if !std::mem::replace(&mut self.is_copying, true)
            && let Some(remaining) = reader.remaining()
        {
            self.transfer.set_length(remaining);
        }
        let previous_total = self.transfer.bytes_transferred();
        let polled = self.transfer.poll(cx, source, destination);
        reader.skip(
            self.transfer.bytes_transferred() - previous_total,
            matches!(polled, Poll::Ready(Ok(()))),
        );
        polled.map_err(|error| match error {
            TransferError::Write(_) => BodyError::Write,
            _ => BodyError::Read,
        })
    }

    /// Flushes `destination`, and records whether it made progress and whether it is blocked.
    pub(in crate::http) fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
        destination: &mut MessageStream,
    ) -> Poll<Result<(), BodyError>> {
        let unsent_before = destination.unsent_len();
        let flushed = destination.poll_flush(cx);
        self.has_flushed_bytes |= destination.unsent_len() < unsent_before;
        self.is_flushing = flushed.is_pending();
        flushed.map_err(|_| BodyError::Write)
    }
}
