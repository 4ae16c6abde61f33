//! Incremental filter for chunked bodies (RFC 9112, section 7.1). It validates the input in place
//! and moves the bytes to forward to the front of the buffer. A body without extensions or trailers
//! is left unchanged, and only its chunk framing is inspected.
//!
//! ```text
//! Size ─► (Padding) ─► (Extension) ─► SizeLf ─► Data ─► DataCr ─► DataLf ─► Size …
//!                                       └─ of no bytes ─► TrailerStart ─► EndLf ─► Ended
//!                                                          ▲   └─► Trailer ─► TrailerLf ─┐
//!                                                          └─────────────────────────────┘
//! ```

mod trailers;

use std::fmt;

use super::header_list::HeaderList;
use super::message::Field;
use trailers::{is_forwarded, is_forwarded_name};

/// Maximum number of digits in a chunk size.
const MOST_DIGITS: u16 = 16;
/// Maximum size in bytes of a chunk's extensions, including leading whitespace.
const LONGEST_EXTENSION: u16 = 256;
/// Default limit on the trailer section. It equals the default for headers, because gRPC puts error
/// details there.
const LONGEST_TRAILERS: u16 = 32 * 1024;
/// The highest limit that can be set; the byte counter must be able to exceed it.
const MAX_TRAILER_LIMIT: u16 = u16::MAX - 1;

/// The form in which a body is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Chunks without extensions, followed by the allowed trailers.
    Chunks,
    /// Only the content, for HTTP/1.0 recipients.
    Content,
    /// The content, with the allowed trailers kept separately, for callers that reframe the body.
    Apart,
}

/// The result of filtering a buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filtered {
    /// Number of bytes to forward from the front of the buffer.
    pub forward: usize,
    /// Number of input bytes that belonged to the body. Exceeds `forward` if some were dropped. The
    /// remaining bytes are untouched and start the next message.
    pub used: usize,
    /// Number of content bytes, excluding chunk framing.
    pub content: usize,
    /// Whether the body has ended. If so, the caller must still send [`ChunkedBody::trailers`].
    pub ended: bool,
}

/// A malformed chunked body. Its end cannot be determined, so both connections are closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkedError {
    /// A chunk size is not a hexadecimal number below 2^63 with at most 16 digits, or is followed
    /// by something other than whitespace or an extension.
    Size,
    /// An extension has a control character or is too long.
    Extension,
    /// A line or a chunk does not end with CR LF.
    LineEnd,
    /// A trailer line is not a valid field.
    Trailer,
    /// The trailer section is too large.
    TrailersTooLarge,
}

impl ChunkedError {
    /// The stable name in logs.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Size => "bad_chunk_size",
            Self::Extension => "bad_chunk_extension",
            Self::LineEnd => "bad_chunk_end",
            Self::Trailer => "bad_trailer",
            Self::TrailersTooLarge => "trailers_too_large",
        }
    }
}

impl fmt::Display for ChunkedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Size => "a chunk size is malformed",
            Self::Extension => "a chunk extension is malformed or too long",
            Self::LineEnd => "a chunk or its size line does not end with CR LF",
            Self::Trailer => "a trailer field is malformed",
            Self::TrailersTooLarge => "the trailer section is too large",
        })
    }
}

impl std::error::Error for ChunkedError {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Size,
    /// Whitespace after a size. The grammar allows it before an extension (RFC 9112, section
    /// 7.1.1), and some servers pad the size to eight characters.
    Padding,
    Extension,
    SizeLf,
    Data,
    DataCr,
    DataLf,
    TrailerStart,
    Trailer,
    TrailerLf,
    EndLf,
    Ended,
}

