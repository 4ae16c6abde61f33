//! Parses a request stream: HEADERS, any number of DATA frames, and optional trailers (RFC 9114,
//! section 4.1).

use super::frame::{ErrorCode, FRAME_COST, FramePart, FrameReader, kind};
use super::qpack;
use crate::h2::byte_queue::ByteQueue;
use crate::h2::field_block::{BlockBuilder, FieldBlock, MIN_TRAILER_LIMIT, Pseudo};
use crate::message::header_list::HeaderList;

/// The received part of one request.
#[derive(Debug, Default)]
pub struct RequestParser {
    frames: FrameReader,
    phase: Phase,
    /// The limit on the next field section, both before and after decoding.
    max_section_size: usize,
    /// The start of a HEADERS frame that is split across reads.
    section: Vec<u8>,
    head: Option<FieldBlock>,
    body: ByteQueue,
    trailers: Option<HeaderList>,
    /// The part of `content-length` that no DATA frame has announced yet.
    unannounced: Option<u64>,
    /// The part of `content-length` that was not read yet.
    unread: Option<u64>,
    /// The cost of frames without content, minus the bytes of content.
    overhead: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Head,
    Body,
    AfterTrailers,
    /// The head is too large, so the rest of the stream is not parsed.
    Oversized,
    Complete,
}

impl RequestParser {
    /// A parser for a head of at most `max_section_size` bytes.
    pub fn new(max_section_size: usize) -> Self {
        RequestParser { max_section_size, ..Self::default() }
    }

    /// Processes the next bytes of the stream.
    ///
    /// # Errors
    /// The stream or the connection must end with this code. See [`ErrorCode::is_stream_error`].
    pub fn receive(&mut self, mut input: &[u8]) -> Result<(), ErrorCode> {
        while self.phase != Phase::Oversized
            && let Some(part) = self.frames.read(&mut input)
        {
            match part {
                FramePart::Header { kind, length } => self.start_frame(kind, length)?,
                FramePart::Payload { kind: kind::DATA, bytes, .. } => {
                    // Body bytes offset the overhead of empty and unknown frames.
                    self.overhead = self.overhead.saturating_sub(bytes.len());
                    self.body.push(bytes);
                }
                FramePart::Payload { kind: kind::HEADERS, bytes, is_last } => {
                    self.receive_section(bytes, is_last)?;
                }
                FramePart::Payload { bytes, .. } => self.overhead += bytes.len(),
            }
        }
        Ok(())
    }

    /// Processes the end of the stream.
    ///
    /// # Errors
    /// The request is truncated.
    pub fn finish(&mut self) -> Result<(), ErrorCode> {
        match self.phase {
            Phase::Oversized => {}
            _ if !self.frames.is_between_frames() => return Err(ErrorCode::Frame),
            Phase::Head => return Err(ErrorCode::RequestIncomplete),
            // The body is shorter than its `Content-Length`.
            _ if self.unannounced.is_some_and(|bytes| bytes > 0) => return Err(ErrorCode::Message),
            _ => {}
        }
        self.phase = Phase::Complete;
        Ok(())
    }

    /// Whether the request can be started. The end of a stream may arrive in a later packet than the
    /// head, so a request that normally has no body waits for it. Otherwise a plain GET would be
    /// forwarded with a chunked body.
    pub fn is_ready(&self) -> bool {
        let has_more = self.phase != Phase::Body || !self.body.is_empty();
        self.head.as_ref().is_some_and(|head| has_more || expects_body(head))
    }

    /// Whether [`RequestParser::take_head`] would return a head.
    pub fn has_head(&self) -> bool {
        self.head.is_some()
    }

    /// Takes a well-formed head, or the start of one that is too large.
    pub fn take_head(&mut self) -> Option<FieldBlock> {
        self.head.take()
    }

    /// Moves body bytes to `out`, and returns their number. The last byte of a declared length is
    /// held back until the stream ends, so that a malformed request never looks complete.
    pub fn read_body(&mut self, out: &mut [u8]) -> usize {
        let max = match self.unread {
            Some(unread) if self.phase != Phase::Complete => {
                unread.saturating_sub(1).min(out.len() as u64) as usize
            }
            _ => out.len(),
        };
        let length = self.body.pop(&mut out[..max]);
        self.unread = self.unread.map(|unread| unread - length as u64);
        length
    }

    /// The number of body bytes that were received but not read.
    pub fn buffered_len(&self) -> usize {
        self.body.len()
    }

    /// Whether the request is valid and its complete body was read.
    pub fn has_ended(&self) -> bool {
        self.phase == Phase::Complete && self.body.is_empty()
    }

    /// Whether trailers were received and not taken.
    pub fn has_trailers(&self) -> bool {
        self.trailers.is_some()
    }

    /// Takes the trailers.
    pub fn take_trailers(&mut self) -> Option<HeaderList> {
        self.trailers.take()
    }

