//! The methods with which the owner of a stream sends its message, and the fair sharing of the
//! connection between streams.
//!
//! A stream writes freely while no other stream waits. When the connection's window or its output
//! buffer is full, streams queue up, and take turns with equal allowances.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use super::super::encode::emit_trailers;
use super::super::frame::{ErrorCode, MAX_PAYLOAD_LEN, StreamId};
use super::super::hpack::BlockEncoder;
use super::stream::Stream;
use super::{Connection, Role, StreamError};
use crate::message::header_list::HeaderList;

/// A WINDOW_UPDATE for the stream, one for the connection and a PING per frame are normal, and some
/// clients update their windows in smaller steps than that.
const CREDIT_PER_FRAME: u32 = 8;
const BYTES_PER_CREDIT: usize = 1024;

/// The streams that wait for the connection rather than for their own window.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// In order of arrival. Streams that have ended are skipped when they reach the front.
    waiting: VecDeque<StreamId>,
    /// Streams have received allowances, and the output has not been written since.
    is_turn_in_progress: bool,
}

impl WriteQueue {
    /// The bytes that `stream` may write, if the connection has room for `available` bytes.
    fn capacity<S>(&self, stream: &Stream<S>, available: usize) -> usize {
        let is_contended = self.is_turn_in_progress || !self.waiting.is_empty();
        let share = if is_contended { available.min(stream.allowance) } else { available };
        share.min(usize::try_from(stream.send_window).unwrap_or(0))
    }
}

impl<R: Role> Connection<R> {
    /// The bytes that [`Connection::poll_write`] would accept now.
    pub fn write_capacity(&self, id: StreamId) -> usize {
        let Some(stream) = self.streams.get(&id) else { return 0 };
        self.writers.capacity(stream.as_ref(), self.data_capacity())
    }

    /// Sends as much of `data` as the stream may, and returns that length. With `is_last`, accepting
    /// all of it ends the message. Empty data is always accepted.
    ///
    /// # Errors
    /// The stream has failed, or its message has ended.
    pub fn poll_write(
        &mut self,
        id: StreamId,
        cx: &mut Context<'_>,
        data: &[u8],
        is_last: bool,
    ) -> Poll<Result<usize, StreamError>> {
        let available = self.data_capacity();
        let stream = sending(self.streams.get_mut(&id))?;
        let length = self.writers.capacity(stream, available).min(data.len());
        stream.unaccepted = data.len() - length;
        stream.update_charge();
        if length == 0 && !data.is_empty() {
            stream.register(cx.waker());
            // If its own window is open, the stream lacks only the connection's capacity, and
            // queues for a turn. Otherwise a WINDOW_UPDATE wakes it.
            if stream.send_window > 0 && !std::mem::replace(&mut stream.is_queued, true) {
                self.writers.waiting.push_back(id);
                self.output.wake();
            }
            return Poll::Pending;
        }
        stream.allowance = stream.allowance.saturating_sub(length);
        stream.send_window -= length as i64;
        self.send_window -= length as i64;
        stream.is_sending = !is_last || length < data.len();
        // Ending the output closes the stream if its input has ended too.
        self.open_streams -= usize::from(!stream.is_open());
        self.output.data(id, &data[..length], !stream.is_sending);
        self.role.credit_progress(CREDIT_PER_FRAME + (length / BYTES_PER_CREDIT) as u32);
        Poll::Ready(Ok(length))
    }

    /// Ends the message with `trailers`.
    ///
    /// # Errors
    /// The stream has failed, or its message has ended.
    pub fn send_trailers(
        &mut self,
        id: StreamId,
        trailers: &HeaderList,
    ) -> Result<(), StreamError> {
        self.send_block(id, true, |block| {
            emit_trailers(trailers, |name, value| block.field(name, value));
        })
    }

    /// Resets the stream with `code`, unless it is closed.
    pub fn reset(&mut self, id: StreamId, code: ErrorCode) {
        self.reset_stream(id, code, StreamError::Cancelled);
    }

    /// Divides the free capacity among the streams that have waited longest. Call this after each
    /// attempt to write the output. Returns `true` if it must be called again after the woken streams
    /// have run, even if they add no output.
    pub fn wake_writers(&mut self) -> bool {
        self.writers.is_turn_in_progress = false;
        let available = self.data_capacity();
        if self.writers.waiting.is_empty() {
            self.writers.waiting.shrink_to(0);
            return false;
        }
        // Removed streams leave their IDs in the queue, which must not grow without bound.
        if self.writers.waiting.len() > 2 * self.streams.len() {
            self.writers.waiting.retain(|id| self.streams.contains_key(id));
        }
        // Wake one stream for each frame that fits.
        let count = available.div_ceil(MAX_PAYLOAD_LEN).min(self.writers.waiting.len());
        for id in self.writers.waiting.drain(..count) {
            if let Some(stream) = self.streams.get_mut(&id) {
                (stream.is_queued, stream.allowance) = (false, available / count);
                stream.wake();
                self.writers.is_turn_in_progress = true;
            }
        }
        count > 0 && !self.writers.waiting.is_empty()
    }

    /// Sends the header block that `write` encodes. Header blocks are exempt from flow control.
    pub(super) fn send_block(
        &mut self,
        id: StreamId,
        is_last: bool,
        write: impl FnOnce(&mut BlockEncoder<'_>),
    ) -> Result<(), StreamError> {
        let stream = sending(self.streams.get_mut(&id))?;
        stream.is_sending = !is_last;
        self.open_streams -= usize::from(!stream.is_open());
        self.output.headers(&mut self.encoder, id, is_last, write);
        self.role.credit_progress(CREDIT_PER_FRAME);
        Ok(())
    }

    /// The bytes of data that the connection's window and the output buffer both have room for.
    pub(super) fn data_capacity(&self) -> usize {
        usize::try_from(self.send_window).unwrap_or(0).min(self.output.data_capacity())
    }
}

/// Returns `stream` if frames may be sent on it.
fn sending<S>(stream: Option<&mut Box<Stream<S>>>) -> Result<&mut Stream<S>, StreamError> {
    let stream = stream.ok_or(StreamError::Cancelled)?;
    match stream.error {
        None if stream.is_sending => Ok(stream),
        error => Err(error.unwrap_or(StreamError::Cancelled)),
    }
}
