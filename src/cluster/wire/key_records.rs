//! Copies of a key's records, sent by its previous owner to its new owner.

use serde::{Deserialize, Serialize};

use super::limits::Counts;
use crate::base::Actor;

/// Maximum reporters in one record. Each takes at most 20 bytes.
pub const MOST_ACTORS: usize = 32;
/// Maximum size of a record's rows in bytes, so that the rows and the actors fit one datagram.
pub const MOST_ROWS: usize = 440;

/// Copies of the records of some keys of one limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyRecords {
    /// The limit's id.
    pub limit: u64,
    /// The sender's algorithm for the limit, for a recipient that does not have the limit.
    pub counts: Counts,
    /// The reporters that rows refer to by index.
    pub actors: Vec<Actor>,
    /// One row per key.
    pub rows: Vec<KeyRecordRow>,
}

/// The record of one key. If the key has very many reporters, a row covers only some of them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyRecordRow {
    /// The key's hash.
    pub key: [u8; 8],
    /// Tokens left.
    pub level: f32,
    /// The latest totals included in `level`, each with the reporter's index in `actors`.
    pub totals: Vec<(u8, u32)>,
}

impl KeyRecordRow {
    /// Returns the maximum encoded size of a row with `totals` totals.
    pub fn most_bytes(totals: usize) -> usize {
        8 + 4 + 1 + 6 * totals
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{BootId, NodeId};
    use crate::cluster::wire::MAX_PAYLOAD;
    use crate::cluster::wire::records::Record;

    #[test]
    fn the_largest_copies_fit_a_datagram() {
        let actor = |n: u64| Actor { node: NodeId(u64::MAX - n), boot: BootId::new(u64::MAX - n) };
        let actors: Vec<Actor> = (0..MOST_ACTORS as u64).map(actor).collect();
        let totals = vec![(31, u32::MAX)];
        let row = KeyRecordRow { key: [255; 8], level: f32::MAX, totals };
        let rows = vec![row; MOST_ROWS / KeyRecordRow::most_bytes(1)];
        let counts = Counts::Bucket { rate: f64::MAX, burst: f64::MAX };
        let copies = Record::KeyRecords(KeyRecords { limit: u64::MAX, counts, actors, rows });
        assert!(copies.bytes().len() <= MAX_PAYLOAD, "{} B", copies.bytes().len());
    }
}
