//! HTTP/3 frames and error codes (RFC 9114, sections 7 and 8).

/// Skipping this many bytes counts as one frame toward the flood limit.
pub(super) const FRAME_COST: usize = 256;

/// Frame types.
pub mod kind {
    /// Part of a body.
    pub const DATA: u64 = 0x00;
    /// Headers or trailers.
    pub const HEADERS: u64 = 0x01;
    /// Cancels a server push.
    pub const CANCEL_PUSH: u64 = 0x03;
    /// The first frame of a control stream.
    pub const SETTINGS: u64 = 0x04;
    /// Starts a graceful shutdown.
    pub const GOAWAY: u64 = 0x07;
    /// Allows server pushes.
    pub const MAX_PUSH_ID: u64 = 0x0d;

    /// Whether frames of type `kind` must be ignored. The other types are defined by RFC 9114, or
    /// forbidden because HTTP/2 uses them.
    pub fn is_extension(kind: u64) -> bool {
        !matches!(kind, 0x00..=0x09 | MAX_PUSH_ID)
    }
}

/// The reason for resetting a stream or closing a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    /// `H3_NO_ERROR`
    NoError = 0x100,
    /// `H3_INTERNAL_ERROR`
    Internal = 0x102,
    /// `H3_STREAM_CREATION_ERROR`
    StreamCreation = 0x103,
    /// `H3_CLOSED_CRITICAL_STREAM`
    ClosedCriticalStream = 0x104,
    /// `H3_FRAME_UNEXPECTED`
    FrameUnexpected = 0x105,
    /// `H3_FRAME_ERROR`
    Frame = 0x106,
    /// `H3_EXCESSIVE_LOAD`
    ExcessiveLoad = 0x107,
    /// `H3_ID_ERROR`
    Id = 0x108,
    /// `H3_SETTINGS_ERROR`
    Settings = 0x109,
    /// `H3_MISSING_SETTINGS`
    MissingSettings = 0x10a,
    /// `H3_REQUEST_REJECTED`
    RequestRejected = 0x10b,
    /// `H3_REQUEST_CANCELLED`
    RequestCancelled = 0x10c,
    /// `H3_REQUEST_INCOMPLETE`
    RequestIncomplete = 0x10d,
    /// `H3_MESSAGE_ERROR`
    Message = 0x10e,
    /// `QPACK_DECOMPRESSION_FAILED`
    QpackDecompression = 0x200,
    /// `QPACK_ENCODER_STREAM_ERROR`
    QpackEncoderStream = 0x201,
    /// `QPACK_DECODER_STREAM_ERROR`
    QpackDecoderStream = 0x202,
}

impl ErrorCode {
    /// Whether this error ends only one request, and not its connection.
    pub fn is_stream_error(self) -> bool {
        matches!(
            self,
            Self::RequestRejected
                | Self::RequestCancelled
                | Self::RequestIncomplete
                | Self::Message
        )
    }
}

/// Encodes a complete frame.
pub fn encode(kind: u64, payload: &[u8]) -> Vec<u8> {
    let length = payload.len() as u64;
    let mut frame = Vec::with_capacity(varint_len(kind) + varint_len(length) + payload.len());
    encode_varint(&mut frame, kind);
    encode_varint(&mut frame, length);
    frame.extend_from_slice(payload);
    frame
}

/// Appends a variable-length integer (RFC 9000, section 16). `value` must be below 2^62.
pub(super) fn encode_varint(out: &mut Vec<u8>, value: u64) {
    let length = varint_len(value);
    // The top two bits hold the base-2 logarithm of the length in bytes.
    let tagged = value | u64::from(length.ilog2()) << (8 * length - 2);
    out.extend_from_slice(&tagged.to_be_bytes()[8 - length..]);
}

/// Decodes variable-length integers that may be split across reads.
#[derive(Debug, Default)]
pub(super) struct VarintReader {
    value: u64,
    missing_bytes: u8,
}

impl VarintReader {
    /// Advances `input` past the next integer. Returns `None` if more input is needed.
    pub(super) fn read(&mut self, input: &mut &[u8]) -> Option<u64> {
        loop {
            let byte = *input.split_off_first()?;
            (self.value, self.missing_bytes) = match self.missing_bytes {
                // The top two bits of the first byte give the length: 1, 2, 4 or 8 bytes.
                0 => (u64::from(byte & 0x3f), (1 << (byte >> 6)) - 1),
                missing => (self.value << 8 | u64::from(byte), missing - 1),
            };
            if self.missing_bytes == 0 {
                return Some(self.value);
            }
        }
    }
}

/// Splits a stream into frames without buffering their payloads.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    varint: VarintReader,
    position: Position,
}

/// A part of a frame. Each `Header` is followed by at least one `Payload`, which may be empty.
#[derive(Debug)]
pub(super) enum FramePart<'a> {
    Header { kind: u64, length: u64 },
    Payload { kind: u64, bytes: &'a [u8], is_last: bool },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Position {
    #[default]
    Kind,
    Length {
        kind: u64,
    },
    Payload {
        kind: u64,
        remaining: u64,
    },
}

impl FrameReader {
    /// Advances `input` past the next part. Returns `None` if more input is needed.
    pub(super) fn read<'a>(&mut self, input: &mut &'a [u8]) -> Option<FramePart<'a>> {
        loop {
            match self.position {
                Position::Kind => {
                    self.position = Position::Length { kind: self.varint.read(input)? };
                }
                Position::Length { kind } => {
                    let length = self.varint.read(input)?;
                    self.position = Position::Payload { kind, remaining: length };
                    return Some(FramePart::Header { kind, length });
                }
                Position::Payload { remaining: 1.., .. } if input.is_empty() => return None,
                Position::Payload { kind, remaining } => {
                    let length = remaining.min(input.len() as u64);
                    let bytes = input.split_off(..length as usize)?;
                    self.position = match remaining - length {
                        0 => Position::Kind,
                        remaining => Position::Payload { kind, remaining },
                    };
                    return Some(FramePart::Payload { kind, bytes, is_last: length == remaining });
                }
            }
        }
    }

    /// Whether the stream may end here.
    pub(super) fn is_between_frames(&self) -> bool {
        self.position == Position::Kind && self.varint.missing_bytes == 0
    }
}

fn varint_len(value: u64) -> usize {
    match value {
        0..0x40 => 1,
        0x40..0x4000 => 2,
        0x4000..0x4000_0000 => 4,
        _ => 8,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_one_byte_at_a_time() {
        for (value, expected) in [
            (63, &b"\x3f"[..]),
            (64, b"\x40\x40"),
            (0x3fff, b"\x7f\xff"),
            (0x4000, b"\x80\0\x40\0"),
            (1 << 30, b"\xc0\0\0\0\x40\0\0\0"),
            ((1 << 62) - 1, &[0xff; 8]),
        ] {
            let (mut encoded, mut reader) = (Vec::new(), VarintReader::default());
            encode_varint(&mut encoded, value);
            assert_eq!(encoded, expected);
            assert!(encoded.chunks(1).filter_map(|mut byte| reader.read(&mut byte)).eq([value]));
        }
    }
}
