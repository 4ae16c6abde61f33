use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::base::{BootId, NodeId, hex};
use crate::cluster::transport::keyring::{Key, KeyId};

fn hello(node: u64, key: u8) -> StreamHello {
    let actor = Actor { node: NodeId(node), boot: BootId::new(0x0a0b_0c0d_0e0f) };
    StreamHello { key, actor, nonce: [node as u8; 16] }
}

fn root(byte: u8) -> Prk {
    Key::new(KeyId::new(3).unwrap(), [byte; 32]).root()
}

fn sealed() -> [StreamHalf; 2] {
    stream_halves(Some(&root(0x11)), "default", &hello(1, 3), &hello(2, 3))
}

fn plain() -> [StreamHalf; 2] {
    stream_halves(None, "default", &hello(1, 0), &hello(2, 0))
}

fn frame(half: &mut StreamHalf, more: bool, records: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    half.put(more, records, &mut bytes);
    bytes
}

/// Released versions read these bytes. See `docs/internals/wire.md` for the allowed additions.
#[test]
fn a_stream_keeps_its_bytes() {
    assert_eq!(
        hex(&hello(0x0102_0304_0506_0708, 3).bytes()),
        "01030b0001020304050607080a0b0c0d0e0f00000000000008080808080808080808080808080808"
    );
    assert_eq!(
        hex(&frame(&mut plain()[0], true, b"records")),
        "0018017265636f726473c4667947be8a476691621426b3221756"
    );
    let mut half = sealed();
    // An independent implementation of HKDF and AES-GCM produces the same bytes.
    assert_eq!(
        hex(&frame(&mut half[0], true, b"records")),
        "00184fc9bf9282b71173a0a969e0d24c46894e2344c4c8333c91"
    );
}

#[test]
fn a_hello_is_read_when_it_is_whole() {
    let hello = hello(7, 3);
    let bytes = hello.bytes();
    for cut in 0..HELLO {
        assert_eq!(StreamHello::read(&bytes[..cut]), Ok(None));
    }
    assert_eq!(StreamHello::read(&bytes), Ok(Some(hello)));
    let with = |at: usize, byte: u8| {
        let mut bytes = bytes.clone();
        bytes[at] = byte;
        StreamHello::read(&bytes)
    };
    assert_eq!(with(0, b'G'), Err(Reason::BadVersion));
    assert_eq!(with(2, Kind::Swim as u8), Err(Reason::UnknownType));
}

type Halves = fn() -> [StreamHalf; 2];
const BOTH: [Halves; 2] = [sealed, plain];

#[test]
fn frames_arrive_in_order_and_in_pieces() {
    for halves in BOTH {
        let ([mut out, _], [mut receiving, _]) = (halves(), halves());
        let mut bytes = frame(&mut out, true, b"one");
        bytes.extend(frame(&mut out, false, b""));
        for cut in [0, 1, 5, 2 + 1 + 3 + 15] {
            assert_eq!(receiving.take(&bytes[..cut]), Ok(None));
        }
        let (first, length) = receiving.take(&bytes).unwrap().unwrap();
        assert_eq!(first, Frame { more: true, records: b"one".to_vec() });
        let last = receiving.take(&bytes[length..]).unwrap().unwrap();
        assert_eq!(last, (Frame { more: false, records: Vec::new() }, bytes.len() - length));
    }
}

#[test]
fn what_belongs_elsewhere_does_not_open() {
    let bad = |half: &mut StreamHalf, bytes: &[u8]| half.take(bytes).unwrap_err();
    for (halves, reason) in BOTH.into_iter().zip([Reason::BadSeal, Reason::BadChecksum]) {
        let [mut out, _] = halves();
        let (first, second) = (frame(&mut out, true, b"one"), frame(&mut out, true, b"two"));
        let [mut receiving, mut back] = halves();
        assert_eq!(bad(&mut receiving, &second), reason, "out of order");
        assert_eq!(bad(&mut back, &first), reason, "sent back");
        receiving.take(&first).unwrap().unwrap();
        assert_eq!(bad(&mut receiving, &first), reason, "a second time");
        receiving.take(&second).unwrap().unwrap();
    }
    let first = frame(&mut sealed()[0], true, b"one");
    let [mut other_key, _] =
        stream_halves(Some(&root(0x12)), "default", &hello(1, 3), &hello(2, 3));
    let [mut other_label, _] =
        stream_halves(Some(&root(0x11)), "other", &hello(1, 3), &hello(2, 3));
    let [mut other_node, _] =
        stream_halves(Some(&root(0x11)), "default", &hello(1, 3), &hello(4, 3));
    let later = StreamHello { nonce: [9; 16], ..hello(2, 3) };
    let [mut later, _] = stream_halves(Some(&root(0x11)), "default", &hello(1, 3), &later);
    for half in [&mut other_key, &mut other_label, &mut other_node, &mut later] {
        assert_eq!(bad(half, &first), Reason::BadSeal);
    }
    let [mut other_label, _] = stream_halves(None, "other", &hello(1, 0), &hello(2, 0));
    assert_eq!(bad(&mut other_label, &frame(&mut plain()[0], true, b"")), Reason::BadLabel);
}

#[test]
fn a_length_that_cannot_be_is_refused_before_it_is_waited_for() {
    for halves in BOTH {
        let [mut receiving, _] = halves();
        assert_eq!(receiving.take(&[0, 16]), Err(Reason::TooShort));
        assert_eq!(receiving.take(&(MOST_FRAME as u16 + 1).to_be_bytes()), Err(Reason::TooLong));
        let full = frame(&mut halves()[0], true, &[7; MOST_RECORDS]);
        assert!(receiving.take(&full).unwrap().is_some());
    }
}

proptest! {
    #[test]
    fn no_bytes_panic(bytes in vec(any::<u8>(), 0..200)) {
        let _ = StreamHello::read(&bytes);
        for halves in BOTH {
            let _ = halves()[0].take(&bytes);
        }
    }

    #[test]
    fn a_flipped_bit_is_always_noticed(
        records in vec(any::<u8>(), 0..200), at in any::<prop::sample::Index>(), bit in 0..8u8
    ) {
        for halves in BOTH {
            let ([mut out, _], [mut receiving, _]) = (halves(), halves());
            let mut bytes = frame(&mut out, true, &records);
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            // If the length was increased, the reader waits for more bytes instead of failing.
            prop_assert!(!matches!(receiving.take(&bytes), Ok(Some(_))));
        }
    }
}
