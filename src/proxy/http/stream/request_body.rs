//! The body of a client's request, with the part that is buffered for the next attempt.

use std::task::Context;

use crate::http::body::Frame;

use super::reader::{BodyError, BodyReader, BodyStart};

/// A request body. It belongs to the request rather than to an attempt, so it can be resent.
#[derive(Debug)]
pub(in crate::proxy::http) struct RequestBody {
    pub(in crate::proxy::http) reader: BodyReader,
    /// The data of the frames that were read before streaming started.
    pub(super) buffer: Vec<u8>,
}

impl RequestBody {
    pub(in crate::proxy::http) fn new(reader: BodyReader) -> Self {
        RequestBody { reader, buffer: Vec::new() }
    }

    /// Buffers the part that arrived with the head.
    ///
    /// # Errors
    /// The body is invalid.
    pub(in crate::proxy::http) fn read_start(
        &mut self,
        cx: &mut Context<'_>,
        start: BodyStart<'_>,
    ) -> Result<(), BodyError> {
        self.reader.read_start(cx, start, |_, frame| self.buffer.extend_from_slice(frame.data))
    }

    /// Whether the client has sent all of the data. HTTP/2 trailers can still follow.
    #[inline]
    pub(in crate::proxy::http) fn is_received(&self) -> bool {
        self.reader.remaining() == Some(0)
    }

    /// The bytes in the buffer.
    pub(in crate::proxy::http) fn buffered_len(&self) -> usize {
        self.buffer.len()
    }

    /// Whether the buffer holds `limit` bytes and more data may follow.
    pub(in crate::proxy::http) fn is_full(&self, limit: usize) -> bool {
        self.buffer.len() >= limit && !self.is_received()
    }

    /// The buffered data after `offset` as one frame. Advances `offset` past it.
    pub(in crate::proxy::http) fn replay(&self, offset: &mut usize) -> Frame<'_> {
        let start = std::mem::replace(offset, self.buffer.len());
        self.reader.frame(self.buffer.get(start..).unwrap_or_default())
    }

    /// Frees the buffer. The body cannot be resent afterwards.
    pub(in crate::proxy::http) fn release_buffer(&mut self) {
        self.buffer = Vec::new();
    }
}