/// A chunked body that is being read.
#[derive(Debug)]
pub struct ChunkedBody {
    output: Output,
    state: State,
    /// Bytes read so far of the size, the rest of the size line, or the trailer section.
    counted: u16,
    /// Remaining data bytes in the current chunk.
    left: u64,
    /// The allowed trailer lines and the line being read. Does not allocate without trailers.
    trailers: Vec<u8>,
    /// Whether the trailers are gRPC metadata.
    metadata: bool,
    /// Limit on the trailer section, in bytes.
    max_trailers: u16,
}

impl ChunkedBody {
    /// Creates a filter positioned at the start of a body.
    pub const fn new(output: Output) -> Self {
        let trailers = Vec::new();
        Self {
            output,
            state: State::Size,
            counted: 0,
            left: 0,
            trailers,
            metadata: false,
            max_trailers: LONGEST_TRAILERS,
        }
    }

    /// Allows all trailers except connection-specific fields. gRPC keeps trailers separate from
    /// headers, and applications choose their names freely.
    pub fn with_metadata(self) -> Self {
        Self { metadata: true, ..self }
    }

    /// Raises the limit on the trailer section to `max_header`. It never goes below the default.
    pub fn with_max_header(self, max_header: usize) -> Self {
        Self { max_trailers: trailer_limit(max_header), ..self }
    }

    /// Filters `buffer`, which contains the next bytes from the connection.
    ///
    /// # Errors
    /// The body is malformed. No part of the buffer may be forwarded.
    pub fn filter(&mut self, buffer: &mut [u8]) -> Result<Filtered, ChunkedError> {
        let mut done = Filtered::default();
        while done.used < buffer.len() && self.state != State::Ended {
            let (from, to) = (done.used, done.forward);
            if self.state == State::Data {
                let here = buffer.len() - from;
                let length = usize::try_from(self.left).map_or(here, |left| left.min(here));
                if from != to {
                    buffer.copy_within(from..from + length, to);
                }
                done.used += length;
                done.forward += length;
                done.content += length;
                self.left -= length as u64;
                if self.left == 0 {
                    self.state = State::DataCr;
                }
            } else {
                let byte = buffer[from];
                done.used += 1;
                if self.step(byte)? && self.output == Output::Chunks {
                    buffer[to] = byte;
                    done.forward += 1;
                }
            }
        }
        done.ended = self.state == State::Ended;
        Ok(done)
    }

    /// The bytes to send after the body has ended: the allowed trailers and the final empty line.
    /// Usually empty, because without trailers that line is already in the buffer.
    pub fn trailers(&self) -> &[u8] {
        if self.state == State::Ended { &self.trailers } else { &[] }
    }

    /// The fields of [`ChunkedBody::trailers`], or `None` if that is empty.
    pub fn trailer_fields(&self) -> Option<HeaderList> {
        let lines = Some(self.trailers()).filter(|lines| !lines.is_empty())?;
        let fields = lines.split(|byte| *byte == b'\n').filter_map(|line| {
            let colon = line.iter().position(|byte| *byte == b':')?;
            let name = std::str::from_utf8(&line[..colon]).ok()?;
            Some(Field { name, value: line[colon + 1..].trim_ascii() })
        });
        Some(fields.collect())
    }

