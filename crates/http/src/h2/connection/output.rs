//! The frames that wait for the transport.

use std::cell::Cell;
use std::task::Waker;

use super::super::PREFACE;
use super::super::frame::{
    ErrorCode, FrameHeader, HEADER_LEN, MAX_PAYLOAD_LEN, StreamId, flag, kind,
};
use super::super::hpack::{BlockEncoder, Encoder};

/// DATA frames are added only below this size. With their headers, they fit into 128 KiB.
pub(super) const MAX_DATA_BACKLOG: usize = 120 * 1024;
/// The largest buffer that is kept for reuse.
const MAX_SPARE_CAPACITY: usize = 128 * 1024;

thread_local! {
    /// A buffer that is lent to the connection with output, so that idle connections hold none.
    static SPARE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Encoded frames, in the order of sending.
#[derive(Debug, Default)]
pub(super) struct Output {
    bytes: Vec<u8>,
    /// By how many bytes control frames have outpaced the transport.
    control_backlog: usize,
    /// The task that writes to the transport, while it waits for output.
    waker: Option<Waker>,
}

impl Output {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Bytes of heap memory in use.
    pub(super) fn allocated(&self) -> usize {
        self.bytes.capacity()
    }

    /// Bytes of DATA payload that may still be added.
    pub(super) fn data_capacity(&self) -> usize {
        MAX_DATA_BACKLOG.saturating_sub(self.bytes.len())
    }

    /// Bytes of replies and other control frames that the peer has not read.
    pub(super) fn control_backlog(&self) -> usize {
        self.control_backlog
    }

    /// Removes the first `length` bytes, which have been written to the socket.
    pub(super) fn consume(&mut self, length: usize) {
        self.control_backlog = self.control_backlog.saturating_sub(length);
        self.bytes.drain(..length);
        if self.bytes.is_empty() {
            // An idle connection keeps no buffer. The thread reuses it unless it is too large.
            let buffer = std::mem::take(&mut self.bytes);
            if (1..=MAX_SPARE_CAPACITY).contains(&buffer.capacity()) {
                SPARE_BUFFER.set(buffer);
            }
        }
    }

    pub(super) fn set_waker(&mut self, waker: &Waker) {
        if !self.waker.as_ref().is_some_and(|current| current.will_wake(waker)) {
            self.waker = Some(waker.clone());
        }
    }

    /// Wakes the task that writes to the transport.
    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn preface(&mut self) {
        self.buffer().extend_from_slice(PREFACE);
    }

    /// Adds as many DATA frames as `data` needs, but at least one.
    pub(super) fn data(&mut self, stream: StreamId, data: &[u8], ends_stream: bool) {
        self.split_into_frames(kind::DATA, u8::from(ends_stream) * flag::END_STREAM, stream, data);
    }

    /// Adds the header block that `write` encodes.
    pub(super) fn headers(
        &mut self,
        encoder: &mut Encoder,
        stream: StreamId,
        ends_stream: bool,
        write: impl FnOnce(&mut BlockEncoder<'_>),
    ) {
        let bytes = self.buffer();
        let start = bytes.len();
        // Leave room for the frame header, which is filled in once the length is known.
        bytes.extend_from_slice(&[0; HEADER_LEN]);
        write(&mut encoder.start_block(bytes));
        let block_start = start + HEADER_LEN;
        // The part that does not fit in one frame follows in CONTINUATION frames.
        let overflow = bytes.split_off(bytes.len().min(block_start + MAX_PAYLOAD_LEN));
        let flags = (u8::from(ends_stream) * flag::END_STREAM)
            | (u8::from(overflow.is_empty()) * flag::END_HEADERS);
        let header =
            FrameHeader { length: bytes.len() - block_start, kind: kind::HEADERS, flags, stream };
        bytes[start..block_start].copy_from_slice(&header.to_bytes());
        if !overflow.is_empty() {
            self.split_into_frames(kind::CONTINUATION, flag::END_HEADERS, stream, &overflow);
        }
    }

    pub(super) fn settings(&mut self, settings: &[(u16, u32)]) {
        let mut payload = Vec::with_capacity(6 * settings.len());
        for (id, value) in settings {
            payload.extend(id.to_be_bytes().into_iter().chain(value.to_be_bytes()));
        }
        self.control(kind::SETTINGS, 0, 0, &payload);
    }

    /// Adds a WINDOW_UPDATE if there is an `increment`.
    #[inline]
    pub(super) fn window_update(&mut self, stream: StreamId, increment: Option<u32>) {
        if let Some(increment) = increment {
            self.control(kind::WINDOW_UPDATE, 0, stream, &increment.to_be_bytes());
        }
    }

    pub(super) fn reset(&mut self, stream: StreamId, code: ErrorCode) {
        self.control(kind::RST_STREAM, 0, stream, &code.0.to_be_bytes());
    }

    pub(super) fn goaway(&mut self, last_stream: StreamId, code: ErrorCode) {
        let payload = [last_stream.to_be_bytes(), code.0.to_be_bytes()];
        self.control(kind::GOAWAY, 0, 0, payload.as_flattened());
    }

    /// Adds a frame that is not subject to flow control and belongs to no message.
    pub(super) fn control(&mut self, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) {
        self.control_backlog += HEADER_LEN + payload.len();
        self.split_into_frames(kind, flags, stream, payload);
    }

    /// Adds `payload` in frames of the maximum size. The last one has `last_flags`.
    fn split_into_frames(
        &mut self,
        kind: u8,
        last_flags: u8,
        stream: StreamId,
        mut payload: &[u8],
    ) {
        let bytes = self.buffer();
        // Growing in powers of two keeps a full buffer within `MAX_SPARE_CAPACITY`.
        let needed =
            bytes.len() + payload.len() + (payload.len() / MAX_PAYLOAD_LEN + 1) * HEADER_LEN;
        if needed > bytes.capacity() {
            bytes.reserve_exact(needed.next_power_of_two() - bytes.len());
        }
        loop {
            let part;
            (part, payload) = payload.split_at(payload.len().min(MAX_PAYLOAD_LEN));
            let flags = if payload.is_empty() { last_flags } else { 0 };
            let header = FrameHeader { length: part.len(), kind, flags, stream };
            bytes.extend_from_slice(&header.to_bytes());
            bytes.extend_from_slice(part);
            if payload.is_empty() {
                return;
            }
        }
    }

    /// Returns the buffer to append to, and wakes the task that will send it. A connection without
    /// a buffer borrows the thread's spare one.
    fn buffer(&mut self) -> &mut Vec<u8> {
        self.wake();
        if self.bytes.capacity() == 0 {
            self.bytes = SPARE_BUFFER.take();
            self.bytes.reserve(1024);
        }
        &mut self.bytes
    }
}
