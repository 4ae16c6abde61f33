//! HTTP/3: request streams and unidirectional streams, whose effect must not depend on how they are
//! split, QPACK field sections, QUIC connection IDs and the headers of forwarded datagrams.

use tidegate_http::h2::request::{self, RequestState};
use tidegate_http::h3::control::{OpenedTypes, UniStreamParser};
use tidegate_http::h3::frame::ErrorCode;
use tidegate_http::h3::qpack::{self, SectionEncoder};
use tidegate_http::h3::request::RequestParser;
use tidegate_http::message::head::HeadLimits;
use tidegate_proxy::{reencode_connection_id, reencode_forwarded};

/// Small enough for short inputs to exceed it.
const MAX_SECTION_SIZE: usize = 512;
const FORWARDING_HEADER_BYTES: usize = 46;

/// Parses `bytes` as each kind of stream, whole and in small reads, as a field section and as a
/// datagram.
pub fn fuzz(bytes: &[u8]) {
    check_datagram(bytes);
    let parse = |read_size| (parse_request(bytes, read_size), parse_uni_stream(bytes, read_size));
    let unsplit = parse(usize::MAX);
    assert_eq!(parse(1), unsplit);
    assert_eq!(parse(11), unsplit);
    if let Some(frame) = reencode(bytes) {
        let header_len = 1 + (1_usize << (frame[1] >> 6));
        assert_eq!(reencode(&frame[header_len..]).as_ref(), Some(&frame));
    }
}

/// A control stream, the two QPACK streams, a field section, two requests and two datagrams.
pub fn seeds() -> Vec<Vec<u8>> {
    let seeds: [&[u8]; 8] = [
        b"\0\x04\x02\x06\x3f\x21\x01x\x0d\x01\x08\x07\x01\0",
        b"\x02\x20",
        b"\x03\x44\x7f\x81\x01",
        b"\0\0\xd1\x50\x81\x1f\x29\x1f\x01b",
        b"\x01\x08\0\0\xd1\xd7\xc1\x50\x01a",
        b"\x01\x0b\0\0\xd4\xd7\xc1\x50\x01a\x54\x012\x21\0\0\x02hi\x01\x06\0\0\x21x\x01y",
        b"\xc0\0\0\0\x01\x140123456789abcdefghij",
        &[0x40; FORWARDING_HEADER_BYTES + 1],
    ];
    seeds.map(<[u8]>::to_vec).into()
}

/// Parses `bytes` as a QUIC packet, and as a datagram that another process has forwarded.
fn check_datagram(bytes: &[u8]) {
    let id = match bytes {
        [0..0x80, rest @ ..] | [0x80..=0xff, _, _, _, _, 20, rest @ ..] => rest.get(..20),
        _ => None,
    };
    assert_eq!(reencode_connection_id(bytes), id.map(|id| [&id[..15], &[0; 5][..]].concat()));

    let message = reencode_forwarded(bytes);
    let datagram = message.as_ref().map(|message| &message[FORWARDING_HEADER_BYTES..]);
    assert_eq!(datagram, bytes.get(FORWARDING_HEADER_BYTES..));
    assert_eq!(message.as_deref().and_then(reencode_forwarded), message);
}

/// Returns a description of the complete request.
fn parse_request(bytes: &[u8], read_size: usize) -> Result<String, ErrorCode> {
    let mut parser = RequestParser::new(MAX_SECTION_SIZE);
    bytes.chunks(read_size).try_for_each(|chunk| parser.receive(chunk))?;
    parser.finish()?;
    assert!(parser.is_ready());
    let head = parser.take_head().expect("a complete request has a head");
    let mut body = vec![0; bytes.len()];
    let length = parser.read_body(&mut body);
    assert!(parser.has_ended());
    let (mut fields, limits) = (Vec::new(), HeadLimits::default());
    if request::read(&head, RequestState::default(), &mut fields, &limits).is_ok() {
        assert!(head.content_length().is_none_or(|declared| declared == length as u64));
        let mut values = head.fields().flat_map(|field| field.value);
        assert!(!values.any(|byte| b"\r\n\0".contains(byte)));
    }
    Ok(format!("{head:?} {:?} {:?}", &body[..length], parser.take_trailers()))
}

fn parse_uni_stream(bytes: &[u8], read_size: usize) -> Option<ErrorCode> {
    let (mut parser, mut opened) = (UniStreamParser::default(), OpenedTypes::default());
    bytes.chunks(read_size).find_map(|chunk| parser.receive(chunk, &mut opened).err())
}

/// Decodes `section`, and encodes its fields as a HEADERS frame.
fn reencode(section: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = SectionEncoder::default();
    let decoded = qpack::decode(section, |field| {
        encoder.field(field.name, field.value);
        true
    });
    decoded.ok().map(|()| encoder.into_frame())
}
