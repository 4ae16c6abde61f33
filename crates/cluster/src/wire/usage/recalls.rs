//! The messages with which an owner grants and recalls the leases of slow limits.

use serde::{Deserialize, Serialize};

use crate::wire::MAX_DATAGRAM;

/// Maximum encoded size of a [`RecallRow`].
const ROW_BYTES: usize = 22;
/// Maximum rows in one [`Recalls`].
pub const MAX_RECALLS: usize = 44;

/// The next part of the sender's recall log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recalls {
    /// Numbers the sender's logs. A new term ends all leases until the sender grants them again.
    pub term: u32,
    /// A digest of the sender's members and limits.
    pub basis: u64,
    /// The sender has received a term of the recipient, and still remembers it.
    pub knows_recipient: bool,
    /// With these rows, the recipient may use the leases of the sender's other keys.
    pub grants_leases: bool,
    /// The position in the log before `rows`.
    pub after: u32,
    /// The recalled keys.
    pub rows: Vec<RecallRow>,
}

impl Recalls {
    /// An upper bound on the size of the datagram that carries this message.
    pub fn max_size(&self) -> usize {
        MAX_DATAGRAM - (MAX_RECALLS - self.rows.len().min(MAX_RECALLS)) * ROW_BYTES
    }
}

/// The recall of one key's leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallRow {
    /// The ID of the limit or tier.
    pub limit: u64,
    /// The key's hash.
    pub key: [u8; 8],
    /// Seconds until the recall ends.
    pub ttl_secs: u32,
}

/// A node's progress through an owner's recall log. Position 0 stands for the start of the term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallProgress {
    /// The node obeys the log up to this position. `None` if it has not accepted the term.
    pub received: Option<u32>,
    /// Up to this position, the node has also reported the tokens that it had spent.
    pub confirmed: Option<u32>,
}
