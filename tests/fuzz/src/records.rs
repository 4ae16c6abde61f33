//! Decoded records survive a round trip through the encoder.

use tidegate::cluster::wire::records::records;

/// The input is a payload of records.
pub fn take(payload: &[u8]) {
    let Ok(all) = records(payload) else { return };
    let mut again = Vec::new();
    all.iter().for_each(|record| record.put(&mut again));
    assert!(again.len() <= payload.len(), "what was read became longer");
    // Compare the encoded bytes, because a NaN level is not equal to itself.
    let mut once_more = Vec::new();
    let reread = records(&again).expect("what was written can be read");
    reread.iter().for_each(|record| record.put(&mut once_more));
    assert_eq!(again, once_more);
}
