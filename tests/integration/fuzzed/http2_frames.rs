//! Runs the `http2` target on generated frame sequences. Random bytes rarely form a second valid
//! frame, so they do not reach the states of a stream.

use proptest::prelude::*;

/// Header blocks for requests, responses and trailers.
const BLOCKS: [&[u8]; 8] = [
    b"\x82\x86\x84\x41\x01a",
    b"\x83\x86\x84\x01\x03a,b\x0f\x0d\x012",
    b"\x02\x07CONNECT\x00\x09:protocol\x09websocket\x86\x84\x01\x01a",
    b"\x88",
    b"\x88\x0f\x0d\x012",
    b"\x08\x03103",
    b"\x40\x01x\x81\x1f",
    b"\xbe",
];

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = &(payload.len() as u32).to_be_bytes()[1..];
    [length, &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A frame with a valid layout, or occasionally with arbitrary content.
fn any_frame() -> impl Strategy<Value = Vec<u8>> {
    let stream = || prop::sample::select(&[1, 1, 1, 3, 3, 5][..]);
    let number = || prop::sample::select(&[0_u32, 1, 3, 7, 13, 70_000, (1 << 31) - 1][..]);
    let block = || prop::sample::select(&BLOCKS[..]);
    prop_oneof![
        8 => (stream(), 0..2_u8, block()).prop_map(|(id, end, block)| frame(1, 4 | end, id, block)),
        1 => (stream(), block(), block()).prop_map(|(id, first, second)| {
            [frame(1, 0, id, first), frame(9, 4, id, second)].concat()
        }),
        6 => (stream(), 0..2_u8, 0..3_usize)
            .prop_map(|(id, end, length)| frame(0, end, id, &b"ab"[..length])),
        4 => (prop_oneof![Just(3), Just(8)], stream(), number())
            .prop_map(|(kind, id, value)| frame(kind, 0, id, &value.to_be_bytes())),
        2 => (prop_oneof![Just(1), Just(3), Just(4)], number()).prop_map(|(setting, value)| {
            frame(4, 0, 0, &[&[0, setting][..], &value.to_be_bytes()].concat())
        }),
        1 => (number(), number()).prop_map(|(last_id, code)| {
            frame(7, 0, 0, [last_id.to_be_bytes(), code.to_be_bytes()].as_flattened())
        }),
        1 => (0..11_u8, any::<u8>(), 0..4_u32, prop::collection::vec(any::<u8>(), 0..12))
            .prop_map(|(kind, flags, id, payload)| frame(kind, flags, id, &payload)),
    ]
}

proptest! {
    #[test]
    fn connections_survive_any_frame_sequence(frames in prop::collection::vec(any_frame(), 0..12)) {
        crate::fuzzed::targets::http::http2::fuzz(&[frame(4, 0, 0, &[]), frames.concat()].concat());
    }
}
