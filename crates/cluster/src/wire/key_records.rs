//! Copies of a key's records, sent by its previous owner to its new owner.
//!
//! Only 0.7.0 sends them, to a peer from which it has not received a usage message. This version
//! sends [`Request::Store`](super::usage::Request::Store) instead.

use serde::{Deserialize, Serialize};
use tidegate_base::common::Actor;

use super::limits::WireAlgorithm;

/// Maximum reporters in one record.
pub const MAX_ACTORS: usize = 32;

/// Copies of the records of some keys of one limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct KeyRecords {
    /// The limit's id.
    pub limit: u64,
    /// The sender's algorithm for the limit, for a recipient that does not have the limit.
    pub algorithm: WireAlgorithm,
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
