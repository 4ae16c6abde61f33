//! Any history file yields only records that are safe to display, and that are read back unchanged.

use tidegate_base::common::stable_hash;
use tidegate_base::common::text::steers;
use tidegate_node::reencode_history;

/// Reads `bytes` as a file, and as one record with a correct checksum.
pub fn fuzz(bytes: &[u8]) {
    let start = format!("tidegate-changes 1\n{:016x}\t", stable_hash(0, bytes));
    for file in [bytes, &[start.as_bytes(), bytes, b"\n"].concat()] {
        let encoded = reencode_history(file);
        assert_eq!(reencode_history(&encoded), encoded);
        let text = String::from_utf8(encoded).unwrap();
        assert!(!text.replace(['\t', '\n'], "").contains(steers));
    }
}

/// A record without its checksum.
pub fn seeds() -> Vec<Vec<u8>> {
    vec![b"1800000000000\tab\t11\tlb1\tclient_banned\t\tci\t10.0.0.9\t203.0.113.7\tbanned".to_vec()]
}
