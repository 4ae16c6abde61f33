//! Records of the HTTP cache: purges, and the addresses at which nodes share their caches.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::wire::encoding::Undecodable;

/// Number of buckets over which [`PullPurgeSummary`] distributes the origins.
pub const PURGE_BUCKETS: usize = 32;
/// Maximum number of ranges in [`PullPurges`].
pub const MAX_PURGE_RANGES: usize = 24;
/// Maximum length of [`PurgeRow::host`], in bytes.
pub const MAX_PURGE_HOST: usize = 255;
/// Maximum length of [`PurgeRow::text`], in bytes. The longest row fits in a datagram.
pub const MAX_PURGE_TEXT: usize = 800;
/// Upper bound on purge numbers and generations, so that arithmetic on them cannot overflow.
const MAX_NUMBER: u64 = 1 << 62;

/// Identifies a sequence of purges that one process issued and numbered from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PurgeOrigin {
    /// One more than the highest generation that the process knew when it started the sequence.
    /// Nodes retire origins in this order.
    pub generation: u64,
    /// A random number that identifies the process.
    pub process: u64,
}

/// Consecutive purges of one origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRange {
    /// The origin.
    pub origin: PurgeOrigin,
    /// The number of the first purge.
    pub first: u64,
    /// The number of the last purge.
    pub last: u64,
}

/// The contents of consecutive purges of one origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeBatch {
    /// The origin.
    pub origin: PurgeOrigin,
    /// The number of the first row.
    pub first: u64,
    /// The purges.
    pub rows: Vec<PurgeRow>,
    /// Whether the purges are soft.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_soft: bool,
}

/// One purge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRow {
    /// 1 for a URL, 2 for a prefix and 3 for a tag. Any other value purges everything, so a node
    /// handles the kinds of later versions safely.
    pub kind: u8,
    /// Milliseconds since the purge was issued.
    pub age_ms: u64,
    /// The host of a URL or prefix. Empty for any host.
    pub host: String,
    /// The normalized path and query, or the tag.
    pub text: String,
}

/// Digest of the purges that the sender knows to exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeDigest {
    /// Order-independent hash of each origin's highest number, including retired origins.
    pub sum: u64,
    /// Whether this is a reply. If it is not, the recipient replies with its own digest.
    pub is_reply: bool,
}

/// Request for the recipient's origins in the buckets whose sums differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullPurgeSummary {
    /// The sender's sum for each bucket, without retired origins.
    pub sums: Box<[u64; PURGE_BUCKETS]>,
}

/// The sender's state for some origins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeSummary {
    /// The origins that the sender no longer tracks individually.
    pub retired: RetiredOrigins,
    /// One row per origin.
    pub rows: Vec<OriginRow>,
}

/// The totals of all origins up to and including `through`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredOrigins {
    /// The highest retired origin.
    pub through: PurgeOrigin,
    /// The number of their purges.
    pub count: u64,
    /// Their part of [`PurgeDigest::sum`].
    pub sum: u64,
    /// Milliseconds since the newest of their purges was issued.
    pub age_ms: u64,
}

/// The sender's state for one origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginRow {
    /// The origin.
    pub origin: PurgeOrigin,
    /// The highest number known to exist.
    pub highest: u64,
    /// Milliseconds since purge `highest` was issued.
    pub highest_age_ms: u64,
    /// The sender cannot supply purges up to and including this number.
    pub dropped: u64,
    /// Milliseconds since purge `dropped` was issued.
    pub dropped_age_ms: u64,
}

/// Request for purges that the sender lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullPurges {
    /// At most [`MAX_PURGE_RANGES`] ranges.
    pub ranges: Vec<PurgeRange>,
}

/// The address at which the sender accepts cache fetches. It is constant for a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheAddress {
    /// An unspecified IP address stands for the IP address of the sender's gossip address.
    pub address: SocketAddr,
}

impl PurgeOrigin {
    fn is_valid_with(self, number: u64) -> bool {
        (1..=MAX_NUMBER).contains(&self.generation) && (1..=MAX_NUMBER).contains(&number)
    }
}

impl PurgeBatch {
    /// Rejects numbers that are out of range, and text that is too long or unsafe to log.
    pub(crate) fn checked(self) -> Result<PurgeBatch, Undecodable> {
        let is_valid_text =
            |text: &str, max_len| text.len() <= max_len && !text.contains(char::is_control);
        let is_valid_row = |row: &PurgeRow| {
            is_valid_text(&row.host, MAX_PURGE_HOST) && is_valid_text(&row.text, MAX_PURGE_TEXT)
        };
        let valid = self.origin.is_valid_with(self.first) && self.rows.iter().all(is_valid_row);
        if valid { Ok(self) } else { Err(Undecodable) }
    }
}

impl PurgeSummary {
    /// Rejects numbers that are out of range.
    pub(crate) fn checked(self) -> Result<PurgeSummary, Undecodable> {
        let is_valid_row =
            |row: &OriginRow| row.origin.is_valid_with(row.highest) && row.dropped <= row.highest;
        let valid =
            self.retired.through.generation <= MAX_NUMBER && self.rows.iter().all(is_valid_row);
        if valid { Ok(self) } else { Err(Undecodable) }
    }
}

impl PullPurges {
    /// Rejects too many ranges, and ranges that are empty or out of bounds.
    pub(super) fn checked(self) -> Result<PullPurges, Undecodable> {
        let is_valid = |range: &PurgeRange| {
            range.origin.is_valid_with(range.last) && (1..=range.last).contains(&range.first)
        };
        let valid = self.ranges.len() <= MAX_PURGE_RANGES && self.ranges.iter().all(is_valid);
        if valid { Ok(self) } else { Err(Undecodable) }
    }
}

impl CacheAddress {
    /// Rejects an address without a port.
    pub(super) fn checked(self) -> Result<CacheAddress, Undecodable> {
        if self.address.port() != 0 { Ok(self) } else { Err(Undecodable) }
    }
}
