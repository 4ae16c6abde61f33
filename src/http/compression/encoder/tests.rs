use std::io::Read;

use proptest::prelude::*;

use super::*;

/// Decodes as much of `coded` as possible.
fn decoded(coding: Coding, coded: &[u8]) -> (Vec<u8>, bool) {
    let mut content = Vec::new();
    let whole = match coding {
        Coding::Gzip => flate2::read::GzDecoder::new(coded).read_to_end(&mut content),
        Coding::Brotli => brotli::Decompressor::new(coded, 4096).read_to_end(&mut content),
        Coding::Zstd => zstd::Decoder::new(coded).unwrap().read_to_end(&mut content),
    };
    (content, whole.is_ok())
}

fn text(length: usize) -> Vec<u8> {
    (0..)
        .flat_map(|i| format!("line {i} of {} words\n", i * i % 97).into_bytes())
        .take(length)
        .collect()
}

#[test]
fn what_was_flushed_can_be_read_before_the_rest_comes() {
    for coding in Coding::ALL {
        let (mut encoder, mut coded) = (Encoder::new(coding, None).unwrap(), Vec::new());
        let mut sent = Vec::new();
        for length in [1, 20, 0, 70_000, 3] {
            let message = text(length);
            encoder.write(&message, &mut coded).unwrap();
            encoder.flush(&mut coded).unwrap();
            sent.extend(message);
            let (content, whole) = decoded(coding, &coded);
            assert!(content == sent, "{coding}: {} of {} bytes", content.len(), sent.len());
            assert!(!whole, "{coding}: a part looks whole");
        }
        encoder.finish(b"end", &mut coded).unwrap();
        sent.extend(b"end");
        assert!(decoded(coding, &coded) == (sent, true), "{coding}");
    }
}

#[test]
fn text_shrinks_and_an_empty_content_is_one() {
    for coding in Coding::ALL {
        for length in [0, 1, 1000, 300_000] {
            let (content, mut coded) = (text(length), Vec::new());
            let mut encoder = Encoder::new(coding, Some(length as u64)).unwrap();
            encoder.finish(&content, &mut coded).unwrap();
            assert!(decoded(coding, &coded) == (content, true), "{coding}, {length}");
            assert!(length < 1000 || coded.len() < length / 2, "{coding}: {} bytes", coded.len());
        }
    }
}

#[test]
fn a_window_is_one_that_clients_of_http_take() {
    // RFC 9659 allows at most 8 MB. The window descriptor is the sixth byte of the frame.
    let mut coded = Vec::new();
    Encoder::new(Coding::Zstd, None).unwrap().finish(&text(100), &mut coded).unwrap();
    assert_eq!((&coded[..4], coded[4] & 0x20), (&[0x28, 0xb5, 0x2f, 0xfd][..], 0), "{coded:x?}");
    assert!(10 + (coded[5] >> 3) <= 23, "{:x}", coded[5]);
}

fn pieces() -> impl Strategy<Value = Vec<(Vec<u8>, bool)>> {
    let repeated = (any::<u8>(), 0..40_000_usize).prop_map(|(byte, length)| vec![byte; length]);
    let words = (0..20_000_usize).prop_map(text);
    let noise = prop::collection::vec(any::<u8>(), 0..3000);
    prop::collection::vec((prop_oneof![repeated, words, noise], any::<bool>()), 0..12)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn any_pieces_and_flushes_come_to_the_same_content(pieces in pieces(), which in 0..3_usize) {
        let coding = Coding::ALL[which];
        let (mut encoder, mut coded) = (Encoder::new(coding, None).unwrap(), Vec::new());
        let mut sent = Vec::new();
        for (piece, flushed) in &pieces {
            encoder.write(piece, &mut coded).unwrap();
            sent.extend(piece);
            if *flushed {
                encoder.flush(&mut coded).unwrap();
                prop_assert!(decoded(coding, &coded).0 == sent, "{coding}: a flush holds back");
            }
        }
        encoder.finish(&[], &mut coded).unwrap();
        prop_assert!(decoded(coding, &coded) == (sent, true), "{coding}");
    }
}
