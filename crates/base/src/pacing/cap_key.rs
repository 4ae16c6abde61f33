//! The key of a cluster-wide pacer or cap, and the types that its released methods refer to.

use crate::common::{KeyHash, LimitId};

/// The key under which connections or bytes are counted across the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CapKey {
    /// The ID of the limit.
    pub limit: LimitId,
    /// The client's hash, or a constant for a total limit.
    pub key: KeyHash,
}

impl CapKey {
    /// Builds a request for permits of this key.
    pub fn ask(self, cap: u32) -> OwnerRequest {
        OwnerRequest::Permits { limit: self.limit, key: self.key, cap }
    }
}

/// A request to the owner of a key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OwnerRequest {
    /// Requests one token of an exact limit, and reports the key's usage so far.
    Token(UsageReport),
    /// Requests permits under a connection cap, including one for the waiting connection.
    Permits {
        /// The cap's ID.
        limit: LimitId,
        /// The client, or whatever else the cap applies to.
        key: KeyHash,
        /// The cap's value in this node's configuration.
        cap: u32,
    },
}

/// This node's admissions for a key. The largest `total` wins when reports are merged, so loss,
/// duplication and reordering are harmless.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct UsageReport {
    /// The limit.
    pub limit: LimitId,
    /// The key.
    pub key: KeyHash,
    /// Cumulative tokens admitted. Only a refund decreases it while the process runs.
    pub total: u64,
    /// The part of `total` since the node last started tracking the key. It saturates.
    pub tenure: u32,
    /// The tokens that have not refilled yet. An owner uses this for a first report, or after a
    /// silence.
    pub recent: u32,
    /// This node's level, or `None` until the key's owner has responded.
    pub level: Option<f32>,
}
