//! A usage file either loads or is rejected, and restores only positive usage.

use tidegate_base::common::id::stable_hash;
use tidegate_cluster::limits::usage_file;

/// The time of the restart, in Unix milliseconds.
pub const RESTART_MS: u64 = 1_000_000;

/// Reads `content` as a usage file, first as it is and then followed by a valid checksum, which a
/// fuzzer could not find.
pub fn fuzz(content: &[u8]) {
    let with_checksum = [content, &stable_hash(0, content).to_be_bytes()].concat();
    for file in [content, &with_checksum] {
        let _ = usage_file::read(file, RESTART_MS, |_, records| {
            assert!(records.rows.iter().all(|row| row.used > 0.0));
        });
    }
}
