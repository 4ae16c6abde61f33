//! Unidirectional streams: the control stream (RFC 9114, section 6.2) and the two QPACK streams
//! (RFC 9204, section 4.2).
//!
//! The client's streams are only validated. A server without push, priorities and a dynamic table
//! has no use for their contents.

use super::frame::{
    self, ErrorCode, FRAME_COST, FramePart, FrameReader, VarintReader, encode_varint, kind,
};

/// The highest possible ID of a request stream.
pub const MAX_REQUEST_ID: u64 = (1 << 62) - 4;

const CONTROL_STREAM: u64 = 0x00;
const PUSH_STREAM: u64 = 0x01;
const ENCODER_STREAM: u64 = 0x02;
const DECODER_STREAM: u64 = 0x03;

const MAX_FIELD_SECTION_SIZE: u64 = 0x06;
/// A setting without meaning, which keeps clients tolerant of unknown ones (section 7.2.4.1).
const RESERVED_SETTING: u64 = 0x21;
/// Clients send less than 100 bytes of settings.
const MAX_SETTINGS_LEN: u64 = 4096;

/// The first bytes of the server's control stream.
pub fn preface(max_section_size: usize) -> Vec<u8> {
    let settings = [MAX_FIELD_SECTION_SIZE, max_section_size as u64, RESERVED_SETTING, 0];
    [vec![CONTROL_STREAM as u8], encode_integers(kind::SETTINGS, &settings)].concat()
}

/// A GOAWAY frame, which announces that requests from `stream_id` upward will not be processed.
pub fn goaway(stream_id: u64) -> Vec<u8> {
    encode_integers(kind::GOAWAY, &[stream_id])
}

/// The stream types that a client has used. Each may be used only once.
#[derive(Debug, Default)]
pub struct OpenedTypes([bool; 4]);

/// Parses one unidirectional stream of a client.
#[derive(Debug)]
pub struct UniStreamParser(StreamType);

#[derive(Debug)]
enum StreamType {
    Pending(VarintReader),
    Control(Box<ControlParser>),
    Encoder,
    Decoder { is_inside_integer: bool },
    Unsupported,
}

#[derive(Debug, Default)]
struct ControlParser {
    frames: FrameReader,
    payload: Vec<u8>,
    has_settings: bool,
    max_push_id: u64,
    goaway_id: Option<u64>,
}

impl Default for UniStreamParser {
    fn default() -> Self {
        UniStreamParser(StreamType::Pending(VarintReader::default()))
    }
}

impl UniStreamParser {
    /// Processes the next bytes of the stream, and returns their cost toward the flood limit.
    ///
    /// # Errors
    /// The connection must be closed with this code.
    pub fn receive(
        &mut self,
        mut input: &[u8],
        opened: &mut OpenedTypes,
    ) -> Result<u32, ErrorCode> {
        if let StreamType::Pending(varint) = &mut self.0
            && let Some(stream_type) = varint.read(&mut input)
        {
            self.0 = opened.open(stream_type)?;
        }
        let mut cost = (input.len() / FRAME_COST) as u32;
        match &mut self.0 {
            StreamType::Control(control) => cost += control.receive(input)?,
            // The only valid instruction sets the capacity of the dynamic table to 0.
            StreamType::Encoder if input.iter().any(|byte| *byte != 0x20) => {
                return Err(ErrorCode::QpackEncoderStream);
            }
            // The only valid instruction is Stream Cancellation.
            StreamType::Decoder { is_inside_integer } => {
                for &byte in input {
                    // The instruction is `01` and a 6-bit stream ID. If all 6 bits are set, the ID
                    // continues up to the first byte whose top bit is clear.
                    *is_inside_integer = match (*is_inside_integer, byte) {
                        (true, _) => byte >= 0x80,
                        (false, 0x40..0x80) => byte == 0x7f,
                        (false, _) => return Err(ErrorCode::QpackDecoderStream),
                    };
                }
            }
            StreamType::Encoder | StreamType::Pending(_) | StreamType::Unsupported => {}
        }
        Ok(cost.max(1))
    }

