//! The body of an answer in a content coding, on its way through a relay.

use std::io;

use crate::http::chunked::{ChunkedBody, Output};
use crate::http::compression::{Encoder, is_digest};
use crate::http::message::Framing;
use crate::net::body::BodyCoder;

/// Reads a body as its backend frames it, and writes it coded.
pub(super) struct CodedBody {
    source: Source,
    encoder: Encoder,
    /// Whether it goes on in chunks, and not until the connection closes.
    chunks: bool,
    /// The encoder has something that was not flushed.
    held: bool,
    /// Bytes of chunks that are none of their content, and of trailers.
    framing: u64,
}

/// What is still to come of the content.
enum Source {
    Length(u64),
    Chunked(ChunkedBody),
    UntilClose,
}

/// What became of a read: bytes of content at its front, and how many bytes ended the body there.
type Content = (usize, Option<usize>);

impl CodedBody {
    /// `from`: how the backend frames it, which is with a body; `to`: how the client gets it.
    pub(super) fn new(from: Framing, to: Framing, encoder: Encoder) -> Self {
        let source = match from {
            Framing::None => Source::Length(0),
            Framing::Length(length) => Source::Length(length),
            Framing::Chunked => Source::Chunked(ChunkedBody::new(Output::Apart)),
            Framing::UntilClose => Source::UntilClose,
        };
        CodedBody { source, encoder, chunks: to == Framing::Chunked, held: false, framing: 0 }
    }

    /// See [`ChunkedBody::with_max_header`].
    pub(super) fn with_max_header(self, max_header: usize) -> Self {
        let source = match self.source {
            Source::Chunked(body) => Source::Chunked(body.with_max_header(max_header)),
            source => source,
        };
        CodedBody { source, ..self }
    }

    /// Appends to `out` what `write` has the encoder write, as one chunk where there are chunks.
    fn write(
        &mut self,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Encoder, &mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.chunks {
            return write(&mut self.encoder, out);
        }
        // Room for the size of any chunk that memory holds.
        const ROOM: usize = 16 + 2;
        let start = out.len();
        out.resize(start + ROOM, 0);
        write(&mut self.encoder, out)?;
        let length = out.len() - start - ROOM;
        if length == 0 {
            out.truncate(start);
            return Ok(());
        }
        let size = format!("{length:x}\r\n");
        out.splice(start..start + ROOM, size.bytes());
        out.extend_from_slice(b"\r\n");
        self.framing += (size.len() + 2) as u64;
        Ok(())
    }

    /// Appends what follows the last of the content.
    fn finish(&mut self, out: &mut Vec<u8>) {
        if !self.chunks {
            return;
        }
        let start = out.len();
        out.extend_from_slice(b"0\r\n");
        if let Source::Chunked(body) = &self.source {
            // A digest is of the bytes that the backend has sent.
            let names_digest = |line: &[u8]| {
                let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
                std::str::from_utf8(name).is_ok_and(is_digest)
            };
            let lines = body.trailers().split_inclusive(|byte| *byte == b'\n');
            for line in lines.filter(|line| *line != b"\r\n" && !names_digest(line)) {
                out.extend_from_slice(line);
            }
        }
        out.extend_from_slice(b"\r\n");
        self.framing += (out.len() - start) as u64;
    }
}

impl Source {
    fn take(&mut self, read: &mut [u8]) -> io::Result<Content> {
        Ok(match self {
            Source::UntilClose => (read.len(), None),
            Source::Length(left) => {
                let here = usize::try_from(*left).map_or(read.len(), |left| left.min(read.len()));
                *left -= here as u64;
                (here, (*left == 0).then_some(here))
            }
            Source::Chunked(body) => {
                let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
                let done = body.filter(read).map_err(invalid)?;
                (done.forward, done.ended.then_some(done.used))
            }
        })
    }
}

impl BodyCoder for CodedBody {
    fn code(&mut self, read: &mut [u8], out: &mut Vec<u8>) -> io::Result<Option<usize>> {
        let (content, end) = self.source.take(read)?;
        let content = &read[..content];
        self.held |= !content.is_empty();
        if end.is_none() {
            self.write(out, |encoder, out| encoder.write(content, out))?;
        } else {
            self.write(out, |encoder, out| encoder.finish(content, out))?;
            self.finish(out);
        }
        Ok(end)
    }

    fn pause(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        if !std::mem::take(&mut self.held) {
            return Ok(());
        }
        self.write(out, Encoder::flush)
    }

    fn end(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        if !matches!(self.source, Source::UntilClose) {
            return Ok(false);
        }
        self.write(out, |encoder, out| encoder.finish(&[], out))?;
        self.finish(out);
        Ok(true)
    }

    fn framing(&self) -> u64 {
        self.framing
    }
}

#[cfg(test)]
mod tests;