    /// Consumes a framing byte. Returns whether it is part of a body without extensions or
    /// trailers.
    fn step(&mut self, byte: u8) -> Result<bool, ChunkedError> {
        match (self.state, byte) {
            (State::Size, b'\r') if self.counted > 0 => self.state = State::SizeLf,
            (State::Size, b';' | b' ' | b'\t') if self.counted > 0 => {
                self.state = if byte == b';' { State::Extension } else { State::Padding };
                self.counted = 1;
                return Ok(false);
            }
            (State::Size, _) => self.add_digit(byte)?,
            (State::Padding | State::Extension, b'\r') => self.state = State::SizeLf,
            (State::Padding, _) => {
                self.counted += 1;
                if self.counted > LONGEST_EXTENSION || !matches!(byte, b';' | b' ' | b'\t') {
                    return Err(ChunkedError::Size);
                }
                if byte == b';' {
                    self.state = State::Extension;
                }
                return Ok(false);
            }
            (State::Extension, _) => {
                self.counted += 1;
                if self.counted > LONGEST_EXTENSION || is_control(byte) {
                    return Err(ChunkedError::Extension);
                }
                return Ok(false);
            }
            (State::SizeLf, b'\n') => {
                self.state = if self.left > 0 { State::Data } else { State::TrailerStart };
                self.counted = 0;
            }
            (State::DataCr, b'\r') => self.state = State::DataLf,
            (State::DataLf, b'\n') => self.state = State::Size,
            (State::TrailerStart, b'\r') => {
                self.state = State::EndLf;
                return Ok(self.trailers.is_empty());
            }
            (State::EndLf, b'\n') => {
                self.state = State::Ended;
                if !self.trailers.is_empty() {
                    self.trailers.extend(b"\r\n");
                    return Ok(false);
                }
            }
            (State::Trailer, b'\r') => {
                self.state = State::TrailerLf;
                return Ok(false);
            }
            (State::TrailerStart | State::Trailer, _) => {
                self.state = State::Trailer;
                self.add_to_trailer(byte)?;
                return Ok(false);
            }
            (State::TrailerLf, b'\n') => {
                self.state = State::TrailerStart;
                self.end_trailer()?;
                return Ok(false);
            }
            _ => return Err(ChunkedError::LineEnd),
        }
        Ok(true)
    }

    fn add_digit(&mut self, byte: u8) -> Result<(), ChunkedError> {
        let digit = char::from(byte).to_digit(16).ok_or(ChunkedError::Size)?;
        self.counted += 1;
        self.left = self.left << 4 | u64::from(digit);
        // Many backends parse the size as a signed integer.
        if self.counted > MOST_DIGITS || self.left > i64::MAX as u64 {
            return Err(ChunkedError::Size);
        }
        Ok(())
    }

    fn add_to_trailer(&mut self, byte: u8) -> Result<(), ChunkedError> {
        self.counted += 1;
        if self.counted > self.max_trailers {
            return Err(ChunkedError::TrailersTooLarge);
        }
        if is_control(byte) {
            return Err(ChunkedError::Trailer);
        }
        self.trailers.push(byte);
        Ok(())
    }

    /// Keeps or drops the trailer line that has just ended.
    fn end_trailer(&mut self) -> Result<(), ChunkedError> {
        let start = self.trailers.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let forwarded =
            is_forwarded(&self.trailers[start..], self.metadata).ok_or(ChunkedError::Trailer)?;
        if forwarded && self.output != Output::Content {
            self.trailers.extend(b"\r\n");
        } else {
            self.trailers.truncate(start);
        }
        Ok(())
    }
}

/// Applies the rules for the trailers of a chunked body to trailers that arrived as fields.
/// `metadata` and `max_header` are as for [`ChunkedBody`].
///
/// # Errors
/// The trailers are too large.
pub fn filter_trailers<'f>(
    fields: impl Iterator<Item = Field<'f>>,
    metadata: bool,
    max_header: usize,
) -> Result<HeaderList, ChunkedError> {
    let mut size = 0;
    let fields = fields.inspect(|field| size += field.name.len() + 2 + field.value.len());
    let forwarded = fields.filter(|field| is_forwarded_name(field.name, metadata)).collect();
    match size <= trailer_limit(max_header).into() {
        true => Ok(forwarded),
        false => Err(ChunkedError::TrailersTooLarge),
    }
}

fn trailer_limit(max_header: usize) -> u16 {
    max_header.clamp(LONGEST_TRAILERS.into(), MAX_TRAILER_LIMIT.into()) as u16
}

/// Whether `byte` is forbidden in extensions and trailers.
const fn is_control(byte: u8) -> bool {
    byte != b'\t' && byte.is_ascii_control()
}

#[cfg(test)]
mod tests;
