//! The parts of usage messages that concern batches and concurrent claims. Nodes before 0.6.0 lack
//! them. Only nodes of 0.6.0 hold a **batch**, which is tokens that an owner has reserved in advance.

use serde::{Deserialize, Serialize};

/// Maximum rows in one [`Request::Claims`](super::Request::Claims) if any row has [`Holdings`].
pub const MAX_CLAIMS_WITH_HOLDINGS: usize = 15;

/// Further fields for the rows of a message. An empty value advertises support for them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BatchFields {
    /// One entry for each row of a [`Request::Claims`](super::Request::Claims).
    pub claims: Vec<Holdings>,
    /// One entry for each row of a [`Response::Grants`](super::Response::Grants).
    pub grants: Vec<Option<BatchGrant>>,
}

/// Details of a claim's `held` tokens. An owner that ignores them reserves too much, and never too
/// little.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// The tokens that earlier claims want, whose responses the sender has not received.
    pub in_flight: u32,
    /// The sequence number of the oldest of those claims.
    pub in_flight_since: u32,
    /// The unspent tokens of the sender's batch.
    pub batch: u16,
    /// Further tokens for the batch, which are not part of `held` or `wanted`.
    pub batch_wanted: u16,
    /// The sender advertises the remaining quota, so it needs [`Notice::Granted`].
    pub follows_grants: bool,
    /// No other limit can reject the requests that hold or want tokens.
    pub is_certain: bool,
}

/// The owner's response about a key of which any node has or wants a batch.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct BatchGrant {
    /// The tokens added to the requester's batch, or `None` if it must return the batch.
    pub granted: Option<u16>,
    /// Tokens used across the cluster, without any reservation.
    pub used: f32,
    /// The tokens that are reserved for other nodes or tiers.
    pub reserved_elsewhere: u32,
}

/// An owner's message to a node that has a batch of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Notice {
    /// The node must return the batch.
    Recall {
        /// The node's last claim that the owner has seen.
        seq: u32,
    },
    /// The owner has granted this many tokens to another node.
    Granted(u32),
}
