//! Incremental filter of chunked bodies (RFC 9112, section 7.1). It checks what was read, right in
//! the buffer, and leaves at its front what is to be sent on. A body without extensions and
//! trailers stays as it is: only the heads of its chunks are looked at.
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

/// Most digits of a chunk's size.
const MOST_DIGITS: u16 = 16;
/// Most bytes of one chunk's extensions, with the white space before them.
const LONGEST_EXTENSION: u16 = 256;
/// Default limit on the trailer section. It equals the default for headers, because gRPC puts error
/// details there.
const LONGEST_TRAILERS: u16 = 32 * 1024;
/// The highest limit that can be set; the byte counter must be able to exceed it.
const MAX_TRAILER_LIMIT: u16 = u16::MAX - 1;

/// What is sent on of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Chunks, without extensions, and the trailer fields that may pass.
    Chunks,
    /// The content alone: for those who speak HTTP/1.0.
    Content,
    /// The content, and apart from it the trailer fields that may pass: for who frames it anew.
    Apart,
}

/// What became of the bytes in a buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filtered {
    /// Bytes at the front of the buffer that are to be sent on.
    pub forward: usize,
    /// Bytes that belonged to the body; more than `forward` if some were dropped. What was behind
    /// them is still there: the next message begins with it.
    pub used: usize,
    /// Bytes of content among them, without the heads of the chunks.
    pub content: usize,
    /// Whether the body has ended. What [`ChunkedBody::trailers`] has is then still to be sent.
    pub ended: bool,
}

/// Why a body is no chunked one. Its end is unknown then: both connections are closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkedError {
    /// A size is not a plain hexadecimal number below 2^63 of 16 digits at most, or what follows it is
    /// neither white space nor an extension.
    Size,
    /// An extension has a control character or is too long.
    Extension,
    /// A line or a chunk does not end with CR LF.
    LineEnd,
    /// A trailer line is no field.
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
    /// White space behind a size: the grammar has it before an extension (RFC 9112, section 7.1.1), and
    /// some servers leave room for eight digits.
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
    /// Digits of the size, or bytes behind it on its line, or of the trailer section, that were read.
    counted: u16,
    /// Bytes of the chunk's data that are still to come.
    left: u64,
    /// Trailer lines that may pass, and the one that is being read. No room is taken without any.
    trailers: Vec<u8>,
    /// The trailers are metadata of gRPC.
    metadata: bool,
    /// Limit on the trailer section, in bytes.
    max_trailers: u16,
}

impl ChunkedBody {
    /// A body of which nothing was read yet.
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

    /// Lets all trailers pass but those that speak of the connection: gRPC keeps them apart from the
    /// fields of the head, and applications name them as they like.
    pub fn with_metadata(self) -> Self {
        Self { metadata: true, ..self }
    }

    /// Raises the limit on the trailer section to `max_header`. It never goes below the default.
    pub fn with_max_header(self, max_header: usize) -> Self {
        Self { max_trailers: trailer_limit(max_header), ..self }
    }

    /// Takes in the next bytes of the connection, all of `buffer`.
    ///
    /// # Errors
    /// They break the rules. Nothing of the buffer is to be sent on.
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

    /// What is to be sent after a body that has ended: the trailer fields that may pass and the
    /// last empty line. Mostly nothing, for without such fields that line is in the buffer already.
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

    /// Takes in a byte that is not data, and tells whether it is part of a body without extensions
    /// and trailers.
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
        // Many backends read the size into a signed number.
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

    /// Keeps the line that has just ended, or drops it.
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

/// Whether neither an extension nor a field may have `byte`.
const fn is_control(byte: u8) -> bool {
    byte != b'\t' && byte.is_ascii_control()
}

#[cfg(test)]
mod tests;
