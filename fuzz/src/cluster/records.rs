//! Decoded records survive a round trip through the encoder.

use tidegate_cluster::wire::records::decode_records;

/// Decodes `payload` as gossip records, and checks that re-encoding them is stable.
pub fn fuzz(payload: &[u8]) {
    let Ok(decoded) = decode_records(payload) else { return };
    let mut encoded = Vec::new();
    decoded.iter().for_each(|record| record.encode_into(&mut encoded));
    assert!(encoded.len() <= payload.len(), "re-encoding grew the payload");
    // Compare the encoded bytes, because a NaN level is not equal to itself.
    let mut reencoded = Vec::new();
    let redecoded = decode_records(&encoded).expect("encoded records decode");
    redecoded.iter().for_each(|record| record.encode_into(&mut reencoded));
    assert_eq!(encoded, reencoded);
}
