//! The messages between nodes. Variant and field names are a wire format, and new fields need
//! defaults.

use serde::{Deserialize, Serialize};

use crate::record::{Record, RecordId, Version};

/// The ALPN name of this protocol on the replication channel.
pub const PROTOCOL: &[u8] = b"tidegate-acme/1";
/// Maximum number of records in one [`Request::Fetch`].
pub const MAX_FETCH: usize = 256;

/// A request to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Returns [`Response::Summary`].
    Compare {
        /// The digest of the sender's managed records.
        digest: u64,
        /// The digest of its spare certificates.
        spare_digest: u64,
        /// The digests of its on-demand records, if it has `on_demand`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        on_demand: Option<OnDemandDigest>,
    },
    /// Returns these records.
    Fetch(Vec<RecordId>),
    /// Merges a record, and returns the peer's own version if that is higher.
    Push(Box<Record>),
    /// Announces that the sender is about to run a task. Returns [`Response::Claim`].
    Claim(RecordId),
    /// Returns [`Response::Uses`].
    Uses,
    /// Returns [`Response::IsDirect`].
    Validation {
        /// An on-demand name.
        name: String,
        /// The token of its http-01 challenge.
        token: String,
    },
}

/// Summarizes the versions of a node's on-demand records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnDemandDigest {
    /// Identifies the CA.
    pub account: RecordId,
    /// A digest for each remainder of the record IDs.
    pub buckets: Vec<u64>,
}

/// A peer's response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The records that the peer manages.
    Summary {
        /// Whether the peer runs tasks. A node that is shutting down does not.
        is_candidate: bool,
        /// Their versions, or `None` if the digests are equal.
        index: Option<Vec<(RecordId, Version)>>,
        /// The versions of its spare certificates, unless their digests are equal.
        spares: Vec<(RecordId, Version)>,
        /// The directories of the certificates in both lists.
        directories: Vec<String>,
        /// The versions of its on-demand records in the buckets whose digests differ.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        on_demand: Vec<(RecordId, Version)>,
    },
    /// Records for the sender to merge.
    Records(Vec<Record>),
    /// The peer's view of a claimed record.
    Claim {
        /// Whether the peer manages the record and runs tasks.
        is_candidate: bool,
        /// Whether the peer is running a task for the record.
        is_running: bool,
        /// The peer's version of the record.
        record: Option<Box<Record>>,
        /// The peer's Unix time in milliseconds.
        now_ms: u64,
        /// The rest of the record's backoff by the peer's clock.
        backoff_ms: u64,
        /// The last use of an on-demand name in Unix milliseconds, or 0.
        used_ms: u64,
    },
    /// The last uses of on-demand names that are later than those in their records.
    Uses(Vec<(RecordId, u64)>),
    /// Whether the CA has fetched the token from the peer without a waiting handshake.
    IsDirect(bool),
    /// The peer has not loaded its records yet, or does not know the request.
    Unavailable,
}