    /// Whether the stream belongs to an extension, so that it need not be read.
    pub fn is_unsupported(&self) -> bool {
        matches!(self.0, StreamType::Unsupported)
    }

    /// Whether the end of this stream is a connection error.
    pub fn is_critical(&self) -> bool {
        !matches!(self.0, StreamType::Pending(_) | StreamType::Unsupported)
    }
}

impl OpenedTypes {
    /// Registers a unidirectional stream of the client, and returns its initial state. A client may
    /// open one control, one encoder and one decoder stream, and no push stream.
    fn open(&mut self, stream_type: u64) -> Result<StreamType, ErrorCode> {
        let stream = match stream_type {
            CONTROL_STREAM => StreamType::Control(Box::default()),
            PUSH_STREAM => return Err(ErrorCode::StreamCreation),
            ENCODER_STREAM => StreamType::Encoder,
            DECODER_STREAM => StreamType::Decoder { is_inside_integer: false },
            _ => return Ok(StreamType::Unsupported),
        };
        let is_duplicate = std::mem::replace(&mut self.0[stream_type as usize], true);
        if is_duplicate { Err(ErrorCode::StreamCreation) } else { Ok(stream) }
    }
}

impl ControlParser {
    /// Validates the next bytes of the control stream, and returns the number of frames that start
    /// in them.
    fn receive(&mut self, mut input: &[u8]) -> Result<u32, ErrorCode> {
        let mut count = 0;
        while let Some(part) = self.frames.read(&mut input) {
            match part {
                FramePart::Header { kind, length } => {
                    self.start_frame(kind, length)?;
                    count += 1;
                }
                FramePart::Payload { kind, .. } if kind::is_extension(kind) => {}
                FramePart::Payload { kind, bytes, is_last } => {
                    self.payload.extend_from_slice(bytes);
                    if is_last {
                        self.end_frame(kind)?;
                    }
                }
            }
        }
        Ok(count)
    }

    /// Checks a frame header on the control stream. SETTINGS must come first, and only once.
    fn start_frame(&mut self, kind: u64, length: u64) -> Result<(), ErrorCode> {
        let is_first = !std::mem::replace(&mut self.has_settings, true);
        match kind {
            kind::SETTINGS if is_first => {
                require(length <= MAX_SETTINGS_LEN, ErrorCode::ExcessiveLoad)
            }
            _ if is_first => Err(ErrorCode::MissingSettings),
            kind::CANCEL_PUSH | kind::GOAWAY | kind::MAX_PUSH_ID => {
                // The payload is one variable-length integer, which has at most 8 bytes.
                require(length <= 8, ErrorCode::Frame)
            }
            _ => require(kind::is_extension(kind), ErrorCode::FrameUnexpected),
        }
    }

    /// Validates the buffered payload of a complete control frame. The ID in GOAWAY must never
    /// increase, and the maximum push ID must never decrease.
    fn end_frame(&mut self, kind: u64) -> Result<(), ErrorCode> {
        let integers = decode_integers(&std::mem::take(&mut self.payload))?;
        match (kind, integers.as_slice()) {
            (kind::SETTINGS, settings) => validate_settings(settings),
            // No push was ever promised.
            (kind::CANCEL_PUSH, [_]) => Err(ErrorCode::Id),
            (kind::GOAWAY, &[id]) => {
                let previous = self.goaway_id.replace(id);
                require(previous.is_none_or(|previous| id <= previous), ErrorCode::Id)
            }
            (kind::MAX_PUSH_ID, &[id]) => {
                require(id >= std::mem::replace(&mut self.max_push_id, id), ErrorCode::Id)
            }
            _ => Err(ErrorCode::Frame),
        }
    }
}