    /// Takes the cost of the empty and unknown frames so far, for the flood limit.
    pub fn take_overhead(&mut self) -> u32 {
        let frames = self.overhead / FRAME_COST;
        self.overhead %= FRAME_COST;
        u32::try_from(frames).unwrap_or(u32::MAX)
    }

    /// Bytes of heap memory in use.
    pub fn allocated(&self) -> usize {
        self.section.capacity()
            + self.body.allocated()
            + self.head.as_ref().map_or(0, FieldBlock::allocated)
            + self.trailers.as_ref().map_or(0, HeaderList::allocated)
    }

    /// Checks that a frame is allowed in the current phase, and that DATA stays within the declared
    /// `Content-Length`. Empty DATA frames and extension frames count as overhead.
    fn start_frame(&mut self, kind: u64, length: u64) -> Result<(), ErrorCode> {
        match (kind, self.phase) {
            (kind::HEADERS, Phase::Head | Phase::Body) => {}
            (kind::DATA, Phase::Body) if length == 0 => self.overhead += FRAME_COST,
            (kind::DATA, Phase::Body) => {
                if let Some(unannounced) = &mut self.unannounced {
                    *unannounced = unannounced.checked_sub(length).ok_or(ErrorCode::Message)?;
                }
            }
            _ if kind::is_extension(kind) => self.overhead += FRAME_COST,
            _ => return Err(ErrorCode::FrameUnexpected),
        }
        Ok(())
    }

    /// Collects the payload of a HEADERS frame, and decodes it when it is complete or too large.
    fn receive_section(&mut self, bytes: &[u8], is_last: bool) -> Result<(), ErrorCode> {
        let room = self.max_section_size - self.section.len();
        let (bytes, is_truncated) = (&bytes[..bytes.len().min(room)], bytes.len() > room);
        // A section that arrives in one piece is decoded without being copied.
        if is_last && self.section.is_empty() {
            return self.decode_section(bytes, is_truncated);
        }
        self.section.extend_from_slice(bytes);
        if is_last || is_truncated {
            let section = std::mem::take(&mut self.section);
            self.decode_section(&section, is_truncated)?;
        }
        Ok(())
    }

    /// Decodes a field section, and stores it as the head or the trailers. `is_truncated` means
    /// that the section was cut off at the size limit.
    fn decode_section(&mut self, section: &[u8], is_truncated: bool) -> Result<(), ErrorCode> {
        let mut builder = BlockBuilder::new(section.len(), self.max_section_size);
        let decoded = qpack::decode(section, |field| builder.push(field) <= self.max_section_size);
        match is_truncated {
            // The leading fields are still useful for the access log.
            true => builder.mark_too_large(),
            false => decoded.map_err(|_| ErrorCode::QpackDecompression)?,
        }
        let block = builder.finish();
        if self.phase == Phase::Head { self.set_head(block) } else { self.set_trailers(block) }
    }

    /// Validates and stores the request head, and prepares for the body and the trailers. An
    /// oversized head is stored too, but the rest of its stream is not parsed.
    fn set_head(&mut self, head: FieldBlock) -> Result<(), ErrorCode> {
        // Extended CONNECT is not advertised, so `:protocol` is undefined (RFC 9220, section 3).
        if head.pseudo(Pseudo::Protocol).is_some() {
            return Err(ErrorCode::Message);
        }
        self.phase = match head.is_too_large() {
            true => Phase::Oversized,
            false if head.is_request() && has_authority(&head) => Phase::Body,
            false => return Err(ErrorCode::Message),
        };
        (self.unannounced, self.unread) = (head.content_length(), head.content_length());
        self.max_section_size = self.max_section_size.max(MIN_TRAILER_LIMIT);
        self.head = Some(head);
        Ok(())
    }

    fn set_trailers(&mut self, trailers: FieldBlock) -> Result<(), ErrorCode> {
        if !trailers.has_valid_fields() || trailers.has_pseudo_header() {
            return Err(ErrorCode::Message);
        }
        (self.phase, self.trailers) = (Phase::AfterTrailers, Some(trailers.into_fields()));
        Ok(())
    }
}

/// Whether `head` has `:authority` or `host`, and neither is empty (section 4.3.1).
fn has_authority(head: &FieldBlock) -> bool {
    let values =
        [head.pseudo(Pseudo::Authority).map(str::as_bytes), head.fields().value_of("host")];
    values.into_iter().flatten().map(<[u8]>::len).min().is_some_and(|length| length > 0)
}

/// Whether the client may keep the stream open after `head`, to send a body later.
fn expects_body(head: &FieldBlock) -> bool {
    let is_body_unusual =
        matches!(head.pseudo(Pseudo::Method), Some("GET" | "HEAD" | "OPTIONS" | "DELETE"));
    head.content_length().map_or(!is_body_unusual, |length| length > 0)
        || head.fields().value_of("expect").is_some()
}

#[cfg(test)]
mod tests;