/// Validates alternating identifiers and values.
fn validate_settings(settings: &[u64]) -> Result<(), ErrorCode> {
    require(settings.len().is_multiple_of(2), ErrorCode::Frame)?;
    let mut ids: Vec<u64> = settings.iter().step_by(2).copied().collect();
    ids.sort_unstable();
    let has_duplicate = ids.windows(2).any(|pair| pair[0] == pair[1]);
    let has_http2_setting = ids.iter().any(|id| matches!(id, 0x00 | 0x02..=0x05));
    require(!(has_duplicate || has_http2_setting), ErrorCode::Settings)
}

fn require(condition: bool, error: ErrorCode) -> Result<(), ErrorCode> {
    if condition { Ok(()) } else { Err(error) }
}

/// Encodes a frame of type `kind` whose payload consists of variable-length `integers`.
fn encode_integers(kind: u64, integers: &[u64]) -> Vec<u8> {
    let mut payload = Vec::new();
    integers.iter().for_each(|integer| encode_varint(&mut payload, *integer));
    frame::encode(kind, &payload)
}

fn decode_integers(mut payload: &[u8]) -> Result<Vec<u64>, ErrorCode> {
    let mut integers = Vec::new();
    while !payload.is_empty() {
        integers.push(VarintReader::default().read(&mut payload).ok_or(ErrorCode::Frame)?);
    }
    Ok(integers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(stream: &[u8], opened: &mut OpenedTypes) -> Option<ErrorCode> {
        let mut parser = UniStreamParser::default();
        stream.chunks(1).find_map(|byte| parser.receive(byte, opened).err())
    }

    #[test]
    fn each_critical_stream_is_accepted_once() {
        let extension = frame::encode(0xf0700, b"\0u=1");
        let control = [preface(65_536), extension, goaway(MAX_REQUEST_ID), goaway(0)].concat();
        let opened = &mut OpenedTypes::default();
        for stream in [&control[..], b"\x02\x20", b"\x03\x44\x7f\x81\x01\x48"] {
            assert_eq!(error(stream, opened), None);
            assert_eq!(error(stream, opened), Some(ErrorCode::StreamCreation));
            assert_eq!(error(b"\x21extension", opened), None);
        }
    }

    #[test]
    fn invalid_streams_get_the_specified_errors() {
        for (stream, expected) in [
            (&b"\x01"[..], ErrorCode::StreamCreation),
            (b"\0\x21\0", ErrorCode::MissingSettings),
            (b"\0\x04\x01\x06", ErrorCode::Frame),
            (b"\0\x04\x02\x06\x40", ErrorCode::Frame),
            (b"\0\x04\x02\x02\0", ErrorCode::Settings),
            (b"\0\x04\x04\x06\0\x06\0", ErrorCode::Settings),
            (b"\0\x04\x7f\xff", ErrorCode::ExcessiveLoad),
            (b"\0\x04\0\x04\0", ErrorCode::FrameUnexpected),
            (b"\0\x04\0\0\0", ErrorCode::FrameUnexpected),
            (b"\0\x04\0\x06\0", ErrorCode::FrameUnexpected),
            (b"\0\x04\0\x07\0", ErrorCode::Frame),
            (b"\0\x04\0\x07\x09", ErrorCode::Frame),
            (b"\0\x04\0\x03\x01\0", ErrorCode::Id),
            (b"\0\x04\0\x07\x01\0\x07\x01\x01", ErrorCode::Id),
            (b"\0\x04\0\x0d\x01\x01\x0d\x01\0", ErrorCode::Id),
            (b"\x02\x21", ErrorCode::QpackEncoderStream),
            (b"\x03\x80", ErrorCode::QpackDecoderStream),
            (b"\x03\0", ErrorCode::QpackDecoderStream),
        ] {
            assert_eq!(error(stream, &mut OpenedTypes::default()), Some(expected), "{stream:?}");
        }
    }
}
